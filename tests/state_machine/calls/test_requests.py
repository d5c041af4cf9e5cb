"""Requests as bytes: whatever the bytes, `MalformedError` or a request that encodes to them."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.codec import MalformedError
from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.errors import MisuseError
from paxos.log.entries import Commands
from paxos.state_machine._calls.sessions import (
    FROM_CLIENTS,
    REQUEST_OVERHEAD,
    ActivateVersion,
    ClientRequest,
    CloseSession,
    OpenSession,
    Request,
    SessionID,
    Verdict,
    decode_request,
    encode_request,
)
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import Journal

LARGEST = (1 << 63) - 1

REQUESTS: tuple[Request, ...] = (
    ClientRequest(SessionID(7, 3), 9, 4, b"command"),
    ClientRequest(None, 0, 0, b""),
    ClientRequest(SessionID(LARGEST, LARGEST), LARGEST, LARGEST, b"x"),
    OpenSession(LARGEST),
    CloseSession(SessionID(0, 0)),
    ActivateVersion(2, 5),
)

fuzz = settings(max_examples=150, deadline=None)


@pytest.mark.parametrize("request_", REQUESTS, ids=repr)
def test_a_request_round_trips(request_: Request) -> None:
    assert decode_request(encode_request(request_)) == request_


@pytest.mark.parametrize("request_", REQUESTS, ids=repr)
def test_clients_may_submit_every_request_but_an_activation(request_: Request) -> None:
    is_allowed = encode_request(request_).startswith(FROM_CLIENTS)
    assert is_allowed is not isinstance(request_, ActivateVersion)


def test_the_largest_command_takes_no_more_than_the_stated_overhead() -> None:
    command = b"x" * (MAX_VALUE_BYTES - REQUEST_OVERHEAD)
    data = encode_request(ClientRequest(SessionID(LARGEST, LARGEST), LARGEST, LARGEST, command))
    assert len(data) <= MAX_VALUE_BYTES


@pytest.mark.parametrize(
    "request_",
    [
        ClientRequest(None, 0, 0, b"x" * MAX_VALUE_BYTES),
        ClientRequest(None, -1, 0, b"x"),
        ClientRequest(None, 1 << 63, 0, b"x"),
        ClientRequest(None, 3, 4, b"x"),
        OpenSession(1 << 70),
        OpenSession("x"),  # type: ignore[arg-type]  # that is the point
    ],
    ids=["too large", "negative", "above the bound", "acknowledges itself", "no integer", "a text"],
)
def test_an_invalid_request_is_not_encoded(request_: Request) -> None:
    with pytest.raises(MisuseError, match="request cannot be sent"):
        encode_request(request_)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (bytes(MAX_VALUE_BYTES + 1), f"has {MAX_VALUE_BYTES + 1} bytes, but the limit is"),
        (b"\x01\xc0", "2 bytes are not a valid request: Expected"),
        (b"\x01\x95\xa7request\xc0\x00\x01\xc4\x00", "cannot acknowledge its own answer"),
    ],
    ids=["too large", "another type", "acknowledges itself"],
)
def test_a_malformed_request_says_what_is_wrong(data: bytes, words: str) -> None:
    with pytest.raises(MalformedError, match=words):
        decode_request(data)


def test_a_request_of_another_version_is_malformed() -> None:
    with pytest.raises(MalformedError, match="version 02, expected 01"):
        decode_request(b"\x02" + encode_request(REQUESTS[0])[1:])


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    data = bytearray(encode_request(draw(st.sampled_from(REQUESTS))))
    for _ in range(draw(st.integers(1, 3))):
        at = draw(st.integers(0, len(data)))
        data[at : at + draw(st.integers(0, 2))] = draw(st.binary(max_size=2))
    return bytes(data)


@fuzz
@given(st.binary(max_size=80) | st.binary(max_size=80).map(b"\x01".__add__) | damaged())
def test_arbitrary_bytes_decode_to_a_request_or_raise_malformed(data: bytes) -> None:
    with contextlib.suppress(MalformedError):
        decoded = decode_request(data)
        assert decode_request(encode_request(decoded)) == decoded


@fuzz
@given(st.binary(max_size=80) | damaged())
def test_a_chosen_invalid_request_has_the_same_outcome_on_all_nodes(
    data: bytes,
) -> None:
    try:
        decode_request(data)
    except MalformedError:
        (outcome,) = Replica(Journal).apply(0, Commands((data,)))
        assert (outcome.session, outcome.verdict) == (None, Verdict.MALFORMED)
        assert outcome.answer == b"this is no request"


@pytest.mark.parametrize("start", [b"", b"\x95\xa7request", b"\x93\xa4open\x01", b"\x92\xa4open"])
def test_deeply_nested_bytes_are_malformed_at_any_stack_depth(start: bytes) -> None:
    with pytest.raises(MalformedError):
        decode_request(b"\x01" + start + b"\x91" * 200_000 + b"\xc0")
