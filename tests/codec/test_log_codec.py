"""The encoding of log messages and records is stable, bounded and consistent."""

from __future__ import annotations

import json
import math
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args, get_origin

import msgspec
import pytest

from codec.samples import (
    A7,
    BATCH,
    CHANGE,
    LOG_MESSAGES,
    NOTHING,
    RECORDS,
    SENDER,
    envelope,
)
from codec.test_every_format import one_record
from paxos import NO_PROPOSAL, Envelope, MisuseError, Proposal, ProposalID, codec
from paxos.codec import MalformedError
from paxos.codec._log import VOTE_OF_CHANGE, Encoder, decode_envelope, record_headers
from paxos.codec._log_limits import MAX_ENTRY_BYTES, MAX_MESSAGE_BYTES
from paxos.log.entries import (
    MAX_ADDRESS_LENGTH,
    MAX_COMMANDS,
    MAX_MEMBERS,
    Change,
    Commands,
    Configuration,
    Entry,
    Member,
)
from paxos.log.messages import LOG_MESSAGES as MESSAGE_TYPES
from paxos.log.messages import (
    MAX_PAGE,
    MAX_READS,
    AcceptedIn,
    AcceptIn,
    AskToRead,
    Confirm,
    Confirmed,
    Decisions,
    Learn,
    LogMessage,
    PromiseFrom,
    ReadFrom,
    TakeOver,
)
from paxos.log.slots import ChosenRecord, PromiseRecord, Record, VoteRecord
from paxos.messages import (
    MAX_NAME_LENGTH,
    MAX_NUMBER,
    CheckedEnvelope,
    Heartbeat,
    HeartbeatAnswer,
    flaw_in,
)

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parent / "fixtures" / "log-format-1.json").read_text(encoding="utf-8")
)


def encoded(message: LogMessage[bytes]) -> bytes:
    return Encoder().envelope(envelope(message))


# The format


def test_the_fixture_has_one_of_each_kind() -> None:
    record_types = {get_origin(kind) or kind for kind in get_args(Record)}
    assert {type(each) for each in LOG_MESSAGES.values()} == set(MESSAGE_TYPES)
    assert {type(each) for each in RECORDS.values()} == record_types
    assert set(FROZEN) == {*LOG_MESSAGES, *RECORDS}


@pytest.mark.parametrize("name", sorted(set(FROZEN) - set(RECORDS)))
def test_the_envelope_format_is_stable(name: str) -> None:
    data = bytes.fromhex(FROZEN[name])
    assert encoded(LOG_MESSAGES[name]) == data
    assert decode_envelope(data) == envelope(LOG_MESSAGES[name])


@pytest.mark.parametrize("name", LOG_MESSAGES)
def test_the_public_functions_use_the_same_format(name: str) -> None:
    data = bytes.fromhex(FROZEN[name])
    assert codec.encode_log_envelope(envelope(LOG_MESSAGES[name])) == data
    assert codec.decode_log_envelope(data) == envelope(LOG_MESSAGES[name])


def test_the_public_decoder_rejects_truncated_data() -> None:
    data = codec.encode_log_envelope(envelope(Learn(1)))
    with pytest.raises(MalformedError, match="cannot decode"):
        codec.decode_log_envelope(data[:-1])


@pytest.mark.parametrize("name", LOG_MESSAGES)
def test_a_decoded_message_passes_the_check_that_its_envelope_skips(name: str) -> None:
    decoded = decode_envelope(encoded(LOG_MESSAGES[name]), envelope_type=CheckedEnvelope)
    assert type(decoded) is CheckedEnvelope
    assert flaw_in(decoded.message, MESSAGE_TYPES) is None


@pytest.mark.parametrize("name", RECORDS)
def test_the_record_format_is_stable(name: str) -> None:
    data = bytes.fromhex(FROZEN[name])
    assert Encoder().record(RECORDS[name]) == data
    assert one_record(data) == RECORDS[name]


def test_a_membership_change_is_recognized_without_decoding_it() -> None:
    kinds = [next(record_headers(Encoder().record(VoteRecord(1, p))))[0] for p in (BATCH, CHANGE)]
    assert [kind == VOTE_OF_CHANGE for kind in kinds] == [False, True]


def test_records_are_concatenated() -> None:
    encoder = Encoder()
    batch = b"".join(map(encoder.record, RECORDS.values()))
    pieces = [batch[start - 13 : start + n] for _, _, start, n in record_headers(batch)]
    assert [one_record(piece) for piece in pieces] == list(RECORDS.values())


def test_a_proposal_has_the_same_encoding_in_messages_and_records() -> None:
    encoder = Encoder()
    data = encoder.proposal(BATCH)
    page = PromiseFrom(A7, 5, 6, 5, ((5, BATCH),))
    for message in (AcceptIn(5, BATCH), Decisions(5, (BATCH,), 6), page):
        assert data in encoder.envelope(envelope(message))
    assert encoder.record(VoteRecord(5, BATCH)).endswith(data)


# Bounds


def config(count: int) -> Configuration:
    return Configuration.of([Member(f"{n:03}", "i") for n in range(count)])


def accept(entry: Entry[Any]) -> LogMessage[bytes]:
    return AcceptIn(1, Proposal(A7, entry))


NOT_ENCODED: dict[str, LogMessage[bytes]] = {
    "a number above the greatest": TakeOver(ProposalID(MAX_NUMBER + 1, "A"), 0),
    "a negative number": TakeOver(ProposalID(-1, "A"), 0),
    "a name that is too long": TakeOver(ProposalID(1, "A" * (MAX_NAME_LENGTH + 1)), 0),
    "a name that is no Unicode": TakeOver(ProposalID(1, "\udcff"), 0),
    "no proposal": TakeOver(NO_PROPOSAL, 0),
    "number 0 of a node": Heartbeat(ProposalID(0, "A"), 1.0),
    "an ID of no node": Heartbeat(ProposalID(1, ""), 1.0),
    "a round that is no number": Heartbeat(NO_PROPOSAL, math.nan),
    "a round that never begins": HeartbeatAnswer(NO_PROPOSAL, math.inf),
    "a negative slot": Learn(-1),
    "a slot above the greatest": AcceptedIn(MAX_NUMBER + 1, A7),
    "a negative round": Confirm(A7, -1),
    "a lease without end": Confirmed(A7, 1, math.inf),
    "no reads": AskToRead(()),
    "too many reads": ReadFrom(tuple(range(MAX_READS + 1)), 1),
    "no command": accept(Commands(())),
    "too many commands": accept(Commands((b"",) * (MAX_COMMANDS + 1))),
    "commands that are too large": accept(Commands((bytes(MAX_ENTRY_BYTES), b"x"))),
    "a command that is text": accept(Commands(("text",))),
    "too many members": accept(Change(config(MAX_MEMBERS + 1))),
    "an address that is too long": accept(
        Change(Configuration((Member("A", "a", "h" * (MAX_ADDRESS_LENGTH + 1)),)))
    ),
    "too long a page of decisions": Decisions(0, (NOTHING,) * (MAX_PAGE + 1), 0),
    "too long a page of a promise": PromiseFrom(A7, 0, 1, 0, ((1, NOTHING),) * (MAX_PAGE + 1)),
    "a promise that tells twice of a slot": PromiseFrom(A7, 0, 1, 0, ((1, NOTHING),) * 2),
    "too large a page": Decisions(
        0, (Proposal(A7, Commands((bytes(MAX_ENTRY_BYTES),))),) * 5, 0
    ),
}  # fmt: skip


@pytest.mark.parametrize("what", NOT_ENCODED)
def test_encoding_rejects_an_invalid_message(what: str) -> None:
    with pytest.raises(MisuseError):
        encoded(NOT_ENCODED[what])


@pytest.mark.parametrize(
    "changed",
    [{"cluster": ""}, {"node_id": ""}, {"incarnation": "x" * (MAX_NAME_LENGTH + 1)}, {"epoch": -1}],
    ids=str,
)
def test_encoding_rejects_an_invalid_sender(changed: dict[str, Any]) -> None:
    with pytest.raises(MisuseError):
        Encoder().envelope(Envelope(replace(SENDER, **changed), "B", Learn(1)))


@pytest.mark.parametrize("recipient", ["", "x" * (MAX_NAME_LENGTH + 1)])
def test_encoding_rejects_an_envelope_without_a_recipient(recipient: str) -> None:
    with pytest.raises(MisuseError):
        Encoder().envelope(Envelope(SENDER, recipient, Learn(1)))


@pytest.mark.parametrize(
    "record",
    [ChosenRecord(-1), PromiseRecord(-1, A7), PromiseRecord(1, ProposalID(0, "A"))],
    ids=str,
)
def test_encoding_rejects_an_invalid_record(record: Record[bytes]) -> None:
    with pytest.raises(MisuseError):
        Encoder().record(record)


@pytest.mark.parametrize(
    "entry",
    [
        Commands((bytes(MAX_ENTRY_BYTES),)),
        Commands((b"",) * MAX_COMMANDS),
        Change(config(MAX_MEMBERS)),
    ],
    ids=["a large command", "many commands", "many members"],
)  # fmt: skip
def test_the_largest_entries_round_trip(entry: Entry[bytes]) -> None:
    assert decode_envelope(encoded(accept(entry))) == envelope(accept(entry))


def test_an_oversized_message_is_rejected_before_parsing() -> None:
    with pytest.raises(MalformedError, match="at most"):
        decode_envelope(bytes(MAX_MESSAGE_BYTES + 1))


# Where in an envelope's parts something stands, and what must not stand there.
NOT_DECODED: dict[str, tuple[str, tuple[int, ...], Any]] = {
    "an unknown kind": ("learn", (6, 0), "reconfigure"),
    "no message": ("learn", (6,), None),
    "a negative slot": ("learn", (6, 1), -1),
    "a slot that is a truth": ("learn", (6, 1), True),
    "a slot that is not whole": ("learn", (6, 1), 1.5),
    "an empty sender": ("learn", (2,), ""),
    "an ID of no node": ("take over", (6, 1, 1), ""),
    "a proposal under no ID": ("accept in", (6, 2, 0), [0, ""]),
    "no proposal": ("accept in", (6, 2), None),
    "no command": ("accept in", (6, 2, 1, 1), []),
    "a command that is text": ("accept in", (6, 2, 1, 1), ["text"]),
    "an unknown entry": ("accept in", (6, 2, 1, 0), "surprise"),
    "nothing and more": ("accept in, nothing", (6, 2, 1), ["nothing", 1]),
    "members that are not sorted": ("accept in, a change", (6, 2, 1, 1, 0, 0, 0), "Z"),
    "no member": ("accept in, a change", (6, 2, 1, 1, 0), []),
    "quorums that need not meet": ("accept in, flexible quorums", (6, 2, 1, 1, 1), 1),
    "a promise that tells twice of a slot": ("promise from, a page", (6, 5, 1, 0), 4),
    "a promise that falls": ("promise from, a page", (6, 5, 2, 0), 5),
    "a round that is no number": ("heartbeat of a leader", (6, 2), math.nan),
    "a leader without a name": ("heartbeat answer", (6, 1), [1, ""]),
    "commands too large together": (
        "accept in", (6, 2, 1, 1), [bytes(MAX_ENTRY_BYTES // 2 + 1)] * 2,
    ),
}  # fmt: skip


@pytest.mark.parametrize("what", NOT_DECODED)
def test_decoding_rejects_an_envelope_with_one_invalid_field(what: str) -> None:
    name, (*way, last), wrong = NOT_DECODED[what]
    parts: Any = msgspec.msgpack.decode(encoded(LOG_MESSAGES[name]))
    assert decode_envelope(msgspec.msgpack.encode(parts)) == envelope(LOG_MESSAGES[name])
    part = parts
    for index in way:
        part = part[index]
    part[last] = wrong
    with pytest.raises(MalformedError):
        decode_envelope(msgspec.msgpack.encode(parts))


@pytest.mark.parametrize("name", LOG_MESSAGES)
def test_unknown_and_missing_fields_are_rejected(name: str) -> None:
    parts: Any = msgspec.msgpack.decode(encoded(LOG_MESSAGES[name]))
    required = len(parts[-1]) - len(type(LOG_MESSAGES[name]).__struct_defaults__)
    for changed in (
        [*parts, 0],
        [*parts[:-1], [*parts[-1], 0]],
        [*parts[:-1], parts[-1][: required - 1]],
        parts[:-1],
    ):
        with pytest.raises(MalformedError):
            decode_envelope(msgspec.msgpack.encode(changed))


@pytest.mark.parametrize(
    "batch", [b"\x01", b"\x05" + bytes(12), bytes(13), b"\x02\0\0\0\x09" + bytes(10)], ids=repr
)
def test_a_batch_with_invalid_contents_is_malformed(batch: bytes) -> None:
    with pytest.raises(MalformedError):
        list(record_headers(batch))
