"""Anything that is stored as a string names the same object as that string."""

import asyncio
from datetime import date
from decimal import Decimal
from enum import Enum, StrEnum
from uuid import UUID

import pytest

from objects.local import in_virtual_time
from paxos.objects import MisuseError
from paxos.testing import AsyncLocalCluster

NAMES = [
    (Enum("Plain", {"MAIL": "mail"}).MAIL, "mail"),
    (StrEnum("Text", {"POST": "post"}).POST, "post"),
    (UUID(int=7), str(UUID(int=7))),
    (date(2020, 1, 2), "2020-01-02"),
    (Decimal("1.5"), "1.5"),
]


async def receive(cluster, given, text):
    for size in (1, 70_000):  # through a batch, and through a claim
        await cluster.queue[bytes](text).put(bytes(size))
        job = await cluster.queue[bytes](given).receive(timeout=1)
        assert job.queue is given
        await job.ack()


async def dead_letters(cluster, given, text):
    jobs = cluster.queue[int]("jobs", max_attempts=1, dead_letters=given)
    await jobs.put(1)
    await (await jobs.receive()).fail()
    assert await cluster.queue[int](text).copy() == [1]
    for name in given, text:
        with pytest.raises(MisuseError, match="name another queue"):
            cluster.queue[int](name, max_attempts=1, dead_letters=given)


async def watch(cluster, given, text):
    shared = cluster.dict[str, int](given)
    assert shared.name is given
    changes = shared.watch(timeout=1)
    for value in range(2):
        await cluster.dict[str, int](text).set("key", value)
        assert (await anext(changes)).value == value


async def ephemeral_key(cluster, given, text):
    await cluster.dict[str, int](given).set("key", 1, ephemeral=True)
    await cluster.dict[str, int](text).pop("key")
    await asyncio.sleep(0)
    assert cluster.locks.lease.is_idle


async def lock(cluster, given, text):
    async with cluster.election(given).lead(given) as held:
        assert held.lock is given
        assert await cluster.election(text).leader() == text
        assert len(await cluster.contenders(given)) == 1
        await cluster.counter(given).add(holding=held)


async def transaction(cluster, given, text):
    async def write_and_read(tx):
        await tx.set[int](given).add(1)
        return await tx.set[int](text).contains(1)

    assert await cluster.transact(write_and_read)


@pytest.mark.parametrize("use", [receive, dead_letters, watch, ephemeral_key, lock, transaction])
@in_virtual_time
async def test_a_name_and_its_string_are_interchangeable(use):
    async with AsyncLocalCluster(nodes="A") as cluster:
        await cluster.queue[int]("unused").delete_if_empty()  # activates batches
        for given, text in NAMES:
            await use(cluster, given, text)
