"""The format of the file in which a node records the results of the entries after its snapshot.

The file is a sequence of frames: a `Header`, and then `Page`s, of which later ones override earlier
ones. Frames are appended without a sync, so reading stops at the first damaged one. A missing
result only means that the replay of its entry is not checked. Earlier releases have stored more
fields, which are ignored.
"""

import struct
from collections.abc import Iterator
from contextlib import suppress
from operator import attrgetter, countOf
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

from msgspec import Struct, field, msgpack

from paxos._engine.divergence.findings import Difference
from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._calls.sessions import SUCCESSES, Outcome, Verdict
from paxos.state_machine._evaluation.schema import decode_schema
from paxos.state_machine._inspection.checksums import Checksums

VERSION: Final = 1


_FRAME = struct.Struct(">IIq")  # the CRC-32 and the length of the body, and its highest slot

Result: TypeAlias = tuple[int, tuple[int, ...]]
"""The checksum of an entry's outcomes, and the indexes of the commands that did not succeed."""


class Sample(NamedTuple):
    """The checksums of a state. They may lack the parts that were too large."""

    applied_below: int
    checksums: Checksums


class Code(Struct, frozen=True, omit_defaults=True):
    """The checksums of the types of a class: see `signatures_of` and `meanings_of`."""

    signatures: dict[str, int]
    meanings: dict[str, int]
    versions: dict[str, int] = field(default_factory=dict[str, int])
    """For each command, the version that added it or its newest parameter."""

    effects: tuple[str, ...] | None = None
    """The names of its `Timers` and `Outbox` attributes, if they are known."""

    parameters: dict[str, list[str]] = {}
    """The names of each command's parameters, which the calls of a classic class lack."""

    schema: bytes = b""
    """Its `release_schema`, if its commands run once."""


class FirstRunOwner(NamedTuple):
    """The node that the file belongs to, and the name of its state machine."""

    incarnation: str
    machine: str


class Header(Struct, frozen=True):
    """Describes the process that last wrote the file."""

    owner: FirstRunOwner
    code: Code | None
    version: int = VERSION


class Page(Struct, omit_defaults=True):
    """What a node has learned since the previous page, or else all pages together."""

    results: dict[int, Result] = field(default_factory=dict[int, Result])
    state: Sample | None = None
    difference: Difference | None = None
    """The unresolved difference of a replay. Every page repeats it."""

    effects: dict[int, int] = {}
    """The checksum of the timers and jobs of each entry in `results`, if the class has any."""

    stop_state: Sample | None = None
    """The state at the last clean stop, if it was too large for `state`."""


class FirstRun(NamedTuple):
    """The contents of the file, or an addition to them."""

    code: Code | None
    """The class that has run the entries, or None if that is unknown."""

    page: Page


def handles_in(first_run: FirstRun) -> tuple[str, ...]:
    """Return the names and stored names of the last class's `Timers` and `Outbox`, if known."""
    code = first_run.code or Code({}, {})
    stored = decode_schema(code.schema).handles if code.schema else None
    return (*(stored or ()), *(code.effects or ()))


def has_overridden_apply(first_run: FirstRun) -> bool:
    """Whether the last class is known to have had its own `apply`, which hides its commands."""
    code = first_run.code
    return code is not None and not code.signatures and not code.schema


_encode = msgpack.Encoder().encode
_verdict_of = attrgetter("verdict")
_headers = msgpack_decoder(Header)
_pages = msgpack_decoder(Page)


def result_of(outcomes: list[Outcome]) -> Result:
    """Summarize the outcomes of an entry."""
    checksum = crc32(_encode(outcomes))
    if countOf(map(_verdict_of, outcomes), Verdict.ANSWERED) == len(outcomes):  # the usual case
        return checksum, ()
    return checksum, _failures_in(outcomes)


def _failures_in(outcomes: list[Outcome]) -> tuple[int, ...]:
    return tuple(index for index, each in enumerate(outcomes) if each.verdict not in SUCCESSES)


def encode_page(page: Page) -> bytes:
    """Return the frame to append."""
    highest_slot = max(page.results, default=-1)
    for sample in page.state, page.stop_state:
        if sample is not None:
            highest_slot = max(highest_slot, sample.applied_below)
    return _frame(_encode(page), highest_slot)


def decode_first_run(data: bytes, owner: FirstRunOwner) -> FirstRun:
    """Return what can be read. The file of another node or format counts as empty."""
    frames = _frames_in(data)
    header = _read_header(frames, owner)
    merged = Page()
    if header is None:
        return FirstRun(None, merged)
    with suppress(*UNREADABLE):
        for _, body in frames:
            page = _pages.decode(body)
            merged.results.update(page.results)
            for slot in page.results:  # an older release may have corrected it
                merged.effects.pop(slot, None)
            merged.effects.update(page.effects)
            merged.stop_state = page.stop_state or merged.stop_state
            merged.state = page.state or merged.state
            merged.difference = page.difference
    return FirstRun(header.code, merged)


def compacted(data: bytes, header: Header, snapshot_below: int) -> bytes:
    """Return a file with a new header, and without the pages that a snapshot covers."""
    frames = _frames_in(data)
    kept = [_frame(_encode(header), highest_slot=-1)]
    if _read_header(frames, header.owner) is not None:
        kept += [_frame(body, slot) for slot, body in frames if slot >= snapshot_below]
    return b"".join(kept)


def _read_header(frames: Iterator[tuple[int, bytes]], owner: FirstRunOwner) -> Header | None:
    _, body = next(frames, (0, b""))
    try:
        header = _headers.decode(body)
    except UNREADABLE:
        return None
    return header if (header.version, header.owner) == (VERSION, owner) else None


def _frame(body: bytes, highest_slot: int) -> bytes:
    return _FRAME.pack(crc32(body), len(body), highest_slot) + body


def _frames_in(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the highest slot and the body of each frame, up to the first damaged one."""
    end = 0
    while end + _FRAME.size <= len(data):
        checksum, length, highest_slot = _FRAME.unpack_from(data, end)
        start = end + _FRAME.size
        end = start + length
        body = data[start:end]
        if not body or crc32(body) != checksum:
            return
        yield highest_slot, body
