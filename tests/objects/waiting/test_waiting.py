"""What holds for every call that waits: its deadline, its cost while idle, and how it ends."""

import asyncio
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from unittest.mock import patch

import pytest

from objects.local import in_virtual_time
from paxos._engine.calls import long_poll
from paxos.objects import (
    CommandError,
    FaultError,
    LockLostError,
    MisuseError,
    UnavailableError,
    connect,
)
from paxos.objects._machine.structs import Watched
from paxos.objects._waiting import query_polls as query_polls_module
from paxos.objects._waiting import waits as waits_module
from paxos.objects._waiting import watch
from paxos.objects._waiting.semaphore import FifoSemaphore
from paxos.runtime._net import connection
from paxos.state_machine import TypedStateMachine, command, query
from paxos.testing import AsyncLocalCluster
from variants import first_quick


class Flags(TypedStateMachine):
    raised: dict[str, bool]

    @command
    def set(self, name: str) -> None:
        self.raised[name] = True

    @query
    def get(self, name: str) -> bool:
        return name in self.raised


@asynccontextmanager
async def one_node():
    async with AsyncLocalCluster(Flags, nodes="A") as local:
        await local.queue[int]("unused").delete_if_empty()  # activates the newest commands
        yield local


async def first_true(results):
    while not await anext(results):
        pass


async def enter(block):
    async with block:
        pass


def keys(cluster, name):
    return cluster.dict[str, int](name)


# For each kind of waiter: how to wait, and how to end that wait.
ENDED_BY_CLOSE = ("receive", "watch")
"""The waits that `close` ends at once, before the block is left."""

WAITS = {
    "key": (
        lambda c, name, **limit: keys(c, "all").wait_for_change({name: None}, **limit),
        lambda c, name: keys(c, "all").set(name, 1),
    ),
    "receive": (
        lambda c, name, **limit: c.queue[int](name).receive(**limit),
        lambda c, name: c.queue[int](name).put(1),
    ),
    "dict": (
        lambda c, name, **limit: keys(c, name).wait_for_change({"key": None}, **limit),
        lambda c, name: keys(c, name).set("key", 1),
    ),
    "watch": (
        lambda c, name, **limit: first_true(c.counter(name).watch(**limit)),
        lambda c, name: c.counter(name).add(),
    ),
    "election": (
        lambda c, name, **limit: first_true(c.election(name).watch(**limit)),
        lambda c, name: c.acquire(name, note="leader"),
    ),
    "query": (
        lambda c, name, **limit: first_true(c.watch(Flags.get.call(name), **limit)),
        lambda c, name: c.call(Flags.set.call(name)),
    ),
}


@pytest.fixture
def small_limits(monkeypatch):
    """Scale the limits of the node and of the client down alike."""
    for module, name in [
        (connection, "MAX_PIPELINED"),
        (query_polls_module, "MAX_IN_FLIGHT"),
        (waits_module, "MAX_OWN_POLLS"),
        (waits_module, "MAX_READS"),
        (waits_module, "MAX_RECEIVERS"),
    ]:
        monkeypatch.setattr(module, name, getattr(module, name) // 64)
    monkeypatch.setattr(watch, "MERGE_INTERVAL", watch.MERGE_INTERVAL * 64)


async def idle(waits):
    tasks = [asyncio.create_task(wait) for wait in waits]
    await asyncio.sleep(0.2)
    return tasks


@pytest.mark.parametrize(("wait", "satisfy"), WAITS.values(), ids=WAITS)
@in_virtual_time
async def test_a_timeout_of_zero_tries_once(wait, satisfy):
    async with one_node() as local:
        started = local.now
        with pytest.raises(TimeoutError):
            await wait(local, "a", timeout=0)
        await satisfy(local, "a")
        await wait(local, "a", timeout=0)
        assert local.now - started < 0.1
        local.cut("test")
        with pytest.raises(UnavailableError):
            await wait(local, "b", timeout=0)
        assert local.now - started < 1.1


@in_virtual_time
async def test_a_request_with_a_timeout_of_zero_gets_its_answer():
    async with one_node() as local, connect(local._settings, timeout=0) as hasty:
        await local.call(Flags.set.call("a"), timeout=0)
        assert await local.ask(Flags.get.call("a"), timeout=0)
        assert await hasty.counter("hits").add() == 1


def test_a_blocking_watch_with_a_timeout_of_zero_yields_what_has_happened(paxos_cluster):
    hits = paxos_cluster.counter("hits")
    totals = hits.watch(timeout=0)
    for _ in range(2):
        assert hits.add() == next(totals)
    with pytest.raises(TimeoutError, match="no change"):
        next(totals)


@pytest.mark.parametrize("kind", first_quick(WAITS, 2))
@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_idle_waiters_delay_no_call_and_miss_no_change(kind):
    wait, satisfy = WAITS[kind]
    async with one_node() as local:
        names = [str(number) for number in range(24)]
        waiters = await idle(wait(local, name, timeout=3) for name in names)
        started = local.now
        await enter(local.lock("free"))
        assert local.now - started < 0.05
        assert not any(waiter.done() for waiter in waiters)
        await asyncio.gather(*waiters, *[satisfy(local, name) for name in names])
        assert not local.waits._feeds


@pytest.mark.parametrize("kind", first_quick(["election", "receive", "dict", "watch"]))
@in_virtual_time
async def test_idle_waiters_for_different_objects_share_a_few_long_polls(kind, monkeypatch):
    monkeypatch.setattr(waits_module, "MAX_OWN_POLLS", 1)
    monkeypatch.setattr(long_poll, "TOPICS_PER_POLL", 1)
    wait, satisfy = WAITS[kind]
    async with one_node() as local:
        waiters = await idle(wait(local, str(number)) for number in range(150))
        await asyncio.sleep(3)
        with patch.object(local.client, "_execute", wraps=local.client._execute) as execute:
            await asyncio.sleep(3)
        polls = watch.MAX_POLLS + waits_module.MAX_OWN_POLLS
        assert execute.call_count <= 2 * polls  # each lasts for over two seconds
        await satisfy(local, "99")
        await asyncio.wait_for(waiters[99], 0.1)
    await asyncio.gather(*waiters, return_exceptions=True)


@in_virtual_time
async def test_a_merged_poll_reports_each_leader_of_an_election(monkeypatch):
    monkeypatch.setattr(waits_module, "MAX_OWN_POLLS", 0)
    async with one_node() as local:
        leaders = local.election("shard").watch(timeout=0.3)
        held = await local.acquire("shard", note="first")
        assert await anext(leaders) == "first"
        successor, change = await idle([local.acquire("shard", note="second"), anext(leaders)])
        await held.release()
        assert await change == "second"
        await (await successor).release()
        assert await anext(leaders) is None


def test_the_size_of_a_merged_poll_is_counted_in_bytes():
    assert watch._size_of(Watched("注文" * 50, "", 0)) > 300


@pytest.mark.parametrize("kind", ["key", "receive", "watch", "election"])
@in_virtual_time
async def test_a_burst_of_waiters_starts_over_several_steps_of_the_event_loop(kind, monkeypatch):
    monkeypatch.setattr(waits_module, "MAX_STARTS", 2)
    monkeypatch.setattr(waits_module, "MAX_OWN_POLLS", 0)
    wait, satisfy = WAITS[kind]
    async with one_node() as local:
        waiters = [asyncio.create_task(wait(local, name, timeout=1)) for name in "abcde"]
        await asyncio.sleep(0)
        assert len(local.client._answers) == 2
        await asyncio.gather(*waiters, *[satisfy(local, name) for name in "abcde"])


@pytest.mark.parametrize("is_granted", [False, True])
@in_virtual_time
async def test_a_canceled_waiter_passes_its_turn_on(is_granted):
    turns = FifoSemaphore(0)
    first, second = await idle(turns.acquire() for _ in range(2))
    for action in [turns.release, first.cancel] if is_granted else [first.cancel, turns.release]:
        action()
    await asyncio.wait_for(second, 1)
    assert turns.free == 0


@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_one_item_does_not_make_all_receivers_of_a_client_write():
    async with one_node() as local:
        jobs = local.queue[int]("jobs")
        receivers = await idle(jobs.receive() for _ in range(20))
        await jobs.put(0)
        await asyncio.sleep(0.1)
        assert len(local.locks._lease_client.requests) == 1
        await asyncio.gather(*receivers, *map(jobs.put, range(19)))


@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_deleting_a_dict_wakes_all_its_waiters():
    async with one_node() as local:
        stock = keys(local, "stock")
        await stock.set("bolt", 1)
        waiters = await idle(stock.wait_for_change({"bolt": 1}, timeout=1) for _ in range(3))
        await stock.delete()
        assert await asyncio.gather(*waiters) == [{"bolt": None}] * 3


@pytest.mark.parametrize("kind", WAITS)
@pytest.mark.parametrize("delay", first_quick([0.2, 0, 0.001, 0.002]))
@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_closing_a_client_is_not_reported_as_an_outage(kind, delay):
    wait, _ = WAITS[kind]
    async with one_node() as local:
        async with local.connect("web") as web:
            waiters = [asyncio.create_task(wait(web, name)) for name in "aabc"]
            await asyncio.sleep(delay)
        errors = await asyncio.gather(*waiters, return_exceptions=True)
        assert {type(error) for error in errors} == {MisuseError}


@pytest.mark.parametrize("kind", ["key", "election", "query"])
@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_a_wait_that_only_reads_outlasts_an_explicit_close(kind):
    wait, satisfy = WAITS[kind]
    async with one_node() as local, local.connect("web") as web:
        waiters = await idle(wait(web, name, timeout=3) for name in "ab")
        await web.close()
        waiters += await idle([wait(web, "c", timeout=3)])
        await asyncio.gather(*waiters, *[satisfy(local, name) for name in "abc"])


@pytest.mark.parametrize("kind", first_quick([it for it in WAITS if it not in ENDED_BY_CLOSE]))
@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_a_waiter_can_still_be_cancelled_just_after_the_block(kind):
    wait, _ = WAITS[kind]
    async with one_node() as local:
        async with local.connect("web") as web:
            waiters = await idle(wait(web, name, timeout=30) for name in "abc")
        for waiter in waiters:
            waiter.cancel()
        await asyncio.wait(waiters)
        assert all(waiter.cancelled() for waiter in waiters)


@pytest.mark.parametrize("kind", first_quick(["take", *WAITS], 2))
@pytest.mark.usefixtures("small_limits")
@in_virtual_time
async def test_any_exception_of_a_background_poll_reaches_its_waiters(kind):
    async def fail(*_, **__):
        raise ZeroDivisionError

    def take(cluster, name, timeout):
        return enter(cluster.queue[int](name).take(timeout=timeout))

    wait = take if kind == "take" else WAITS[kind][0]
    async with one_node() as local:
        waiters = await idle(wait(local, name, timeout=5) for name in "abc")
        local.client.ask_when_changed = fail
        errors = await asyncio.gather(*waiters, return_exceptions=True)
        assert {type(error) for error in errors} == {ZeroDivisionError}


CALLS = {
    "take": lambda c: c.queue[int]("jobs", retry_delay=0).take(timeout=0.01).__aenter__(),
    "take nothing": lambda c: enter(c.queue[int]("empty").take(timeout=0.01)),
    "busy lock": lambda c: c.acquire("busy", timeout=0.01),
    "receive": lambda c: c.queue[int]("jobs").receive(timeout=0.01),
    "pop an item": lambda c: c.queue[int]("jobs").pop(),
    "pop a key": lambda c: c.dict[str, list[int]]("lists").pop("key"),
    "compare": lambda c: c.dict[str, Decimal]("prices").compare_and_set("a", Decimal(1), None),
    "add": lambda c: c.set[Decimal]("sizes").add(Decimal("1.50")),
}


@pytest.mark.parametrize("name", first_quick(CALLS, 3))
@pytest.mark.parametrize("latency", first_quick([0.7, 0.2, 0.3, 0.45]))
@in_virtual_time
async def test_one_deadline_covers_all_requests_of_a_call(name, latency):
    async with one_node() as local:
        await local.queue[int]("jobs").put(1)
        await local.acquire("busy")
        local.timeout = 1.01
        execute = local.client._execute

        async def execute_late(operation, timeout):
            await asyncio.sleep(min(latency, timeout))
            return await execute(operation, timeout - latency)

        local.client._execute = execute_late
        started = local.now
        with suppress(FaultError, TimeoutError):
            await CALLS[name](local)
        assert local.now - started < 1.02


@in_virtual_time
async def test_closing_a_client_does_not_extend_the_deadline_of_a_batch():
    async with one_node() as local, local.connect("worker") as worker:
        jobs = worker.queue[int]("jobs")
        await asyncio.gather(jobs.put(1), jobs.put(2))
        await jobs.receive()  # the next call starts with a batch
        local.cut("worker")
        started = local.now
        (receiving,) = await idle([jobs.receive(timeout=0)])
        closing = asyncio.create_task(worker.close())
        with pytest.raises(MisuseError):
            await receiving
        assert local.now - started < 1.01
        await closing


@in_virtual_time
async def test_a_receiver_that_lost_a_race_stops_renewing_its_lease():
    async with one_node() as local:
        jobs = local.queue[int]("jobs")
        receivers = await idle(jobs.receive() for _ in range(2))
        await jobs.put(1)
        (winner,), (loser,) = await asyncio.wait(receivers, return_when=asyncio.FIRST_COMPLETED)
        await winner.result().ack()
        await asyncio.sleep(6)
        assert local.locks.lease.is_idle
        await jobs.put(2)
        assert (await loser).item == 2


@in_virtual_time
async def test_a_block_that_ignores_its_loss_has_used_its_attempt():
    async with one_node() as local, local.connect("worker", session_ttl=2) as worker:
        jobs = worker.queue[int]("jobs", max_attempts=1, dead_letters="dead")
        await jobs.put(1)
        with suppress(LockLostError):
            async with jobs.take():
                await local.crash("A")
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(3)
        await local.start("A")
        assert (await local.queue[int]("dead").receive(timeout=10)).item == 1


@pytest.mark.parametrize("ordered", [True, False])
@in_virtual_time
async def test_a_queue_of_the_wrong_type_costs_the_other_queues_no_job(ordered):
    async with one_node() as local:
        old = local.queue[int]("old", max_attempts=1, dead_letters="dead")
        await old.put(1)
        await (await local.queue[int]("old", retry_delay=0).receive()).fail()
        mail = local.queue[int]("mail")
        await mail.put(2)
        queues = [mail, old, local.queue[str]("dead")]
        jobs = await local.receive_many(queues, 5, ordered=ordered)
        assert [job.item for job in jobs] == [2]
        with pytest.raises(CommandError):
            await local.receive_many(queues, 5, ordered=ordered)
