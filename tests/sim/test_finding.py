"""A failing run is shrunk to a short one that violates the same invariant."""

from __future__ import annotations

from functools import cache

import pytest

from paxos import MisuseError
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.commands import Amid, Crash, Deliver, Ending, Restart
from paxos.proof.sim.failure_report import Case, find, replay, replay_line, shrink
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.outcome import RunOutcome, simulate
from paxos.proof.sim.plan import SimOptions
from paxos.proof.sim.player import play
from variants import first_quick

RULES = ("promise-refuses-lower", "quorum-of-votes", "disk-before-vote")


@cache
def failing(rule: str) -> RunOutcome:
    for seed in range(200):
        outcome = simulate(seed, SimOptions(breaks=rule))
        if outcome.broken is not None and outcome.broken.invariant not in ("progress", "silence"):
            return outcome
    raise AssertionError(rule)


@cache
def case_of(rule: str) -> Case:
    outcome = failing(rule)
    assert outcome.broken is not None
    case = replay(outcome.plan.cluster, outcome.commands, outcome.broken.invariant)
    assert case is not None
    return case


def test_replaying_a_failing_run_fails_at_its_last_command() -> None:
    outcome, case = failing(RULES[0]), case_of(RULES[0])
    assert case.broken == outcome.broken
    assert [c for c in case.commands if not isinstance(c, Amid)] == [
        c for c in outcome.commands if not isinstance(c, Amid)
    ]


@pytest.mark.parametrize("rule", first_quick(reversed(RULES)))
def test_the_shrunk_run_is_shorter_and_breaks_the_same_invariant(rule: str) -> None:
    case = case_of(rule)
    short = shrink(case, replays=1000)
    assert len(short.commands) < 25 <= len(case.commands)
    assert len(short.cluster.members) <= len(case.cluster.members)
    assert short.broken.invariant == case.broken.invariant
    assert replay(short.cluster, short.commands, short.broken.invariant) == short


def test_the_shrunk_run_is_minimal() -> None:
    short = shrink(case_of("quorum-of-votes"))
    for place in range(len(short.commands)):
        rest = short.commands[:place] + short.commands[place + 1 :]
        assert replay(short.cluster, rest, short.broken.invariant) is None


@pytest.mark.long
def test_shrinking_is_deterministic_and_bounded() -> None:
    case = case_of(RULES[0])
    assert shrink(case, replays=50) == shrink(case, replays=50)
    assert shrink(case, replays=0) == case


def test_shrinking_turns_an_unnecessary_power_cut_into_a_kill() -> None:
    short = shrink(case_of("quorum-of-votes"))
    power_cut = Crash(short.cluster.members[0], Ending.POWER_OLD)
    longer = (power_cut, Restart(short.cluster.members[0]), *short.commands)
    case = replay(short.cluster, longer, short.broken.invariant)
    assert case is not None
    softened = shrink(case, replays=10_000)
    assert not [c for c in softened.commands if isinstance(c, Crash) and c.ending.is_power_cut]


def test_a_passing_run_has_no_failure_report() -> None:
    outcome = simulate(0, SimOptions(3, 3, faults=()))
    assert replay(outcome.plan.cluster, outcome.commands, "agreement") is None
    with pytest.raises(MisuseError, match="seed 0 violates no invariant"):
        find(0, SimOptions(3, 3, faults=()))


def test_commands_that_have_become_impossible_are_left_out() -> None:
    outcome = failing(RULES[0])
    deliveries = [command for command in outcome.commands if isinstance(command, Deliver)]
    assert replay(outcome.plan.cluster, deliveries, "promise-kept") is None


def test_a_failure_report_is_a_scenario_file_with_a_replay_command() -> None:
    finding = find(failing("quorum-of-votes").plan.seed, SimOptions(breaks="quorum-of-votes"))
    played = play(finding.text)
    assert finding.replay in " ".join(line.strip("# ") for line in finding.text.splitlines())
    assert played.text == finding.text
    assert finding.steps < finding.was
    assert finding.failure.invariant in {broken.invariant for broken in played.broken}


@pytest.mark.long
def test_a_timing_dependent_failure_is_not_shrunk() -> None:
    options = SimOptions(breaks="late-comers-are-told", kind=Kind.NODE)
    for seed in range(100):
        broken = simulate(seed, options).broken
        if broken is not None and broken.invariant == "progress":
            break
    finding = find(seed, options)
    assert finding.steps == finding.was
    assert "It depends on timing" in finding.text


def test_the_replay_line_includes_all_options() -> None:
    options = SimOptions(2, 4, (Fault.LOSS, Fault.ROT), Kind.NODE, "quorum-of-votes")
    assert replay_line(7, options) == (
        "paxos sim --seed 7 --nodes 2..4 --faults loss,rot --kind node --break quorum-of-votes"
    )
