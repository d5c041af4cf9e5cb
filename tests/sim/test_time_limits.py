"""The checkers wait for a node or a client as long as its guarantee allows, and no longer."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.engine.rpc import ForceMembers
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import SimOptions
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run

BEHIND_A_JOB = """
timeout A
run
run 0.5
hang A
run 0.3
ask A put k v
run 0.4
"""
"""The disk of the leader hangs in a job, so a save must wait longer than a window."""


def test_a_save_queued_behind_a_disk_job_counts_as_late() -> None:
    played = play(f"cluster log A B C notes=0.1 breaks=hung-disk-is-silence\n{BEHIND_A_JOB}")
    assert {broken.invariant for broken in played.broken} == {"leader-can-commit"}


def test_a_node_whose_save_had_to_wait_gives_its_disk_more_time() -> None:
    again = "free A\nrun 1\nhang A\nask A put k w\nrun 0.4\nshow A"
    played = play(f"cluster log A B C notes=0.1\n{BEHIND_A_JOB}{again}\n")
    assert "A leads no longer with ballot 1.A: its disk takes too long" in played.text
    assert "A leads with 2.A" in played.text
    assert played.broken == []


@pytest.mark.long
def test_a_new_leader_gets_the_timeout_that_it_had_when_it_was_elected() -> None:
    """A reply shortens Y's timeout in the middle of the step that elects it."""
    assert simulate(10000237, LogSimOptions()).broken is None


def test_a_proposer_keeps_what_it_learns_from_nacks_after_the_faults_end() -> None:
    """A restarts far below the promises of B and D, and hears from no other member."""
    assert simulate(14000359, SimOptions(3, 5)).broken is None


def broken_for_cut_off_clients(*new_members: str) -> list[str]:
    """Return the violations of a run with unreachable clients and these new members."""
    plan = draw_log_plan(0, LogSimOptions(3, 3, faults=()))
    profile = replace(plan.profile, loss=1.0, pace=1.0)
    run = Run(replace(plan, profile=profile, turns=(), retires=True))
    driver = LogWorkload(run, run.plan)
    run.begin(driver)
    run.time.run_until(1.0)
    if new_members:
        leader = run.stage.leaders.newest or ""
        driver.calls.ask(leader, ForceMembers(0, tuple((each, "1", "") for each in new_members)))
    driver.check_progress()
    assert run.lost == ({*plan.cluster.members} if new_members else set())
    return [broke.invariant for broke in run.verdicts.broken]


@pytest.mark.long
def test_a_client_that_knows_a_working_member_must_be_answered() -> None:
    assert broken_for_cut_off_clients() == ["clients-go-on"]


def test_a_client_is_excused_if_all_nodes_that_it_knows_are_shut_down() -> None:
    assert broken_for_cut_off_clients("X") == []


@pytest.mark.long
def test_permanent_faults_spare_the_quorum_of_an_undelivered_change() -> None:
    """A paused leader is asked to leave only C and E, and resumes when the faults end."""
    assert simulate(2419, LogSimOptions(plan="long")).broken is None


@pytest.mark.long
def test_the_time_limit_for_a_reply_includes_transfer_time() -> None:
    """A value of 266 kB needs 2.1 s on a link, and arrives just before the final check."""
    plan = draw_log_plan(5696, LogSimOptions())
    run = Run(plan)
    driver = LogWorkload(run, plan)
    run.begin(driver)
    run.time.run_until(plan.lasts)
    driver.plan = replace(plan, overload=None)  # that phase is long, and follows the check
    driver.check_progress()
    assert run.verdicts.broken == []


@pytest.mark.long
def test_followers_that_the_leader_outruns_still_reply_to_reads_in_time() -> None:
    """The leader is a phase 2 quorum by itself, and gets 200 slots ahead of all followers."""
    assert simulate(3421, LogSimOptions(plan="long")).broken is None
