"""A test cluster repeats a run from its seed, whatever faults the test injects."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from paxos.testing import AsyncLocalCluster, run_in_virtual_time

CLIENTS = "uvwxyz"


async def cut_clients(cluster):
    for name in CLIENTS:
        cluster.cut(name)
    await asyncio.sleep(0.05)
    cluster.heal()


async def cut_leader(cluster):
    cluster.cut(await cluster.leader())
    await asyncio.sleep(4)  # long enough to lose the connections
    cluster.heal()


async def crash_leader(cluster):
    leader = await cluster.leader()
    await cluster.crash(leader)
    await cluster.start(leader)


async def stop_leader(cluster):
    leader = await cluster.leader()
    await cluster.stop(leader)
    await cluster.start(leader)


async def crash_all(cluster):
    await cluster.crash(*cluster.nodes)
    await cluster.start(*cluster.nodes)


async def stop_all(cluster):
    await cluster.stop(*cluster.nodes)
    await cluster.start(*cluster.nodes)


async def history(fault):
    """Return when each client finished its write and got the lock, around this fault."""
    events = []

    async def work(name, client):
        events.append((name, await client.counter("writes").add(), cluster.now))
        async with client.lock("turn") as held:
            events.append((name, held.fencing_token, cluster.now))

    async with AsyncLocalCluster(seed=1) as cluster:
        async with AsyncExitStack() as stack:
            clients = {
                name: await stack.enter_async_context(cluster.connect(name)) for name in CLIENTS
            }
            for client in clients.values():
                await client.counter("writes").add()
            await asyncio.gather(fault(cluster), *(work(*each) for each in clients.items()))
        events.append(("test", await cluster.counter("writes").add(), cluster.now))
    return events


FAULTS = [cut_clients, cut_leader, crash_leader, stop_leader, crash_all, stop_all]


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_a_seed_repeats_a_run_with_a_fault(fault):
    first = run_in_virtual_time(history(fault))
    for _ in range(2):
        assert run_in_virtual_time(history(fault)) == first


def test_a_task_group_cancels_its_tasks_in_the_same_order_in_every_run():
    async def main():
        cancelled = []

        async def wait(number):
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.append(number)

        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), asyncio.TaskGroup() as group:
                tasks = [group.create_task(wait(number)) for number in range(20)]
        return cancelled, tasks  # kept, so that the next run's tasks have other addresses

    runs = [run_in_virtual_time(main()) for _ in range(3)]
    assert runs[0][0] == runs[1][0] == runs[2][0]
