"""The polls that a leader starts without a read round, on real nodes in virtual time."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import pytest

from objects.local import programs
from paxos.objects import UnavailableError
from paxos.testing import AsyncLocalCluster, run_in_virtual_time


@asynccontextmanager
async def client_of_the_leader():
    """Yield a cluster, its leader's ID, and a client that has written and read through it."""
    async with AsyncLocalCluster() as local, programs(local, "client") as (client,):
        leader = await local.leader()
        await client.counter("hits").add()
        await client.counter("hits").get()
        yield local, leader, client


def others_than(leader, local):
    return [node for node in local.nodes if node != leader]


def read_rounds(local, leader):
    return local.program(leader).server._service.node.reads.last_round


def test_a_watcher_and_an_idle_worker_cost_no_read_rounds():
    async def run():
        async with client_of_the_leader() as (local, leader, client):
            hits, jobs = client.counter("hits"), client.queue[str]("jobs")
            async with aclosing(hits.watch()) as values:
                await anext(values)
                before = read_rounds(local, leader)
                received = asyncio.create_task(jobs.receive())
                for expected in (2, 3):
                    await hits.add()
                    assert await anext(values) == expected
                await jobs.put("a")
                await (await received).ack()
                assert read_rounds(local, leader) == before

    run_in_virtual_time(run())


@pytest.mark.parametrize("phase", [0.0, 0.15, 0.3])
def test_a_leader_that_is_cut_off_hides_a_change_only_until_it_steps_down(phase):
    async def run():
        async with client_of_the_leader() as (local, leader, client):
            others = others_than(leader, local)
            async with aclosing(client.counter("hits").watch()) as values:
                await anext(values)
                noticed = asyncio.ensure_future(anext(values))
                await asyncio.sleep(phase)  # of the poll in which the cut falls
                local.cut(leader, *others)
                await local.program(others[0]).counter("hits").add()
                written_at = local.now
                assert await noticed == 2
                local.heal()
                assert local.now - written_at < 0.15

    run_in_virtual_time(run())


@pytest.mark.parametrize(
    "wait",
    [
        lambda client: client.queue[str]("jobs").receive(timeout=0),
        lambda client: client.queue[str]("jobs").receive(timeout=0.6),
        lambda client: anext(client.counter("hits").watch(timeout=0)),
    ],
)
def test_a_leader_that_is_cut_off_never_proves_that_there_is_nothing(wait):
    async def run():
        async with client_of_the_leader() as (local, leader, client):
            local.cut(leader, *others_than(leader, local))
            local.cut("client", *others_than(leader, local))
            with pytest.raises(UnavailableError):
                await wait(client)
            local.heal()

    run_in_virtual_time(run())
