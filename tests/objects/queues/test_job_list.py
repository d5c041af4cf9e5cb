"""The list of a queue's jobs, and what a client can do with it."""

from __future__ import annotations

import os
import socket

import pytest

from objects.containers.test_dicts import NewJob, OldJob
from objects.shared_node import after_read
from paxos.blocking import DecodeError, MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._queues import job_list
from paxos.testing import LocalCluster


def test_waiting_jobs_are_listed_in_the_order_of_their_delivery(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    for item, delay in {"late": 5000, "first": None, "soon": 100, "second": 0}.items():
        queue.put(item, delay=delay)
    jobs = queue.jobs()
    assert [(job.item, job.state, job.ready_in) for job in jobs] == [
        ("first", "ready", None),
        ("second", "ready", None),
        ("soon", "delayed", pytest.approx(100, abs=0.5)),
        ("late", "delayed", pytest.approx(5000, abs=0.5)),
    ]
    assert queue.jobs("ready") == jobs[:2]
    assert [job.item for job in queue.jobs("delayed")] == ["soon", "late"]
    assert queue.jobs("in_progress") == []


def test_cancel_takes_a_waiting_job_or_its_id_and_succeeds_once(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    queue.put("kept")
    queue.put("ready")
    queue.put("delayed", delay=100)
    _, ready, delayed = queue.jobs()
    assert [queue.cancel(job) for job in (ready, delayed.id, ready.id)] == [True, True, False]
    assert [job.item for job in queue.jobs()] == ["kept"]


def test_a_job_in_progress_names_its_worker_and_cannot_be_cancelled(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    queue.put("running")
    queue.put("waiting")
    with queue.take_with_attempt():
        node.advance(5000)
        job, _ = queue.jobs()
        assert queue.cancel(job) is False
    assert (job.item, job.state, job.attempts, job.id) == ("running", "in_progress", 1, None)
    assert (job.host, job.pid) == (socket.gethostname(), os.getpid())
    assert job.held_for == pytest.approx(5000, abs=1.5)


def test_jobs_in_progress_are_listed_oldest_first_without_those_that_end_meanwhile(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_list, "CONCURRENT_READS", 2)
    queue = node.queue[str]("jobs")
    for item in "abc":
        queue.put(item)
    first, second, third = (queue.receive() for _ in range(3))
    after_read(node, Objects.held_page, lambda _: first._inner.ack())
    assert [job.item for job in queue.jobs("in_progress")] == ["b", "c"]
    second.ack()
    third.ack()


def test_an_undecodable_job_is_reported_with_its_queue(node: LocalCluster) -> None:
    for by in ("sms", "mail"):
        node.queue[NewJob]("jobs").put(NewJob(by))
    queue = node.queue[OldJob]("jobs")
    for read in (queue.jobs, queue.copy):
        with pytest.raises(DecodeError, match=r"'jobs', an item"):
            read()
    errors: list[DecodeError] = []
    assert [job.item for job in queue.jobs(on_error=errors.append)] == [OldJob("mail")]
    assert queue.copy(on_error=errors.append) == [OldJob("mail")]
    assert [error.name for error in errors] == ["jobs", "jobs"]


def test_a_bad_state_or_id_is_quoted_with_the_remedy(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    with pytest.raises(MisuseError, match=r"\('ready', 'delayed', 'in_progress'\), not 'waiting'"):
        queue.jobs("waiting")
    with pytest.raises(MisuseError, match="'ready-7' is not a job ID: take one from the list"):
        queue.cancel("ready-7")


def test_requeuing_counts_only_the_dead_letters_that_are_still_there(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs", max_attempts=1, dead_letters="dead")
    for item in "ab":
        node.queue[str]("dead").put(item)
    assert queue.requeue_dead_letters(limit=0) == 0
    after_read(node, Objects.size, lambda other: other.queue[str]("dead").pop())
    assert queue.requeue_dead_letters() == 1
    assert queue.copy() == ["b"]
