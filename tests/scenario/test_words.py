"""Formatted objects parse back to equal objects, and invalid text is refused."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from string import ascii_letters, digits

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.errors import MisuseError
from paxos.heartbeat import HeartbeatNode, Stance, Timing
from paxos.lab._text.log_words import says
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
)
from paxos.node import DurableState, Node, Phase
from paxos.proof.scenario.cluster import CLUSTER_NAME
from paxos.proof.scenario.syntax import (
    MAX_VALUE_BYTES,
    parse_envelope,
    parse_id,
    parse_message,
    parse_node_id,
    parse_proposal,
    parse_seconds,
    parse_value,
    split_words,
    text_of_accepted,
    text_of_durable,
    text_of_envelope,
    text_of_message,
    text_of_node,
    text_of_proposal,
    text_of_seconds,
    text_of_value,
)
from paxos.quorum import Quorums

A1, B2 = ProposalID(1, "A"), ProposalID(2, "B")
X = Proposal(A1, "x")

node_ids = st.text(ascii_letters + digits + "_", min_size=1, max_size=8)
proposal_ids = st.builds(ProposalID, st.integers(1, 10**18 - 1), node_ids)
values = st.text(st.characters(exclude_categories=["Cs"]), max_size=MAX_VALUE_BYTES // 4)
proposals = st.builds(Proposal[str], proposal_ids, values)
accepted = st.just(NOTHING_ACCEPTED) | proposals
seconds = st.floats(allow_nan=False, allow_infinity=False)
ids_or_none = st.just(NO_PROPOSAL) | proposal_ids

messages: st.SearchStrategy[Message[str]] = st.one_of(
    st.builds(Prepare, proposal_ids),
    st.builds(Promise[str], proposal_ids, accepted),
    st.builds(Accept[str], proposals),
    st.builds(Accepted[str], proposals),
    st.builds(Nack, proposal_ids, proposal_ids),
    st.builds(Chosen[str], proposals),
    st.builds(Request[str], values),
    st.builds(Heartbeat, ids_or_none, seconds),
    st.builds(HeartbeatAnswer, ids_or_none, seconds),
)
identities = st.builds(Identity, st.just(CLUSTER_NAME), node_ids, st.integers(1, 10**6).map(str))
envelopes = st.builds(Envelope[Message[str]], identities, node_ids, messages)


@settings(max_examples=50)
@given(envelopes, values, seconds)
def test_formatted_objects_parse_back(
    envelope: Envelope[Message[str]], value: str, instant: float
) -> None:
    text = text_of_envelope(envelope)
    assert "\n" not in text
    assert parse_envelope(split_words(text)) == envelope
    (word,) = split_words(text_of_value(value))
    assert parse_value(word) == value
    assert parse_seconds(text_of_seconds(instant)) == instant


MESSAGES: dict[str, tuple[Message[str], str]] = {
    "prepare 1.A": (Prepare(A1), "May I begin ballot 1.A?"),
    "promise 1.A nothing": (Promise(A1, NOTHING_ACCEPTED), "Yes. I have not voted yet."),
    "promise 2.B 1.A=x": (Promise(B2, X), "Yes. In 1.A, I voted for x."),
    "accept 1.A=x": (Accept(X), "Please vote for x."),
    "accepted 1.A=x": (Accepted(X), "I vote for x."),
    "nack 1.A promised 2.B": (Nack(A1, B2), "No. I have promised 2.B."),
    "chosen 1.A=x": (Chosen(X), "x is chosen!"),
    "request x": (Request("x"), "Please propose x."),
    "heartbeat none round 0.35": (Heartbeat(NO_PROPOSAL, 0.35), "May I lead?"),
    "heartbeat 1.A round 0.35": (Heartbeat(A1, 0.35), "I lead with 1.A."),
    "answer none round 0.35": (HeartbeatAnswer(NO_PROPOSAL, 0.35), "I hear no leader."),
    "answer 1.A round 0.35": (HeartbeatAnswer(A1, 0.35), "I follow 1.A."),
}


@pytest.mark.parametrize("text", MESSAGES)
def test_a_message_round_trips_through_text_and_has_a_description(text: str) -> None:
    message, said = MESSAGES[text]
    assert text_of_message(message) == text
    assert parse_message(text.split()) == message
    assert says(message) == said


def test_plain_values_are_bare_and_others_are_quoted() -> None:
    for value in ("x", "a-b.c/d+1", "größe"):
        assert text_of_value(value) == value
    quoted = {"": '""', "two words": '"two words"', "a=b": '"a=b"', "line\nbreak": '"line\\nbreak"'}
    assert {value: text_of_value(value) for value in quoted} == quoted


def test_quoted_text_is_one_token() -> None:
    assert split_words('propose A "two words"  x="y z"') == [
        "propose",
        "A",
        '"two words"',
        'x="y z"',
    ]


def test_an_accepted_proposal_may_be_nothing() -> None:
    assert parse_message(["promise", "1.A", "nothing"]) == Promise(A1, NOTHING_ACCEPTED)
    named = Proposal(A1, "nothing")
    assert parse_message(["promise", "1.A", "1.A=nothing"]) == Promise(A1, named)
    assert text_of_accepted(X) == text_of_proposal(X) == "1.A=x"


def test_a_sender_with_a_replaced_disk_is_distinguished() -> None:
    first = Envelope(Identity(CLUSTER_NAME, "A", "1"), "B", Prepare(A1))
    second = Envelope(Identity(CLUSTER_NAME, "A", "2"), "B", Prepare(A1))
    assert text_of_envelope(first) == "A>B prepare 1.A"
    assert text_of_envelope(second) == "A:2>B prepare 1.A"


REFUSED: dict[Callable[[str], object], dict[str, str]] = {
    split_words: dict.fromkeys(['propose A "x', 'x" y'], "unterminated quote"),
    parse_value: {
        "a b": "not a plain word",
        "": "not a plain word",
        '"x"y': "not a valid JSON string",
        '"\\ud800"': "lone surrogate",
        "x" * (MAX_VALUE_BYTES + 1): f"at most {MAX_VALUE_BYTES}",
    },
    parse_node_id: dict.fromkeys(["", "A>B", "A.B", "a b", "Ä", "A" * 65], "is not a node ID"),
    parse_seconds: dict.fromkeys(["", "soon", "nan", "inf", "1e999"], "not a number of seconds"),
    parse_id: dict.fromkeys(
        ["", "none", "1.", ".A", "0.A", "01.A", "-1.A", "1.A-B", "9" * 19 + ".A"],
        "not a proposal ID",
    ),
    parse_proposal: dict.fromkeys(["", "1.A", "x"], "not a proposal"),
    lambda line: parse_message(line.split()): {
        "": "is not a message type: use one of prepare, promise",
        "demand 1.A": "'demand' is not a message type",
        "prepare 1.A 2.B": "write prepare ID",
        "promise 1.A": "write promise ID nothing|PROPOSAL",
        "nack 1.A refused 2.B": "write nack ID promised ID",
        "heartbeat 1.A at 0.5": "write heartbeat ID|none round SECONDS",
    },
    lambda line: parse_envelope(line.split()): {
        "": "start with A>B",
        "prepare 1.A": "start with A>B",
        "A>B": "is not a message type",
        "A:0>B prepare 1.A": "is not a sender: write A, or A:2",
        "A>B>C prepare 1.A": "is not a node ID",
    },
}


@pytest.mark.parametrize("parse", REFUSED)
def test_invalid_text_is_refused_with_the_valid_alternatives(
    parse: Callable[[str], object],
) -> None:
    for text, complaint in REFUSED[parse].items():
        with pytest.raises(MisuseError) as refused:
            parse(text)
        assert complaint in str(refused.value)


# States: only written, never read.

QUORUMS = Quorums.majority("ABC")
SELF = Identity(CLUSTER_NAME, "A", "1")


def test_a_disk_is_described_by_its_changes() -> None:
    before = DurableState[str](1, A1)
    after = DurableState(1, B2, X)
    assert text_of_durable(DurableState[str]()) == "nothing"
    assert text_of_durable(after) == "prepared 1, promised 2.B, accepted 1.A=x"
    assert text_of_durable(after, before) == "promised 2.B, accepted 1.A=x"


def test_a_node_is_described_by_its_roles() -> None:
    fresh = Node[str].recover(SELF, QUORUMS)
    assert text_of_node(fresh) == "promised none, accepted nothing"
    preparing = fresh.propose("x").node
    assert text_of_node(preparing).endswith("wants x, prepares 1.A, promised by nobody yet")
    promised = preparing.handle("B", Promise(A1, NOTHING_ACCEPTED)).node
    assert text_of_node(promised).endswith("prepares 1.A, promised by B")
    leading = promised.handle("C", Promise(A1, NOTHING_ACCEPTED)).node
    assert text_of_node(leading).endswith("wants x, proposes 1.A=x")
    counting = leading.handle("B", Accepted(X)).node
    assert text_of_node(counting).endswith("counts B:1.A=x")
    knowing = counting.handle("C", Accepted(X)).node
    assert text_of_node(knowing).endswith("wants x, knows that 1.A=x is chosen")


def test_a_leader_without_a_value_is_described() -> None:
    node = Node[str].recover(SELF, QUORUMS).prepare().node
    for member in "BC":
        node = node.handle(member, Promise(A1, NOTHING_ACCEPTED)).node
    assert node.proposer.phase is Phase.LEADING
    assert node.proposer.value is NO_VALUE
    assert text_of_node(node).endswith("leads 1.A and has nothing to propose")


def test_the_description_of_a_node_with_heartbeats_includes_its_role() -> None:
    timing = Timing()
    node = HeartbeatNode[str].recover(SELF, QUORUMS, timing=timing, now=0.0)
    beats = node.heartbeats
    assert text_of_node(node).endswith("hears no leader")
    followed = beats.receive_heartbeat(Heartbeat(B2, 0.0), NO_PROPOSAL, 0.0).heartbeats
    asking = beats.ask(0.0).heartbeats
    challenging = asking
    for member in "BC":
        challenging = challenging.receive_answer(
            member, HeartbeatAnswer(NO_PROPOSAL, 0.0), 0.0
        ).heartbeats
    challenging = replace(challenging, ballot=A1)
    leading = challenging.lead(0.0).heartbeats
    told = {
        followed: "follows 2.B",
        asking: "asks to lead",
        challenging: "challenges with 1.A",
        leading: "leads with 1.A",
    }
    assert leading.stance is Stance.LEADING
    for stance, text in told.items():
        assert text_of_node(HeartbeatNode(node.node, stance)).endswith(text)
