"""Escapes control characters, so that text from users and peers cannot forge a line of output."""

import logging
import re
from contextlib import suppress
from traceback import TracebackException
from typing import Final

CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Control characters, line separators, and characters that reverse the direction of text."""

LOGGERS: Final = (
    "paxos.contrib.celery",
    "paxos.node",
    "paxos.objects",
    "paxos.runtime",
    "paxos_etcd",
)
"""All but that of a test cluster, whose only message is a report of several lines."""


class EscapedMessage(str):  # noqa: SLOT000 - it has an attribute
    """The message of a log record, after it was escaped."""

    original: str
    """For formats that do their own escaping."""


def printable(text: str, keep: str = "\n\t") -> str:
    """Replace each control character that is not in `keep` with its Python escape sequence."""

    def escape(match: re.Match[str]) -> str:
        character = match[0]
        if character in keep:
            return character
        return ascii(character).strip("'")

    return CONTROL.sub(escape, text)


def one_line(text: str) -> str:
    """Like `printable`, but also escape newlines."""
    return printable(text, keep="\t")


def escape_records() -> None:
    """Keep each message of the library on one line, whichever handlers the application has."""
    for name in LOGGERS:
        logging.getLogger(name).addFilter(escape_record)


def escape_record(record: logging.LogRecord) -> bool:
    """Escape the message of a record, and those in its traceback. Most records stay unchanged."""
    with suppress(Exception):  # a handler reports a record that cannot be formatted
        message = record.getMessage()
        if (line := one_line(message)) != message:
            escaped = EscapedMessage(line)
            escaped.original = message
            record.msg = escaped
            record.args = ()
        if record.exc_info and (error := record.exc_info[1]) is not None:
            traceback = TracebackException(type(error), error, record.exc_info[2], compact=True)
            text = "".join(traceback.format())
            _escape_notes(traceback)
            escaped_text = "".join(map(_escape_part, traceback.format()))
            if escaped_text != text:
                record.exc_text = escaped_text.removesuffix("\n")
    return True


def _escape_notes(traceback: TracebackException) -> None:
    """Escape the notes of all its exceptions, before formatting splits them into lines."""
    pending = [traceback]
    while pending:
        current = pending.pop()
        if current.__notes__:
            current.__notes__ = [one_line(str(note)) for note in current.__notes__]
        related = [current.__cause__, current.__context__, *(current.exceptions or ())]
        pending.extend(filter(None, related))


def _escape_part(part: str) -> str:
    """Escape a part of a traceback. Frames, groups and separators keep their newlines."""
    if part.startswith((" ", "\n")):
        return printable(part)
    return one_line(part.removesuffix("\n")) + "\n"
