"""A node's statistics, and its readiness check."""

from __future__ import annotations

import re

import pytest

from engine.service_cluster import TIMING, configurations_of
from paxos import Identity
from paxos._engine.reports.readiness import LeaderReports, not_ready_reason
from paxos._engine.reports.stats import Durations, Stats
from paxos.log import Limits, LogNode, LogState
from paxos.log.entries import Commands, NoOp
from paxos.machine import PersistBegan

# How far the leader says the log is.


def told(*reports: tuple[float, int]) -> LeaderReports:
    """What a node with a window of one second knows after these reports."""
    made = LeaderReports(1.0)
    for now, below in reports:
        made.record(below, now)
    return made


def test_readiness_is_unknown_during_the_first_window() -> None:
    reports = told((0.0, 5), (0.5, 6))
    assert not reports.is_settled(0.9)
    assert reports.is_settled(1.0)


def test_slots_chosen_an_election_timeout_ago_must_be_applied() -> None:
    reports = told(*((tenth / 10, tenth) for tenth in range(31)))
    assert reports.is_settled(3.0)
    assert reports.settled_below in {18, 19, 20}  # it keeps some reports of each window
    assert reports.chosen_below == 30


def test_reports_of_a_silent_leader_expire() -> None:
    reports = told((0.0, 5), (0.5, 6))
    assert reports.is_fresh(1.4)
    assert not reports.is_fresh(1.5)
    assert not reports.is_settled(1.5)


def test_reports_from_before_a_silence_do_not_count() -> None:
    reports = told((0.0, 5), (9.0, 700))
    assert not reports.is_settled(9.9)


@pytest.mark.parametrize(
    ("node_id", "applied_below", "now", "reason"),
    [
        ("A", 5, 1.0, ""),
        ("A", 6, 1.0, ""),
        ("A", 4, 1.0, "the node has yet to apply 1 slot"),
        ("A", 5, TIMING.window, "the node's disk is hung"),
        ("D", 5, 1.0, "the node is not a member"),
    ],
)
def test_a_follower_that_is_not_ready_says_why(
    node_id: str, applied_below: int, now: float, reason: str
) -> None:
    state = LogState[bytes](configurations=configurations_of("AB"))
    identity = Identity("shop", node_id, f"of {node_id}")
    node = LogNode.recover(identity, state, limits=Limits(), timing=TIMING, now=0.0)
    saving = node.step(PersistBegan(), 0.0).node
    reports = told((0.0, 5), (0.5, 9))
    assert re.fullmatch(reason, not_ready_reason(saving, "B", reports, applied_below, now))


# Durations.


def test_a_duration_histogram_bucket_includes_its_upper_bound() -> None:
    durations = Durations()
    for seconds in (0.1, 0.1001, 100.0):
        durations.add(seconds)
    up_to = dict(durations.up_to())
    assert (up_to[0.05], up_to[0.1], up_to[0.15], up_to[10.0], up_to[float("inf")]) == (
        0,
        1,
        2,
        2,
        3,
    )


def test_commit_latency_runs_from_proposal_to_decision() -> None:
    stats = Stats(1.0)
    stats.proposed([b"one", b"two"], now=0.0)
    stats.proposed([b"three"], now=1.0)
    stats.chosen(NoOp(), now=1.5)
    stats.chosen(Commands((b"one", b"two", b"three")), now=2.0)
    assert stats.commands == 3
    assert (sum(stats.commits.counts), stats.commits.total) == (2, 3.0)


def test_commits_of_an_earlier_leadership_are_not_measured() -> None:
    stats = Stats(1.0)
    stats.proposed([b"one"], now=0.0)
    stats.gave_up()
    stats.chosen(Commands((b"one",)), now=100.0)
    assert sum(stats.commits.counts) == 0
