"""A mirror is complete, stays current, and only shows states that its dict once had."""

import asyncio
import gc
import random
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import timedelta

import pytest

from objects.local import in_virtual_time, logged, on_local_nodes, programs, until
from paxos.objects import CommandError, DecodeError, MisuseError, UnreachableError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ITEM_BYTES
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._mirror.entries import LocalEntries
from paxos.objects._waiting import reader
from paxos.objects._waiting.reader import MissedError, ObjectReader
from paxos.state_machine import Call
from paxos.testing import AsyncLocalCluster, LocalCluster


@on_local_nodes
async def test_a_mirror_is_complete_when_it_is_returned(cluster):
    blobs = cluster.dict[int, bytes]("blobs")
    contents = {key: bytes(100_000) for key in range(12)}  # several pages
    for key, value in contents.items():
        await blobs.set(key, value)
    mirror = await blobs.mirror()
    assert (mirror.copy(), mirror.is_connected) == (contents, True)


@on_local_nodes
async def test_a_mirror_follows_writes_removals_expiry_and_deletion(cluster):
    flags = cluster.dict[str, bool]("flags")
    mirror = await flags.mirror()
    assert mirror == {}
    await flags.set("a", True)
    await flags.set("b", False, ttl=5)
    await flags.set("c", True)
    await until(lambda: mirror == {"a": True, "b": False, "c": True})
    await flags.pop("a")
    await cluster.advance(6)
    await until(lambda: mirror == {"c": True})
    await flags.delete()
    await until(lambda: len(mirror) == 0)
    await flags.set("d", True)
    await until(lambda: mirror == {"d": True})


@on_local_nodes
async def test_a_mirror_is_a_read_only_mapping(cluster):
    flags = cluster.dict[str, bool]("flags")
    await flags.set("beta", False)
    mirror = await flags.mirror()
    assert (mirror["beta"], mirror.get("dark", 1), mirror.get(None)) == (False, 1, None)
    assert (list(mirror), list(mirror.values()), dict(mirror)) == (["beta"], [False], mirror.copy())
    assert ("beta" in mirror, 7 in mirror, len(mirror)) == (True, False, 1)
    with pytest.raises(KeyError):
        mirror["dark"]
    with pytest.raises(TypeError):
        mirror["dark"] = True


@on_local_nodes
async def test_changing_a_value_that_was_read_does_not_change_the_mirror(cluster):
    groups = cluster.dict[str, list[str]]("groups")
    await groups.set("admins", ["ann"])
    mirror = await groups.mirror()
    mirror["admins"].append("bob")
    assert mirror["admins"] == ["ann"]


@on_local_nodes
async def test_a_mirror_finds_a_key_by_any_equal_one(cluster):
    names = cluster.dict[float, str]("names")
    await names.set(0.0, "zero")
    mirror = await names.mirror()
    assert mirror[0] == mirror[-0.0] == "zero"


@on_local_nodes
async def test_a_mirror_with_a_prefix_has_only_those_keys(cluster):
    config = cluster.dict[str, int]("config")
    await config.set("a/1", 1)
    await config.set("b/1", 1)
    mirror = await config.mirror(prefix="a/")
    for value in range(300):  # enough for a progress notification
        await config.set("b/2", value)
    await config.set("a/2", 2)
    await until(lambda: "a/2" in mirror)
    assert (mirror, len(mirror)) == ({"a/1": 1, "a/2": 2}, 2)


@dataclass
class Rule:
    percent: int


@on_local_nodes
async def test_a_value_that_cannot_be_decoded_raises_only_when_it_is_read(cluster):
    other_rule = make_dataclass("Rule", [("percent", str)])
    rules, other_rules = cluster.dict[str, Rule]("rules"), cluster.dict[str, other_rule]("rules")
    await other_rules.set("old", other_rule("all"))
    mirror = await rules.mirror()
    await other_rules.set("new", other_rule("none"))
    await rules.set("good", Rule(5))
    await until(lambda: mirror.get("good") == Rule(5))
    assert (sorted(mirror), "old" in mirror) == (["good", "new", "old"], True)
    for key in ("old", "new"):
        with pytest.raises(DecodeError, match=key):
            mirror.get(key)
    assert mirror.copy(on_error=lambda _: None) == {"good": Rule(5)}


@on_local_nodes
async def test_a_mirror_keeps_its_contents_in_an_outage_and_then_catches_up(cluster):
    flags = cluster.dict[str, bool]("flags")
    await flags.set("a", True)
    async with programs(cluster, "web") as (web,):
        mirror = await web.dict[str, bool]("flags").mirror()
        cluster.cut("web")
        await flags.pop("a")
        await until(lambda: not mirror.is_connected, timeout=11)
        assert mirror == {"a": True}
        cluster.heal()
        await until(lambda: mirror.is_connected)
        assert mirror == {}


def test_an_outage_is_logged_once_and_its_end_is_noticed_without_a_change(caplog):
    with LocalCluster() as cluster:
        mirror = cluster.dict[str, bool]("flags").mirror()
        cluster.crash("A", "B")
        cluster.sleep(40)
        assert not mirror.is_connected
        cluster.start("A")
        cluster.sleep(5)
        assert mirror.is_connected
    assert len([line for line in logged(caplog) if "mirror is disconnected" in line]) == 1


@on_local_nodes
async def test_a_mirror_is_disconnected_while_its_name_has_another_type(cluster):
    flags = cluster.dict[str, bool]("flags")
    async with programs(cluster, "web") as (web,):
        mirror = await web.dict[str, bool]("flags").mirror()
        await cluster.counter("flags").add()
        await until(lambda: not mirror.is_connected)
        await cluster.counter("flags").delete()
        await flags.set("a", True)
        await until(lambda: mirror.is_connected and mirror == {"a": True})


@on_local_nodes
async def test_a_mirror_that_cannot_be_read_at_first_raises(cluster):
    await cluster.counter("hits").add()
    with pytest.raises(CommandError, match="is a counter"):
        await cluster.dict[str, int]("hits").mirror()
    with pytest.raises(MisuseError, match="transaction"):
        await cluster.transact(lambda tx: tx.dict[str, int]("stock").mirror())
    await cluster.crash("A", "B")
    with pytest.raises(UnreachableError):
        await cluster.dict[str, int]("stock").mirror()


READS = [
    len,
    bool,
    list,
    dict,
    lambda mirror: mirror["a"],
    lambda mirror: mirror.get("a"),
    lambda mirror: mirror.get(None),
    lambda mirror: "a" in mirror,
    lambda mirror: mirror == {},
    lambda mirror: mirror.copy(),
    lambda mirror: list(mirror.keys()),
    lambda mirror: mirror.items(),
    lambda mirror: mirror.values(),
]


@on_local_nodes
async def test_a_mirror_that_starts_in_an_outage_never_looks_empty(cluster):
    clock = asyncio.get_running_loop().time
    flags = cluster.dict[str, bool]("flags")
    await flags.set("a", True)
    await cluster.crash("A", "B")
    for wait in 0, 2, 25:  # the last one is longer than the timeout of a call
        began_at = clock()
        mirror = await flags.mirror(wait=wait)
        assert clock() - began_at == pytest.approx(wait, abs=0.01)
        assert not mirror.is_connected
        for read in READS:
            with pytest.raises(UnreachableError, match="not loaded yet"):
                read(mirror)
    await cluster.start("A")
    await until(lambda: mirror.is_connected)
    assert mirror == {"a": True}


@on_local_nodes
async def test_the_wait_ends_as_soon_as_the_mirror_is_loaded(cluster):
    await cluster.dict[str, bool]("flags").set("a", True)
    async with asyncio.timeout(1):
        mirror = await cluster.dict[str, bool]("flags").mirror(wait=timedelta(minutes=1))
    assert (mirror, mirror.is_connected) == ({"a": True}, True)


@on_local_nodes
async def test_a_mistake_is_raised_despite_a_wait_and_leaves_no_task(cluster):
    await cluster.counter("hits").add()
    with pytest.raises(CommandError, match="is a counter"):
        await cluster.dict[str, int]("hits").mirror(wait=60)
    with pytest.raises(MisuseError, match="transaction"):
        await cluster.transact(lambda tx: tx.dict[str, int]("stock").mirror(wait=60))
    with pytest.raises(MisuseError, match="prefix"):
        await cluster.dict[int, int]("stock").mirror(prefix="a", wait=60)
    for wait in -1, "2", float("nan"):
        with pytest.raises(MisuseError, match="wait"):
            await cluster.dict[str, int]("stock").mirror(wait=wait)
    await until(lambda: not cluster.poller._watchers)


@on_local_nodes
async def test_a_read_names_a_mistake_that_was_found_after_the_wait(cluster):
    await cluster.counter("hits").add()
    mirror = await cluster.dict[str, int]("hits").mirror(wait=0)
    await asyncio.sleep(1)
    with pytest.raises(UnreachableError, match="is a counter"):
        len(mirror)


@in_virtual_time
async def test_a_mistake_that_is_found_after_an_outage_is_logged_once(caplog):
    async with AsyncLocalCluster() as cluster:
        await cluster.counter("hits").add()
        await cluster.crash("A", "B")
        mirror = await cluster.dict[str, int]("hits").mirror(wait=25)
        await cluster.start("A")
        await asyncio.sleep(30)
        assert not mirror.is_connected
    assert sum("is a counter" in line for line in logged(caplog)) == 1


@on_local_nodes
async def test_a_cancelled_wait_leaves_no_task(cluster):
    await cluster.crash("A", "B")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(cluster.dict[str, int]("stock").mirror(wait=60), 1)
    await until(lambda: not cluster.poller._watchers)


@on_local_nodes
async def test_closing_the_cluster_ends_the_wait(cluster):
    async with programs(cluster, "web") as (web,):
        cluster.cut("web")
        waiting = asyncio.create_task(web.dict[str, int]("stock").mirror(wait=600))
        await asyncio.sleep(1)
    with pytest.raises(MisuseError, match="closed"):
        await asyncio.wait_for(waiting, 1)


@on_local_nodes
async def test_a_mirror_stops_with_its_cluster_and_keeps_its_contents(cluster):
    await cluster.dict[str, bool]("flags").set("a", True)
    async with programs(cluster, "web") as (web,):
        mirror = await web.dict[str, bool]("flags").mirror()
    assert (mirror, mirror.is_connected) == ({"a": True}, False)


@on_local_nodes
async def test_a_mirror_stops_when_nothing_refers_to_it(cluster):
    mirror = await cluster.dict[str, bool]("flags").mirror()
    await asyncio.sleep(1)
    assert len(cluster.poller._watchers) == 1
    del mirror
    gc.collect()
    await until(lambda: not cluster.poller._watchers)


class Recorded(LocalEntries):
    """Checks that each published state is one of `states`."""

    def __init__(self, states):
        super().__init__()
        self.states = states

    def replace(self, entries, number):
        super().replace(entries, number)
        assert self.copy() in self.states

    def apply(self, changes, number):
        super().apply(changes, number)
        assert self.copy() in self.states
        assert self.size() == len(self.copy())


def perform(step, node, *, has_views):
    if isinstance(step, Watched):
        return node.news([step]).get(0, [])
    if not isinstance(step, Call):
        return None
    if step.name == "view" and not has_views:
        return None
    return step.decode(node.query(step.payload))


@pytest.mark.parametrize("has_views", [True, False], ids=["with views", "views are evicted"])
@pytest.mark.parametrize("seed", range(25))
def test_a_mirror_never_shows_a_part_of_a_command(seed, has_views, monkeypatch):
    """Replies hold five changes and the history 40, so both end in the middle of commands."""
    change_bytes = ITEM_BYTES + 5
    monkeypatch.setattr(Objects, "page_bytes", 5 * change_bytes)
    monkeypatch.setattr(reader, "LARGEST_COMMAND_BYTES", 5)
    monkeypatch.setattr(Objects, "max_changes", 40)
    draw, node, states = random.Random(seed), Objects(), [{}]

    def write():
        """Change several keys without a read in between, as a transaction does."""
        if draw.random() < 0.03:
            node.apply(Objects.delete.call("d", "dict").payload)
        for _ in range(draw.randrange(1, 9)):
            key = bytes([draw.randrange(16)])
            call = Objects.put.call("d", "dict", key, draw.randbytes(3))
            if draw.random() < 0.3:
                call = Objects.remove.call("d", "dict", key)
            node.apply(call.payload)
        states.append(dict(node.objects["d"].entries) if "d" in node.objects else {})

    local = Recorded(states)
    for writes in ([0, 0, 1, 1, 2, 12], [0, 1], [0]):  # each reader resumes from the previous one
        steps = ObjectReader("d", "dict").mirror(local)
        result = None
        with suppress(MissedError):
            for _ in range(100):
                step = steps.send(result)
                for _ in range(draw.choice(writes)):
                    write()
                result = perform(step, node, has_views=has_views)
    assert local.copy() == states[-1]


def test_another_thread_sees_no_part_of_a_batch():
    """Each batch replaces all 50 keys by others."""
    local = LocalEntries()
    local.replace({bytes([0, key]): b"x" for key in range(50)}, 0)

    def write():
        for number in range(1, 250):
            removed = [RawChange(0, "d", bytes([number - 1, key]), None) for key in range(50)]
            added = [RawChange(0, "d", bytes([number, key]), b"x") for key in range(50)]
            local.apply(removed + added, number)

    writer = threading.Thread(target=write)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    seen = {(50, 50, 1)}
    try:
        writer.start()
        while writer.is_alive():
            keys = local.copy()
            seen.add((local.size(), len(keys), len({key[0] for key in keys})))
    finally:
        sys.setswitchinterval(interval)
    assert seen == {(50, 50, 1)}
