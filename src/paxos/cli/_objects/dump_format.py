"""The format of a dump: JSON Lines, whose first and last line are marked."""

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterator
from functools import partial
from itertools import batched
from typing import IO, Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, UnsetType, json

from paxos._printable import CONTROL
from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import json_decoder
from paxos.errors import MisuseError
from paxos.objects._machine.state import LARGEST

MAX_LINE_BYTES: Final = 4 << 20
"""A line stands for one call of at most 260 KiB, and JSON takes up to six bytes for each."""

LINES_PER_WRITE: Final = 1000

START_MARK: Final = b"\t \t}"
END_MARK: Final = b"\t\t\t}"
"""How the first and the last line of a dump end, so that `load` can tell if it was cut short.

The marks are whitespace, because scripts expect an entry in each line. They precede the brace,
so that a line that is cut before its mark is invalid.
"""

REMOVE_MARKS: Final = r"filter the dump through `tr -d '\t'`"
"""The advice for an edited dump. Without its last object, it is the same as a truncated one."""

UTF16_STARTS: Final = (BOM_UTF16_LE, BOM_UTF16_BE, "{".encode("utf-16-le"), "{".encode("utf-16-be"))
"""How a dump begins in UTF-16, with or without a byte order mark."""

_TAB: Final = ord("\t")


class Line(Struct, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """One entry of an object, or an empty object.

    A key or value that JSON cannot express exactly is in the field for MessagePack instead.
    """

    name: str
    type: str
    key: Any = UNSET
    key_msgpack: bytes | UnsetType = UNSET
    value: Any = UNSET
    value_msgpack: bytes | UnsetType = UNSET
    ttl: float | None = None
    delay: float | None = None
    attempts: Annotated[int, Meta(ge=0, lt=LARGEST)] = 0


def encode_lines(lines: list[Line]) -> Iterator[bytes]:
    """Yield the text of a dump, in pieces of whole lines."""
    encoder = json.Encoder()
    if len(lines) < 2:
        yield encoder.encode_lines(lines)
        return
    first, *middle, last = lines
    yield encoder.encode(first).removesuffix(b"}") + START_MARK + b"\n"
    yield from map(encoder.encode_lines, batched(middle, LINES_PER_WRITE, strict=False))
    yield encoder.encode(last).removesuffix(b"}") + END_MARK + b"\n"


def for_terminal(text: bytes) -> bytes:
    """Escape the control characters that JSON allows in strings. The text still loads."""

    def escape(found: re.Match[str]) -> str:
        return found[0] if found[0] in "\t\n" else f"\\u{ord(found[0]):04x}"

    return CONTROL.sub(escape, text.decode()).encode()


def read_lines(stream: IO[bytes], file: str) -> dict[int, Line]:
    """Return the entries by line number. Raises `MisuseError` unless the dump is complete.

    A handwritten file needs no marks, and dumps may be concatenated or sorted.
    """
    decode = json_decoder(Line).decode
    lines: dict[int, Line] = {}
    unfinished_dumps = 0
    texts = iter(partial(stream.readline, MAX_LINE_BYTES + 1), b"")
    for line_number, text in enumerate(texts, 1):
        if len(text) > MAX_LINE_BYTES:
            problem = f"it has over {MAX_LINE_BYTES >> 20} MiB, unlike any line of a dump"
            raise invalid_line(file, line_number, f"{problem}. Check that this is the right file")
        if _TAB in text:
            unfinished_dumps += text.count(START_MARK) - text.count(END_MARK)
        try:
            lines[line_number] = decode(text)
        except (OverflowError, *UNREADABLE):
            if (line := _irregular_line(text, file, line_number)) is not None:
                lines[line_number] = line
    if unfinished_dumps > 0:
        raise MisuseError(
            f"{file} is incomplete: its last line is missing. Nothing was loaded. Run "
            "`paxos objects dump` again, and check its exit code. If you removed or rewrote that "
            f"line on purpose, {REMOVE_MARKS}"
        )
    return lines


def _irregular_line(text: bytes, file: str, line_number: int) -> Line | None:
    """Decode a line that is not plain JSON, or return None if it is blank."""
    if text.startswith(UTF16_STARTS):
        raise MisuseError(
            f"{file} is in UTF-16, so nothing was loaded. Do not convert it: if PowerShell's > "
            "wrote it, its text may be garbled. Write a new dump with `paxos objects dump FILE`"
        )
    text = text.removeprefix(BOM_UTF8)  # in any line, because dumps may be concatenated
    try:
        return json_decoder(Line).decode(text) if text.strip() else None
    except (OverflowError, *UNREADABLE) as error:
        raise invalid_line(file, line_number, error) from error


def invalid_line(file: str, line_number: int, problem: object) -> MisuseError:
    """Return the error for a line that cannot be loaded."""
    return MisuseError(f"{file}, line {line_number}: {problem!s:.1000}. Nothing was loaded")
