"""Once the cluster is quiet, the highest ballot has decided, and the nodes know the decision."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.player import play
from paxos.proof.verify import Bounds, SearchPlan, explore, separate_roles
from paxos.proof.verify.verdicts import DECIDES
from verify.searches import without

ABC = ("A", "B", "C")
PQ = (("P", "x"), ("Q", "y"))

SEPARATE = Bounds(ClusterModel(ABC, proposers=("P", "Q")), PQ, ballots=2, number=1)
WITHOUT_ONE = Bounds(ClusterModel(ABC), (("A", "x"),), ballots=1, crashes=1, restarts=False)
DUEL_WITHOUT_ONE = replace(SEPARATE, crashes=1, restarts=False, hints=False)
DUEL_OF_TWO = Bounds(ClusterModel(("A", "B")), (("A", "x"), ("B", "y")), ballots=3)

FOUND = {  # rule: where its mutant is found, and in how many steps
    "late-comers-are-told": (SEPARATE, 18),
    "a-quorum-is-enough": (WITHOUT_ONE, 10),
    "accepts-go-to-all": (WITHOUT_ONE, 14),
    "vote-may-change": (DUEL_WITHOUT_ONE, 23),
    "old-nacks-mean-nothing": (DUEL_OF_TWO, 11),
}


@pytest.mark.long
@pytest.mark.parametrize("rule", FOUND)
def test_a_mutant_that_keeps_the_others_from_deciding_is_found(rule: str) -> None:
    bounds, steps = FOUND[rule]
    result = explore(without(rule, bounds), SearchPlan(only=DECIDES))
    assert result.violation is not None
    assert result.violation.invariant == DECIDES
    assert result.counterexample is not None
    assert result.counterexample.steps == steps
    play(write(result.counterexample.opening, result.counterexample.commands))  # it can happen


@pytest.mark.long
@pytest.mark.parametrize("bounds", [SEPARATE, WITHOUT_ONE, DUEL_OF_TWO], ids=["1", "2", "3"])
def test_the_library_decides_within_the_same_bounds(bounds: Bounds) -> None:
    result = explore(bounds, SearchPlan(only=DECIDES))
    assert result.exhausted
    assert result.progress.quiet > 0


def test_without_hints_a_node_need_not_announce_the_decision() -> None:
    assert explore(replace(DUEL_OF_TWO, ballots=2, hints=False)).exhausted


@pytest.mark.long
def test_a_duel_is_decided_with_one_acceptor_permanently_down() -> None:
    assert explore(DUEL_WITHOUT_ONE, SearchPlan(only=DECIDES)).exhausted


@pytest.mark.parametrize(
    "bounds",
    [
        pytest.param(
            Bounds(ClusterModel(ABC), (("A", "x"),), ballots=1, crashes=1), marks=pytest.mark.long
        ),
        separate_roles(1, 1, 2, hints=True, crashes=1),
        separate_roles(3, 1, 2),
    ],
    ids=["a proposer that crashes", "crash and refusals", "no hints"],
)
def test_a_ballot_that_ended_with_a_crash_may_stay_undecided(bounds: Bounds) -> None:
    assert explore(bounds, SearchPlan(only=DECIDES)).exhausted


@pytest.mark.long
def test_liveness_is_not_required_when_a_quorum_is_permanently_down() -> None:
    """With two of three down, nothing is decided, and nothing is wrong."""
    assert explore(replace(WITHOUT_ONE, crashes=2), SearchPlan(only=DECIDES)).exhausted
