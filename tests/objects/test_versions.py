"""Versions of objects in clusters whose nodes run different releases."""

from __future__ import annotations

import pytest

from objects.local import on_local_nodes
from objects.test_cluster import joined
from paxos.objects import ObjectCluster, with_objects
from paxos.objects.client import OlderNodeError
from paxos.objects.machine import Objects
from paxos.runtime import RefusedError, UnreachableError, log_server
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback


def version_in(cluster: ObjectCluster) -> int:
    return cluster.server.replica.machine.objects.active_version


@pytest.mark.long
@in_event_loop
async def test_a_new_version_is_activated_once_all_nodes_support_it(
    three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_server, "new_origin", lambda *_: None)  # as an earlier release
    async with joined(three, "AB", timeout=60) as (a, _):
        await a.counter("hits").add()
        a.timeout = 0.5
        with pytest.raises(RefusedError, match=r"version 1 with objects \d .* C is not connected"):
            await a.dict[str, int]("alive").set("a", 1, ephemeral=True)
        for new in (a.counter("hits").add(ttl=60), a.counter("hits").ttl(), a.list_objects()):
            with pytest.raises(RefusedError, match=r"objects 3 .* C is not connected"):
                await new
        jobs = a.queue[int]("jobs", retry_delay=1)
        for new in (
            jobs.put(1, delay=1),
            jobs.stats(),
            jobs.take().__aenter__(),
            a.set[str]("seen").copy(prefix="a"),
            anext(a.set[str]("seen").watch(prefix="a")),
        ):
            with pytest.raises(RefusedError, match="C is not connected"):
                await new
        a.timeout = 60
        await jobs.put(1)
        with pytest.raises(TimeoutError, match="C is not connected"):  # before the refusal is final
            await jobs.take(timeout=0).__aenter__()
        async with joined(three, "C") as (c,):
            await until(lambda: version_in(a) == version_in(c) == Objects.version)


@in_event_loop
async def test_a_log_without_objects_does_not_activate_them_automatically(one: LogLoopback) -> None:
    """So its nodes can still be downgraded to a release without objects."""
    async with joined(one, "A", machine=Ledger) as (a,):
        await a.call(Ledger.add.call("tea"))
        async with a.lock("invoices"):
            assert version_in(a) >= 2
    assert not with_objects(Ledger)().has_objects


@in_event_loop
async def test_a_query_unknown_to_an_older_node_raises_older_node_error(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has objects, so treating them as empty would be wrong."""
    known = [each for each in Objects._queries if each.name != "tokens"]
    async with joined(one, "A") as (cluster,):
        monkeypatch.setattr(Objects, "_queries", type(Objects._queries)(known))
        with pytest.raises(OlderNodeError, match="the leader runs an older release"):
            await cluster.read(Objects.tokens.call(1))


@on_local_nodes
async def test_activation_waits_as_long_as_any_other_call(local: AsyncLocalCluster) -> None:
    for node in "ABC":
        await local.crash(node)
    async with local.connect("program") as program:
        for timeout in (1, 15):
            program.timeout, started = timeout, local.now
            with pytest.raises(UnreachableError):
                await program._activate_objects(3)
            assert local.now - started == pytest.approx(timeout)
