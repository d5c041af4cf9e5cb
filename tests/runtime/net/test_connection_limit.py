"""Which clients a full node serves. Waiters keep out neither holders nor writers."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from paxos._engine.access.connection_limit import TOO_MANY
from paxos._engine.client.operations import Priority
from paxos._wire import rpc
from paxos._wire.handshakes import LogClientHandshake
from paxos._wire.protocol import Refused
from paxos._wire.rpc import Identify
from paxos.errors import FaultError
from paxos.runtime._sockets import listen, protocol
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from runtime.event_loop import TOO_LONG, in_event_loop
from runtime.log_loopback import Ledger

SEED = 1
LIMIT = 10
WAITERS = 24
"""More than all three nodes have room for."""


@in_event_loop
async def test_a_full_node_refuses_a_long_poll_and_keeps_an_active_client(log_of_one):
    handshake = protocol.encode(LogClientHandshake("shop"))
    status = protocol.encode(rpc.AskLogStatus(1))
    poll = protocol.encode(rpc.Poll(1, Ledger.count.call("tea").payload, known=b""))
    async with (
        log_of_one.with_cluster(connections=1).serving("A"),
        log_of_one.speaking("A", handshake, status) as active,
    ):
        await active.hear()
        async with log_of_one.speaking(
            "A", handshake, protocol.encode(Identify(0, "")), poll
        ) as waiter:
            assert isinstance(await waiter.hear(), rpc.Identified)
            assert await waiter.hear() == rpc.Overloaded(1)
            assert await waiter.hear() == Refused(TOO_MANY)
        active.writer.write(status)
        assert isinstance(await active.hear(), rpc.LogStatus)


@pytest.mark.long
@in_event_loop
async def test_a_renewal_gets_into_a_node_whose_clients_are_all_working(log_of_one):
    async with log_of_one.with_cluster(connections=1).serving("A") as servers:
        admitted = servers["A"].world._connections.admitted
        async with log_of_one.client() as holder:
            await holder.call(Ledger.add.call("tea"))
            handshake = protocol.encode(LogClientHandshake("shop"))
            status = protocol.encode(rpc.AskLogStatus(1))
            async with log_of_one.speaking("A", handshake, status) as other:
                await other.hear()
                (connection,) = admitted._idle
                connection.pending += 1
                admitted.update(connection)
                with pytest.raises(FaultError):
                    await holder.call(Ledger.add.call("coffee"), timeout=0.3)
                await holder.submit(Ledger.add.call("tea").payload, TOO_LONG, Priority.RENEWAL)
                assert await other.hear() == Refused(TOO_MANY)


@pytest.fixture
def few_connections(monkeypatch):
    monkeypatch.setattr(listen, "connection_limit", lambda _: LIMIT)


@asynccontextmanager
async def crowd(cluster, work):
    """Run `work` in many clients, for the duration of the block. Yield their tasks."""
    async with AsyncExitStack() as stack:
        tasks = []
        for number in range(WAITERS):
            client = await stack.enter_async_context(cluster.connect(f"waiter {number}"))
            tasks.append(asyncio.create_task(work(client)))
        try:
            yield tasks
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


async def wait_for_lock(client):
    async with client.lock("busy"):
        await asyncio.Event().wait()


async def watch(client):
    async for _ in client.counter("quiet").watch():
        pass


@asynccontextmanager
async def hold_lock(client):
    async with client.lock("held"):
        yield


@asynccontextmanager
async def hold_lock_and_watch(client):
    watching = asyncio.create_task(watch(client))
    async with client.lock("held"):
        yield
    watching.cancel()


@asynccontextmanager
async def hold_job(client):
    jobs = client.queue[str]("jobs")
    await jobs.put("job")
    async with jobs.take():
        yield


@asynccontextmanager
async def hold_ephemeral_key(client):
    services = client.dict[str, str]("services")
    await services.set("web", "here", ephemeral=True)
    lease = client.locks._lease_client.lease
    yield
    assert client.locks._lease_client.lease == lease  # under a new one, the key would be set again
    assert await services.get("web") == "here"


@pytest.mark.long
@pytest.mark.usefixtures("few_connections")
@pytest.mark.parametrize(
    ("hold", "wait", "has_failover"),
    [
        (hold_lock, wait_for_lock, False),
        (hold_lock, wait_for_lock, True),
        (hold_lock, watch, True),
        (hold_lock_and_watch, wait_for_lock, True),
        (hold_job, wait_for_lock, True),
        (hold_ephemeral_key, watch, True),
    ],
)
def test_a_holder_keeps_its_lease_however_many_clients_wait(hold, wait, has_failover):
    async def main():
        async with AsyncLocalCluster(seed=SEED) as cluster, AsyncExitStack() as stack:
            holder = await stack.enter_async_context(cluster.connect("holder"))
            async with hold(holder), crowd(cluster, wait):
                await asyncio.sleep(4)
                if has_failover:
                    cluster.cut("holder")  # so that the waiters fill the new leader first
                    await cluster.crash(await cluster.leader())
                    await asyncio.sleep(2)
                    cluster.heal()
                await asyncio.sleep(13)

    run_in_virtual_time(main())  # a block that loses its lock or job raises an error


@pytest.mark.long
@pytest.mark.usefixtures("few_connections")
@pytest.mark.parametrize("nodes", ["A", "ABC"])
def test_a_producer_reaches_more_workers_than_there_are_connections(nodes):
    async def work(client):
        async with client.queue[int]("jobs").take() as job:
            return job

    async def main():
        async with (
            AsyncLocalCluster(nodes=nodes, seed=SEED) as cluster,
            crowd(cluster, work) as workers,
        ):
            await asyncio.sleep(15)
            for job in range(WAITERS):
                await cluster.queue[int]("jobs").put(job)
            async with asyncio.timeout(10):
                return await asyncio.gather(*workers)

    assert sorted(run_in_virtual_time(main())) == list(range(WAITERS))


@pytest.mark.long
@pytest.mark.usefixtures("few_connections")
def test_more_holders_than_connections_keep_their_locks():
    names = iter(range(WAITERS))

    async def hold(client):
        async with client.lock(f"lock {next(names)}"):
            await asyncio.sleep(25)

    async def main():
        async with AsyncLocalCluster(seed=SEED) as cluster, crowd(cluster, hold) as holders:
            await asyncio.gather(*holders)

    run_in_virtual_time(main())
