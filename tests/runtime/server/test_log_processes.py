"""Real processes that are killed under load, and one-way links between them."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from paxos import Quorums, Timing
from paxos.cli._demo.processes import NodeProcess
from paxos.errors import FaultError
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    UnknownOutcomeError,
    create_store,
    log_status,
    write_cluster_file,
)
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback, leader_of
from runtime.loopback import free_addresses

WRITERS = 16
NAMES = "ABC"


async def leader(cluster: Cluster) -> str:
    """Who leads, by its own word, once somebody does."""
    while True:
        for name in cluster.addresses:
            with suppress(FaultError):
                if (await log_status(cluster, name, timeout=0.5)).leads:
                    return name
        await asyncio.sleep(0.01)


@dataclass
class Load:
    """Writes that go on until they are stopped."""

    cluster: Cluster
    acknowledged: list[str] = field(default_factory=list[str])
    unknown: list[str] = field(default_factory=list[str])
    stopping: bool = False

    async def run(self) -> None:
        async with LogClient(self.cluster) as client, asyncio.TaskGroup() as tasks:
            for writer in range(WRITERS):
                tasks.create_task(self._write(client, writer))

    async def _write(self, client: LogClient, writer: int) -> None:
        number = 0
        while not self.stopping:
            key = f"{writer}-{number}"
            number += 1
            try:
                await client.call(KeyValues.put.call(key, "x" * 100), timeout=20)
            except UnknownOutcomeError:
                self.unknown.append(key)
            else:
                self.acknowledged.append(key)

    async def reaches(self, count: int) -> None:
        """Return when so many writes are acknowledged."""
        await until(lambda: len(self.acknowledged) >= count)


async def keys_of(cluster: Cluster, name: str) -> tuple[set[str], int]:
    """What this node has, by its own word, and how many writes that were."""
    async with LogClient(cluster, node_id=name, pinned=True) as client:
        count, writes = await client.ask(KeyValues.count.call(), stale=True)
        keys: set[str] = set()
        for start in range(0, count, 1000):
            keys.update(await client.ask(KeyValues.keys.call(start), stale=True))
    return keys, writes


async def until_equal(cluster: Cluster) -> None:
    """Return when all nodes have applied the same."""
    while True:
        with suppress(FaultError):
            told = [await log_status(cluster, name, timeout=1.0) for name in cluster.addresses]
            if len({(each.digest, each.applied_below) for each in told}) == 1:
                return
        await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.parametrize("victim", ["the leader", "all at once"])
def test_acknowledged_commands_survive_sigkill_under_load(tmp_path: Path, victim: str) -> None:
    with free_addresses(3) as addresses:
        cluster = Cluster(
            "shop", dict(zip(NAMES, addresses, strict=True)), Quorums.majority(NAMES), is_log=True
        )
        asyncio.run(_outlive(replace(cluster, snapshot_entries=200), tmp_path, victim))


async def _outlive(cluster: Cluster, directory: Path, victim: str) -> None:
    write_cluster_file(directory / "cluster.toml", cluster)
    nodes: dict[str, NodeProcess] = {}
    for name in NAMES:
        create_store(cluster, name, directory / name)
        nodes[name] = NodeProcess(cluster, directory / "cluster.toml", name, directory / name)
    try:
        for node in nodes.values():
            await node.start()
        load = Load(cluster)
        async with asyncio.TaskGroup() as tasks:  # if a write fails, so does the test
            tasks.create_task(load.run())
            for _ in range(3):
                await load.reaches(len(load.acknowledged) + 300)
                gone = [await leader(cluster)] if victim == "the leader" else list(NAMES)
                for name in gone:
                    await nodes[name].end(signal.SIGKILL)
                if victim == "the leader":
                    await load.reaches(len(load.acknowledged) + 300)
                for name in gone:
                    await nodes[name].start()
            load.stopping = True
        await until_equal(cluster)
        for name in NAMES:
            keys, writes = await keys_of(cluster, name)
            assert set(load.acknowledged) <= keys, f"{name} has lost writes"
            assert keys <= {*load.acknowledged, *load.unknown}, f"{name} has what nobody wrote"
            assert writes == len(keys), f"{name} has applied a write twice"
    finally:
        for node in nodes.values():
            await node.end(signal.SIGKILL)


@dataclass
class Wires:
    """What leads to one node: a proxy, which may swallow all that comes in."""

    target: Address
    cut: bool = False

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Nodes speak over connections that they opened themselves: so this is one way."""
        try:
            there, to = await asyncio.open_connection(self.target.host, self.target.port)
        except OSError:
            writer.close()
            return
        back = asyncio.create_task(self._copy(there, writer, cuts=False))
        try:
            await self._copy(reader, to, cuts=True)
        finally:
            back.cancel()
            writer.close()
            to.close()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, cuts: bool
    ) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if cuts and self.cut:
                    return  # a stream with a gap is none: it ends, and no other comes through
                writer.write(data)
                await writer.drain()

    @asynccontextmanager
    async def laid(self, address: Address) -> AsyncGenerator[None]:
        """Take connections at this address."""

        async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if self.cut:
                writer.close()
                return
            task = asyncio.current_task()
            if task is not None:
                tasks.add(task)
                task.add_done_callback(tasks.discard)
            await self.carry(reader, writer)

        tasks: set[asyncio.Task[object]] = set()
        server = await asyncio.start_server(take, address.host, address.port)
        try:
            yield
        finally:
            server.close()
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)


@contextmanager
def behind_wires(made: LogLoopback) -> Generator[tuple[Wires, Address, LogLoopback, LogLoopback]]:
    """A log whose node A is reached through wires alone: also by the word of the log.

    Gives the wires, where they begin, and the cluster as A itself and as all others see it.
    """
    with free_addresses(1) as (front,):
        real = made.cluster.addresses["A"]
        root = made.root / "behind wires"
        root.mkdir()
        others = replace(
            made.with_cluster(addresses=made.cluster.addresses | {"A": front}), root=root
        )
        others.create_stores("ABC")
        yield Wires(real), front, others.with_cluster(binds={"A": real}), others


@pytest.mark.long
@in_event_loop
async def test_an_unreachable_leader_steps_down(log_of_three: LogLoopback) -> None:
    """It still reaches all others: a link that works one way is the worst of leaders' links."""
    with behind_wires(log_of_three) as (wires, front, behind, others):
        async with (
            wires.laid(front),
            behind.serve("A") as a,
            others.serve("B") as b,
            others.serve("C") as c,
        ):
            servers = {"A": a, "B": b, "C": c}
            rest = {"B": b, "C": c}
            async with others.client("B") as client:
                assert await client.call(Ledger.add.call("tea")) == 1
                if leader_of(servers) != "A":
                    await client.transfer_leadership("A")
                await until(lambda: a.leads)
                wires.cut = True
                await until(lambda: leader_of(rest) is not None)
                assert await client.call(Ledger.add.call("tea")) == 2
                wires.cut = False
                await until(lambda: a.replica.digest == b.replica.digest)
                assert await client.call(Ledger.add.call("tea")) == 3


@pytest.mark.long
@in_event_loop
async def test_a_follower_that_receives_nothing_unseats_no_leader(
    log_of_three: LogLoopback,
) -> None:
    timing = Timing(interval=0.1, window=2.0, backoff=0.1)
    patient = log_of_three.with_cluster(timing=timing)
    with behind_wires(patient) as (wires, front, behind, others):
        async with (
            wires.laid(front),
            behind.serve("A") as a,
            others.serve("B") as b,
            others.serve("C") as c,
        ):
            servers = {"B": b, "C": c}
            async with others.client("B") as client:
                await client.call(Ledger.add.call("tea"))
                if a.leads:
                    await client.transfer_leadership("B")
                await until(lambda: leader_of(servers) is not None)
                led = leader_of(servers)
                promised = servers[led or "B"].node.log.promised
                wires.cut = True
                for number in range(2, 42):
                    assert await client.call(Ledger.add.call("tea")) == number
                    await asyncio.sleep(timing.interval)  # two windows, all in all
                assert servers[led or "B"].node.log.promised == promised
