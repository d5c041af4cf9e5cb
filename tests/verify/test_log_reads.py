"""Reads and membership changes, explored on whole log nodes."""

from dataclasses import replace

import pytest

from paxos.errors import MisuseError
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.verify.explore import SearchPlan, explore_log
from paxos.proof.verify.log_bounds import LogBounds, LogRules
from paxos.proof.verify.log_scenario import LogReplay

THREE = LogBounds(("A", "B", "C"), ("A", "B"), elected=True, once=True, taught=())
ONE_LEADER = replace(THREE, proposers=("A",), ballots=1)
FOLLOWER_READS = replace(ONE_LEADER, slots=1, reads=1, readers=("C",))
REJOINING = replace(
    ONE_LEADER, slots=3, window=1, changes=(("A", "B"), ("A", "B", "C")), taught=("C",)
)


def without(rule, bounds):
    return replace(bounds, rules=LogRules(LOG_MUTANTS[rule]))


@pytest.mark.long
@pytest.mark.parametrize(
    ("bounds", "states"),
    [
        (replace(THREE, slots=1, reads=1, readers=("A", "B")), 11_221),
        (replace(REJOINING, crashes=1, crashing=("C",)), 23_626),
    ],
    ids=["reads during a change of leader", "a member rejoins, and crashes"],
)
def test_the_search_is_exhausted_and_reaches_every_situation(bounds, states):
    result = explore_log(bounds)
    assert result.exhausted
    assert result.progress.states == states
    assert [situation.id for situation in result.sometimes if not situation.reached] == []


def test_a_followers_read_is_checked():
    assert explore_log(FOLLOWER_READS).exhausted
    violation = explore_log(without("read-waits-for-the-proposed", FOLLOWER_READS)).violation
    assert violation.sentence.startswith("C answers a read without slot 0")


@pytest.mark.long
def test_the_removal_of_a_member_that_was_added_is_checked():
    changes = (("A", "B"), ("A",))
    bounds = replace(ONE_LEADER, members=("A",), window=1, changes=changes, asked=(), taught=("B",))
    result = explore_log(bounds)
    assert result.exhausted
    assert "removed-is-free" in {invariant.id for invariant in result.always}
    assert "released" in {situation.id for situation in result.sometimes if situation.reached}


LAGGING_LEADER = """\
cluster explored-log members=A+B+C proposers=A+B elected=1 slots=3 changes=A taught=none
A is asked to change the members to A
A is asked for a1
A -> C: accept in slot 0: members A under 1.A
A -> C: accept in slot 1: a1 under 1.A
B begins a ballot
B -> A: prepare 2.B from slot 0 on
B -> C: prepare 2.B from slot 0 on
A -> B: promise 2.B from slot 0 on, 0: members A under 1.A, 1: a1 under 1.A
C -> B: promise 2.B from slot 0 on, 0: members A under 1.A, 1: a1 under 1.A
A -> A: accepted in slot 0: 1.A
C -> A: accepted in slot 0: 1.A
A -> A: accepted in slot 1: 1.A
C -> A: accepted in slot 1: 1.A
A begins a ballot
"""
"""A knows that it is the only member now. B leads, and does not know it."""


@pytest.mark.long
def test_a_leader_that_lags_behind_a_change_must_ask_the_new_members():
    bounds = replace(THREE, once=False, ballots=3, slots=3, changes=(("A",),), asked=("A",))
    bounds = replace(bounds, reads=1, readers=("B",))
    plan = SearchPlan(after=tuple(LogReplay(LAGGING_LEADER).commands))
    assert explore_log(bounds, plan).violation is None
    violation = explore_log(without("read-asks-those-who-come", bounds), plan).violation
    assert violation.invariant == "reads-are-fresh"


@pytest.mark.parametrize(
    "wrong",
    [{"reads": 64}, {"reads": 0}, {"readers": ("X",)}, {"proposers": ("P",)}],
    ids=str,
)
def test_invalid_bounds_are_refused(wrong):
    with pytest.raises(MisuseError):
        replace(FOLLOWER_READS, **wrong)
