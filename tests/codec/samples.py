"""A sample of everything that has a format, and generators for arbitrary values."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields, replace
from typing import Any, TypeAlias

from hypothesis import strategies as st

from paxos import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    DurableState,
    Envelope,
    Identity,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
)
from paxos.log.entries import NO_OP, C, Change, Commands, Configuration, Entry, Member
from paxos.log.messages import (
    AcceptedIn,
    AcceptIn,
    AskToRead,
    ChosenBelow,
    Confirm,
    Confirmed,
    Decisions,
    Learn,
    LogMessage,
    PrepareFrom,
    PromiseFrom,
    ReadFrom,
    ReadNumbers,
    SavedBelow,
    TakeOver,
)
from paxos.log.slots import ChosenRecord, PromiseRecord, Record, VoteRecord
from paxos.messages import (
    MAX_NAME_LENGTH,
    MAX_NUMBER,
    Heartbeat,
    HeartbeatAnswer,
    IDOrNone,
    NothingAccepted,
    Number,
    Seconds,
    V,
)

AnyMessage: TypeAlias = Message[bytes]
AnyEnvelope: TypeAlias = Envelope[AnyMessage]
State: TypeAlias = DurableState[bytes]

SENDER = Identity("shop", "A", "a1b2c3d4")
A7, B300 = ProposalID(7, "A"), ProposalID(300, "B")
ACCEPTED = Proposal(ProposalID(5, "C"), b"a value")

MESSAGES: dict[str, AnyMessage] = {
    "prepare": Prepare(A7),
    "promise, nothing accepted": Promise(A7, NOTHING_ACCEPTED),
    "promise, something accepted": Promise(A7, ACCEPTED),
    "accept": Accept(Proposal(A7, b"a value")),
    "accept, empty value": Accept(Proposal(A7, b"")),
    "accepted": Accepted(Proposal(A7, b"\x00\xff")),
    "nack": Nack(A7, B300),
    "chosen": Chosen(Proposal(B300, b"a value")),
    "request": Request(b"a value"),
    "request, empty value": Request(b""),
    "heartbeat of a leader": Heartbeat(A7, 12.5),
    "heartbeat of one who asks": Heartbeat(NO_PROPOSAL, 0.0),
    "heartbeat answer of a follower": HeartbeatAnswer(A7, 12.5),
    "heartbeat answer, no leader": HeartbeatAnswer(NO_PROPOSAL, -1.0),
}

ENVELOPES: dict[str, AnyEnvelope] = {
    name: Envelope(SENDER, "B", message) for name, message in MESSAGES.items()
}

STATES: dict[str, State] = {
    "state of a node that has never run": DurableState(),
    "state, promised only": DurableState(0, B300, NOTHING_ACCEPTED),
    "state, all of it": DurableState(7, B300, ACCEPTED),
    "state, empty value accepted": DurableState(7, A7, Proposal(A7, b"")),
    "state, greatest number": DurableState(MAX_NUMBER, ProposalID(MAX_NUMBER, "A")),
}


# Those of a log.

MEMBERS = Configuration.of([Member("A", "a1", "host:1"), Member("B", "b1"), Member("C", "c1")])
BATCH: Proposal[Entry[bytes]] = Proposal(A7, Commands((b"first", b"", b"third")))
NOTHING: Proposal[Entry[bytes]] = Proposal(B300, NO_OP)
CHANGE: Proposal[Entry[bytes]] = Proposal(A7, Change(MEMBERS))
FLEXIBLE: Proposal[Entry[bytes]] = Proposal(A7, Change(replace(MEMBERS, phase1=3, phase2=1)))

LOG_MESSAGES: dict[str, LogMessage[bytes]] = {
    "prepare from": PrepareFrom(A7, 12),
    "prepare from, handed over": PrepareFrom(A7, 0, B300),
    "promise from, nothing accepted": PromiseFrom(A7, 3, 1 << 62, 3),
    "promise from, a page": PromiseFrom(A7, 3, 9, 3, ((4, BATCH), (6, NOTHING), (7, CHANGE))),
    "accept in": AcceptIn(5, BATCH),
    "accept in, nothing": AcceptIn(5, NOTHING),
    "accept in, a change": AcceptIn(5, CHANGE),
    "accept in, flexible quorums": AcceptIn(5, FLEXIBLE),
    "accepted in": AcceptedIn(5, A7),
    "chosen below": ChosenBelow(A7, 6),
    "chosen below, by who leads no more": ChosenBelow(NO_PROPOSAL, 6),
    "learn": Learn(9),
    "saved below": SavedBelow(9),
    "decisions": Decisions(2, (BATCH, NOTHING), 11),
    "decisions, none": Decisions(2, (), 2),
    "confirm": Confirm(A7, 4),
    "confirmed": Confirmed(A7, 4, 0.25),
    "ask to read": AskToRead((8, 9)),
    "read from": ReadFrom((8, 9), 12),
    "take over": TakeOver(A7, 12),
    "nack": Nack(A7, B300),
    "heartbeat of a leader": Heartbeat(A7, 12.5),
    "heartbeat of one who asks": Heartbeat(NO_PROPOSAL, 0.0),
    "heartbeat answer": HeartbeatAnswer(A7, 12.5),
    "heartbeat answer, no leader": HeartbeatAnswer(NO_PROPOSAL, -1.0),
}

RECORDS: dict[str, Record[bytes]] = {
    "promise record": PromiseRecord(7, B300),
    "promise record, none": PromiseRecord(0, NO_PROPOSAL),
    "vote record": VoteRecord(5, BATCH),
    "vote record, nothing": VoteRecord(MAX_NUMBER, NOTHING),
    "vote record, a change": VoteRecord(6, CHANGE),
    "chosen record": ChosenRecord(12),
}


def envelope(message: Any) -> Envelope[Any]:
    """The message on its way from A to B."""
    return Envelope(SENDER, "B", message)


# Messages with random fields. What is in order is all that a running node can have.


def drawn(
    kinds: Iterable[type], values: st.SearchStrategy[Any], fields_of: dict[Any, Any]
) -> st.SearchStrategy[Any]:
    """Messages of all these kinds. Each field is drawn by its type."""
    proposals = st.builds(Proposal, fields_of[ProposalID], values)
    numbers = fields_of[Number]
    pages = st.dictionaries(numbers, proposals, max_size=4).map(lambda page: sorted(page.items()))
    by_type = fields_of | {
        int: numbers,
        V: values,
        Proposal[V]: proposals,
        Proposal[V] | NothingAccepted: proposals | st.just(NOTHING_ACCEPTED),
        Proposal[Entry[C]]: proposals,
        ReadNumbers: st.lists(numbers, min_size=1, max_size=4).map(tuple),
        type_of(PromiseFrom, "accepted"): pages.map(tuple),
        type_of(Decisions, "proposals"): st.lists(proposals, max_size=4).map(tuple),
    }
    # Each class has its own type parameter, so only their names are equal.
    by_name = {repr(kind).replace("~", ""): strategy for kind, strategy in by_type.items()}
    return st.one_of(
        [st.builds(kind, *[by_name[repr(each.type)] for each in fields(kind)]) for kind in kinds]
    )


def type_of(kind: Any, name: str) -> Any:
    """The type of this field."""
    return next(each.type for each in fields(kind) if each.name == name)


def entries(names: st.SearchStrategy[str]) -> st.SearchStrategy[Entry[bytes]]:
    members = st.lists(
        st.builds(Member, names, names, names | st.just("")),
        min_size=1, max_size=4, unique_by=lambda member: member.node_id,
    )  # fmt: skip
    return st.one_of(
        st.builds(Commands, st.lists(st.binary(max_size=30), min_size=1, max_size=5).map(tuple)),
        st.just(NO_OP),
        st.builds(Change, members.map(Configuration.of)),
    )


VALUES = st.binary(max_size=200)
NAMES = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=MAX_NAME_LENGTH)
REAL_IDS = st.builds(ProposalID, st.integers(1, MAX_NUMBER), NAMES)
GOOD = {
    ProposalID: REAL_IDS,
    IDOrNone: REAL_IDS | st.just(NO_PROPOSAL),
    Number: st.integers(0, MAX_NUMBER),
    Seconds: st.floats(allow_nan=False, allow_infinity=False),
}

ANY_NAMES = st.text(st.characters(exclude_categories=["Cs"]), max_size=2 * MAX_NAME_LENGTH)
ANY_NUMBERS = st.integers(-(2**65), 2**65)
ANY_IDS = st.builds(ProposalID, ANY_NUMBERS, ANY_NAMES) | st.just(NO_PROPOSAL)
ANY = {ProposalID: ANY_IDS, IDOrNone: ANY_IDS, Number: ANY_NUMBERS, Seconds: st.floats()}
"""The right types, and perhaps everything else wrong."""


def envelopes(
    messages: st.SearchStrategy[Any], names: st.SearchStrategy[str], numbers: st.SearchStrategy[int]
) -> st.SearchStrategy[Envelope[Any]]:
    sender = st.builds(Identity, names, names, names, numbers)
    return st.builds(Envelope, sender, names, messages, numbers)


def states(parts: dict[Any, Any]) -> st.SearchStrategy[State]:
    accepted = st.builds(Proposal, parts[ProposalID], VALUES) | st.just(NOTHING_ACCEPTED)
    return st.builds(DurableState, parts[Number], parts[IDOrNone], accepted)
