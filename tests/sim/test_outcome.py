"""One seed: its run is deterministic, can be replayed as a scenario, and has real faults."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from contextlib import redirect_stdout
from io import StringIO

import pytest

from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.trace import TraceEvent
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.campaign import run_campaign
from paxos.proof.sim.faults import ALL_FAULTS, Fault
from paxos.proof.sim.outcome import RunOutcome, simulate
from paxos.proof.sim.plan import SimOptions
from paxos.proof.sim.player import play
from variants import first_quick

PRINT_RUNS = """
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import SimOptions
for options in SimOptions(3, 3), LogSimOptions(1, 2):
    for seed in range(1):
        print(*simulate(seed, options).commands, sep="\\n")
"""


@pytest.mark.long
def test_the_same_seed_gives_the_same_commands_under_any_hash_seed() -> None:
    ran = subprocess.run(
        [sys.executable, "-c", PRINT_RUNS],
        env={**os.environ, "PYTHONHASHSEED": "1"},  # here it is another one
        capture_output=True,
        text=True,
        check=True,
    )
    with redirect_stdout(StringIO()) as here:
        exec(PRINT_RUNS)  # noqa: S102 - the same program
    assert ran.stdout == here.getvalue()


@pytest.mark.parametrize("seed", first_quick(range(4), 2))
def test_replaying_a_run_gives_the_same_events(seed: int) -> None:
    """So it is a scenario file, and the text of its commands loses nothing."""
    seen: list[TraceEvent] = []
    outcome = simulate(seed, SimOptions(), seen.append)
    played = play(write(outcome.plan.cluster, outcome.commands))
    assert played.happenings == seen
    assert played.commands == list(outcome.commands)
    assert not played.broken


@pytest.fixture(scope="module", params=first_quick([range(25), range(25, 100)]), ids=str)
def outcomes(request: pytest.FixtureRequest) -> list[RunOutcome]:
    return [simulate(seed, SimOptions()) for seed in request.param]


def test_no_kind_of_fault_breaks_an_invariant(outcomes: list[RunOutcome]) -> None:
    happened = sum((outcome.happened for outcome in outcomes), Counter[Fault]())
    assert [(o.plan.seed, o.broken) for o in outcomes if o.broken is not None] == []
    assert [fault.label for fault in ALL_FAULTS if not happened[fault]] == []
    for outcome in outcomes:
        allowed = set(outcome.plan.faults)
        if Fault.TEAR in allowed:
            allowed.add(Fault.POWER)  # which it is where the write that was to be torn is over
        assert {fault for fault in Fault if outcome.happened[fault]} <= allowed, outcome.plan.seed


def test_some_runs_have_many_ballots(outcomes: list[RunOutcome]) -> None:
    assert sum("agreement" in outcome.reached for outcome in outcomes) > 2


@pytest.mark.long
def test_without_faults_all_decide_without_trouble() -> None:
    for seed in range(20):
        outcome = simulate(seed, SimOptions(faults=()))
        assert outcome.broken is None
        assert not outcome.happened, seed


@pytest.mark.long
@pytest.mark.parametrize("total", [1, 2, 7])
def test_clusters_of_any_size_keep_the_invariants(total: int) -> None:
    for seed in range(25):
        assert simulate(seed, SimOptions(total, total)).broken is None, seed


@pytest.mark.long
def test_a_nonmember_leader_gets_the_values_of_its_followers() -> None:
    """Values were once sent only to members, so such a leader had nothing to propose."""
    options = SimOptions(kind=Kind.HEARTBEAT, faults=())
    led = 0
    for seed in range(150):
        outcome = simulate(seed, options)
        assert outcome.broken is None, seed
        led += bool(outcome.plan.cluster.proposers)
    assert led > 5


@pytest.mark.long
def test_a_thousand_seeds_pass() -> None:
    from paxos.proof.sim.campaign import local_workers

    with local_workers(2) as (executor, parallel):
        summary = run_campaign(SimOptions(), range(1000), executor, parallel=parallel)
    assert summary.failures == []
    assert summary.runs == 1000
    assert summary.never_happened == []
    assert summary.never_reached == []
