"""Runs of a log with objects: clients share a dict, a counter and a queue, and take locks."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest

from paxos.cli import main
from paxos.heartbeat import NEVER
from paxos.objects._leases.lease_requests import ClaimState
from paxos.proof.histories.history import encode_history
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.outcome import RunOutcome, simulate
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run

pytestmark = pytest.mark.long

WISH = LogSimOptions(3, 3, plan="long")
CALM = LogSimOptions(3, 3, faults=(), plan="long")
CLAIMS = (
    *("locks-exclude", "tokens-rise", "old-tokens-fail", "locks-come-free", "items-are-kept"),
    *("ephemeral-keys", "watches-follow", "transfers-keep-their-sum"),
    *("not-applied-is-final", "claims-end-with-blocks"),
)


def outcomes(count: int, options: LogSimOptions = WISH) -> Iterator[RunOutcome]:
    """The first runs whose log has objects."""
    seeds = (seed for seed in range(20 * count) if draw_log_plan(seed, options).sharing is not None)
    return (simulate(seed, options) for seed in islice(seeds, count))


def test_clients_never_hold_the_same_lock_under_any_fault() -> None:
    """Ten runs, and more only if a claim is still unchecked. `make verify` runs thousands."""
    unchecked = set(CLAIMS)
    for number, run in enumerate(outcomes(35), 1):
        assert run.broken is None, f"seed {run.plan.seed}"
        unchecked.difference_update(run.reached)
        if number >= 10 and not unchecked:
            break
    assert unchecked == set()


def has_results(events) -> bool:
    return any(event.type == "ok" for event in events)


def test_the_object_histories_pass_the_standalone_checker(tmp_path: Path) -> None:
    run = next(run for run in outcomes(10) if all(map(has_results, run.histories.values())))
    assert run.histories.keys() == {"kv", "counter", "queue"}
    for model, events in run.histories.items():
        path = tmp_path / f"{model}.jsonl"
        path.write_bytes(b"".join(encode_history(events)))
        assert main(["check", str(path), "--model", model]) == 0


def test_a_run_with_objects_is_a_scenario_that_can_be_played() -> None:
    (run,) = outcomes(1, CALM)
    played = play(write(run.plan.cluster, run.commands))
    assert played.broken == []
    assert played.commands == list(run.commands)


@pytest.mark.parametrize("fails", [False, True])
def test_a_block_that_fails_gives_its_item_back(fails: bool) -> None:
    plan = draw_log_plan(23, CALM)
    sharing = LogWorkload(Run(plan), plan).sharing
    assert sharing is not None
    program = sharing.programs[0]
    block = program.want("", lengths=0.0)
    block.token = block.wanted.fencing_token = 1
    block.wanted.state = ClaimState.HELD
    block.item, block.fails = "tea", fails
    block.good_until = program.holder.good_until = NEVER
    program._turn()
    assert (block.is_held(), block.wanted.is_finishing) == (not fails, not fails)
