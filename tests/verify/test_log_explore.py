"""Logs explored to the end within bounds: exact counts, and what was put to the test on the way."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from typing import Any

import pytest

from paxos.errors import MisuseError
from paxos.proof.verify.encoding import LOCAL_MASK
from paxos.proof.verify.explore import SearchPlan, explore_log
from paxos.proof.verify.log_bounds import LogBounds
from paxos.proof.verify.log_model import LogModel, log_of
from paxos.proof.verify.model import Down
from paxos.proof.verify.table import Table
from verify.searches import searched

ALONE = LogBounds(("A",), ("P", "Q"), number=1, taught=())
"""One member, so each vote is a choice; two proposers that have no vote."""

APART = replace(ALONE, members=("A", "B", "C"))

LEAVING = LogBounds(("A", "B", "C"), ("A",), slots=1, window=1, ballots=1, changes=(("A", "B"),))
"""C goes, and A and B tell it that nobody needs it."""

JOINING = LogBounds(("A", "B"), ("A",), window=1, ballots=1, changes=(("A", "B", "C"),), taught=())

EXPLORED = {  # bounds, states, and situations that are reached
    "leader change": (ALONE, 118, "hole two-in-flight promises-allow-it"),
    "one crash": (replace(ALONE, crashes=1), 1_226, "persist-torn persist-lost vote-kept"),
    "one entry a message": (replace(ALONE, page=1), 270, "page-split"),
    "nobody is taught, beyond the window": (replace(ALONE, window=1), 103, "within-the-window"),
    "a member joins": (JOINING, 109, "changed newcomer within-the-window"),
}
LARGER = {
    "three members, one slot": (replace(APART, slots=1), 393, "promise-kept"),
    "everybody is taught": (replace(ALONE, taught=None), 7_193, "taught from-disk"),
    "a member leaves": (LEAVING, 7_453, "changed released durable-first"),
    "three members, two slots": (APART, 37_601, "hole"),
    "one joins, the other leads then": (
        LogBounds(("A",), ("A", "B"), window=1, changes=(("A", "B"),), asked=("A",), taught=("B",)),
        15_092,
        "newcomer taught",
    ),
    "one of three is replaced": (
        replace(JOINING, members=("A", "B", "C"), changes=(("A", "B", "D"),)),
        4_122,
        "newcomer",
    ),
    "two of two lead": (LogBounds(("A", "B"), ("A", "B"), slots=1, taught=()), None, "agreement"),
}


@pytest.mark.parametrize(
    "named", [*EXPLORED, *(pytest.param(each, marks=pytest.mark.long) for each in LARGER)]
)
def test_the_bounded_state_space_is_exhausted_without_violations(named: str) -> None:
    bounds, states, situations = (EXPLORED | LARGER)[named]
    result = explore_log(bounds)
    assert result.exhausted
    assert states in (None, result.progress.states)
    assert {*situations.split()} <= {each.id for each in result.sometimes if each.reached}


def test_a_state_is_quiet_although_duplicates_lead_a_node_in_a_cycle() -> None:
    # A remembers whether B or C was the last to ask for entries.
    bounds = LogBounds(("A",), ("A",), ballots=0, changes=(("A", "B", "C"),), taught=())
    assert explore_log(bounds).progress.quiet == 1


def test_a_stopped_search_is_not_reported_as_a_proof() -> None:
    result = explore_log(ALONE, SearchPlan(watch=lambda _: "enough"))
    assert not result.exhausted
    assert result.stopped == "enough"


def test_a_third_ballot_needs_nacks_for_an_exhaustive_search() -> None:
    assert replace(ALONE, number=None, ballots=3).left_out is not None
    assert replace(ALONE, number=None, ballots=3, refusals=True).left_out is None


@pytest.mark.parametrize(
    "wrong",
    [{"ballots": 64}, {"slots": 0}, {"proposers": ()}, {"asked": ("A",)}],
    ids=["ballots", "slots", "proposers", "asked"],
)
def test_invalid_bounds_are_refused(wrong: dict[str, Any]) -> None:
    with pytest.raises(MisuseError):
        replace(ALONE, **wrong)


# What is taken together hides nothing. ---------------------------------------------------------


def seen_by(bounds: LogBounds) -> set[tuple[Any, ...]]:
    """What is on each disk, and what was sent. Of what is on its way to a disk, nothing."""
    search = searched(bounds, only=None)
    table, seen = search.table, set[tuple[Any, ...]]()
    for state in search.seen:
        disks = [_disks(table, state, node) for node in range(len(bounds.node_ids))]
        seen |= {(of_nodes, _sent(table, state)) for of_nodes in product(*disks)}
    return seen


def _disks(table: Table, state: int, node: int) -> set[Any]:
    """What may be on a node's disk, as steps that only save something wait."""
    encoding = table.encoding
    local = state >> encoding.shifts[node] & LOCAL_MASK
    paths = table.paths(node, local, state & encoding.keymasks[node])  # nobody notices these steps
    return {_disk(encoding.locals[node][path.local]) for path in paths}


def _disk(local: Any) -> Any:
    return local.durable if isinstance(local, Down) else local.disk


def _sent(table: Table, state: int) -> frozenset[Any]:
    actions: list[Any] = list(table.encoding.sent(state))
    return frozenset(action.envelope for action in actions)


def is_covered(seen: set[tuple[Any, ...]], by: set[tuple[Any, ...]]) -> bool:
    """Whether each has a counterpart with the same disks, and all its messages or more."""
    sent_with: dict[Any, list[frozenset[Any]]] = {}
    for disks, sent in by:
        sent_with.setdefault(disks, []).append(sent)
    return all(any(sent <= more for more in sent_with.get(disks, ())) for disks, sent in seen)


TINY = {
    "leader change": ALONE,
    "leader change, everybody is told": replace(ALONE, slots=1, taught=None),
    "one crash": replace(ALONE, proposers=("P",), ballots=1, crashes=1),
    "all roles in one, one crash": LogBounds(("A",), ("A",), slots=1, crashes=1),
    "all roles in one, one ballot each": LogBounds(("A", "B"), ("A", "B"), once=True, taught=()),
    "a read during a leader change": LogBounds(
        ("A", "B"), ("A", "B"), slots=1, once=True, taught=(), elected=True, reads=1, readers=("A",)
    ),
    "a member joins": LogBounds(
        ("A",), ("A",), window=1, ballots=1, changes=(("A", "B"),), asked=("A",), taught=("B",)
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("bounds", TINY.values(), ids=TINY.keys())
def test_step_reduction_preserves_all_disk_states_and_messages(
    bounds: LogBounds,
) -> None:
    every_step, put_off = seen_by(replace(bounds, every_step=True)), seen_by(bounds)
    assert is_covered(every_step, by=put_off)
    assert is_covered(put_off, by=every_step)


@pytest.mark.long
def test_step_reduction_overapproximates_two_ballots_of_one_node() -> None:
    # A proposer that prepares forgets here which slots it has itself proposed in, so it is seen
    # to propose there what it would only fill. What it can do is among that.
    bounds = LogBounds(("A", "B"), ("A",), taught=())
    assert is_covered(seen_by(replace(bounds, every_step=True)), by=seen_by(bounds))


def test_only_the_designated_nodes_crash() -> None:
    bounds = replace(ALONE, slots=1)
    none = explore_log(replace(bounds, crashes=1, crashing=()))
    assert none.progress.states == explore_log(bounds).progress.states
    one = explore_log(replace(bounds, crashes=1, crashing=bounds.members[:1]))
    assert one.progress.states > none.progress.states


def test_the_explorer_runs_the_production_log_class() -> None:
    local = LogModel(ALONE).started("A").local
    assert type(log_of(local)).__module__ == "paxos.log.log"
