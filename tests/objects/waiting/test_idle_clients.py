"""Watchers and waiters on real nodes that hold their polls, in virtual time."""

import asyncio
from contextlib import AsyncExitStack, aclosing

import pytest

from objects.local import programs
from paxos._engine.calls import poll_timeouts
from paxos._engine.calls.long_poll import LongPolls
from paxos._engine.calls.poll_timeouts import MAX_POLL_TIMEOUT
from paxos._engine.replication import thrifty
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster, run_in_virtual_time


@pytest.fixture
def crowded(monkeypatch):
    """Every poll gets the longest hold, as if there were a thousand others."""
    monkeypatch.setattr(poll_timeouts, "TIMEOUT_PER_POLL", MAX_POLL_TIMEOUT)


@pytest.fixture
def polls(monkeypatch):
    """The long polls that nodes have received."""
    received, begin = [], LongPolls.begin

    def recording(self, query, poll, applied_below):
        received.append(poll)
        begin(self, query, poll, applied_below)

    monkeypatch.setattr(LongPolls, "begin", recording)
    return received


async def seconds_to_notice(fault, *, on_leader):
    """Watch a counter through one node. Return how long a write after a fault takes to show."""
    async with AsyncLocalCluster(seed=1) as local, programs(local, "watcher") as (watcher,):
        leader = await local.leader()
        node = next(it for it in local.nodes if (it == leader) == on_leader)
        others = [it for it in local.nodes if it != node]
        hits = local.program(others[0]).counter("hits")
        await hits.add()
        local.cut("watcher", *others)
        async with aclosing(watcher.counter("hits").watch()) as values:
            await anext(values)
            local.heal()
            noticed = asyncio.ensure_future(anext(values))
            await asyncio.sleep(2)
            if fault == "partitioned":
                local.cut(node, *others)
            elif fault == "frozen":
                local.cut(node)
            start = local.now
            await hits.add()
            assert await noticed == 2
            local.heal()
            return local.now - start


@pytest.mark.long
@pytest.mark.usefixtures("crowded")
@pytest.mark.parametrize("on_leader", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("fault", "bound"),
    [("none", thrifty.DELAY / 2), ("partitioned", 3.0), ("frozen", MAX_POLL_TIMEOUT + 1.0)],
)
def test_a_watcher_in_a_long_poll_sees_a_write_promptly(fault, bound, on_leader, polls):
    assert run_in_virtual_time(seconds_to_notice(fault, on_leader=on_leader)) <= bound
    assert any(poll.timeout for poll in polls)


@pytest.mark.usefixtures("crowded")
def test_an_idle_watcher_polls_once_per_hold(polls, caplog):
    async def main():
        async with AsyncLocalCluster(nodes="A", seed=1) as local:
            with pytest.raises(TimeoutError):
                await anext(local.counter("hits").watch(timeout=3 * MAX_POLL_TIMEOUT))

    run_in_virtual_time(main())
    assert len(polls) <= 5
    assert "watch failed" not in caplog.text


async def seconds_to_hand_over(waiters):
    """Freeze the leader, and release a lock. Return how long the next waiter takes to get it."""
    async with AsyncLocalCluster(seed=1) as local, AsyncExitStack() as stack:
        acquired, tasks = asyncio.Event(), []

        async def wait(client):
            async with client.lock("invoices"):
                acquired.set()
                await asyncio.Event().wait()

        async with local.lock("invoices"):
            for number in range(waiters):
                client = await stack.enter_async_context(local.connect(f"p{number}"))
                tasks.append(asyncio.create_task(wait(client)))
            await asyncio.sleep(4)
            local.cut(await local.leader())
            start = local.now
        await acquired.wait()
        seconds = local.now - start
        local.heal()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        return seconds


@pytest.mark.long
def test_many_waiters_do_not_delay_a_handover_after_the_leader_freezes(polls):
    few = run_in_virtual_time(seconds_to_hand_over(1))
    many = run_in_virtual_time(seconds_to_hand_over(100))
    assert many <= few + 0.5
    assert any(poll.timeout for poll in polls)


@pytest.mark.parametrize("is_queue", [False, True], ids=["lock", "queue"])
def test_a_waiters_poll_gets_priority_once_it_is_next_in_the_queue(is_queue):
    objects = Objects()
    objects.active_version = Objects.version
    objects.append("jobs", "queue", b"first")
    for lease in range(4):
        objects.open_lease(lease, 1000)
        if is_queue:
            objects.take("jobs", "queue", lease, 1)
        else:
            objects.claim("invoices", lease, 1, "")

    def urgent():
        return [it for it in range(5) if objects.is_urgent(Objects.tokens.call(it).payload)]

    assert urgent() == [1]
    objects.take_touched()
    objects.release(0, 1)
    assert urgent() == [2]
    assert 2 in objects.take_touched()
