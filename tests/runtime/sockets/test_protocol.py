"""Valid and invalid frames, handshakes, requests and replies."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from paxos._engine.decision_service import (
    AskIfKnown,
    AskStatus,
    ChosenOutcome,
    Decide,
    Happened,
    Known,
    Status,
    Watch,
)
from paxos._wire.handshakes import ClientHandshake, PeerHandshake
from paxos._wire.protocol import PROTOCOL, ProtocolMismatchError, Refused
from paxos.codec import MalformedError
from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.messages import MAX_NAME_LENGTH, MAX_NUMBER
from paxos.runtime._sockets import decision_protocol, protocol
from paxos.runtime._sockets.protocol import ConnectionClosedError
from runtime.event_loop import in_event_loop
from runtime.log_samples import RAISE_PROTOCOL

fuzz = settings(
    max_examples=500,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # the clock on the wall proves nothing
)

HANDSHAKES: dict[str, protocol.Handshake] = {
    "greeting of a peer": PeerHandshake("shop", "A", "a1b2c3d4"),
    "greeting of a client": ClientHandshake("shop"),
}
CALLS: dict[str, decision_protocol.Call] = {
    "decide": Decide(b"a value"),
    "decide, empty value": Decide(b""),
    "ask for the status": AskStatus(),
    "ask if known": AskIfKnown("B"),
    "watch": Watch(),
}
REPLIES: dict[str, decision_protocol.Reply] = {
    "outcome": ChosenOutcome(7, "A", b"a value"),
    "outcome, empty value": ChosenOutcome(1, "B", b""),
    "refused": Refused("no"),
    "status of a fresh node": Status("A", "a1b2c3d4", "none", False, "none", "none", None),
    "status of a leader": Status(
        "A", "a1b2c3d4", "7.A", True, "7.A", "7.A", ChosenOutcome(7, "A", b"a value")
    ),
    "known": Known(is_known=True),
    "happened": Happened("ValueChosen", "knows"),
}

DECODERS: dict[str, Callable[[bytes], object]] = {
    **dict.fromkeys(HANDSHAKES, protocol.decode_handshake),
    **dict.fromkeys(CALLS, decision_protocol.decode_call),
    **dict.fromkeys(REPLIES, decision_protocol.decode_reply),
}
ALL: dict[str, Any] = HANDSHAKES | CALLS | REPLIES

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parents[1] / "fixtures" / f"protocol-{PROTOCOL}.json").read_text(
        encoding="utf-8"
    )
)


def body_of(name: str) -> bytes:
    """The bytes of one of them, without the frame."""
    return protocol.encode(ALL[name])[5:]


async def read(data: bytes, max_bytes: int = 100) -> bytes:
    """The first frame of a stream that ends after these bytes."""
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return await protocol.read_frame(reader, max_bytes)


def test_the_fixture_has_one_message_of_each_kind() -> None:
    kinds = {
        *get_args(protocol.Handshake),
        *get_args(decision_protocol.Call),
        *get_args(decision_protocol.Reply),
    }
    assert {type(each) for each in ALL.values()} == kinds
    assert set(FROZEN) == set(ALL), RAISE_PROTOCOL


@pytest.mark.parametrize("name", ALL)
def test_messages_round_trip(name: str) -> None:
    assert DECODERS[name](body_of(name)) == ALL[name]


@pytest.mark.parametrize("name", ALL)
def test_the_wire_format_is_stable(name: str) -> None:
    assert protocol.encode(ALL[name]).hex() == FROZEN[name], RAISE_PROTOCOL


@pytest.mark.parametrize("name", ALL)
def test_missing_and_unknown_fields_are_rejected(name: str) -> None:
    parts = msgspec.msgpack.decode(body_of(name))
    too_few = parts[:1] if name == "refused" else parts[:-1]  # its last fields have defaults
    for wrong in (too_few, [*parts, 0]):
        with pytest.raises(MalformedError):
            DECODERS[name](msgspec.msgpack.encode(wrong))


WRONG: dict[str, list[object]] = {
    "empty name": ["client", ""],
    "name that is too long": ["client", "x" * (MAX_NAME_LENGTH + 1)],
    "name that is bytes": ["client", b"shop"],
    "value that is text": ["decide", "text"],
    "value that is too large": ["decide", bytes(MAX_VALUE_BYTES + 1)],
    "no value": ["decide", None],
    "reason that is too long": ["refused", "x" * 1001],
    "event that is too long": ["event", "ValueChosen", "x" * 1001],
    "unknown kind": ["hello", "shop"],
}


@pytest.mark.parametrize("what", WRONG)
def test_an_out_of_bounds_field_is_malformed(what: str) -> None:
    body = msgspec.msgpack.encode(WRONG[what])
    for decode in (
        protocol.decode_handshake,
        decision_protocol.decode_call,
        decision_protocol.decode_reply,
    ):
        with pytest.raises(MalformedError):
            decode(body)


def decodes_safely(body: bytes) -> None:
    for decode in (
        protocol.decode_handshake,
        decision_protocol.decode_call,
        decision_protocol.decode_reply,
    ):
        with contextlib.suppress(MalformedError):
            said: Any = decode(body)
            assert decode(protocol.encode(said)[5:]) == said


@pytest.mark.long
@fuzz
@given(st.binary(max_size=100))
def test_an_arbitrary_body_either_decodes_or_raises_malformed(body: bytes) -> None:
    decodes_safely(body)


@pytest.mark.long
@fuzz
@given(st.sampled_from(sorted(ALL)), st.data())
def test_a_damaged_body_either_decodes_or_raises_malformed(name: str, data: st.DataObject) -> None:
    body = bytearray(body_of(name))
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(body)))
        body[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=3))
    decodes_safely(bytes(body))


@in_event_loop
async def test_a_frame_is_read_as_it_was_written() -> None:
    assert await read(protocol.frame(b"body") + b"more") == b"body"
    assert await read(protocol.frame(b"")) == b""


@in_event_loop
async def test_the_frame_size_limit_is_exact() -> None:
    assert await read(protocol.frame(bytes(100)), max_bytes=100) == bytes(100)
    with pytest.raises(MalformedError, match="the frame has 101 bytes, but at most 100"):
        await read(protocol.frame(bytes(101)), max_bytes=100)


@in_event_loop
async def test_a_frame_that_is_too_large_is_refused_before_its_body_comes() -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(protocol.FRAME.pack(0xFFFFFFFF, PROTOCOL))  # the body may still come
    with pytest.raises(MalformedError, match="4294967295 bytes"):
        await protocol.read_frame(reader, 1 << 20)


@pytest.mark.parametrize("number", [0, PROTOCOL - 1, PROTOCOL + 1, 255])
@in_event_loop
async def test_a_frame_of_another_protocol_names_both_numbers(number: int) -> None:
    with pytest.raises(ProtocolMismatchError, match=f"protocol {number}, .* protocol {PROTOCOL}"):
        await read(b"\0\0\0\x01" + bytes([number]) + b"x")


@pytest.mark.parametrize("end", range(8))
@in_event_loop
async def test_a_truncated_stream_counts_as_closed(end: int) -> None:
    with pytest.raises(ConnectionClosedError):
        await read(protocol.frame(b"body")[:end])


@in_event_loop
async def test_a_broken_connection_counts_as_closed() -> None:
    reader = asyncio.StreamReader()
    reader.set_exception(ConnectionResetError(104, "reset by peer"))
    with pytest.raises(ConnectionClosedError, match="reset by peer"):
        await protocol.read_frame(reader, 100)


def test_the_longest_replies_fit_what_a_client_reads() -> None:
    # Its bound is that of the largest envelope, in a cluster that allows the empty value only.
    name, text = "\N{SNAKE}" * MAX_NAME_LENGTH, "\N{SNAKE}" * 1000
    longest_id = f"{MAX_NUMBER}.{name}"
    replies: list[decision_protocol.Reply] = [
        ChosenOutcome(MAX_NUMBER, name, b""),
        Status(
            name,
            name,
            longest_id,
            True,
            longest_id,
            longest_id,
            ChosenOutcome(MAX_NUMBER, name, b""),
        ),
        Refused(text),
        Happened("LeadershipAcquired", text),
    ]
    for reply in replies:
        assert len(protocol.encode(reply)) - 5 <= protocol.largest_frame(0)
