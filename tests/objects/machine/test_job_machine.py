"""Delays, attempts and dead letters in the replicated state."""

from __future__ import annotations

from collections import Counter
from itertools import count
from random import Random

import pytest

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects._machine.queues import MAX_BACKOFF
from paxos.objects._machine.structs import QueueStats, Retry
from paxos.state_machine import CommandError

JOBS = "jobs", "queue"
TWICE = Retry(0, 2, "dead")
FOREVER = 10**15


def with_jobs(*items: bytes) -> Objects:
    objects = Objects()
    objects.active_version = Objects.version
    objects.open_lease(1, FOREVER)
    for item in items:
        objects.append(*JOBS, item)
    return objects


def elapse(objects: Objects, milliseconds: int) -> None:
    """Start all countdowns, and then let this much log time pass."""
    for passed in (1, milliseconds):
        objects.elapse(objects.now, passed, objects.timers_set)


def fail(objects: Objects, retry: Retry) -> int | None:
    """Fail one attempt at the first item, and return its number."""
    assert objects.take_job(*JOBS, retry, 1, 1)
    attempt = objects.attempt(1, 1, retry)
    objects.release(1, 1)
    return attempt


def ready(objects: Objects, name: str = "jobs") -> list[bytes]:
    entries = objects.objects[name].entries if name in objects.objects else {}
    return [entries[key] for key in sorted(entries)]


def test_delayed_items_become_ready_in_the_order_of_their_deadlines() -> None:
    objects = with_jobs()
    for item, delay in [(b"c", 2000), (b"a", 1000), (b"b", 1000)]:
        objects.append_later(*JOBS, item, delay)
    elapse(objects, 999)
    assert objects.stats(*JOBS) == QueueStats(0, 3, 0)
    elapse(objects, 2000)
    assert ready(objects) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("first", [1000, 2 * MAX_BACKOFF])
def test_the_backoff_doubles_up_to_a_day(first: int) -> None:
    objects = with_jobs(b"a")
    for attempt in range(1, 80):
        assert fail(objects, Retry(first)) == attempt
        elapse(objects, max(first, min(first * 2 ** (attempt - 1), MAX_BACKOFF)) - 1)
        assert not ready(objects)
        elapse(objects, 200)


def test_a_repeated_attempt_command_counts_once() -> None:
    objects = with_jobs(b"a")
    objects.take_job(*JOBS, TWICE, 1, 1)
    assert [objects.attempt(1, 1, TWICE) for _ in range(3)] == [1, 1, 1]


def test_dead_waiters_use_up_no_attempts() -> None:
    objects = with_jobs(b"a")
    for lease in range(2, 8):
        objects.open_lease(lease, 1000)
        objects.take_job(*JOBS, TWICE, lease, 1)
        elapse(objects, 1200)
    assert fail(objects, TWICE) == 1


def test_an_expired_lease_applies_the_options_of_the_attempt() -> None:
    objects, retry = with_jobs(b"a"), Retry(5000, 2, "dead")
    for attempt, delayed in [(1, 1), (2, 0)]:
        objects.open_lease(2, 1000)
        objects.take_job(*JOBS, retry, 2, 1)
        assert objects.attempt(2, 1, retry) == attempt
        elapse(objects, 1200)
        assert objects.stats(*JOBS) == QueueStats(0, delayed, 0)
        elapse(objects, 5200)
    assert ready(objects, "dead") == [b"a"]


def test_a_dead_letter_goes_to_no_waiter_whose_lease_ends_with_it() -> None:
    objects, once = with_jobs(b"a"), Retry(0, 1, "dead")
    objects.open_lease(2, 1000)
    objects.take("dead", "queue", 2, 2)
    objects.take("dead", "queue", 1, 2)
    objects.take_job(*JOBS, once, 2, 1)
    objects.attempt(2, 1, once)
    objects.end_lease(2)
    assert objects.item(1, 2) == b"a"
    assert objects.attempt(1, 2, Retry()) == 1


def test_a_consumer_without_options_neither_counts_nor_resets_attempts() -> None:
    objects = with_jobs(b"a")
    assert fail(objects, TWICE) == 1
    objects.take(*JOBS, 1, 1)
    objects.release(1, 1)
    assert fail(objects, TWICE) == 2


def test_an_item_beyond_a_lower_limit_is_dead_lettered_without_running() -> None:
    objects = with_jobs(b"a")
    assert [fail(objects, retry) for retry in (Retry(), Retry(), TWICE)] == [1, 2, None]
    assert (ready(objects), ready(objects, "dead")) == ([], [b"a"])


def test_an_item_stays_if_the_dead_letter_queue_has_another_type() -> None:
    objects, once = with_jobs(b"a"), Retry(0, 1, "dead")
    objects.take_job(*JOBS, once, 1, 1)
    objects.attempt(1, 1, once)
    objects.put("dead", "dict", b"key", b"value")
    objects.release(1, 1)
    with pytest.raises(CommandError, match="'dead' is a dict, not a queue"):
        objects.take_job(*JOBS, once, 1, 1)
    objects.delete("dead", "dict")
    assert fail(objects, once) is None
    assert ready(objects, "dead") == [b"a"]


def test_nothing_of_a_deleted_queue_reaches_a_new_one() -> None:
    objects, once = with_jobs(b"taken"), Retry(0, 1, "dead")
    objects.append_later(*JOBS, b"old", 1000)
    objects.take_job(*JOBS, once, 1, 1)
    objects.attempt(1, 1, once)
    objects.delete(*JOBS)
    objects.append_later(*JOBS, b"new", 5000)
    objects.release(1, 1)
    elapse(objects, 2000)
    assert objects.stats(*JOBS) == QueueStats(0, 1, 0)
    assert "dead" not in objects.objects


def test_a_restored_backup_keeps_delays_and_attempts() -> None:
    objects, restored = with_jobs(b"taken"), Objects()
    objects.append_later(*JOBS, b"later", 5000)
    objects.take_job(*JOBS, TWICE, 1, 1)
    objects.attempt(1, 1, TWICE)
    elapse(objects, 3000)
    restored.active_version = Objects.version
    restored.restore([*objects.snapshot()])
    restored.on_new_cluster(1000)
    restored.open_lease(1, FOREVER)
    assert restored.stats(*JOBS) == QueueStats(1, 1, 0)
    assert fail(restored, TWICE) == 2
    elapse(restored, 2200)
    assert (ready(restored), ready(restored, "dead")) == ([b"later"], [b"taken"])


@pytest.mark.parametrize("seed", range(3))
def test_every_item_is_in_exactly_one_place(seed: int) -> None:
    rng, objects, items, unfinished = Random(seed), with_jobs(), count(), Counter[bytes]()
    for _ in range(600):
        lease, number = rng.randrange(1, 4), rng.randrange(3)
        retry = Retry(rng.choice([0, 300]), rng.randrange(1, 3), "dead")
        if lease not in objects.leases:
            objects.open_lease(lease, 1500)
        match rng.choice("pptttaaaafrrrde"):
            case "p":
                unfinished[item := b"%d" % next(items)] = 1
                objects.append_later(*JOBS, item, retry.delay)
            case "t":
                objects.take_job(*JOBS, retry, lease, number)
            case "d":
                objects.take("dead", "queue", lease, number + 3)
            case "a":
                assert (objects.attempt(lease, number, retry) or 0) <= 2
            case "f":
                unfinished.pop(objects.item(lease, number), None)
                objects.finish(lease, number)
            case "r":
                rng.choice([objects.release, objects.refund])(lease, number)
            case _:
                elapse(objects, 400)
        found = [*ready(objects), *ready(objects, "dead")]
        for queue in objects.objects.values():
            assert queue.attempts.keys() <= queue.entries.keys()
            found += [item for item, _ in queue.delayed.values()]
        found += [it.item for each in objects.leases.values() for it in each.taken.values()]
        assert Counter(found) == unfinished


def test_a_spent_item_is_dead_lettered_before_its_worker_releases_it() -> None:
    objects = with_jobs()
    objects.append_attempted(*JOBS, b"a", 2, 0)
    objects.take_job(*JOBS, TWICE, 1, 1)
    assert objects.attempt(1, 1, TWICE) is None
    assert (objects.tokens(1), ready(objects, "dead")) == ({}, [b"a"])


def test_a_negative_number_of_attempts_is_refused() -> None:
    with pytest.raises(CommandError, match="`attempts` must not be negative, but it is -1"):
        with_jobs().append_attempted(*JOBS, b"a", -1, 0)


def test_a_cancelled_delayed_item_leaves_no_timer() -> None:
    objects = with_jobs()
    objects.end_lease(1)
    objects.append_later(*JOBS, b"a", 1000)
    _, (job,) = objects.delayed_page(*JOBS, None)
    assert not objects.cancel(*JOBS, True, job.number, checksum_of(b"other"))
    assert objects.cancel(*JOBS, True, job.number, checksum_of(b"a"))
    assert not objects.cancel(*JOBS, True, job.number, checksum_of(b"a"))
    assert objects.stats(*JOBS) == QueueStats(0, 0, 0)
    assert objects.starting == objects.timers_of == {}


def test_nothing_of_a_cancelled_item_outlives_it_or_its_queue() -> None:
    objects = with_jobs(b"a")
    objects.append_attempted(*JOBS, b"b", 1, 0)
    assert objects.cancel(*JOBS, False, 1, checksum_of(b"b"))
    assert objects.objects["jobs"].attempts == {}
    objects.delete(*JOBS)
    for item in (b"c", b"d"):
        objects.append(*JOBS, item)
    assert [objects.pop_first(*JOBS) for _ in range(3)] == [b"c", b"d", None]


@pytest.mark.parametrize("limit", [("max_removed", 2), ("page_bytes", 200)], ids=str)
def test_one_command_moves_at_most_one_batch(
    limit: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, *limit)
    items = [bytes([number]) * 100 for number in range(5)]
    objects = with_jobs(*items)
    assert [objects.move(*JOBS, "mail", 9) for _ in range(4)] == [2, 2, 1, 0]
    assert ready(objects, "mail") == items
