"""Delivery from queues that are empty, contested or unreachable, or have undecodable items."""

from __future__ import annotations

from typing import Any

import pytest

from objects.containers.test_dicts import NewJob, OldJob
from objects.local import logged
from objects.shared_node import after_read, record_commands
from paxos.blocking import CommandError, DecodeError, MisuseError, QueueStats, UnavailableError
from paxos.objects._machine.machine import Objects
from paxos.objects._queues import delivery, queue_hints
from paxos.testing import LocalCluster

ONCE = {"max_attempts": 1, "dead_letters": "dead"}

UNDECODABLE = "<8 bytes>"
"""`NewJob("sms")`, as a log message shows it."""


def take(queue: Any, timeout: float) -> Any:
    with queue.take(timeout=timeout) as item:
        return item


def receive(queue: Any, timeout: float) -> Any:
    job = queue.receive(timeout=timeout)
    job.ack()
    return job.item


# Items that cannot be decoded.


@pytest.mark.parametrize("get", [take, receive])
def test_undecodable_items_are_moved_only_to_reach_another_item(
    node: LocalCluster, caplog: pytest.LogCaptureFixture, get: Any
) -> None:
    jobs = node.queue[NewJob]("jobs")
    jobs.put(NewJob("sms"))
    with node.connect("worker") as worker:
        with pytest.raises(TimeoutError):
            get(worker.queue[OldJob]("jobs"), 0)
        jobs.put(NewJob("fax"))
        commands = record_commands(worker)
        for timeout in (0, 0, 1.2):
            with pytest.raises(TimeoutError, match="the queue 'jobs'"):
                get(worker.queue[OldJob]("jobs"), timeout)
        assert commands == []
        moved, left = logged(caplog)
        assert f"<queue[Job] 'jobs'>: moving the item {UNDECODABLE} to the end" in moved
        assert f"leaving the undecodable item {UNDECODABLE}" in left
        jobs.put(NewJob("mail"))
        assert get(worker.queue[OldJob]("jobs"), 0) == OldJob("mail")
    assert jobs.copy() == [NewJob("sms"), NewJob("fax")]


@pytest.mark.parametrize("get", [take, receive])
def test_an_undecodable_item_uses_up_its_attempts(
    node: LocalCluster, caplog: pytest.LogCaptureFixture, get: Any
) -> None:
    for by in ("sms", "mail"):
        node.queue[NewJob]("jobs").put(NewJob(by))
    assert get(node.queue[OldJob]("jobs", **ONCE), timeout=0) == OldJob("mail")
    assert node.queue[NewJob]("dead").copy() == [NewJob("sms")]
    (message,) = logged(caplog)
    assert message.startswith(f"<queue[Job] 'jobs'>: attempt at {UNDECODABLE} failed: cannot")


def test_pop_moves_an_undecodable_item_to_the_end(
    node: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    for by in ("sms", "mail"):
        node.queue[NewJob]("jobs").put(NewJob(by))
    with pytest.raises(DecodeError, match=r"'jobs', an item"):
        node.queue[OldJob]("jobs").pop()
    assert node.queue[NewJob]("jobs").copy() == [NewJob("mail"), NewJob("sms")]
    assert f"moving the item {UNDECODABLE} to the end" in caplog.text


# Empty queues.


@pytest.mark.parametrize("options", [{}, {"retry_delay": 1}, ONCE])
def test_polling_an_empty_queue_only_reads(node: LocalCluster, options: dict[str, Any]) -> None:
    node.queue[str]("jobs").put("a")
    with node.connect("worker") as worker:
        queue = worker.queue[str]("jobs", **options)
        assert [queue.pop(), queue.pop()] == ["a", None]
        commands = record_commands(worker)
        assert queue.pop() is None
        assert worker.queue[str]("jobs", **options).pop() is None
        with pytest.raises(TimeoutError, match="the queue 'jobs' is empty"):
            take(queue, timeout=0)
        assert commands == []


def test_take_waits_at_an_empty_queue_for_any_positive_timeout(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    queue.put("a", delay=0.1)
    assert take(queue, timeout=0.9) == "a"


def test_a_poll_checks_the_type_of_the_dead_letter_queue(node: LocalCluster) -> None:
    node.counter("dead").add()
    with pytest.raises(CommandError, match="'dead' is a counter"):
        take(node.queue[str]("jobs", **ONCE), timeout=0)


@pytest.mark.parametrize(
    ("get", "message"),
    [(take, "the queue 'jobs' could not be read"), (receive, "a job of the queue 'jobs'")],
)
def test_a_poll_reports_an_outage_after_one_second(
    node: LocalCluster, get: Any, message: str
) -> None:
    with node.connect("worker") as worker:
        node.cut("worker")
        start = node.now
        with pytest.raises(UnavailableError, match=message):
            get(worker.queue[str]("jobs"), timeout=0)
        assert node.now - start == pytest.approx(1, abs=0.05)


# Several queues.


@pytest.mark.parametrize("timeout", [None, 0])
def test_a_receiver_that_loses_an_item_tries_the_next_queue_at_once(
    node: LocalCluster, timeout: float | None
) -> None:
    queues = [node.queue[str](name) for name in ("contested", "next")]
    for queue in queues:
        queue.put("a")
    after_read(node, Objects.ready_queues, lambda other: other.queue[str]("contested").pop())
    start = node.now
    job = node.receive(queues, timeout=timeout)
    assert node.now - start < 0.1
    assert job.queue == "next"
    job.ack()


def test_a_receiver_that_loses_the_only_item_soon_watches_all_queues_again(
    node: LocalCluster,
) -> None:
    async def empty_one_and_fill_the_other(other: Any) -> None:
        await other.queue[str]("emptied").pop()
        await other.queue[str]("filled").put("b", delay=0.1)

    node.queue[str]("emptied").put("a")
    after_read(node, Objects.ready_queues, empty_one_and_fill_the_other)
    start = node.now
    job = node.receive([node.queue[str]("emptied"), node.queue[str]("filled")], timeout=5)
    assert node.now - start == pytest.approx(delivery.WAIT_IN_LINE, abs=0.1)
    assert job.item == "b"
    job.ack()


def test_a_receiver_that_loses_the_only_item_keeps_its_timeout(node: LocalCluster) -> None:
    queues = [node.queue[str](name) for name in ("emptied", "empty")]
    queues[0].put("a")
    after_read(node, Objects.ready_queues, lambda other: other.queue[str]("emptied").pop())
    start = node.now
    with pytest.raises(TimeoutError, match="in the queues 'emptied', 'empty'"):
        node.receive(queues, timeout=0.1)
    assert node.now - start == pytest.approx(0.1, abs=0.05)


def test_a_client_remembers_only_the_queues_that_it_served_last(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_hints, "MAX_REMEMBERED", 2)
    monkeypatch.setattr(delivery, "MAX_REMEMBERED", 2)
    with node.connect("worker") as worker:
        for name in "abac":
            worker.queue[str](name).put("job")
            worker.queue[str](name).receive()
        assert list(worker._inner.locks.hints._hints) == ["a", "c"]
        assert list(worker._inner.locks.turns) == ["a", "c"]


# Released jobs.


def test_the_delay_of_a_release_may_be_zero_but_not_negative(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    queue.put("a")
    job = queue.receive()
    with pytest.raises(MisuseError, match="`delay` must be a non-negative number"):
        job.release(delay=-1)
    job.release(delay=0)
    assert queue.copy() == ["a"]
    with pytest.raises(MisuseError, match=r"this job cannot be acknowledged: .* 'jobs'"):
        job.ack()


def test_a_release_after_an_acknowledgment_changes_nothing(node: LocalCluster) -> None:
    queue = node.queue[str]("jobs")
    queue.put("a")
    job = queue.receive()
    job.ack()
    job.release()
    job.ack()
    assert queue.stats() == QueueStats(0, 0, 0)


# Retry options.


@pytest.mark.parametrize(
    ("options", "expected", "dead"),
    [
        ({"retry_delay": 0}, QueueStats(1, 0, 0), []),
        ({"retry_delay": 60}, QueueStats(0, 1, 0), []),
        ({"max_attempts": 2, "dead_letters": "dead"}, QueueStats(1, 0, 0), []),
        ({"retry_delay": 60, **ONCE}, QueueStats(0, 0, 0), ["a"]),
    ],
)
def test_the_options_decide_where_a_failed_item_goes(
    node: LocalCluster, options: dict[str, Any], expected: QueueStats, dead: list[str]
) -> None:
    queue = node.queue[str]("jobs", **options)
    queue.put("a")
    job = queue.receive()
    assert job.attempt == 1
    job.fail()
    assert queue.stats() == expected
    assert node.queue[str]("dead").copy() == dead


def test_the_error_for_a_missing_async_with_shows_the_item_and_the_attempt(
    node: LocalCluster,
) -> None:
    block = node._inner.queue[str]("jobs").take_with_attempt()
    with pytest.raises(AttributeError, match=r"take_with_attempt\(...\) as \(item, attempt\):"):
        block.ack()
