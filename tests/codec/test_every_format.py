"""Every format round-trips, encodes only valid values, and safely decodes any bytes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from codec.samples import (
    ANY,
    ANY_NAMES,
    ANY_NUMBERS,
    ENVELOPES,
    GOOD,
    LOG_MESSAGES,
    NAMES,
    RECORDS,
    STATES,
    VALUES,
    drawn,
    entries,
    envelope,
    envelopes,
    states,
)
from paxos import MisuseError, codec
from paxos.codec import MalformedError
from paxos.codec import _log as log_codec
from paxos.codec._decision import decode_state
from paxos.codec._log import CHOSEN, PROMISE, Encoder, record_headers
from paxos.log import messages as of_a_log
from paxos.log.slots import ChosenRecord, PromiseRecord, Record, VoteRecord
from paxos.messages import MESSAGES, Number
from variants import first_quick

thorough = settings(
    max_examples=80,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # the clock on the wall proves nothing
)


class Format(NamedTuple):
    samples: Iterable[Any]
    good: st.SearchStrategy[Any]
    """All that a running node can have."""

    any: st.SearchStrategy[Any]
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


def one_record(data: bytes) -> Record[bytes]:
    """The one record in these bytes, as recovery reads it."""
    found = list(record_headers(data))
    if len(found) != 1:
        raise MalformedError(f"{len(found)} records")
    ((kind, number, start, length),) = found
    body = data[start : start + length]
    if kind == CHOSEN:
        return ChosenRecord(number)
    if kind == PROMISE:
        return PromiseRecord(number, log_codec.decode_promised(body))
    return VoteRecord(number, log_codec.decode_proposal(body))


of_one_decision = (
    ENVELOPES.values(),
    envelopes(drawn(MESSAGES, VALUES, GOOD), NAMES, GOOD[Number]),
    envelopes(drawn(MESSAGES, VALUES, ANY), ANY_NAMES, ANY_NUMBERS),
)
FORMATS = {
    "envelope": Format(*of_one_decision, codec.encode_envelope, codec.decode_envelope),
    "envelope as JSON": Format(*of_one_decision, codec.envelope_to_json, codec.envelope_from_json),
    "state": Format(STATES.values(), states(GOOD), states(ANY), codec.encode_state, decode_state),
    "envelope of a log": Format(
        [envelope(message) for message in LOG_MESSAGES.values()],
        drawn(of_a_log.LOG_MESSAGES, entries(NAMES), GOOD).map(envelope),
        drawn(of_a_log.LOG_MESSAGES, entries(ANY_NAMES.filter(bool)), ANY).map(envelope),
        Encoder().envelope,
        log_codec.decode_envelope,
    ),
    "record of a log": Format(
        RECORDS.values(),
        drawn([VoteRecord, PromiseRecord, ChosenRecord], entries(NAMES), GOOD),
        drawn([VoteRecord, PromiseRecord, ChosenRecord], entries(ANY_NAMES.filter(bool)), ANY),
        Encoder().record,
        one_record,
    ),
}
each_format = pytest.mark.parametrize("form", FORMATS.values(), ids=FORMATS)
first_format = pytest.mark.parametrize("form", first_quick(FORMATS.values()), ids=FORMATS)
"""The others follow in `make test-long`."""


@each_format
@thorough
@given(data=st.data())
def test_everything_that_a_node_produces_round_trips(form: Format, data: st.DataObject) -> None:
    thing = data.draw(form.good | st.sampled_from([*form.samples]))
    assert form.decode(form.encode(thing)) == thing


@first_format
@thorough
@given(data=st.data())
def test_an_undecodable_value_cannot_be_encoded(form: Format, data: st.DataObject) -> None:
    """Otherwise it might be on disk, and its node could not start again."""
    thing = data.draw(form.any)
    with contextlib.suppress(MisuseError):
        assert form.decode(form.encode(thing)) == thing


def decodes_safely(form: Format, data: bytes) -> None:
    with contextlib.suppress(MalformedError):
        thing = form.decode(data)
        assert form.decode(form.encode(thing)) == thing


@st.composite
def damaged(draw: st.DrawFn, whole: list[bytes]) -> bytes:
    """Good bytes, of which some were flipped, cut away, or put in from elsewhere."""
    data = bytearray(draw(st.sampled_from(whole)))
    for _ in range(draw(st.integers(1, 4))):
        at = draw(st.integers(0, len(data)))
        other = draw(st.sampled_from(whole) | st.binary(max_size=9))
        data[at : at + draw(st.sampled_from([0, 1, len(data)]))] = other[
            -draw(st.integers(0, 99)) :
        ]
    return bytes(data)


@first_format
@thorough
@given(data=st.data())
def test_arbitrary_bytes_either_decode_or_raise_malformed(
    form: Format, data: st.DataObject
) -> None:
    whole = [form.encode(thing) for thing in form.samples]
    decodes_safely(form, data.draw(st.binary(max_size=300) | damaged(whole)))


@each_format
def test_any_single_byte_change_either_decodes_or_raises_malformed(form: Format) -> None:
    for whole in map(form.encode, form.samples):
        for at in range(len(whole)):
            for byte in (0x00, 0x7F, 0x90, 0xA0, 0xC0, 0xC1, 0xC4, 0xCB, 0xDC, 0xFF):
                decodes_safely(form, whole[:at] + bytes([byte]) + whole[at + 1 :])


@each_format
def test_truncated_data_and_trailing_bytes_are_rejected(form: Format) -> None:
    for whole in map(form.encode, form.samples):
        for data in (*(whole[:end] for end in range(len(whole))), whole + b"\0"):
            with pytest.raises(MalformedError):
                form.decode(data)


@each_format
def test_unbounded_nesting_is_malformed(form: Format) -> None:
    for opening in (b"[", b"\x91", b"\x97", b"\x94", b"\x81\xa1a", b"\xdd\xff\xff\xff\xff"):
        decodes_safely(form, opening * 100_000)


@each_format
def test_declared_lengths_are_not_trusted(form: Format) -> None:
    for whole in map(form.encode, form.samples):
        for claim in (b"\xc6\xff\xff\xff\xff", b"\xc5\xff\xff", b"\xdb\xff\xff\xff\xff"):
            decodes_safely(form, whole[: len(whole) // 2] + claim + whole[len(whole) // 2 :])
