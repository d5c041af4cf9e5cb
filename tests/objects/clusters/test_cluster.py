"""Clients that share objects, on real nodes in one event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos import FaultError, MisuseError
from paxos.durable import LockedError
from paxos.objects import Changed, Dict, ObjectCluster, join
from paxos.objects._client import client as calling
from paxos.runtime import RefusedError, UnreachableError, serve_log, write_cluster_file
from paxos.state_machine import CommandError
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, LogLoopback


@asynccontextmanager
async def joined(
    log: LogLoopback, names: str, **options: Any
) -> AsyncGenerator[list[ObjectCluster]]:
    """Run these nodes with `join`."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                join(log.cluster, name, data_dir=log.data_dir(name), **options)
            )
            for name in names
        ]


@on_local_nodes
async def test_three_programs_share_a_dict(cluster: AsyncLocalCluster) -> None:
    a, b, c = (cluster.program(node).dict[str, int]("stock") for node in "ABC")
    await a.set("bolt", 3)
    assert await b.get("bolt") == 3
    assert await b.compare_and_set("bolt", 3, 2)
    assert not await c.compare_and_set("bolt", 3, 1)
    assert await c.copy() == {"bolt": 2}
    assert [key async for key in c] == ["bolt"]
    assert await c.pop("bolt") == 2
    assert await a.pop("bolt", 0) == await a.get("bolt", 0) == await a.size() == 0


@on_local_nodes
async def test_each_kind_of_object_works(cluster: AsyncLocalCluster) -> None:
    hits, seen = cluster.counter("hits"), cluster.set[str]("seen")
    jobs = cluster.queue[tuple[int, str]]("jobs")
    assert [await hits.get(), await hits.add(-3), await hits.get()] == [0, -3, -3]
    assert [await seen.add("a"), await seen.add("a"), await seen.contains("a")] == [
        True,
        False,
        True,
    ]
    assert await seen.copy() == {item async for item in seen} == {"a"}
    assert [await seen.discard("a"), await seen.discard("a"), await seen.size()] == [True, False, 0]
    await jobs.put((1, "wash"))
    await jobs.put((2, "dry"))
    assert await jobs.copy() == [(1, "wash"), (2, "dry")]
    assert [await jobs.pop(), await jobs.pop(), await jobs.pop()] == [(1, "wash"), (2, "dry"), None]


@on_local_nodes
async def test_the_explicit_constructor_accepts_types_that_checkers_cannot_infer(
    cluster: AsyncLocalCluster,
) -> None:
    notes = Dict[str, int | None](cluster, "notes")
    await notes.set("bolt", None)
    assert await notes.copy() == {"bolt": None}
    assert repr(notes) == "<dict[str, int | None] 'notes'>"
    with pytest.raises(MisuseError, match=r"as in Dict\[...\]\(cluster, 'notes'\)"):
        await Dict(cluster, "notes").size()
    with pytest.raises(MisuseError, match="complex has no schema: use a dataclass"):
        cluster.set[complex]("numbers")


@on_local_nodes
async def test_a_program_with_another_type_is_refused(cluster: AsyncLocalCluster) -> None:
    await cluster.dict[str, int]("stock").set("bolt", 3)
    with pytest.raises(CommandError, match=r"'stock' is a dict\[str, int\], not a dict\[str, s"):
        await cluster.dict[str, str]("stock").set("bolt", "many")
    with pytest.raises(MisuseError, match="store large data elsewhere"):
        await cluster.dict[str, str]("texts").set("bolt", "x" * 300_000)


@on_local_nodes
async def test_a_node_reads_its_own_copy_without_the_others(cluster: AsyncLocalCluster) -> None:
    stock = cluster.program("A").dict[str, int]("stock")
    await stock.set("bolt", 3)
    await cluster.stop("B", "C")
    assert await stock.copy(stale=True) == {"bolt": 3}
    assert await stock.get("bolt", stale=True) == 3


@partial(on_local_nodes, machine=Ledger)
async def test_a_custom_machine_shares_the_log_with_objects(cluster: AsyncLocalCluster) -> None:
    assert await cluster.call(Ledger.add.call("tea")) == 1
    assert await cluster.counter("hits").add() == 1
    assert await cluster.ask(Ledger.count.call("tea")) == 1


@pytest.mark.long
@in_event_loop
async def test_an_existing_log_activates_objects_once_all_nodes_support_them(
    three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calling, "RETRY_DELAY", 0.01)
    async with three.serve("C"), joined(three, "AB", machine=Ledger, timeout=0.5) as (a, _):
        assert await a.call(Ledger.add.call("tea")) == 1
        with pytest.raises(RefusedError, match=r"C knows version 1$"):
            await a.counter("hits").add()
        assert await a.counter("hits").get() == 0
    async with joined(three, "ABC", machine=Ledger) as (a, _, c):
        assert await a.counter("hits").add() == 1
        assert await c.counter("hits").get() == 1
        assert await c.ask(Ledger.count.call("tea")) == 1


# Watching.


@on_local_nodes
async def test_a_watcher_receives_the_contents_and_then_each_change(
    cluster: AsyncLocalCluster,
) -> None:
    stock = cluster.program("A").dict[str, int]("stock")
    await stock.set("bolt", 3)
    heard = cluster.program("B").dict[str, int]("stock").watch()
    assert await anext(heard) == Changed("bolt", 3)
    await stock.set("bolt", 4)
    await stock.set("bolt", 5)
    await stock.pop("bolt")
    assert [await anext(heard) for _ in range(3)] == [
        Changed("bolt", 4),
        Changed("bolt", 5),
        Changed("bolt", None),
    ]
    await heard.aclose()


@pytest.mark.long
def test_a_watcher_logs_an_outage_and_resumes(caplog: pytest.LogCaptureFixture) -> None:
    @on_local_nodes
    async def watch(cluster: AsyncLocalCluster) -> None:
        stock = cluster.dict[str, int]("stock")
        heard = stock.watch()
        first = asyncio.ensure_future(anext(heard))
        await cluster.stop("A", "B")
        await asyncio.sleep(30)
        await cluster.start("A")
        await stock.set("bolt", 3)
        assert await first == Changed("bolt", 3)
        await heard.aclose()

    watch()
    assert "<dict[str, int] 'stock'>: watch failed" in caplog.text


@on_local_nodes
async def test_a_missing_type_argument_raises_a_helpful_error(cluster: AsyncLocalCluster) -> None:
    with pytest.raises(MisuseError, match=r"cluster\.dict\[str, int\]\('stock'\)"):
        cluster.dict("stock")  # type: ignore[arg-type]  # that is the mistake
    with pytest.raises(MisuseError, match=r"cluster\.queue\[str\]\('jobs'\)"):
        cluster.queue("jobs")  # type: ignore[arg-type]  # that is the mistake


# Restarts.


@pytest.mark.long
def test_programs_that_start_slowly_after_an_outage_wait_for_each_other(
    caplog: pytest.LogCaptureFixture,
) -> None:
    @on_local_nodes
    async def start_slowly(cluster: AsyncLocalCluster) -> None:
        await cluster.dict[str, int]("stock").set("A", 3)
        await cluster.stop(*"ABC")
        await cluster.start("A")
        program = cluster.program("A")
        stock = program.dict[str, int]("stock")
        started_at = cluster.now
        await stock.get("A", stale=True)
        assert cluster.now == started_at
        calls = [stock.set("A", 4), stock.get("A"), program.counter("hits").add()]
        waiting = [asyncio.ensure_future(call) for call in calls]
        await asyncio.sleep(12)
        assert not any(call.done() for call in waiting)
        await cluster.start("B")
        await asyncio.gather(*waiting)
        await asyncio.sleep(12)
        await cluster.start("C")
        assert await cluster.program("C").dict[str, int]("stock").get("A") == 4

    start_slowly()
    (warning,) = [each for each in caplog.messages if "no leader yet" in each]
    assert warning.endswith("Missing: B, C")


@on_local_nodes
async def test_the_default_timeout_is_ten_seconds_after_the_first_leader(
    cluster: AsyncLocalCluster,
) -> None:
    hits = cluster.program("A").counter("hits")
    await hits.add()
    await cluster.stop("B", "C")
    began = cluster.now
    with pytest.raises(FaultError):
        await hits.get()
    assert cluster.now - began == pytest.approx(10)


@in_event_loop
async def test_an_explicit_timeout_applies_from_the_start(three: LogLoopback) -> None:
    async with joined(three, "A", timeout=0.1) as (a,):
        with pytest.raises(UnreachableError):
            await a.counter("hits").add()


@in_event_loop
async def test_calls_to_a_custom_machine_wait_for_the_first_leader(three: LogLoopback) -> None:
    async with joined(three, "A", machine=Ledger) as (a,):
        adding = asyncio.ensure_future(a.call(Ledger.add.call("tea")))
        assert await a.ask(Ledger.count.call("tea"), stale=True) == 0
        async with joined(three, "B", machine=Ledger):
            assert await adding == 1


# Data directories.


@in_event_loop
async def test_the_data_directory_is_created_next_to_the_cluster_file(
    tmp_path: Path, one: LogLoopback
) -> None:
    file = tmp_path / "cluster.toml"
    write_cluster_file(file, one.cluster)
    async with join(str(file), "A") as cluster:
        assert await cluster.counter("hits").add() == 1
    assert (tmp_path / f"{one.cluster.name}-A" / "state").exists()


@in_event_loop
async def test_a_node_refuses_the_data_directory_of_another(three: LogLoopback) -> None:
    with pytest.raises(MisuseError, match="belongs to node B"):
        async with join(three.cluster, "A", data_dir=three.data_dir("B")):
            pass


@in_event_loop
async def test_joining_twice_is_refused(one: LogLoopback) -> None:
    async with join(one.cluster, "A", data_dir=one.data_dir("A")):
        with pytest.raises(LockedError) as caught:
            async with join(one.cluster, "A", data_dir=one.data_dir("A")):
                pass
    assert "If this process already started the node" in caught.value.__notes__[0]
    assert "--preload" in caught.value.__notes__[1]


@in_event_loop
async def test_the_data_directory_of_another_machine_is_refused(one: LogLoopback) -> None:
    async with serve_log(one.cluster, one.data_dir("A"), Ledger), one.client() as client:
        await client.call(Ledger.add.call("tea"))
    with pytest.raises(MisuseError, match="Ledger, and this node lacks that class"):
        async with join(one.cluster, "A", data_dir=one.data_dir("A")):
            pass
