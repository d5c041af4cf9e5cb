"""Values of 256 KiB by default, and what large values need from the layers below."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from objects.clusters.test_cluster import joined
from objects.local import on_local_nodes, programs
from paxos import MisuseError
from paxos._engine.calls import requests
from paxos._wire.rpc import Answered, Unclear
from paxos.log.entries import Commands
from paxos.objects import connect, with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.runtime import (
    Cluster,
    UnreachableError,
    read_cluster_file,
    write_cluster_file,
)
from paxos.runtime._client.client_driver import NodeConnection
from paxos.state_machine import Replica
from paxos.state_machine._calls.sessions import (
    WINDOW_BYTES,
    ClientRequest,
    OpenSession,
    Verdict,
    encode_request,
)
from paxos.state_machine._types.versions import version_of
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop
from runtime.log_loopback import LogLoopback

LARGE = bytes(260_000)
PAGES = "pages", "dict[str, bytes]"


@pytest.mark.parametrize(
    ("lines", "limit"),
    [
        ("", 3000),
        ('mode = "log"', 266_240),
        ('mode = "log"\nlimits.value_bytes = 3000', 3000),
        ('mode = "log"\nlimits.value_bytes = 262144', 262_144),
    ],
)
def test_a_rewritten_file_keeps_a_default_or_explicit_limit(
    tmp_path: Path, lines: str, limit: int
) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(f'cluster = "shop"\nnodes.A.address = "127.0.0.1:1"\n{lines}')
    for _ in range(2):
        cluster = replace(read_cluster_file(path), name="copy")
        assert cluster.value_bytes == limit
        write_cluster_file(path, cluster)


@on_local_nodes
async def test_every_object_takes_a_large_value_by_default(cluster: AsyncLocalCluster) -> None:
    pages, jobs = cluster.dict[str, bytes]("pages"), cluster.queue[bytes]("jobs")
    await pages.set("a", LARGE)
    await cluster.crash(await cluster.leader())
    assert await pages.compare_and_set("a", LARGE, b"1" + LARGE)
    assert await pages.copy() == {"a": b"1" + LARGE}
    await jobs.put(LARGE)
    async with jobs.take() as job:
        assert job == LARGE
    with pytest.raises(MisuseError, match=r"allows 266240: write less$"):
        await pages.set("a" * 7000, LARGE)


@on_local_nodes
async def test_every_write_takes_exactly_256_kib(cluster: AsyncLocalCluster) -> None:
    key, one, other = "k" * 1000, bytes(256 << 10), b"1" * (256 << 10)

    async def replace_value(it: Any, old: Any, new: Any, **options: Any) -> None:
        assert await it.dict[str, bytes]("pages").compare_and_set(key, old, new, **options)

    pages, jobs = cluster.dict[str, bytes]("pages"), cluster.queue[bytes]("jobs")
    async with cluster.lock("lock") as held:
        for options in ({}, {"ttl": 60, "holding": held}, {"ephemeral": True}):
            await pages.set(key, one, **options)
            await replace_value(cluster, one, other, **options)
        await cluster.transact(lambda tx: replace_value(tx, other, one, ttl=60), holding=held)
        await cluster.transact(lambda tx: tx.queue[bytes]("jobs").put(one))
        await jobs.put(other, holding=held)
    assert await cluster.transact(lambda tx: tx.dict[str, bytes]("pages").pop(key)) == one
    assert [await jobs.pop(), await jobs.pop()] == [one, other]


@on_local_nodes
async def test_pop_returns_a_large_value_although_its_reply_is_lost(
    cluster: AsyncLocalCluster,
) -> None:
    pages, jobs = cluster.dict[str, bytes]("pages"), cluster.queue[bytes]("jobs")
    deliver, lost = NodeConnection._deliver, list[Any]()

    def lose_first(reply: Any) -> Any:
        is_write = isinstance(reply, Answered) and reply.outcome.session is not None
        is_first = is_write and not reply.outcome.repeated
        if is_first and len(reply.outcome.answer) > len(LARGE):
            lost.append(reply := Unclear(reply.number))
        return reply

    def deliver_with_losses(connection: NodeConnection, replies: Any) -> None:
        deliver(connection, map(lose_first, replies))

    with patch.object(NodeConnection, "_deliver", deliver_with_losses):
        async with cluster.lock("lock") as held:
            for holding in (None, held):
                await asyncio.gather(pages.set("a", LARGE), jobs.put(LARGE))
                assert await pages.pop("a", holding=holding) == LARGE
                assert await jobs.pop(holding=holding) == LARGE
    assert len(lost) == 4


@pytest.mark.parametrize(("version", "verdict"), [(2, Verdict.TOO_LARGE), (3, Verdict.ANSWERED)])
def test_large_results_are_cached_from_version_3_on(version: int, verdict: Verdict) -> None:
    """The cache is replicated, so an old entry must leave in it what it always has."""
    replica = Replica(with_objects())
    replica.machine.active_version = version_of(version, 1)
    replica.machine.objects.put(*PAGES, b"a", LARGE)
    (opened,) = replica.apply(0, Commands((encode_request(OpenSession(1)),)))
    pop = ClientRequest(opened.session, 0, 0, MARK + Objects.remove.call(*PAGES, b"a").payload)
    first, again = replica.apply(1, Commands((encode_request(pop),) * 2))
    assert (first.verdict, again.verdict) == (Verdict.ANSWERED, verdict)


@pytest.mark.parametrize(("version", "kept"), [(2, 4), (3, 64)])
def test_the_history_for_watchers_holds_many_large_writes(version: int, kept: int) -> None:
    objects = Objects()
    objects.active_version = version
    for _ in range(100):
        objects.put(*PAGES, b"a", LARGE)
    assert len(objects.changes) == kept


@pytest.mark.long
def test_large_commands_in_flight_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    peaks = {"node": 0, "client": 0}
    wait_for = requests.PendingRequests.wait_for

    def measure(self: Any, request: bytes, client: Any, number: int) -> bool:
        is_new = wait_for(self, request, client, number)
        own = [it for it, waiting in self._commands.items() if waiting[0][0] is client]
        for who, pending in ("node", self._commands), ("client", own):
            peaks[who] = max(peaks[who], sum(map(len, pending)))
        return is_new

    async def flood(cluster: AsyncLocalCluster) -> None:
        async with programs(cluster, *map(str, range(80))) as clients:
            pages = [client.dict[str, bytes]("pages") for client in clients]
            await asyncio.gather(*(it.set("a", LARGE) for it in pages * 3))

    monkeypatch.setattr(requests.PendingRequests, "wait_for", measure)
    on_local_nodes(flood, nodes="A", seed=1)()
    assert len(LARGE) < peaks["client"] < WINDOW_BYTES + (256 << 10)
    assert 31 << 20 < peaks["node"] < 33 << 20


async def first_call(cluster: Cluster, kind: str, size: int, timeout: float) -> None:
    """Make one command or query of this size, as the first call of a new client."""
    async with connect(cluster, timeout=timeout) as client:
        pages = client.dict[bytes, bytes]("pages")
        await (pages.set(b"", bytes(size)) if kind == "command" else pages.get(bytes(size)))


FIRST_CALLS = [*product(["command", "query"], [1, len(LARGE)])]


@pytest.mark.long
@pytest.mark.parametrize("state", ["down", "without a leader", "bootstrapping"])
@in_event_loop
async def test_a_first_call_of_any_size_waits_for_the_cluster(
    three: LogLoopback, state: str
) -> None:
    def calls(timeout: float) -> asyncio.Future[list[Any]]:
        made = (first_call(three.cluster, *it, timeout) for it in FIRST_CALLS)
        return asyncio.gather(*made, return_exceptions=True)

    if state == "bootstrapping":
        for name in "ABC":
            shutil.rmtree(three.data_dir(name))
    async with AsyncExitStack() as stack:

        def start(name: str) -> asyncio.Task[Any]:
            return asyncio.create_task(stack.enter_async_context(joined(three, name)))

        starting = [] if state == "down" else [start("A")]
        waiting = calls(60)
        errors = [type(error) for error in await calls(1)]
        assert not waiting.done()
        await asyncio.gather(*starting, *map(start, "ABC"[len(starting) :]))
        assert await waiting == [None] * len(FIRST_CALLS)
    assert errors == [UnreachableError] * len(FIRST_CALLS)
