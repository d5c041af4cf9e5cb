"""Faults that are specific to a log: some seed injects each of them, and the log survives it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos._wire.rpc import AskForMembers
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.scenario.commands import Fail, Finish
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.key_value import KeyValueMachine
from paxos.proof.sim.log.plan import PUT_BACK, LogSimOptions, Turn, draw_log_plan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.outcome import RunOutcome, simulate
from paxos.proof.sim.plan import Injection
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run


def drawn_with(fault: Fault, mutants: Breakage = UNBROKEN) -> RunOutcome:
    """The run of the first seed that draws this fault, and a machine of bytes."""
    options = LogSimOptions(1, 3, faults=(fault,), plan="long")
    plans = (draw_log_plan(seed, options) for seed in range(50))
    with_it = (plan.seed for plan in plans if plan.faults and not plan.cluster.typed)
    return simulate(next(with_it), options, mutants=mutants)


class KeepsHalfAChange(KeyValueMachine):
    """A failing command keeps its partial changes."""

    undoes_failures = True  # it says so


@pytest.mark.long
def test_a_command_that_fails_halfway_changes_nothing_on_any_node() -> None:
    outcome = drawn_with(Fault.BAD_COMMAND)
    assert outcome.happened[Fault.BAD_COMMAND]
    assert outcome.broken is None
    assert "same-state" in outcome.reached


@pytest.mark.long
def test_a_partially_applied_command_is_detected() -> None:
    broken = drawn_with(Fault.BAD_COMMAND, Breakage((KeepsHalfAChange,))).broken
    assert broken is not None
    assert broken.invariant == "same-state"


def test_a_log_recovers_from_a_shortage_of_file_handles() -> None:
    outcome = drawn_with(Fault.NO_HANDLES)
    assert outcome.happened[Fault.NO_HANDLES]
    assert outcome.broken is None


def test_a_node_without_handles_runs_until_its_segment_is_full() -> None:
    put = f"ask A put k {'x' * 1000}\n"
    lacking = f"cluster log A\n\ntimeout A\nhandles A none\n{3 * put}"
    assert "A does not run" not in play(f"{lacking}handles A enough\n{9 * put}").text
    assert "Too many open files" in play(f"{lacking}{put}").text


@pytest.mark.long
@pytest.mark.parametrize("turn", PUT_BACK)
def test_nodes_with_stale_data_directories_are_rejected(turn: str) -> None:
    options = LogSimOptions(2, 3, faults=(Fault.STALE_DATA_DIR,), plan="long")
    plans = [draw_log_plan(seed, options) for seed in range(50)]
    plans = [plan for plan in plans if plan.turns and plan.turns[-1].what == turn]
    plans.sort(key=lambda plan: plan.lasts)  # the shortest first
    outcomes = (simulate(plan.seed, options) for plan in plans)
    outcome = next(each for each in outcomes if "older-is-refused" in each.reached)
    assert outcome.happened[Fault.STALE_DATA_DIR]
    assert outcome.broken is None


FORGETS = """
timeout A
run
ask A put k v
arrive A>B AcceptIn
arrive B>A AcceptedIn
isolate A
put-back B
restart B
run 2
ask C get k
run 1
"""
"""Only A and B know a write, and B forgets it."""


def test_without_rollback_detection_a_stale_directory_loses_a_write() -> None:
    played = play(f"cluster log A B C\n{FORGETS}")
    assert "A answers put k v: done" in played.text
    assert "C answers get k: done" in played.text  # there is no such key
    assert "one-value-a-slot" in {each.invariant for each in played.broken}


def test_rollback_detection_rejects_a_stale_directory() -> None:
    played = play(f"cluster log A B C notes=1\n{FORGETS}")
    assert "C refuses the older copy of B" in played.text
    assert "C answers get k: nobody leads" in played.text
    assert played.broken == []


TWO_FORGET = """
timeout A
run
ask A put k v
run 1
cut A-B
put-back A
put-back B
restart A
restart B
run 1
heal
run 2
ask A get k
ask B get k stale
"""
"""A and B forget a write. C rejects them before they can reach each other."""


def test_a_stale_majority_serves_nothing_once_it_is_rejected() -> None:
    played = play(f"cluster log A B C notes=0.1\n{TWO_FORGET}")
    assert "A answers get k: nobody leads" in played.text
    assert "B answers get k stale: done" in played.text
    assert played.broken == []


TWO_COPIES_MEET = """
timeout A
run 0.3
isolate B
put-back A
put-back C
restart A
restart C
timeout A
run 0.3
put-back C 0
restart C
run 1
"""
"""A copy of A records the batches of a copy of C, and then meets the real C."""


def test_a_refusal_by_a_stale_node_is_not_an_accepted_message() -> None:
    played = play(f"cluster log A B C notes=0.1 lineages=1\n{TWO_COPIES_MEET}")
    assert "A refuses the older copy of C" in played.text
    assert played._stage.checker.accepted_stale == set()


def test_an_accusation_by_a_stale_node_is_an_accepted_message() -> None:
    options = "notes=0.1 lineages=1 breaks=stale-nodes-accuse-nobody"
    played = play(f"cluster log A B C {options}\n{TWO_COPIES_MEET}")
    assert played._stage.checker.accepted_stale == {"A"}


A_DRILL = """
timeout A
run
ask A put k v
run 1
put-back B
restart B
run 1
put-back B 0
restart B
run 1
isolate C
ask A put k w
run 1
"""
"""B runs from a stale data directory for a while. Later, its vote is needed."""


@pytest.mark.long
def test_a_node_resumes_after_its_stale_copy_was_rejected() -> None:
    played = play(f"cluster log A B C notes=0.1\n{A_DRILL}")
    assert "A refuses the older copy of B" in played.text
    assert "A answers put k w: done" in played.text
    assert played.broken == []


def test_a_node_that_is_stopped_right_after_starting_is_started_once() -> None:
    plan = draw_log_plan(0, LogSimOptions(faults=()))
    at_the_next_effect = Injection(Fault.STOP, "", None, 0, lasts=0.1)
    run = Run(replace(plan, injections=(at_the_next_effect,)))
    run.begin(LogWorkload(run, plan))
    run.crash("A")
    run.restart("A")
    assert [str(command) for command in run.commands[-2:]] == ["restart A", "stop A"]
    assert run.time.run_until(1.0, lambda: run.process("A") is not None)


def test_a_membership_change_queued_in_a_node_may_still_take_effect() -> None:
    plan = draw_log_plan(0, LogSimOptions(3, 3, faults=()))
    plan = replace(plan, turns=5 * (Turn(1.0, "remove"),))
    run = Run(plan)
    driver = LogWorkload(run, plan)
    run.begin(driver)
    run.time.run_until(1.0)
    waiting = [
        each.call for each in driver.members.checker.waiting if isinstance(each.call, AskForMembers)
    ]
    possible = [[each.node_id for each in c.members] for c in driver.members.deciding_from(0)]
    assert waiting
    assert all([each[0] for each in call.members] in possible for call in waiting)


def test_a_node_with_an_unreported_disk_failure_is_healed() -> None:
    plan = draw_log_plan(0, LogSimOptions(3, 3, faults=()))
    run = Run(plan)
    run.begin(LogWorkload(run, plan))
    run.do("B", Fail("B", "io"))
    while not run.stage.servers["B"].is_saving:
        run.time.run_until(run.time.now + 0.001)
    run.do("B", Finish("B"))
    run.heal()
    assert "restart B" in map(str, run.commands)


def test_actions_postponed_by_a_pause_run_when_the_faults_end() -> None:
    plan = draw_log_plan(0, LogSimOptions(3, 3, faults=()))
    run, heard = Run(plan), list[float]()
    run.begin(LogWorkload(run, plan))
    run.time.schedules["A"].paused_until = 9.0
    run.put_for("A", 0.0, lambda: heard.append(run.time.now))
    run.time.run_until(0.1)
    assert heard == []
    run.heal()
    run.time.run_until(0.2)
    assert heard == [0.1]
