"""The wire format of a log: it is frozen, and any input is safe to decode.

A new message, or a new field of a map, changes the fixture. Anything else needs a new `PROTOCOL`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import get_args

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from paxos._engine.replication.link import PART
from paxos._wire import rpc
from paxos._wire.handshakes import LogHandshake
from paxos._wire.peers import Part, PeerReport
from paxos._wire.protocol import PROTOCOL, Refused
from paxos.codec import MalformedError
from paxos.objects._machine.machine import Objects
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets.protocol import Frames
from paxos.state_machine._levels import NEWEST_LEVEL
from runtime.log_samples import CALLS, HANDSHAKES, PARTS, RAISE_PROTOCOL, REPLIES, body, written

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parents[1] / "fixtures" / f"log-protocol-{PROTOCOL}.json").read_text(
        encoding="utf-8"
    )
)

WHOLE = tuple(body(frame) for frame in written().values())

DECODERS: tuple[Callable[[bytes], object], ...] = (
    wire.decode_handshake,
    wire.decode_call,
    wire.decode_reply,
    wire.decode_part,
)

fuzz = settings(
    max_examples=1000,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # the clock on the wall proves nothing
)


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Good bytes, of which some were flipped, cut away, or put in from elsewhere."""
    data = bytearray(draw(st.sampled_from(WHOLE)))
    for _ in range(draw(st.integers(1, 4))):
        at = draw(st.integers(0, len(data)))
        match draw(st.sampled_from(["flip", "truncate", "splice", "insert"])):
            case "flip":
                data[at : at + 1] = draw(st.binary(min_size=1, max_size=1))
            case "truncate":
                del data[at:]
            case "splice":
                other = draw(st.sampled_from(WHOLE))
                data[at:] = other[draw(st.integers(0, len(other))) :]
            case _:
                data[at:at] = draw(st.binary(max_size=9))
    return bytes(data)


def decode_all_ways(data: bytes) -> None:
    for decode in DECODERS:
        with suppress(MalformedError):
            decode(data)


@pytest.mark.long
@fuzz
@given(st.binary(max_size=300))
def test_arbitrary_bytes_raise_nothing_but_malformed(data: bytes) -> None:
    decode_all_ways(data)


@pytest.mark.long
@fuzz
@given(damaged())
def test_damaged_bytes_raise_nothing_but_malformed(data: bytes) -> None:
    decode_all_ways(data)


@pytest.mark.long
@fuzz
@given(st.lists(st.binary(max_size=40), max_size=9))
def test_an_arbitrary_stream_yields_frames_or_raises_malformed(pieces: list[bytes]) -> None:
    frames = Frames(64)
    with suppress(MalformedError):
        for piece in pieces:
            for each in frames.cut(piece):
                assert len(each) <= 64


def test_any_single_byte_change_either_decodes_or_raises_malformed() -> None:
    for whole in WHOLE:
        for at in range(len(whole)):
            for byte in (0x00, 0x7F, 0x80, 0x90, 0xA0, 0xC0, 0xC1, 0xC4, 0xCB, 0xD9, 0xDC, 0xFF):
                decode_all_ways(whole[:at] + bytes([byte]) + whole[at + 1 :])


def test_unbounded_nesting_is_malformed() -> None:
    for opening in (b"\x91", b"\x97", b"\x81\xa1a", b"\xdd\xff\xff\xff\xff"):
        decode_all_ways(opening * 100_000)


def test_the_fixture_has_one_of_each_kind() -> None:
    kinds = get_args(LogHandshake | rpc.LogCall | rpc.LogReply | Refused | Part | PeerReport)
    samples = HANDSHAKES | CALLS | REPLIES | PARTS
    assert {type(each) for each in samples.values()} == set(kinds), RAISE_PROTOCOL
    assert FROZEN.keys() == written().keys(), RAISE_PROTOCOL


def test_a_format_level_has_one_version_of_the_objects() -> None:
    """The leader activates it without asking the members. So raise a level that is released."""
    assert (NEWEST_LEVEL, Objects.version) == (2, 10)


@pytest.mark.parametrize("name", FROZEN)
def test_frame_encoding_matches_the_fixture(name: str) -> None:
    assert written()[name].hex() == FROZEN[name], RAISE_PROTOCOL


@pytest.mark.parametrize(
    ("samples", "decode"),
    list(zip((HANDSHAKES, CALLS, REPLIES, PARTS), DECODERS, strict=True)),
    ids=("handshakes", "calls", "replies", "parts"),
)
def test_frame_decoding_matches_the_fixture(
    samples: dict[str, object], decode: Callable[[bytes], object]
) -> None:
    for name, sample in samples.items():
        data = body(bytes.fromhex(FROZEN[name]))
        data = data.removeprefix(PART) if name in PARTS else data
        assert decode(data) == sample, RAISE_PROTOCOL
