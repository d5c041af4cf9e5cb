"""Bad input raises a clear error, and nothing is lost."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from msgspec import Struct

from objects.local import on_local_nodes
from paxos import FaultError, MisuseError
from paxos.objects import Counter, Dict, Election, Queue, connect, join, with_objects
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time
from runtime.event_loop import in_event_loop

NOWHERE: Any = None
"""A placeholder for a cluster that is never used."""


class Job(Struct):
    name: str


@dataclass
class Place:
    """An unhashable class."""

    row: int


def newer_job() -> type[Struct]:
    """Return a newer class of the same name, with one more field."""

    class Job(Struct):
        name: str
        tries: int

    return Job


@on_local_nodes
async def test_pop_keeps_a_value_that_it_cannot_decode(local: AsyncLocalCluster) -> None:
    newer: Any = newer_job()
    jobs, running = local.queue[Job]("jobs"), local.dict[str, Job]("running")
    await jobs.put(Job("wash"))
    await running.set("A", Job("dry"))
    with pytest.raises(MisuseError, match="written with a different definition"):
        await Queue[newer](local, "jobs").pop()
    with pytest.raises(MisuseError, match="written with a different definition"):
        await Dict[str, newer](local, "running").pop("A")
    assert await jobs.pop() == Job("wash")
    assert await running.pop("A") == Job("dry")


def test_a_name_that_is_not_a_string_is_refused() -> None:
    number: Any = 42
    with pytest.raises(MisuseError, match="a name must be UTF-8 text, not 42"):
        Counter(NOWHERE, number)
    with pytest.raises(MisuseError, match="a name must be UTF-8 text, not 42"):
        Election(NOWHERE, number)


def test_a_name_may_be_any_value_that_encodes_as_a_string() -> None:
    day: Any = date(2026, 1, 2)
    assert Counter(NOWHERE, day).name == day


@on_local_nodes
async def test_copy_requires_hashable_keys(local: AsyncLocalCluster) -> None:
    places = local.dict[Place, int]("places")
    await places.set(Place(1), 2)
    assert await places.get(Place(1)) == 2
    with pytest.raises(MisuseError, match="Make its class frozen"):
        await places.copy()


@in_event_loop
async def test_a_counter_takes_whole_numbers_only() -> None:
    half: Any = 0.5
    with pytest.raises(MisuseError, match=r"expected int, got 0\.5"):
        await Counter(NOWHERE, "hits").add(half)


@on_local_nodes
async def test_a_lock_name_is_rejected_as_the_holding_argument(local: AsyncLocalCluster) -> None:
    lock: Any = "invoices"
    with pytest.raises(MisuseError, match="`holding` must be the handle"):
        await local.counter("hits").add(holding=lock)


def test_a_missing_async_with_raises_a_helpful_error() -> None:
    cluster: Any = join("cluster.toml", "A")
    with pytest.raises(AttributeError, match=r"write `async with join\(...\) as cluster:`"):
        cluster.dict[str, int]("stock")
    with pytest.raises(MisuseError, match=r"write `async with join\(...\) as cluster:`"), cluster:
        pass
    without_node: Any = join
    with pytest.raises(TypeError, match="node"):
        without_node("cluster.toml")


@on_local_nodes
async def test_awaiting_a_context_manager_raises_a_helpful_error(local: AsyncLocalCluster) -> None:
    blocks: dict[str, Any] = {
        "cluster.lock": local.lock("invoices"),
        "election.lead": local.election("scheduler").lead(),
        "queue.take": local.queue[str]("jobs").take(),
        "connect": local.connect("other"),
    }
    for how, block in blocks.items():
        with pytest.raises(MisuseError, match=rf"write `async with {how}\("):
            await block
        with pytest.raises(AttributeError, match=rf"write `async with {how}\("):
            block.acquire()
    assert await local.contenders("invoices") == []


def test_a_missing_with_raises_a_helpful_error() -> None:
    with LocalCluster() as cluster:
        lock: Any = cluster.lock("invoices")
        with pytest.raises(AttributeError, match=r"write `with cluster.lock\(...\) as held:`"):
            lock.acquire()


@on_local_nodes
async def test_an_invalid_timeout_is_refused_and_leaves_no_claim(
    local: AsyncLocalCluster,
) -> None:
    limit: Any = "5"
    for use in (
        local.lock("invoices", timeout=limit),
        local.queue[str]("jobs").take(timeout=limit),
    ):
        with pytest.raises(MisuseError, match="`timeout` is a number of seconds"):
            await use.__aenter__()
    for open_one in (join("cluster.toml", "A", timeout=limit), connect("", timeout=limit)):
        with pytest.raises(MisuseError, match="`timeout` is a number of seconds"):
            await open_one.__aenter__()
    async with local.lock("invoices", timeout=5):
        with pytest.raises(TimeoutError, match="the lock 'invoices' was not granted in time"):
            await local.lock("invoices", timeout=0).__aenter__()


@pytest.mark.long
def test_code_that_waits_for_its_own_lock_is_warned(caplog: pytest.LogCaptureFixture) -> None:
    warning = (
        "the lock 'invoices' is not reentrant, and the caller already holds it: "
        "remove the nested block"
    )

    async def main() -> None:
        async with AsyncLocalCluster() as local, local.lock("invoices"):
            other = asyncio.create_task(local.lock("invoices").__aenter__())
            await asyncio.sleep(1)
            other.cancel()
            assert caplog.messages.count(warning) == 0  # another task may have to wait
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1), local.lock("invoices"):
                    pass

    run_in_virtual_time(main())
    assert caplog.messages.count(warning) == 1
    with (
        LocalCluster() as cluster,
        cluster.lock("invoices"),
        pytest.raises(FaultError, match="this call is still waiting"),
    ):
        cluster.lock("invoices").__enter__()
    assert caplog.messages.count(warning) == 2


@on_local_nodes
async def test_force_release_requires_a_claim(local: AsyncLocalCluster) -> None:
    name: Any = "invoices"
    with pytest.raises(
        MisuseError, match="`force_release` takes a claim that `contenders` has returned"
    ):
        await local.force_release(name)


def test_the_machine_must_be_a_typed_state_machine_class() -> None:
    for machine, reason in ((KeyValues(), "class, not an instance"), (dict, "derive dict from")):
        wrong: Any = machine
        with pytest.raises(MisuseError, match=reason):
            with_objects(wrong)


@on_local_nodes
async def test_a_cluster_serves_the_event_loop_in_which_it_was_opened(
    local: AsyncLocalCluster,
) -> None:
    stock, lock = local.dict[str, int]("stock"), local.lock("invoices")
    await stock.set("bolt", 1, ephemeral=True)

    def elsewhere() -> None:
        for use in (stock.pop("bolt"), stock.set("nut", 1, ephemeral=True), lock.__aenter__()):
            with pytest.raises(MisuseError, match="opened in another event loop"):
                asyncio.run(use)

    await asyncio.to_thread(elsewhere)
    assert await stock.copy() == {"bolt": 1}
    async with lock:
        pass
