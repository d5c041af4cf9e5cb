"""Bugs in nodes with heartbeats are found, also late in a run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from paxos import Accept
from paxos.heartbeat import HeartbeatNode
from paxos.machine import Step
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Proposal,
    Request,
)
from paxos.node import Phase, Proposer
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.verify import Bounds, explore

TWO = Bounds(ClusterModel(("A", "B"), kind=Kind.HEARTBEAT), (("A", "x"), ("B", "y")), ballots=2)

Real = Callable[..., Any]


def proposes_again(real: Real) -> Real:
    """With one more promise, a leader proposes its own value under the same ID."""

    def receive_promise(self: Any, sender: str, promise: Any) -> Any:
        leads = self.phase is Phase.LEADING and promise.id == self.ballot
        if not leads or self.value is NO_VALUE:
            return real(self, sender, promise)
        proposal = Proposal(self.ballot, self.value)
        return replace(self, proposal=proposal), Accept(proposal)

    return receive_promise


def proposes_what_it_is_handed(real: Real) -> Real:
    """A leader proposes whatever it is asked for, also under the same ID."""

    def propose(self: Any, value: str) -> Any:
        if self.phase is not Phase.LEADING or self.proposal is NO_VALUE:
            return real(self, value)
        proposal = Proposal(self.ballot, value)
        return replace(self, proposal=proposal), Accept(proposal)

    return propose


def proposes_after_the_decision(real: Real) -> Real:
    """Who knows the decision proposes what is handed to it."""

    def receive(self: Any, envelope: Any, now: float) -> Any:
        message, ballot = envelope.message, self.node.proposer.ballot
        is_late = self.chosen is not NOTHING_CHOSEN and isinstance(message, Request)
        if not is_late or not ballot.number:
            return real(self, envelope, now)
        accept: Any = Accept(Proposal(ballot, message.value))
        return Step(self, self.node.to_members(accept))

    return receive


def takes_back_its_promise(real: Real) -> Real:
    """An acceptor that is told of a leader forgets what it has promised."""

    def receive_answer(self: Any, sender: str, message: Any, now: float) -> Any:
        step = real(self, sender, message, now)
        acceptor = step.node.node.acceptor
        if message.follows == NO_PROPOSAL:
            return step
        voted = acceptor.accepted
        lower = NO_PROPOSAL if voted is NOTHING_ACCEPTED else voted.id
        node = replace(step.node.node, acceptor=replace(acceptor, promised=lower))
        return step._replace(node=replace(step.node, node=node))

    return receive_answer


BUGS = [
    pytest.param(Proposer, "receive_promise", proposes_again, {}, id="proposes again"),
    pytest.param(
        Proposer, "propose", proposes_what_it_is_handed, {"ballots": 1}, id="proposes all"
    ),
    pytest.param(
        HeartbeatNode,
        "_receive",
        proposes_after_the_decision,
        {"ballots": 1},
        id="proposes after the decision",
    ),
    pytest.param(
        HeartbeatNode,
        "_receive_answer",
        takes_back_its_promise,
        {"ballots": 1, "crashes": 1},
        id="takes back its promise",
    ),
]


@pytest.mark.long
@pytest.mark.parametrize(("part", "method", "bug", "limits"), BUGS)
def test_a_seeded_heartbeat_bug_is_found(
    part: type[Any],
    method: str,
    bug: Callable[[Real], Real],
    limits: dict[str, Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(part, method, bug(getattr(part, method)))
    assert explore(replace(TWO, **limits)).violation is not None
