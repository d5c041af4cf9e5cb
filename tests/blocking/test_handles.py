"""Locks and jobs that threads hold without a `with` block."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from paxos import blocking
from paxos.blocking import ClosedError, LockLostError, MisuseError
from paxos.blocking._portal import Portal
from paxos.testing import LocalCluster

pytestmark = pytest.mark.paxos_cluster(nodes="A")


@pytest.fixture
def local(paxos_cluster: LocalCluster) -> LocalCluster:
    return paxos_cluster


def jobs_of(cluster: blocking.ObjectCluster) -> blocking.Queue[int]:
    return cluster.queue[int]("jobs", retry_delay=0)


def in_new_thread(function: Callable[[], object]):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def test_a_job_is_acknowledged_after_its_receiving_thread_has_ended(local) -> None:
    jobs = jobs_of(local)
    jobs.put(7)
    job = in_new_thread(lambda: local.receive([local.queue[int]("empty"), jobs]))
    assert (job.item, job.queue, job.attempt, job.is_lost) == (7, "jobs", 1, False)
    in_new_thread(job.ack)
    assert jobs.jobs() == []


@pytest.mark.parametrize(("method", "next_attempt"), [("release", 1), ("fail", 2)])
def test_only_a_failure_counts_as_an_attempt(local, method: str, next_attempt: int) -> None:
    jobs = jobs_of(local)
    jobs.put(7)
    in_new_thread(getattr(jobs.receive(), method))
    assert jobs.receive().attempt == next_attempt


def test_a_job_is_released_with_a_delay(local) -> None:
    jobs = jobs_of(local)
    jobs.put(7)
    jobs.receive().release(delay=60)
    assert jobs.stats().delayed == 1


def test_a_released_job_cannot_be_acknowledged(local) -> None:
    jobs = jobs_of(local)
    jobs.put(7)
    job = jobs.receive()
    job.release()
    with pytest.raises(MisuseError, match="returned to the queue"):
        job.ack()


def test_receiving_from_empty_queues_times_out(local) -> None:
    with pytest.raises(TimeoutError):
        local.receive([jobs_of(local)], timeout=0)


@pytest.mark.parametrize("queues", [None, "jobs", ["jobs"], []])
def test_receive_takes_only_a_list_of_queues(local, queues) -> None:
    with pytest.raises(MisuseError, match="`receive`"):
        local.receive(queues)


def test_an_acquired_lock_fences_writes_until_any_thread_releases_it(local) -> None:
    held = in_new_thread(lambda: local.acquire("invoices", note="me"))
    assert [claim.note for claim in local.contenders("invoices")] == ["me"]
    assert local.counter("numbers").add(holding=held) == 1
    in_new_thread(held.release)
    with pytest.raises(blocking.CommandError, match="no longer held"):
        local.counter("numbers").add(holding=held)


def test_an_on_lost_callback_can_use_the_cluster(local) -> None:
    reported = threading.Event()

    def on_lost() -> None:
        local.counter("losses").add()
        reported.set()

    held = local.acquire("invoices", on_lost=on_lost)
    local.force_release(*local.contenders("invoices"))
    with pytest.raises(LockLostError):
        held.release()
    reported.wait()
    assert local.counter("losses").get() == 1


# Closing.


@pytest.mark.parametrize("owns_thread", [False, True])
def test_the_handles_of_a_closed_cluster_are_lost(local, owns_thread: bool) -> None:
    worker = local if owns_thread else local.connect("worker")
    jobs = jobs_of(worker)
    jobs.put(1)
    jobs.put(2)
    acknowledged = jobs.receive()
    acknowledged.ack()
    job = jobs.receive()
    held = worker.acquire("invoices")
    worker.close()

    assert (acknowledged.is_lost, job.is_lost, held.is_lost) == (False, True, True)
    for raises in (job.ack, held.check, held.release):
        with pytest.raises(LockLostError):
            raises()
    for does_nothing in (acknowledged.ack, job.release, job.fail, held.release):
        does_nothing()


def test_closing_releases_the_handles_of_a_running_thread(local) -> None:
    jobs_of(local).put(7)
    with local.connect("worker") as worker, ThreadPoolExecutor(1) as thread:
        thread.submit(jobs_of(worker).receive).result()
        thread.submit(worker.acquire, "invoices").result()
        worker.close()
        assert (jobs_of(local).copy(), local.contenders("invoices")) == ([7], [])


def test_handles_report_a_close_that_is_waiting_for_another_thread(local) -> None:
    jobs_of(local).put(7)
    with local.connect("worker") as worker, ThreadPoolExecutor(1) as thread:
        job = jobs_of(worker).receive()
        held = worker.acquire("invoices")
        with worker.lock("reports"):
            thread.submit(worker.close).result()
            assert (job.is_lost, held.is_lost) == (True, True)
            job.ack()
            held.release()
    assert jobs_of(local).copy() == []


def test_acquiring_a_lock_inside_its_own_block_logs_a_warning(local, caplog, monkeypatch) -> None:
    with local.connect("worker") as worker, worker.lock("invoices"):
        when_a_call_waits(monkeypatch, worker._inner.locks.begin_closing)
        with pytest.raises(MisuseError):
            worker.acquire("invoices")
    assert "the lock 'invoices' is not reentrant" in caplog.text


WAITS = {
    "acquire": lambda cluster: cluster.acquire("invoices"),
    "receive": lambda cluster: jobs_of(cluster).receive(),
}


def when_a_call_waits(monkeypatch, action: Callable[[], object]) -> None:
    """Run an action on the loop's thread, once the next call has waited for 0.1 seconds."""
    run = Portal.run

    def run_and_act(portal: Portal, coroutine):
        monkeypatch.setattr(Portal, "run", run)

        async def wait():
            asyncio.get_running_loop().call_later(0.1, action)
            return await coroutine

        return run(portal, wait())

    monkeypatch.setattr(Portal, "run", run_and_act)


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_closing_interrupts_a_waiting_thread(local, wait, monkeypatch) -> None:
    local.acquire("invoices")
    worker = local.connect("worker")
    is_waiting = threading.Event()
    when_a_call_waits(monkeypatch, is_waiting.set)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(wait, worker)
        is_waiting.wait()
        worker.close()
        assert isinstance(waiting.exception(), ClosedError)


# Interrupts.


@pytest.fixture
def ctrl_c() -> Generator[Callable[[], None]]:
    """Return a function that sends SIGINT to the main thread."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # CI may ignore SIGINT
    yield partial(signal.pthread_kill, threading.get_ident(), signal.SIGINT)
    signal.signal(signal.SIGINT, previous)


def check_nothing_is_held(local: LocalCluster) -> None:
    local.sleep(1)
    assert local.contenders("invoices") == []
    assert jobs_of(local).receive(timeout=0).attempt == 1


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_ctrl_c_cancels_a_wait_permanently(local, wait, ctrl_c, monkeypatch) -> None:
    held = local.acquire("invoices")
    with local.connect("worker") as worker:
        when_a_call_waits(monkeypatch, ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            wait(worker)
        held.release()
        jobs_of(local).put(7)
        check_nothing_is_held(local)


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit, TimeoutError])
@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_a_handle_that_arrives_with_an_interrupt_is_released(
    local, wait, interrupt, monkeypatch
) -> None:
    run = Portal.run

    def run_and_interrupt(portal: Portal, coroutine):
        monkeypatch.setattr(Portal, "run", run)
        run(portal, coroutine)
        raise interrupt

    jobs_of(local).put(7)
    monkeypatch.setattr(Portal, "run", run_and_interrupt)
    with pytest.raises(interrupt):
        wait(local)
    check_nothing_is_held(local)
