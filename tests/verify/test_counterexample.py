"""The way to what is wrong is a shortest one, and real nodes can go it."""

from __future__ import annotations

from functools import cache

import pytest

from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Crash, Deliver, Hang, Persist, ProposeValue
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.player import play
from paxos.proof.verify import Bounds, Counterexample, SearchPlan, explore
from variants import first_quick

ONE = ("A",)
ABC = ("A", "B", "C")
XY = (("A", "x"), ("B", "y"))

FOUND = {  # rule: where, what breaks, and in how many steps
    "number-survives": (ABC, (("A", "x"), ("A", "y")), 1, "one-value-an-id", 12),
    "vote-survives": (ONE, (("A", "x"), ("A", "y")), 1, "agreement", 14),
    "ids-name-their-node": (ABC, XY, 0, "one-value-an-id", 10),
}


@cache
def found(rule: str) -> Counterexample:
    members, proposals, crashes, invariant, _ = FOUND[rule]
    bounds = Bounds(ClusterModel(members, breaks=rule), proposals, ballots=2, crashes=crashes)
    counterexample = explore(bounds, SearchPlan(only=invariant)).counterexample
    assert counterexample is not None
    return counterexample


@pytest.mark.long
@pytest.mark.parametrize("rule", first_quick(reversed(FOUND)))
def test_a_counterexample_replays_identically_on_real_machines(rule: str) -> None:
    counterexample = found(rule)
    played = play(write(counterexample.opening, counterexample.commands))
    assert counterexample.violation.sentence in {broke.sentence for broke in played.broken}
    assert counterexample.steps == FOUND[rule][-1]


@pytest.mark.long
@pytest.mark.parametrize(("rule", "done"), [("ids-name-their-node", 5), ("vote-survives", 1)])
def test_a_search_may_start_from_a_noninitial_state(rule: str, done: int) -> None:
    whole, (members, proposals, crashes, invariant, steps) = found(rule), FOUND[rule]
    after = tuple(c for c in whole.commands if isinstance(c, ProposeValue | Deliver))[:done]
    bounds = Bounds(ClusterModel(members, breaks=rule), proposals, ballots=2, crashes=crashes)
    rest = explore(bounds, SearchPlan(only=invariant, after=after)).counterexample
    assert rest is not None
    played = play(write(rest.opening, [*after, *rest.commands]))
    assert rest.violation.sentence in {broke.sentence for broke in played.broken}
    assert len(after) + rest.steps <= steps


def test_disk_hang_commands_do_not_count_as_steps() -> None:
    counterexample = found("vote-survives")
    waits = [c for c in counterexample.commands if isinstance(c, Hang)]
    assert len(counterexample.commands) == counterexample.steps + len(waits)


def test_persists_need_no_command_in_a_run_without_crashes() -> None:
    commands = found("ids-name-their-node").commands
    assert not any(isinstance(command, Hang | Persist | Crash) for command in commands)
