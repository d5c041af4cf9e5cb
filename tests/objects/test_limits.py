"""The limits of keys, values, names and watches, through each interface."""

import asyncio
from typing import Any

import pytest
from msgspec.msgpack import encode

from objects.local import on_local_nodes
from paxos import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._waiting import watch
from paxos.state_machine import RequestError, TypedStateMachine, command
from paxos.testing import LocalCluster

LARGEST = 262_144
LONGEST = 16_384


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(nodes="A") as opened:
        yield opened


def nested(depth, wrap):
    value = 7
    for _ in range(depth):
        value = wrap(value)
    return value


WRITES = {
    "set": lambda at, name, data: at.dict[int, Any](f"{name}d").set(1, data),
    "set with a TTL": lambda at, name, data: at.dict[int, Any](f"{name}d").set(1, data, ttl=600),
    "update": lambda at, name, data: at.dict[int, Any](f"{name}d").update({1: data}),
    "compare_and_set": lambda at, name, data: at.dict[int, Any](f"{name}d").compare_and_set(
        2, 0, data
    ),
    "put": lambda at, name, data: at.queue[Any](f"{name}q").put(data),
}
OF_KEYS = {
    "key": lambda at, name, data: at.dict[bytes, int](f"{name}k").set(data, 1),
    "increment": lambda at, name, data: at.dict[bytes, int](f"{name}k").increment(data),
    "add": lambda at, name, data: at.set[bytes](f"{name}s").add(data),
}
ALL_WRITES = WRITES | OF_KEYS
NAMED = ALL_WRITES | {"counter": lambda at, name, _: at.counter(f"{name}c").add()}


@pytest.fixture(params=["directly", "in a transaction"])
def run(request, cluster):
    def write(operation, name, data):
        if request.param == "directly":
            return operation(cluster, name, data)
        return cluster.transact(lambda tx: operation(tx, name, data))

    return write


@pytest.mark.parametrize("write", ALL_WRITES.values(), ids=ALL_WRITES)
def test_one_byte_over_256_kib_is_refused(cluster, run, write):
    write(cluster, "size", bytes(LARGEST))
    with pytest.raises(MisuseError, match="262145 bytes, but the cluster allows 262144"):
        run(write, "size", bytes(LARGEST + 1))


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
@pytest.mark.parametrize("wrap", [lambda it: [it], lambda it: {"a": 1, "b": it}])
def test_one_level_over_1000_is_refused(run, write, wrap):
    run(write, "depth", nested(1000, wrap))
    with pytest.raises(MisuseError, match="more than 1000 levels deep"):
        run(write, "depth", nested(1001, wrap))


def test_many_shallow_containers_are_no_deep_nesting(cluster):
    rows = cluster.dict[int, Any]("rows")
    rows.set(1, [[number] for number in range(5000)])
    assert len(rows.get(1)) == 5000


@pytest.mark.parametrize("write", NAMED.values(), ids=NAMED)
def test_one_character_over_the_longest_name_is_refused(run, write):
    run(write, "x" * (LONGEST - 1), b"")
    with pytest.raises(MisuseError, match="16385 characters") as refusal:
        run(write, "x" * LONGEST, b"")
    assert len(str(refusal.value)) < 300


def test_the_name_of_a_lock_has_the_same_limit(cluster):
    with pytest.raises(MisuseError, match="16385 characters"), cluster.lock("x" * (LONGEST + 1)):
        pass


@on_local_nodes
async def test_what_is_stored_above_the_limits_can_be_read_and_removed(local):
    name, key, value = "x" * 20_000, "k" * 263_000, nested(2000, lambda it: [it])
    async with local.connect("program") as cluster:
        await cluster.change(Objects.put.call(name, "dict[int, Any]", encode(1), encode(value)))
        await cluster.change(Objects.put.call("keys", "set[str]", encode(key), b""))
        deep = cluster.dict[int, Any](name)
        assert await deep.copy() == {1: value}
        assert await deep.pop(1) == value
        assert await deep.delete()
        assert await cluster.set[str]("keys").discard(key)


@on_local_nodes
async def test_a_watch_beyond_the_limit_is_refused_until_another_is_closed(local):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watch, "MAX_WATCHES", 2)
        async with local.connect("program") as cluster:
            hits = cluster.counter("hits")
            await hits.add()
            first, second, third, fourth = (hits.watch() for _ in range(4))
            await asyncio.gather(anext(first), anext(second))
            with pytest.raises(MisuseError, match="2 open watches"):
                await anext(third)
            await first.aclose()
            assert await anext(fourth) == 1
            await asyncio.gather(second.aclose(), fourth.aclose())


class Reports(TypedStateMachine):
    runs_on_every_node = True

    @command
    def export(self, size: int) -> bytes:
        return bytes(size)


def test_a_result_over_1_mib_names_that_limit():
    refusal = pytest.raises(RequestError, match="1100005 bytes, of 1048576 allowed")
    with LocalCluster(machine=Reports, nodes="A") as cluster, refusal:
        cluster.call(Reports.export.call(1_100_000))
