"""Listing, cancelling and requeuing jobs, idle queues, and who holds what for how long."""

from __future__ import annotations

import os
import random
from collections import Counter
from contextlib import suppress
from itertools import count, pairwise

import pytest

from objects.machine.test_job_machine import FOREVER, JOBS, elapse, ready, with_jobs
from paxos.blocking import CommandError, MisuseError, UnavailableError
from paxos.objects._machine import locks, queue_admin
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import WaitingItem, checksum_of
from paxos.objects._machine.structs import Retry
from paxos.testing import LocalCluster
from support.scale import counting

THRICE = Retry(0, 3, "dead")


def listed(objects: Objects) -> list[WaitingItem]:
    end, found = objects.ready_page(*JOBS, None)
    while end:
        end, page = objects.ready_page(*JOBS, end)
        found += page
    return found[::-1]


def cancel(objects: Objects, job: WaitingItem) -> bool:
    return objects.cancel(*JOBS, False, job.number, checksum_of(job.item))


# Listing.


@pytest.mark.parametrize("max_scanned", [4, 100])
def test_pagination_of_delayed_items_misses_no_surviving_item(
    max_scanned: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 3)
    monkeypatch.setattr(queue_admin, "MAX_SCANNED", max_scanned)
    objects = with_jobs()
    items = [b"%d" % number for number in range(20)]
    for number, item in enumerate(items):
        objects.append_later(*JOBS, item, 1000)
        for _ in range(number % 3 * 5):  # other timers leave gaps in the numbers
            objects.renew(1, 0, [])
    end, found = objects.delayed_page(*JOBS, None)
    while end:
        objects.cancel(*JOBS, True, found[-1].number, checksum_of(found[-1].item))
        end, page = objects.delayed_page(*JOBS, end)
        assert len(page) <= 3
        found += page
    assert [job.item for job in reversed(found)] == items


@pytest.mark.parametrize("ended", [1, 2, 3, 4])
@pytest.mark.parametrize("after_page", [1, 2, 3, 4])
def test_pagination_of_held_items_misses_no_surviving_item(
    ended: int, after_page: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 3)
    objects = with_jobs(*[b"a"] * 15)
    claims = [(lease, number) for lease in (2, 3, 4) for number in range(5)]
    for lease in (2, 3, 4):
        objects.open_lease(lease, FOREVER)
    for claim in claims:
        objects.take(*JOBS, *claim)
    end, found = None, set()
    for page_number in count(1):
        end, page = objects.held_page(*JOBS, end)
        assert len(page) <= 3
        found |= {(held.lease, held.number) for held in page}
        if page_number == after_page:
            objects.end_lease(ended)
        if end is None:
            break
    assert found >= {claim for claim in claims if claim[0] != ended}


# Cancelling.


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_a_queue_with_cancelled_items_behaves_like_a_list(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 3)
    rng, objects, model, held = random.Random(seed), with_jobs(), [], {}
    failures, backing_off = Counter(), []
    for number in range(1, 600):
        step = rng.choice(["put"] * 5 + ["cancel"] * 3 + ["pop", "take", "return"])
        if step == "put" or not model:
            model.append(b"%d" % number)
            objects.append(*JOBS, model[-1])
        elif step == "cancel":
            job = rng.choice(listed(objects))
            assert [cancel(objects, job), cancel(objects, job)] == [True, False]
            model.remove(job.item)
        elif step == "pop":
            assert objects.pop_first(*JOBS) == model.pop(0)
        elif step == "take":
            objects.take(*JOBS, 1, number)
            held[number] = model.pop(0)
        elif held:
            claim = rng.choice([*held])
            objects.release(1, claim)
            item = held.pop(claim)
            failures[item] += 1
            if failures[item] < 3:
                model.insert(0, item)
            else:
                backing_off.append(item)
        assert [job.item for job in listed(objects)] == ready(objects) == model
    elapse(objects, 2000)
    model += backing_off
    assert [*iter(lambda: objects.pop_first(*JOBS), None)] == model
    assert objects.gaps == {}


def test_an_old_id_does_not_cancel_the_item_that_has_taken_its_place() -> None:
    objects = with_jobs(b"a", b"b")
    _, second = listed(objects)
    objects.take(*JOBS, 1, 1)
    objects.take(*JOBS, 1, 2)
    objects.release(1, 1)
    assert not cancel(objects, second)


def test_skipping_a_gap_costs_the_same_at_any_length() -> None:
    work = []
    for size in (10, 100):
        objects = with_jobs(*[b"a"] * size)
        for job in listed(objects)[1:-1]:
            cancel(objects, job)
        with counting() as steps:
            listed(objects)
            objects.pop_first(*JOBS)
        work.append(sum(steps))
    assert work[1] < 1.1 * work[0]


@pytest.mark.long
def test_jobs_are_listed_in_each_state_and_waiting_ones_can_be_cancelled(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 1)
    jobs = paxos_cluster.queue[str]("jobs", retry_delay=600)
    for item in ("failed", "running", "first", "second"):
        jobs.put(item)
    jobs.put("soon", delay=100)
    with suppress(ValueError), jobs.take():
        raise ValueError
    with paxos_cluster.connect("worker").queue[str]("jobs").take_with_attempt():
        paxos_cluster.sleep(5)
        found = jobs.jobs()
        assert [(job.item, job.state, job.attempts) for job in found] == [
            ("running", "in_progress", 1),
            ("first", "ready", 0),
            ("second", "ready", 0),
            ("soon", "delayed", 0),
            ("failed", "delayed", 1),
        ]
        assert found[0].pid == os.getpid()
        assert 3.5 <= found[0].held_for <= 5.1
        assert found[3].ready_in == pytest.approx(95, abs=0.5)
        assert jobs.jobs("ready") == found[1:3]
        assert [*map(jobs.cancel, (found[0], found[2], found[3].id))] == [False, True, True]
    paxos_cluster.advance(600)
    assert jobs.copy() == ["first", "failed"]


def test_dead_letters_are_requeued_in_order_with_fresh_attempts(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "max_removed", 2)
    jobs = paxos_cluster.queue[int]("jobs", max_attempts=1, dead_letters="dead")
    assert jobs.requeue_dead_letters() == 0
    for item in range(4):
        paxos_cluster.queue[int]("dead").put(item)
    with suppress(ValueError), paxos_cluster.queue[int]("dead").take_with_attempt():
        raise ValueError
    assert [jobs.requeue_dead_letters(limit=1), jobs.requeue_dead_letters()] == [1, 3]
    assert [(job.item, job.attempts) for job in jobs.jobs()] == [(1, 0), (2, 0), (3, 0), (0, 0)]


def test_bad_arguments_change_nothing(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.queue[str]("dead").put("a")
    paxos_cluster.counter("hits").add()
    jobs = paxos_cluster.queue[str]("jobs", max_attempts=1, dead_letters="dead")
    for call, text in [
        (lambda: jobs.jobs("waiting"), "`state` must be one of"),
        (lambda: jobs.cancel("7"), "is not a job ID"),
        (lambda: jobs.cancel(None), "is not a job ID"),
        (lambda: jobs.requeue_dead_letters(limit=-1), "non-negative"),
        (paxos_cluster.queue[str]("jobs").requeue_dead_letters, "without `dead_letters`"),
    ]:
        with pytest.raises(MisuseError, match=text):
            call()
    with pytest.raises(CommandError, match="is a counter"):
        paxos_cluster.queue[str]("hits", max_attempts=1, dead_letters="dead").requeue_dead_letters()
    assert paxos_cluster.queue[str]("dead").copy() == ["a"]


# Empty queues.


@pytest.mark.long
def test_polling_an_empty_queue_writes_nothing(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.queue[str]("drained").put("a")
    paxos_cluster.queue[str]("drained").pop()
    paxos_cluster.sleep(1)
    replica = paxos_cluster.program(paxos_cluster.leader)._inner.server.replica
    before = replica.applied_below
    for name in ("drained", "missing"):
        for options in ({}, {"max_attempts": 2, "dead_letters": "dead"}):
            jobs = paxos_cluster.queue[str](name, **options)
            assert jobs.pop() is None
            for take in (jobs.take, jobs.take_with_attempt):
                with pytest.raises(TimeoutError, match="is empty"), take(timeout=0):
                    pass
    paxos_cluster.sleep(1)
    assert replica.applied_below == before


@pytest.mark.long
def test_a_poll_distinguishes_an_outage_from_an_empty_queue(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.stop("A", "B")
    start = paxos_cluster.now
    with pytest.raises(UnavailableError), paxos_cluster.queue[str]("jobs").take(timeout=0):
        pass
    assert paxos_cluster.now - start < 1.1


ENDINGS = {
    "release": lambda it: it.release(1, 1),
    "refund": lambda it: it.refund(1, 1),
    "renewal": lambda it: it.renew(1, 2, []),
    "closing": lambda it: it.end_lease(1),
    "expiry": lambda it: elapse(it, 2 * FOREVER),
    "restore": lambda it: it.run_kept(lambda: it.on_new_cluster(1 << 40)),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("was_used", [False, True])
def test_only_an_unused_queue_is_deleted_with_its_last_waiter(ending: str, was_used: bool) -> None:
    objects = with_jobs(*[b"a"] * was_used)
    objects.pop_first(*JOBS)
    objects.take(*JOBS, 1, 1)
    objects.take_job(*JOBS, THRICE, 1, 2)
    objects.release(1, 2)
    with pytest.raises(CommandError, match="is a queue"):
        objects.append("jobs", "another queue", b"a")
    ENDINGS[ending](objects)
    assert [*objects.objects] == ["jobs"] * was_used


def test_a_claim_under_an_ended_lease_creates_no_queue() -> None:
    objects = with_jobs()
    assert objects.take(*JOBS, 2, 1) is None
    assert objects.objects == {}


def test_a_queue_with_a_delayed_item_outlives_its_waiters() -> None:
    objects = with_jobs()
    objects.take(*JOBS, 1, 1)
    objects.append_later(*JOBS, b"a", 1000)
    objects.release(1, 1)
    elapse(objects, 2000)
    assert ready(objects) == [b"a"]


# Jobs that kill their worker.


def run_worker(objects: Objects, lease: int, retry: Retry) -> list[bytes]:
    """Start all jobs that may run. Crash if one is fatal, and else finish and return them."""
    objects.open_lease(lease, FOREVER)
    running = {}
    for number in range(1, objects.size(*JOBS) + 1):
        objects.take_job(*JOBS, retry, lease, number)
        if objects.attempt(lease, number, retry):
            running[number] = objects.item(lease, number)
    if b"fatal" in running.values():
        running.clear()
    for number in running:
        objects.finish(lease, number)
    objects.end_lease(lease)
    elapse(objects, 100_000)
    return [*running.values()]


@pytest.mark.parametrize("max_attempts", [2, 3, 5])
@pytest.mark.parametrize("place", range(4))
def test_only_the_job_that_crashes_its_worker_is_dead_lettered(
    max_attempts: int, place: int
) -> None:
    items = [b"a", b"a", b"b"]
    objects = with_jobs(*items[:place], b"fatal", *items[place:])
    done = []
    for lease in range(2, 12):
        done += run_worker(objects, lease, Retry(0, max_attempts, "dead"))
    assert (sorted(done), ready(objects, "dead")) == (items, [b"fatal"])
    assert objects.suspects == objects.running_suspects == {}


@pytest.mark.parametrize(("neighbors", "failures"), [([], 1), ([b"b"], 2)])
def test_version_4_gives_back_an_attempt_after_a_crash_with_other_jobs_running(
    neighbors: list[bytes], failures: int
) -> None:
    twice = Retry(0, 2, "dead")
    objects = with_jobs(b"a", *neighbors)
    objects.active_version = 4
    objects.open_lease(2, FOREVER)
    for number in range(1 + len(neighbors)):
        objects.take_job(*JOBS, twice, 2, number)
        objects.attempt(2, number, twice)
    objects.end_lease(2)
    failed = []
    while objects.size(*JOBS):
        objects.take_job(*JOBS, twice, 1, 1)
        assert objects.attempt(1, 1, twice) == 2
        failed.append(objects.item(1, 1))
        objects.release(1, 1)
    assert failed.count(b"a") == failures
    assert ready(objects, "dead") == [b"a", *neighbors]
    assert objects.suspects == objects.running_suspects == {}


@pytest.mark.parametrize("delay", [None, 0, 1000])
def test_a_suspect_whose_attempt_is_refunded_stays_a_suspect(delay: int | None) -> None:
    twice = Retry(0, 2, "dead")
    objects = with_jobs(b"a", b"fatal")
    run_worker(objects, 2, twice)
    objects.take_job(*JOBS, twice, 1, 1)
    assert objects.attempt(1, 1, twice) == 2
    if delay is None:
        objects.refund(1, 1)
    else:
        objects.return_later(1, 1, delay)
    elapse(objects, 2000)
    done = run_worker(objects, 3, twice) + run_worker(objects, 4, twice)
    assert (done, ready(objects, "dead")) == ([b"a"], [b"fatal"])
    assert objects.suspects == objects.running_suspects == {}


@pytest.mark.parametrize("max_attempts", [1, 2, 3])
def test_a_job_runs_max_attempts_times_in_any_mix_of_failures_and_crashes(
    max_attempts: int,
) -> None:
    retry = Retry(0, max_attempts, "dead")
    for seed in range(10):
        rng = random.Random(seed)
        objects = with_jobs(b"a", b"b", b"c")
        runs = Counter[bytes]()
        lease = 1
        while objects.size(*JOBS):
            lease += 1
            objects.open_lease(lease, FOREVER)
            running = []
            for number in range(rng.randint(1, objects.size(*JOBS))):
                objects.take_job(*JOBS, retry, lease, number)
                if objects.attempt(lease, number, retry):
                    running.append(objects.item(lease, number))
            runs.update(running)
            if rng.random() < 0.5:  # they fail, and their worker lives
                objects.renew(lease, 3, [])
            objects.end_lease(lease)
            elapse(objects, 2000)
        for item in (b"a", b"b", b"c"):
            assert runs[item] == max_attempts, f"seed {seed}"


def test_jobs_that_only_raised_can_run_their_last_attempts_concurrently() -> None:
    objects = with_jobs(b"a", b"b")
    for attempt in (1, 2, 3):
        for number in (1, 2):
            objects.take_job(*JOBS, THRICE, 1, number)
            assert objects.attempt(1, number, THRICE) == attempt
        objects.renew(1, 3, [])


def test_a_crash_suspect_job_backs_off_while_another_suspect_runs() -> None:
    objects, twice = with_jobs(b"fatal", b"a"), Retry(0, 2, "dead")
    run_worker(objects, 2, twice)
    objects.take_job(*JOBS, twice, 1, 1)
    objects.attempt(1, 1, twice)
    delays = []
    for number in range(2, 11):
        objects.take_job(*JOBS, twice, 1, number)
        assert objects.attempt(1, number, twice) is None
        _, (job,) = objects.delayed_page(*JOBS, None)
        delays.append(job.delay // 1000)
        elapse(objects, job.delay + 20)
    assert (delays, job.attempts) == ([1, 1, 2, 4, 8, 16, 33, 60, 60], 1)


# How long a lock has been held.


@pytest.mark.long
def test_the_list_of_locks_says_how_long_each_was_held(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.set[int]("seen").add(1, ttl=86_400)
    paxos_cluster.sleep(8)  # between two rare ticks
    with paxos_cluster.lock("old"):
        paxos_cluster.sleep(20)
        with paxos_cluster.lock("new"):
            new, old = (lock.holders[0].held_for for lock in paxos_cluster.list_locks())
    assert (0 <= new <= 0.1, 19 <= old <= 20.1) == (True, True)


def test_the_page_of_locks_keeps_the_format_of_earlier_releases() -> None:
    objects = with_jobs()
    objects.claim("report", 1, 1, "")
    assert b"held_for" not in objects.query(Objects.lock_page.call(None).payload)


@pytest.mark.long
def test_old_grant_times_are_thinned_out_within_their_precision() -> None:
    objects, granted = with_jobs(), {}
    for number, _ in zip(count(1), range(3 * locks.MAX_RECORDS)):
        token = objects.claim("report", 1, number, "")
        objects.release(1, number)
        objects.elapse(objects.now, 500, objects.timers_set)
        granted[token] = objects.now
    assert len(objects.grant_times) <= locks.MAX_RECORDS
    assert all(before < after for before, after in pairwise(objects.grant_times))
    for age, at in zip(objects.held_for([*granted]), granted.values(), strict=True):
        assert 0.969 * (objects.now - at) <= age <= objects.now - at
