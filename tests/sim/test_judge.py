"""The checker detects each kind of violation as it happens, and tracks coverage."""

from __future__ import annotations

from functools import cached_property
from typing import Any, ClassVar

import pytest
from msgspec.structs import replace

from paxos.machine import Ready
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    BallotLost,
    Chosen,
    Envelope,
    Heartbeat,
    Identity,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    ValueChosen,
)
from paxos.node import DurableState
from paxos.proof.rules.breakage import AnyMachine, Breakage
from paxos.proof.rules.memory import NeverSyncs
from paxos.proof.scenario.cluster import CLUSTER_NAME, ClusterModel
from paxos.proof.scenario.commands import parse
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.scenario.trace import Asked, Broke, Crashed, Left, Told, TraceEvent
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.decision.checker import FactChecker
from paxos.proof.sim.decision.nodes import DecisionNodes
from paxos.quorum import Quorums

QUORUMS = Quorums.majority("ABC")
A1, B1, B2 = ProposalID(1, "A"), ProposalID(1, "B"), ProposalID(2, "B")
X, Y = Proposal(A1, "x"), Proposal(B2, "y")
FAR = DurableState(9, ProposalID(9, "Z"), Proposal(ProposalID(9, "Z"), "z"))


def left(
    sender: str,
    message: Message[str],
    disk: DurableState[str] = FAR,
    incarnation: str = "1",
) -> Left:
    return Left(Envelope(Identity(CLUSTER_NAME, sender, incarnation), "A", message), disk)


ASKED = (Asked("A", "x"), Asked("B", "y"))
X_IS_CHOSEN = (left("A", Accept(X)), left("A", Accepted(X)), left("B", Accepted(X)))

VIOLATIONS: dict[str, tuple[TraceEvent, ...]] = {
    "agreement": (*ASKED, *X_IS_CHOSEN, left("B", Accepted(Y)), left("C", Accepted(Y))),
    "validity": (left("A", Accept(X)),),
    "one-value-an-id": (*ASKED, left("A", Accept(X)), left("A", Accept(Proposal(A1, "y")))),
    "promise-kept": (*ASKED, left("C", Promise(B1, NOTHING_ACCEPTED)), left("C", Accepted(X))),
    "promise-tells-all": (
        *ASKED,
        left("C", Accepted(X)),
        left("C", Promise(B1, NOTHING_ACCEPTED)),
    ),
    "learns-what-is-chosen": (*ASKED, left("A", Accepted(X)), Told("C", ValueChosen(X))),
    "durable-first": (left("A", Prepare(A1), DurableState()),),
}


def judged(*happenings: TraceEvent) -> Verdicts:
    verdicts = Verdicts()
    checker = FactChecker(QUORUMS, verdicts)
    for happening in happenings:
        checker(happening)
    return verdicts


@pytest.mark.parametrize("invariant", VIOLATIONS)
def test_each_violation_is_detected_exactly_at_its_last_step(invariant: str) -> None:
    happenings = VIOLATIONS[invariant]
    assert judged(*happenings[:-1]).broken == []
    assert [broke.invariant for broke in judged(*happenings).broken] == [invariant]


def test_every_invariant_has_a_violation_test_case() -> None:
    assert list(VIOLATIONS) == [invariant.id for invariant in INVARIANTS]


def test_a_listener_is_notified_of_a_violation_immediately() -> None:
    heard: list[Broke] = []
    verdicts = Verdicts(heard.append)
    FactChecker(QUORUMS, verdicts)(left("A", Accept(X)))
    assert heard == verdicts.broken
    assert heard[0].sentence == "A sends 'x', which nobody proposed"


def test_a_duplicate_message_is_not_a_new_violation() -> None:
    once = VIOLATIONS["promise-kept"]
    assert len(judged(*once, once[-1], once[-1]).broken) == 1


def test_a_duplicate_message_must_still_be_backed_by_the_disk() -> None:
    promise = Promise(B1, NOTHING_ACCEPTED)
    verdicts = judged(left("C", promise), left("C", promise, DurableState(promised=A1)))
    (broke,) = verdicts.broken
    assert broke.invariant == "durable-first"
    assert broke.sentence == "C promises 1.B, and its disk holds a promise of 1.A"


def test_a_repeated_premature_message_is_reported_once() -> None:
    early = left("A", Prepare(A1), DurableState())
    assert len(judged(early, early, early).broken) == 1


class Parrot(AnyMachine):
    """Immediately resends any message that an earlier process sent, regardless of its disk."""

    __slots__ = ()
    said: ClassVar[set[object]] = set()

    def ready(self) -> Ready[DurableState[str], str]:
        ready = super().ready()
        again = tuple(each for each in ready.send_after_persist if each in self.said)
        later = tuple(each for each in ready.send_after_persist if each not in self.said)
        self.said.update(ready.send_after_persist)
        at_once: Any = ready.send + again  # which the types forbid
        return replace(ready, send=at_once, send_after_persist=later)


class Parrots(ClusterModel):
    """A cluster of parrots, on disks that never sync."""

    @cached_property
    def breakage(self) -> Breakage:
        return Breakage((Parrot, NeverSyncs))


def test_a_node_that_repeats_a_message_its_disk_has_lost_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Parrot, "said", set())
    verdicts = Verdicts()
    stage = Stage(DecisionNodes(Parrots(tuple("ABC"))), FactChecker(QUORUMS, verdicts))
    for line in ("propose A x", "deliver A>C prepare 1.A", "crash C power", "restart C"):
        stage.perform(parse(line))
    assert verdicts.broken == []
    stage.perform(parse("deliver A>C prepare 1.A"))
    assert [broke.invariant for broke in verdicts.broken] == ["durable-first"]


def test_heartbeats_and_crashes_break_nothing() -> None:
    beat, lost = left("A", Heartbeat(A1, 0.5)), Told("A", BallotLost(A1, B1))
    verdicts = judged(beat, Crashed("A", "kill"), lost)
    assert verdicts.broken == []
    assert verdicts.reached == set()


def test_exercised_invariants_are_recorded() -> None:
    x, again = Proposal(B1, "x"), Proposal(B2, "x")
    verdicts = judged(
        *ASKED,
        left("A", Accept(Proposal(A1, "y"))),
        left("B", Accept(x)),
        left("A", Accepted(x)),
        left("B", Accepted(x)),
        left("A", Chosen(x)),
        left("B", Promise(B2, x)),
        left("A", Nack(B1, B2)),
        left("B", Accepted(again)),
        left("C", Accepted(again)),
    )
    assert verdicts.broken == []
    assert verdicts.reached == {invariant.id for invariant in INVARIANTS}


def test_a_node_with_a_replaced_disk_is_not_a_member() -> None:
    """It has made no promise that it could break, and its votes make no quorum."""
    promise = left("C", Promise(B2, NOTHING_ACCEPTED))
    vote = left("C", Accepted(X), incarnation="2")
    happenings = (*ASKED, promise, left("A", Accepted(X)), vote)
    assert judged(*happenings).broken == []
    verdicts = judged(*happenings, Told("A", ValueChosen(X)))
    assert [broke.invariant for broke in verdicts.broken] == ["learns-what-is-chosen"]
