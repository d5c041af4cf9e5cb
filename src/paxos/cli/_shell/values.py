"""Parses the keys and values that are typed on the command line: JSON, text, and `-`."""

import argparse
import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from paxos.cli._shell.output import Output
from paxos.cli._shell.typed_json import Decode, decoder_for
from paxos.errors import MisuseError
from paxos.runtime._config.typos import MAX_CHARACTERS

MAX_INPUT_BYTES: Final = 4 << 20
"""The limit of a value on standard input. It leaves room for indented JSON."""

_LEAD: Final = r"[\s\ufeff'\u2018\u201c]*"
_MALFORMED: Final = (
    (rf"{_LEAD}\{{.*", "{}", "an object"),
    (rf"{_LEAD}\[.*", "[]", "an array"),
    (r"\s*[\"\u201c].*|\s*'.*'", "{}", "a quoted string"),
)
"""Text that was probably meant as JSON: a pattern, a valid value of that kind, and its name.

The text is ambiguous only for a type that accepts that value as well as strings.
"""

_AMBIGUOUS_WORDS: Final = (
    (r"\s*(true|false)\s*", "true", "true or false"),
    (r"\s*(null|none)\s*", "null", "null"),
    (r"\s*[+-]?(nan|inf|infinity)\s*", "1", "a number"),
    (r"\s*[+-]?(\d*\.\d+|\d+\.|\d+(_\d+)+)\s*", "1", "a number"),
)
"""Like `_MALFORMED`, but these may just as well be text, so they cause only a warning."""

_DATE: Final = re.compile(r"\d{4}-\d")

_LABELED_TEXT: Final = re.compile(r"""[\[{][^][{}"',\s]+[]}][^][{}]*\w[^][{}]*""")
"""A word in brackets that more text follows, as in "[INFO] ready" or "[::1]:80". Never JSON."""


def value_of(options: argparse.Namespace) -> str:
    """Return the VALUE argument. `-` stands for standard input, unless `--` precedes it."""
    value: str = options.value
    if value != "-" or options.dash_is_text:
        return value
    problem = "VALUE is -, which means standard input"
    remedy = "pipe the value in, or write -- - for a dash"
    if sys.stdin is None or sys.stdin.isatty():
        raise MisuseError(f"{problem}, but that is not a pipe or a file: {remedy}")
    data = sys.stdin.buffer.read(MAX_INPUT_BYTES + 1)
    if not data:  # the program before the pipe may have failed
        raise MisuseError(f"{problem}, but that is empty: {remedy}")
    if len(data) > MAX_INPUT_BYTES:
        raise MisuseError(
            f"{problem}, but that has more than {MAX_INPUT_BYTES} bytes: send a smaller value"
        )
    return os.fsdecode(data)


def utf8(name: str, argument: str) -> str:
    """Return the argument, unless it had invalid UTF-8, which Python decodes to surrogates."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        raise MisuseError(f"{name} is not UTF-8 text: {os.fsencode(argument)!r:.200}") from None
    return argument


def parse_json(name: str, text: str, expected: Any, type_name: str) -> Any:
    """Parse JSON of the expected type. A string needs no quotes, and bytes are in base64.

    Raises `MisuseError` for invalid JSON, and for a string that looks like JSON with a typo.
    """
    decode = decoder_for(expected)
    invalid_message = f"{name} must be JSON of the type {type_name}, not {text!r:.200}"
    try:
        return decode(text)
    except msgspec.MsgspecError as error:
        reason = str(error)
    except UnicodeError, RecursionError:
        raise MisuseError(invalid_message) from None
    try:
        # The text is not valid as it is, so try it as a string without quotes.
        value = decode(msgspec.json.encode(text))
    except msgspec.MsgspecError as error:
        if _DATE.match(text):  # as JSON, it looked like a number
            reason = str(error)
        raise MisuseError(f"{invalid_message} ({reason})") from None
    if _LABELED_TEXT.fullmatch(text[:MAX_CHARACTERS]):
        return value
    remedy = "correct the JSON, or write a string in double quotes, as in '\"text\"'"
    if kind := _resembled_kind(text, _MALFORMED, decode):
        raise MisuseError(
            f"{name} looks like {kind}, but {text!r:.200} is not valid for {type_name} "
            f"({reason}): {remedy}"
        )
    if kind := _resembled_kind(text, _AMBIGUOUS_WORDS, decode):
        Output(stderr=True).print(
            f"paxos: warning: {name} looks like {kind}, but {text!r:.200} is treated as a string. "
            f"To avoid this warning, {remedy}"
        )
    return value


def _resembled_kind(
    text: str, patterns: Iterable[tuple[str, str, str]], decode: Decode
) -> str | None:
    """Name the kind of JSON that the text resembles, if the decoder accepts that kind."""
    for pattern, example, kind in patterns:
        if re.fullmatch(pattern, text, re.IGNORECASE | re.DOTALL) and _accepts(decode, example):
            return kind
    return None


def _accepts(decode: Decode, text: str) -> bool:
    with suppress(msgspec.MsgspecError):
        decode(text)
        return True
    return False
