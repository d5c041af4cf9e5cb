"""Every kind of write of an ephemeral key, with partitions and cancellations."""

import asyncio
from contextlib import suppress
from typing import Annotated

import pytest
from msgspec import Meta

from objects.client.test_cancellation import MOMENTS, Run
from objects.leases.test_lapsed_keys import expire
from objects.local import in_virtual_time
from paxos._history.objects import KEEPS_REWRITTEN
from paxos.objects import DecodeError
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster


def load(cluster):
    return cluster.dict[str, int]("load")


def in_transaction(write):
    return lambda cluster, key: cluster.transact(lambda tx: write(tx, key))


async def increment_under_lock(cluster, key):
    async with cluster.lock(key) as held:
        await load(cluster).increment(key, holding=held)


async def set_and_increment(cluster, key):
    await load(cluster).set(key, 1)
    await load(cluster).increment(key)


# Each write changes the value from 1 to 2, unless it removes the key.
KEEPING = {
    "increment": lambda cluster, key: load(cluster).increment(key),
    "set": lambda cluster, key: load(cluster).set(key, 2, keep_ttl=True),
    "swap": lambda cluster, key: load(cluster).compare_and_set(key, 1, 2, keep_ttl=True),
}
KEEPING |= {f"{name} in a transaction": in_transaction(write) for name, write in KEEPING.items()}
KEEPING["increment under a lock"] = increment_under_lock
EPHEMERAL = {
    "set again": lambda cluster, key: load(cluster).set(key, 2, ephemeral=True),
    "swap again": lambda cluster, key: load(cluster).compare_and_set(key, 1, 2, ephemeral=True),
}
PERMANENT = {
    "plain set": lambda cluster, key: load(cluster).set(key, 2),
    "set with a TTL": lambda cluster, key: load(cluster).set(key, 2, ttl=3600),
    "plain swap": lambda cluster, key: load(cluster).compare_and_set(key, 1, 2),
    "mixed transaction": in_transaction(set_and_increment),
}
REMOVING = {
    "pop": lambda cluster, key: load(cluster).pop(key),
    "swap to None": lambda cluster, key: load(cluster).compare_and_set(key, 1, None),
    "pop in a transaction": in_transaction(lambda tx, key: load(tx).pop(key)),
    "delete": lambda cluster, _: load(cluster).delete(),
}
WRITES = KEEPING | EPHEMERAL | PERMANENT | REMOVING
WRITES["set_ttl"] = lambda cluster, key: load(cluster).set_ttl(key, 3600)


async def lose_lease(cluster):
    cluster.cut("owner")
    await asyncio.sleep(5)


async def reconnect(cluster):
    cluster.heal()
    await asyncio.sleep(5)


@pytest.mark.long
@pytest.mark.parametrize("writer", ["owner", "another client", "partitioned owner"])
@in_virtual_time
async def test_a_write_that_keeps_a_ttl_keeps_a_key_ephemeral_with_its_new_value(writer):
    async with AsyncLocalCluster() as cluster:
        async with cluster.connect("owner", session_ttl=2) as owner:
            for key in KEEPING:
                await load(owner).set(key, 1, ephemeral=True)
            if writer == "partitioned owner":
                await lose_lease(cluster)
            client = cluster if writer == "another client" else owner
            writes = asyncio.gather(*(write(client, key) for key, write in KEEPING.items()))
            if writer != "partitioned owner":
                await writes
                await lose_lease(cluster)
            assert await load(cluster).copy() == {}
            await reconnect(cluster)
            await writes
            assert await load(cluster).copy() == dict.fromkeys(KEEPING, 2)
        assert await load(cluster).copy() == {}


@in_virtual_time
async def test_an_ephemeral_swap_compares_with_the_rewritten_value():
    async with AsyncLocalCluster() as cluster:
        await load(cluster).set("key", 1, ephemeral=True)
        await load(cluster).increment("key")
        assert not await load(cluster).compare_and_set("key", 1, 5, ephemeral=True)
        assert await load(cluster).compare_and_set("key", 2, 5, ephemeral=True)


async def cancel_at(run, write):
    run.program = write
    task = asyncio.ensure_future(run)
    with suppress(asyncio.CancelledError, DecodeError):
        await task
    assert task.cancelled() == run.was_cancelled


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize(
    ("name", "start"),
    [
        *((name, "set") for name in WRITES),
        *((name, "lapsed") for name in KEEPING),
        ("set again", "missing"),
    ],
)
@in_virtual_time
async def test_a_cancelled_write_happens_completely_or_not_at_all(name, start, moment):
    before = None if start == "missing" else 1
    after = None if name in REMOVING else 1 if name == "set_ttl" else 2
    async with AsyncLocalCluster(nodes="A") as cluster:
        for point in range(100):
            run = Run(point, moment)
            key = run.name
            async with cluster.connect("owner", session_ttl=2) as owner:
                if start != "missing":
                    await load(owner).set(key, 1, ephemeral=True)
                if start == "lapsed":
                    await lose_lease(cluster)
                await asyncio.gather(cancel_at(run, WRITES[name](owner, key)), reconnect(cluster))
                value = await load(cluster).get(key)
                assert value == after or (run.was_cancelled and value == before)
                await lose_lease(cluster)
                await reconnect(cluster)
                assert await load(cluster).get(key) == value
            outlasts_owner = (name in PERMANENT and value == 2) or await load(cluster).ttl(key)
            assert await load(cluster).get(key) == (value if outlasts_owner else None)
            if not run.was_cancelled:
                break
    assert 0 < point < 99
    print(f"{point} points")  # noqa: T201 - the size of the sweep


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
@in_virtual_time
async def test_a_cancelled_pop_leaves_an_undecodable_key_with_its_owner(moment):
    async with AsyncLocalCluster(nodes="A") as cluster:
        async with cluster.connect("owner") as owner:
            picky = owner.dict[str, Annotated[int, Meta(gt=1)]]("load")
            await load(owner).set("key", 1, ephemeral=True)
            for point in range(5):
                run = Run(point, moment)
                await cancel_at(run, picky.pop("key"))
                await asyncio.sleep(1)
                assert await load(cluster).copy() == {"key": 1}
            assert not run.was_cancelled
        assert await load(cluster).copy() == {}


# The log's part.

KEY = "load", "dict", b"key"
OLD = KEEPS_REWRITTEN + 1
NEW = KEEPS_REWRITTEN + 2


def after_rewrite_and_expiry(version=5, lease=OLD, ttl=0):
    log = Objects()
    log.active_version = version
    log.open_lease(lease, 1000)
    log.open_lease(NEW, 1_000_000)
    log.put_under(*KEY, b"old", lease, [])
    log.put_keeping(*KEY, b"new", ttl)
    expire(log, lease)
    return log


@pytest.mark.parametrize(("version", "lease"), [(4, OLD), (5, 1)])
def test_a_rewrite_makes_the_key_permanent_with_an_earlier_node_or_owner(version, lease):
    assert after_rewrite_and_expiry(version, lease).get(*KEY) == b"new"


def test_a_repeated_restore_does_not_bring_the_owners_stale_value_back():
    log = after_rewrite_and_expiry()
    for _ in range(2):
        assert log.put_again(*KEY, b"old", NEW, [OLD], True) == b"new"
    assert (log.get(*KEY), log.lapsed_values, log.lapsed_bytes) == (b"new", {}, 0)


def test_a_key_that_was_also_given_a_ttl_ends_with_its_lease_for_good():
    log = after_rewrite_and_expiry(ttl=60_000)
    assert log.put_again(*KEY, b"old", NEW, [OLD], True) is False
    assert log.get(*KEY) is None


def test_a_key_whose_value_was_dropped_is_not_restored(monkeypatch):
    monkeypatch.setattr(Objects, "max_lapsed_bytes", 2)
    log = after_rewrite_and_expiry()
    assert log.put_again(*KEY, b"old", NEW, [OLD], True) is False
    assert log.lapsed_values == {}
