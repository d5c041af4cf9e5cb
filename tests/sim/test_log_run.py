"""One run of a log: it is deterministic, every effect is checked, and its history is kept."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from paxos import MisuseError
from paxos.cli import main
from paxos.proof.histories.history import encode_history, read_history
from paxos.proof.histories.linearizability import check_history
from paxos.proof.histories.sequential import KeyValue
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.campaign import Summary, answer, make_options
from paxos.proof.sim.claims import OF_A_LOG, SITUATIONS
from paxos.proof.sim.failure_report import find, replay_line
from paxos.proof.sim.faults import LOG_FAULTS, Fault
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.player import play

pytestmark = pytest.mark.long


Capture = pytest.CaptureFixture[str]

SEEDS = range(100)

OUTSIDE_THE_MIX = {
    "results-stay-true": LogSimOptions(plan="once"),
    "queries-see-chosen": LogSimOptions(plan="once"),
    "records-are-whole": LogSimOptions(plan="once"),
    "seals-are-earned": LogSimOptions(plan="once"),
    "switch-waits-for-all": LogSimOptions(plan="upgrade"),
    "decay-is-found": LogSimOptions(plan="long", faults=(Fault.ROT, Fault.KILL)),
}
"""The options for each invariant that the default mix reaches never, or once in a hundred seeds."""


@pytest.mark.parametrize("invariant", OUTSIDE_THE_MIX)
def test_other_options_exercise_an_invariant_outside_the_mix(invariant: str) -> None:
    for seed in SEEDS:
        outcome = simulate(seed, OUTSIDE_THE_MIX[invariant])
        assert outcome.broken is None, f"seed {seed}"
        if invariant in outcome.reached:
            return
    pytest.fail("no seed has reached it")


def test_a_hundred_seeds_pass_and_exercise_all_other_invariants() -> None:
    outcomes = [simulate(seed, LogSimOptions()) for seed in SEEDS]
    reached = Counter(id for o in outcomes for id in o.reached)
    happened = Counter(fault for o in outcomes for fault in o.happened.elements())
    assert {o.plan.seed: o.broken for o in outcomes if o.broken is not None} == {}
    assert {claim.id for claim in OF_A_LOG if not reached[claim.id]} <= OUTSIDE_THE_MIX.keys()
    assert [fault.label for fault in LOG_FAULTS if not happened[fault]] == []
    assert {name for outcome in outcomes for name in outcome.situations} == SITUATIONS.keys()


def test_a_seed_gives_the_same_run_each_time() -> None:
    assert simulate(11, LogSimOptions()) == simulate(11, LogSimOptions())


def test_a_run_does_not_depend_on_the_hash_seed() -> None:
    program = (
        "from paxos.proof.sim.outcome import simulate\n"
        "from paxos.proof.sim.log.plan import LogSimOptions\n"
        "for seed in range(4):\n"
        "    o = simulate(seed, LogSimOptions()); print(o.effects, o.slots, len(o.events), o.took)"
    )
    told = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in "01"
    }
    assert len(told) == 1


def test_without_faults_clients_get_their_answers() -> None:
    outcome = simulate(5, LogSimOptions(faults=()))
    assert outcome.broken is None
    assert sum(event.type == "ok" for event in outcome.events) >= 5


@pytest.mark.parametrize("plan", ["consensus", "objects", "long"])
def test_a_single_node_cluster_passes(plan: str) -> None:
    assert simulate(1, LogSimOptions(1, 1, plan=plan)).broken is None


def test_the_client_history_passes_the_standalone_checker(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(b"".join(encode_history(simulate(3, LogSimOptions()).events)))
    with path.open("rb") as file:
        assert check_history(read_history(file), KeyValue()).linearizable


def test_parts_of_a_run_can_be_left_out() -> None:
    whole = next(
        plan for seed in SEEDS if len((plan := draw_log_plan(seed, LogSimOptions())).periods) > 5
    )
    plan = draw_log_plan(whole.seed, LogSimOptions(parts=(2, 4)))
    assert plan.periods == (whole.periods[0], whole.periods[2], whole.periods[4])
    assert plan.injections == plan.turns == ()


def test_a_run_is_a_scenario_that_can_be_played() -> None:
    outcome = simulate(3, LogSimOptions(faults=()))
    played = play(write(outcome.plan.cluster, outcome.commands))
    assert played.broken == []
    assert played.commands == list(outcome.commands)
    assert played.reached >= {"one-value-a-slot", "reads-are-fresh"} & outcome.reached


def test_a_failure_shrinks_to_a_short_scenario_that_reproduces_it(monkeypatch) -> None:
    options = LogSimOptions(3, 3, breaks="retry-is-answered")
    seed = next(seed for seed in SEEDS if simulate(seed, options).broken is not None)
    finding = find(seed, options, replays=300)
    assert finding.steps < finding.was / 5
    assert "BROKEN exactly-once" in finding.text
    assert play(finding.text).text == finding.text
    # The command only has to reproduce the failure. Shrinking it again would take a minute.
    monkeypatch.setattr("paxos.cli._teaching.simulate.find", partial(find, replays=0))
    assert main(finding.replay.split()[1:]) == 0


def test_a_timing_dependent_failure_is_shrunk_by_removing_parts() -> None:
    options = LogSimOptions(breaks="begins-at-the-first-unchosen")
    seeds = (s for s in SEEDS if simulate(s, options).broken is not None)
    finding = find(next(seeds), options)
    assert finding.failure.invariant == "progress"
    assert finding.steps < finding.was
    assert "--parts" in finding.replay


@pytest.mark.parametrize("nodes", [(0, 3), (5, 3), (3, 99)])
def test_too_few_or_too_many_nodes_are_refused(nodes: tuple[int, int]) -> None:
    with pytest.raises(MisuseError, match="expected 1 to 15 nodes"):
        LogSimOptions(*nodes)


def test_an_unknown_rule_is_refused() -> None:
    with pytest.raises(MisuseError, match="unknown log rule 'gravity'"):
        LogSimOptions(breaks="gravity")


def test_a_worker_runs_a_log_when_it_is_asked_to() -> None:
    question = {"version": 5, "first": 0, "count": 3, "fewest": 3, "most": 3}
    question |= {"faults": "all", "kind": "log", "breaks": None}
    told = json.loads(answer(json.dumps(question)))
    assert told["runs"] == 3
    assert told["failures"] == []


def test_the_replay_line_matches_the_options() -> None:
    options = make_options(3, 5, "loss,wipe", "log", None)
    assert isinstance(options, LogSimOptions)
    line = replay_line(7, replace(options, parts=(1, 4)))
    assert line == ("paxos sim --seed 7 --nodes 3..5 --faults loss,wipe --kind log --parts 1,4")


def test_a_single_decree_cluster_has_no_wipe_fault() -> None:
    with pytest.raises(MisuseError, match="there is no fault 'wipe'"):
        make_options(3, 5, "wipe", None, None)


def test_a_log_campaign_reports_unexercised_invariants() -> None:
    assert Summary(options=LogSimOptions()).never_reached == [claim.id for claim in OF_A_LOG]


def test_the_command_runs_a_log(capsys: Capture) -> None:
    assert main(["sim", "--kind", "log", "--seeds", "3", "--workers", "1", "--json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["runs"], told["failures"]) == (3, [])


def test_the_parts_option_requires_a_single_log_seed(capsys: Capture) -> None:
    assert main(["sim", "--parts", "1,2"]) == 1
    assert "--parts needs one seed of a log" in capsys.readouterr().err
