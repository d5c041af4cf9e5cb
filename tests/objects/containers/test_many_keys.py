"""`get_many` and `update`, with more keys than fit into one request."""

import random
from itertools import count

import pytest

from objects.local import on_local_nodes
from objects.values.test_writes_after_reads import count_requests
from objects.waiting.test_reader import Direct
from paxos import MisuseError, Quorums
from paxos.objects import CommandError
from paxos.objects._machine.machine import Objects
from paxos.runtime import Address, Cluster
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop


@pytest.mark.parametrize("writes", [1, 5, 40], ids=["few", "many", "more than the history"])
@pytest.mark.parametrize("seed", range(10))
@in_event_loop
async def test_get_many_returns_a_state_that_the_dict_has_had(seed, writes, monkeypatch):
    monkeypatch.setattr(Objects, "page_items", 3)
    monkeypatch.setattr(Objects, "page_bytes", 400)
    monkeypatch.setattr(Objects, "max_changes", 20)
    rng, versions, cluster = random.Random(seed), count(), Direct()
    cluster._settings = Cluster("shop", {"A": Address("127.0.0.1", 1)}, Quorums.majority("A"))
    cluster.state.active_version = Objects.version
    shared, model, states = cluster.dict[int, int]("numbers"), {}, []

    async def write():
        for _ in range(rng.randint(0, writes)):
            if rng.random() < 0.002:
                await shared.delete()
                model.clear()
            elif rng.random() < 0.2:
                key = rng.randrange(12)
                await shared.pop(key)
                model.pop(key, None)
            else:
                entries = dict.fromkeys(rng.sample(range(12), 2), next(versions))
                await shared.update(entries)
                model.update(entries)
            states.append(model.copy())

    cluster.meanwhile = write
    for _ in range(10):
        states[:] = [model.copy()]
        assert await shared.get_many(range(12)) in states


@on_local_nodes
async def test_get_many_takes_one_request_also_in_a_transaction(local):
    entries = {number: number for number in range(100)}
    await local.dict[int, int]("numbers").update(entries)
    sent = count_requests(local)

    async def read(objects):
        assert await objects.dict[int, int]("numbers").get_many(range(101)) == entries
        assert len(sent) == 1
        sent.clear()

    await read(local)
    await local.transact(read)


@on_local_nodes
async def test_get_many_in_a_transaction_sees_its_writes_and_conflicts_with_others(local):
    numbers, seen = local.dict[str, bytes]("numbers"), []
    await numbers.update(dict.fromkeys("abcde", bytes(200_000)))

    async def read(tx):
        await tx.dict[str, bytes]("numbers").set("b", b"own")
        found = await tx.dict[str, bytes]("numbers").get_many(["a", "b", "c", "d", "e", "f"])
        seen.append([*map(len, found.values())])
        if len(seen) == 1:
            await numbers.set("f", b"x")

    await local.transact(read)
    first = [200_000, 3, 200_000, 200_000, 200_000]
    assert seen == [first, [*first, 1]]


@on_local_nodes
async def test_update_writes_a_thousand_keys_in_each_request_and_in_order(local):
    numbers, entries = local.dict[int, int]("numbers"), [(-it, it) for it in range(2500)]
    sent = count_requests(local)
    await numbers.update(entries)
    assert len(sent) == 3
    assert [*(await numbers.copy()).items()] == entries


@pytest.fixture
def local():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


def test_update_sets_or_clears_the_ttl_of_each_key(local):
    numbers = local.dict[str, int]("numbers")
    numbers.update(((key, 1) for key in "ab"), ttl=60)
    numbers.update({"b": 2})
    assert [numbers.ttl("a"), numbers.ttl("b")] == [pytest.approx(60, abs=1), None]


@pytest.mark.parametrize(
    "entries", [{"a": b"", "b": 1}, {"a": b"", "b": bytes(300_000)}, ["ab"], [("a",)], 5]
)
def test_update_writes_nothing_if_an_entry_is_invalid(local, entries):
    blobs = local.dict[str, bytes]("blobs")
    with pytest.raises(MisuseError):
        blobs.update(entries)
    assert blobs.size() == 0


def test_update_makes_an_ephemeral_key_permanent(local):
    with local.connect("owner") as owner:
        owner.dict[str, int]("numbers").set("a", 1, ephemeral=True)
        owner.dict[str, int]("numbers").update({"a": 2})
    assert local.dict[str, int]("numbers").copy() == {"a": 2}


def test_update_is_fenced(local):
    with local.lock("lock") as held:
        pass
    with pytest.raises(CommandError):
        local.dict[str, int]("numbers").update({"a": 1}, holding=held)
