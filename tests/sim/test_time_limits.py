"""The checkers wait for a node or a client as long as its guarantee allows, and no longer."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos._wire.rpc import Ask, AskForMembers, LogCall
from paxos.proof.sim.decision.application import Application
from paxos.proof.sim.log import workload
from paxos.proof.sim.log.checker import LogChecker
from paxos.proof.sim.log.key_value import KeyValueAsk, encode_ask
from paxos.proof.sim.log.nodes import FULL_SIZES
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.log.workload import WINDOWS_TO_DRAIN, LogHealing, LogWorkload
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import CALM, SimOptions
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run
from sim.test_log_overload import (
    SLOW_DISKS,
    SLOW_LINKS,
    idle_cluster,
    largest_write,
    seconds_to_write,
)

PAIRS = [["A", "B"], ["A", "C"], ["B", "C"]]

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

SHORTENED_WHILE_ELECTED = """
cluster log A B C adaptive=1
timeout A
arrive A>B Heartbeat
timeout A
timeout A
timeout A
timeout A
arrive A>C Heartbeat
arrive B>A HeartbeatAnswer
arrive A>B PrepareFrom
amid 2 arrive C>A HeartbeatAnswer
arrive B>A PromiseFrom
isolate A
run 1
"""
"""B's slow reply doubles A's timeout. C's fast one restores it during the step that elects A."""


def test_a_save_queued_behind_a_disk_job_counts_as_late() -> None:
    played = play(f"cluster log A B C notes=0.1 breaks=hung-disk-is-silence\n{BEHIND_A_JOB}")
    assert {broken.invariant for broken in played.broken} == {"leader-can-commit"}


def test_a_node_whose_save_had_to_wait_gives_its_disk_more_time() -> None:
    again = "free A\nrun 1\nhang A\nask A put k w\nrun 0.4\nshow A"
    played = play(f"cluster log A B C notes=0.1\n{BEHIND_A_JOB}{again}\n")
    assert "A leads no longer with ballot 1.A: its disk takes too long" in played.text
    assert "A leads with 2.A" in played.text
    assert played.broken == []


def test_a_new_leader_gets_the_timeout_that_it_had_when_it_was_elected(monkeypatch) -> None:
    played = play(SHORTENED_WHILE_ELECTED)
    assert "at 0.6\ntick A\n  A leads no longer with ballot 1.A" in played.text
    assert played.broken == []
    monkeypatch.setattr(LogChecker, "_record_leader_timeout", lambda *_: None)
    broken = play(SHORTENED_WHILE_ELECTED).broken
    assert {broke.invariant for broke in broken} == {"leader-can-commit"}


def test_a_proposer_keeps_what_it_learns_from_nacks_after_the_faults_end(monkeypatch) -> None:
    """A restarts far below the promises of B and D, and hears from no other member."""

    def restart_and_ask(application, node_id, ask=Application._ask) -> None:
        if not application._has_ballot_ended(node_id):
            application.restart(node_id)
        ask(application, node_id)

    assert simulate(14000359, SimOptions(3, 5)).broken is None
    monkeypatch.setattr(Application, "_ask", restart_and_ask)
    assert simulate(14000359, SimOptions(3, 5)).broken.invariant == "progress"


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
        driver.calls.ask(
            leader, AskForMembers(0, tuple((each, "1", "") for each in new_members), force=True)
        )
    driver.check_progress()
    assert run.lost == ({*plan.cluster.members} if new_members else set())
    return [broke.invariant for broke in run.verdicts.broken]


@pytest.mark.long
def test_a_client_that_knows_a_working_member_must_be_answered() -> None:
    assert broken_for_cut_off_clients() == ["clients-go-on"]


def test_a_client_is_excused_if_all_nodes_that_it_knows_are_shut_down() -> None:
    assert broken_for_cut_off_clients("X") == []


def test_permanent_faults_spare_the_quorum_of_an_undelivered_change() -> None:
    """Paused nodes are asked to remove a member, and will resume when the faults end."""
    driver = idle_cluster(SLOW_DISKS)
    healing = LogHealing(driver)
    assert all(map(healing._are_quorums, PAIRS))
    for node_id in "ABC":
        driver.time.schedules[node_id].paused_until = 100
    driver.members.act("remove")
    (change,) = driver.members.asked
    remaining = [member.node_id for member in change.members]
    assert list(filter(healing._are_quorums, PAIRS)) == [remaining]


def timeouts_until_reply(driver: LogWorkload, node_id: str, call: LogCall) -> float:
    """Make a call just before the final check, which must wait for the reply."""
    time = driver.time
    replied_at = []
    driver.calls.ask(node_id, call, lambda _: replied_at.append(time.now))
    time.run_until(time.now + 0.001)
    began = time.now
    healing = LogHealing(driver)
    healing.healthy = [node_id]
    healing._check_answers()
    assert driver.run.verdicts.broken == []
    return (replied_at[0] - began) / driver.plan.cluster.timing.window


def test_the_time_limit_for_a_reply_includes_transfer_time() -> None:
    driver = idle_cluster(SLOW_LINKS)
    leader = driver.run.stage.leaders.newest
    assert timeouts_until_reply(driver, leader, largest_write()) > WINDOWS_TO_DRAIN


@pytest.mark.long
def test_a_node_with_an_extended_election_timeout_gets_longer_to_reply() -> None:
    driver = idle_cluster(SLOW_DISKS, adaptive=True)
    driver.time.network.set_conditions(replace(CALM, latency=(0.5, 0.5)))
    driver.time.run_until(60.0)
    follower = min({*"ABC"} - {driver.run.stage.leaders.newest})
    read = Ask(1, encode_ask(KeyValueAsk("get", "key")), False)
    assert timeouts_until_reply(driver, follower, read) > WINDOWS_TO_DRAIN


def test_the_first_write_waits_for_a_large_open_entry_on_a_slow_link(monkeypatch) -> None:
    monkeypatch.setattr(workload, "WINDOWS_TO_WRITE", 2)
    driver = idle_cluster(SLOW_LINKS)
    driver.calls.ask(driver.run.stage.leaders.newest, largest_write())
    driver.time.run_until(driver.time.now + 0.1)
    driver.clients.clear()  # they are stopped, and would get no replies
    driver.check_progress()
    assert driver.run.verdicts.broken == []
    assert driver.run.took["write"] > workload.WINDOWS_TO_WRITE


def test_followers_that_the_leader_outruns_still_reply_to_reads_in_time() -> None:
    """The leader is a phase 2 quorum by itself, and its followers need 8 s to catch up."""
    driver = idle_cluster(SLOW_LINKS, phase1=3, phase2=1)
    leader = driver.run.stage.leaders.newest
    follower = min({*"ABC"} - {leader})
    for _ in range(4):
        seconds_to_write(driver, FULL_SIZES.value)
    read = Ask(1, encode_ask(KeyValueAsk("get", "key")), False)
    assert timeouts_until_reply(driver, follower, read) < WINDOWS_TO_DRAIN
    assert driver.run.node(follower).log.chosen_below < driver.run.node(leader).log.chosen_below
