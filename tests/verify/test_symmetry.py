"""One state stands for all that differ by names alone: for none too many, and none too few."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from paxos.log.events import LogStep
from paxos.log.log import Log
from paxos.proof.rules.breakage import Breakage
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.player import play
from paxos.proof.verify import Bounds, SearchPlan, explore, separate_roles
from paxos.proof.verify.decision_model import DecisionModel
from paxos.proof.verify.explore import explore_log
from paxos.proof.verify.log_bounds import LogBounds, LogRules
from paxos.proof.verify.search import Search
from paxos.proof.verify.symmetry import NamesMatterError, Symmetry
from paxos.proof.verify.table import Table
from verify.searches import without

AB = (("A", "x"), ("B", "y"))


def alike(bounds: Bounds) -> tuple[str, ...]:
    return DecisionModel(bounds).alike


def searched(bounds: Bounds, *, by_symmetry: bool) -> tuple[Search, Symmetry]:
    """Both searches intern the same things in their tables, under all names."""
    table = Table(DecisionModel(bounds), only="")
    proposing = {node_id for node_id, _ in bounds.proposals}
    symmetry = Symmetry(table, [each for each in bounds.cluster.members if each not in proposing])
    search = Search(table, lambda _: None, symmetry if by_symmetry else None)
    search.run()
    return search, symmetry


def test_members_that_never_propose_are_interchangeable_and_proposers_are_not() -> None:
    bounds = Bounds(ClusterModel(("A", "B", "C", "D", "E")), AB, ballots=2)
    assert alike(bounds) == ("C", "D", "E")


def test_with_heartbeats_no_nodes_are_interchangeable() -> None:
    cluster = ClusterModel(("A", "B", "C", "D"), kind=Kind.HEARTBEAT)
    assert alike(Bounds(cluster, AB, ballots=2)) == ()


@pytest.mark.parametrize("value", ["C", "1"])
def test_names_that_are_also_values_are_left_alone(value: str) -> None:
    assert alike(Bounds(ClusterModel(("A", "C", "1")), (("A", value),), 2)) == ()


@pytest.mark.long
def test_symmetry_is_used_for_more_than_two_nodes() -> None:
    assert explore(separate_roles(3, 1, 2)).renamings == 6
    assert explore(separate_roles(2, 1, 2)).renamings == 1


SMALL = {
    "two acceptors": separate_roles(2, 1, 2),
    "three acceptors, two values": separate_roles(3, 2, 2),
    "with refusals": separate_roles(2, 2, 2, hints=True),
    "with a crash": separate_roles(2, 2, 2, crashes=1),
    "nodes with all roles": Bounds(ClusterModel(("A", "B", "C")), AB[:1], ballots=1, crashes=1),
}


@pytest.mark.long
@pytest.mark.parametrize("bounds", SMALL.values(), ids=SMALL.keys())
def test_symmetry_reduction_visits_one_state_per_equivalence_class(bounds: Bounds) -> None:
    full, symmetry = searched(bounds, by_symmetry=False)
    reduced, _ = searched(bounds, by_symmetry=True)
    assert len({symmetry.canonical(state) for state in full.seen}) == len(reduced.seen)
    assert len(reduced.seen) < len(full.seen) <= len(reduced.seen) * symmetry.order
    assert reduced.progress.depth == full.progress.depth


@pytest.mark.long
@pytest.mark.parametrize("bounds", SMALL.values(), ids=SMALL.keys())
def test_canonicalization_is_idempotent(bounds: Bounds) -> None:
    full, symmetry = searched(bounds, by_symmetry=False)
    for state in full.seen:
        assert symmetry.canonical(symmetry.canonical(state)) == symmetry.canonical(state)


@pytest.mark.long
@pytest.mark.parametrize("bounds", SMALL.values(), ids=SMALL.keys())
def test_the_library_classes_are_symmetric_in_node_names(bounds: Bounds) -> None:
    _, symmetry = searched(bounds, by_symmetry=True)
    symmetry.check_no_flaw()


def test_an_asymmetric_mutant_is_detected() -> None:
    _, symmetry = searched(without("each-promiser-once", separate_roles(4, 1, 1)), by_symmetry=True)
    with pytest.raises(NamesMatterError, match="behaves differently when nodes are renamed"):
        symmetry.check_no_flaw()


def test_a_mutant_with_wrong_node_names_in_messages_is_detected_immediately() -> None:
    with pytest.raises(NamesMatterError):
        searched(without("ids-name-their-node", separate_roles(3, 1, 2)), by_symmetry=True)


def test_asymmetric_code_is_explored_without_symmetry() -> None:
    result = explore(without("ids-name-their-node", separate_roles(3, 2, 2)))
    assert result.violation is not None
    assert result.renamings == 1


class OnlyBIsSilent(Log[str]):
    """It answers nobody if its name is B."""

    def handle(self, sender: Any, message: Any) -> Any:
        return LogStep(self) if self.node_id == "B" else super().handle(sender, message)


@pytest.mark.long
def test_an_asymmetric_log_is_explored_without_symmetry() -> None:
    members, rules = ("A", "B", "C"), LogRules(Breakage((OnlyBIsSilent,)))
    bounds = LogBounds(members, ("P",), ballots=1, slots=1, taught=(), rules=rules)
    result = explore_log(bounds)
    assert result.exhausted
    assert result.renamings == 1
    assert explore_log(replace(bounds, rules=LogRules())).renamings == 6


@pytest.mark.long
@pytest.mark.parametrize("rule", ["quorum-of-promises", "adopts-a-vote", "quorum-of-votes"])
def test_a_counterexample_found_by_symmetry_is_a_run_of_real_nodes(rule: str) -> None:
    bounds = without(rule, separate_roles(3, 2, 2))
    plan = SearchPlan(only="agreement")
    result = explore(bounds, plan)
    plain = explore(bounds, replace(plan, symmetry=False))
    assert result.renamings == 6
    assert result.counterexample is not None
    assert plain.counterexample is not None
    assert result.counterexample.steps == plain.counterexample.steps
    assert result.progress.states < plain.progress.states
    played = play(write(result.counterexample.opening, result.counterexample.commands))
    violation = result.counterexample.violation
    assert (violation.invariant, violation.sentence) in {
        (broke.invariant, broke.sentence) for broke in played.broken
    }
