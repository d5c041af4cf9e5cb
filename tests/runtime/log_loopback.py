"""A log cluster on loopback, with real data directories, all in one event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast

import pytest

from paxos import Quorums, Timing
from paxos._wire import rpc
from paxos.log.entries import Member
from paxos.runtime import Cluster, LogClient, LogServer, RefusedError, create_store, serve_log
from paxos.runtime._recovery import recover
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets.protocol import FRAME
from paxos.store._log_store import LogStore
from runtime.event_loop import until
from runtime.loopback import free_addresses
from runtime.virtual_disk import WouldHangError
from support.early_start import starting_with_a_quorum
from support.ledger import Ledger


@dataclass(frozen=True)
class LogLoopback:
    """A cluster and a directory for each of its nodes."""

    cluster: Cluster
    root: Path

    def data_dir(self, node_id: str) -> Path:
        return self.root / node_id

    def create_stores(self, node_ids: str) -> None:
        for node_id in node_ids:
            create_store(
                self.cluster, node_id, self.data_dir(node_id), new_incarnation=f"of {node_id}".strip
            )

    def with_cluster(self, **changes: Any) -> LogLoopback:
        """The same directories under another cluster file."""
        return replace(self, cluster=replace(self.cluster, **changes))

    def serve(self, node_id: str, machine: type[Ledger] = Ledger) -> Any:
        """Run this node."""
        return serve_log(self.cluster, self.data_dir(node_id), machine, jitter=lambda: 0.5)

    @asynccontextmanager
    async def serving(
        self, node_ids: str, machine: type[Ledger] = Ledger
    ) -> AsyncGenerator[dict[str, LogServer]]:
        """Run these nodes, each in the same loop, once one of them leads."""
        async with AsyncExitStack() as running:
            servers = {
                node_id: await running.enter_async_context(self.serve(node_id, machine))
                for node_id in node_ids
            }
            await until(lambda: leader_of(servers) is not None)
            yield servers

    def client(self, node_id: str | None = None, **options: Any) -> LogClient:
        return LogClient(self.cluster, node_id=node_id, **options)

    @asynccontextmanager
    async def speaking(self, node_id: str, *said: bytes) -> AsyncGenerator[Speaker]:
        """A bare connection that has said this."""
        address = self.cluster.addresses[node_id]
        reader, writer = await asyncio.open_connection(address.host, address.port)
        try:
            writer.write(b"".join(said))
            yield Speaker(reader, writer)
        finally:
            writer.close()


@dataclass
class Speaker:
    """One end of a bare connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def hear(self) -> Any:
        """The next reply."""
        length, _ = FRAME.unpack(await self.reader.readexactly(FRAME.size))
        return wire.decode_reply(await self.reader.readexactly(length))

    async def is_hung_up_on(self) -> bool:
        """Whether nothing more comes."""
        return await self.reader.read(1) == b""


class Asker:
    """Who asks for something, and keeps the answers."""

    def __init__(self, replies: list[rpc.LogReply]) -> None:
        self.reply = replies.append


def leader_of(servers: dict[str, LogServer]) -> str | None:
    """The one that leads, or None."""
    return next((node_id for node_id, server in servers.items() if server.leads), None)


async def until_all_follow(servers: dict[str, LogServer], leader: str) -> None:
    """Wait until a transfer can succeed: its request is sent once, and only a follower obeys it."""
    await until(lambda: all(server.leader == leader for server in servers.values()))
    followers = servers.keys() - {leader}
    await until(lambda: all(map(servers[leader]._service.is_connected, followers)))


async def until_all_are_listed(servers: dict[str, LogServer]) -> None:
    """A repair needs a source whose log has recorded the incarnation of the node."""
    for server in servers.values():
        await until(lambda server=server: all(member[1] for member in server.status().members))


async def change_members(client: LogClient, members: Iterable[Member], **options: Any) -> None:
    """Ask until the newcomers have caught up, as `paxos members` does."""
    while True:
        try:
            await client.change_members(members, **options)
        except RefusedError as refused:
            if "has not caught up" not in str(refused):
                raise
        else:
            return


@contextmanager
def log_loopback(root: Path, node_ids: str, joining: str = "") -> Generator[LogLoopback]:
    """A log whose first members are those that do not join later; all but those have memories."""
    everybody = sorted(node_ids + joining)
    with free_addresses(len(everybody)) as addresses, starting_with_a_quorum("of "):
        made = LogLoopback(
            Cluster(
                "shop",
                dict(zip(everybody, addresses, strict=True)),
                Quorums.majority(node_ids),
                timing=Timing(interval=0.02, window=0.3, backoff=0.02),
                is_log=True,
                joining=frozenset(joining),
            ),
            root,
        )
        made.create_stores(node_ids)
        yield made


@dataclass
class SlowDisk:
    """What saves of one node do: they wait until they are let go, or fail."""

    hangs: threading.Event = field(default_factory=threading.Event)
    go_on: threading.Event = field(default_factory=threading.Event)
    begun: threading.Event = field(default_factory=threading.Event)
    error: BaseException | None = None
    saves: int = 0

    def hang(self) -> None:
        """From now on saves wait."""
        self.go_on.clear()
        self.hangs.set()

    def let_go(self) -> None:
        """No more."""
        self.hangs.clear()
        self.go_on.set()

    @contextmanager
    def hanging(self) -> Generator[None]:
        """Saves wait as long as the block lasts."""
        self.hang()
        try:
            yield
        finally:
            self.let_go()

    def save(self, store: LogStore, state: Any) -> None:
        if self.hangs.is_set():
            self.begun.set()
            if threading.current_thread().name != "paxos disk":
                raise WouldHangError
            self.go_on.wait()
        self.saves += 1
        if self.error is not None:
            raise self.error
        store.save(state)


class OnSlowDisk:
    """A real store, on such a disk."""

    def __init__(self, real: LogStore, slow: SlowDisk) -> None:
        self.real, self.slow = real, slow

    def save(self, state: Any) -> None:
        self.slow.save(self.real, state)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)


def put_on_slow_disks(monkeypatch: pytest.MonkeyPatch) -> dict[str, SlowDisk]:
    """From now on, `serve_log` opens its stores on such disks: one for each node."""
    disks: dict[str, SlowDisk] = {}
    open_memory: Callable[..., LogStore] = recover.open_node_log

    def open_slowly(*arguments: Any) -> LogStore:
        store = open_memory(*arguments)
        slow = disks.setdefault(store.owner.node_id, SlowDisk())
        return cast("LogStore", OnSlowDisk(store, slow))

    monkeypatch.setattr(recover, "open_node_log", open_slowly)
    return disks
