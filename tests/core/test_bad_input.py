"""Input that no node can handle: it is refused with a sentence, and changes nothing."""

from __future__ import annotations

import re
from typing import Any

import pytest

from core.cluster import identity
from paxos import (
    Accept,
    Accepted,
    BallotLost,
    Chosen,
    Envelope,
    EnvelopeRefused,
    HeartbeatNode,
    Machine,
    MisuseError,
    Nack,
    Node,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Quorums,
    Timing,
)
from paxos.log.entries import Commands, Configuration, Configurations, Limits, Member
from paxos.log.events import Append
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import AcceptIn, Decisions, PrepareFrom, PromiseFrom
from paxos.log.slots import LogState

ID: Any = ProposalID(3, "A")
PLAIN: Any = (3, "A")
LIST: Any = ["tea"]
PLAIN_PROPOSAL: Any = (ID, "tea")
NULL: Any = None

FLAWED = {
    "a list as value": Accept(Proposal(ID, LIST)),
    "a list as vote": Accepted(Proposal(ID, LIST)),
    "a list as decision": Chosen(Proposal(ID, LIST)),
    "a list in a promise": Promise(ID, Proposal(ID, LIST)),
    "a value that is not itself": Accept(Proposal(ID, float("nan"))),
    "a plain ID": Prepare(PLAIN),
    "a plain ID with its value": Accept(Proposal(PLAIN, "tea")),
    "a plain ID in a promise": Promise(ID, Proposal(PLAIN, "tea")),
    "a plain ID in a refusal": Nack(ID, PLAIN),
    "text as number": Prepare(ProposalID("3", "A")),  # type: ignore[arg-type] - that is the mistake
    "a float as number": Prepare(ProposalID(3.0, "A")),  # type: ignore[arg-type] - another one
    "a plain proposal": Accept(PLAIN_PROPOSAL),
    "null for nothing accepted": Promise(ID, NULL),
    "a list as ID": Prepare([3, "A"]),  # type: ignore[arg-type] - that is the mistake
    "a message to a log": PrepareFrom(ID, 0),
    "an event": BallotLost(ID, ID),
    "no message at all": "prepare",
}

COMMANDS = Commands((LIST,))
FLAWED_IN_LOGS = {
    "a list as command": AcceptIn(0, Proposal(ID, COMMANDS)),
    "a list among decisions": Decisions(0, (Proposal(ID, COMMANDS),), 1),
    "a list in a promise": PromiseFrom(ID, 0, 1, 0, ((0, Proposal(ID, COMMANDS)),)),
    "a plain ID": PrepareFrom(PLAIN, 0),
    "a plain ID among decisions": Decisions(0, (Proposal(PLAIN, Commands(("tea",))),), 1),
    "a message about one decision": Prepare(ID),
}


def one_decision() -> Machine[Any, Any, Any]:
    return Machine(Node.recover(identity("B"), Quorums.majority("ABC")))


def with_heartbeats() -> Machine[Any, Any, Any]:
    node = HeartbeatNode.recover(identity("B"), Quorums.majority("ABC"), timing=Timing(), now=0.0)
    return Machine(node, now=0.0)


def a_log() -> Machine[Any, Any, Any]:
    members = Configuration(tuple(Member(each, identity(each).incarnation) for each in "ABC"))
    state = LogState[Any](configurations=Configurations.fixed(members))
    return LogMachine(
        LogNode.recover(identity("B"), state, limits=Limits(), timing=Timing(), now=0.0), now=0.0
    )


def hears(machine: Machine[Any, Any, Any], message: Any) -> None:
    before = machine.node
    machine.receive(Envelope(identity("A"), "B", message), now=0.0)
    ready = machine.ready()
    assert machine.node == before
    assert ready.persist is None
    (refused,) = ready.events
    assert isinstance(refused, EnvelopeRefused)


@pytest.mark.parametrize("new", [one_decision, with_heartbeats])
@pytest.mark.parametrize("what", FLAWED)
def test_a_node_refuses_a_flawed_message(new: Any, what: str) -> None:
    hears(new(), FLAWED[what])


@pytest.mark.parametrize("what", FLAWED_IN_LOGS)
def test_a_log_refuses_a_flawed_message(what: str) -> None:
    hears(a_log(), FLAWED_IN_LOGS[what])


@pytest.mark.parametrize("new", [one_decision, with_heartbeats, a_log])
@pytest.mark.parametrize("input", [Prepare(ID), BallotLost(ID, ID), "tea", None])
def test_an_invalid_input_type_raises_misuse_error(new: Any, input: Any) -> None:
    machine = new()
    before = machine.node
    with pytest.raises(MisuseError, match=re.escape(f"{input!r} is not an input")):
        machine.receive(input, now=0.0)
    assert machine.node == before


@pytest.mark.parametrize("command", ["tea", b"tea"])
def test_a_bare_command_raises_misuse_error(command: Any) -> None:
    with pytest.raises(MisuseError, match="is not a tuple"):
        a_log().receive(Append(command), now=0.0)


def test_an_unhashable_command_raises_misuse_error() -> None:
    with pytest.raises(MisuseError, match="hash"):
        a_log().receive(Append(COMMANDS.commands), now=0.0)  # type: ignore[arg-type] - that is the mistake
