"""A cluster under load goes from open to closed, and a token is revoked."""

from __future__ import annotations

import asyncio

import pytest

from paxos.cli._status.access import summarize_access
from paxos.runtime import AccessDeniedError, LogClient, LogServer, UnknownOutcomeError
from runtime.access_kit import Secured, accepts_tokens, has_revoked
from runtime.event_loop import in_real_time, until
from runtime.log_loopback import Ledger, LogLoopback

PATIENT = 120.0


class Load:
    """A client that writes without a pause, and checks that each write is applied once."""

    def __init__(self, tasks: asyncio.TaskGroup, client: LogClient, name: str) -> None:
        self.count = 0
        self._is_stopped = False
        self._task = tasks.create_task(self._run(client, name))

    async def _run(self, client: LogClient, name: str) -> None:
        async with client:
            while not self._is_stopped:
                assert await client.call(Ledger.add.call(name), timeout=PATIENT) == self.count + 1
                self.count += 1

    async def progress(self) -> None:
        goal = self.count + 10
        await until(lambda: self.count >= goal)

    async def stop(self) -> None:
        self._is_stopped = True
        await self._task


class Nodes:
    """The running nodes, which can be restarted with other settings."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self.servers: dict[str, LogServer] = {}
        self._tasks = tasks
        self._running: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}

    async def restart(self, node_id: str, settings: LogLoopback) -> None:
        await self.stop(node_id)
        stop = asyncio.Event()
        self._running[node_id] = self._tasks.create_task(self._run(node_id, settings, stop)), stop
        await until(lambda: node_id in self.servers)

    async def stop(self, node_id: str) -> None:
        if node_id in self._running:
            task, stop = self._running.pop(node_id)
            stop.set()
            await task
            del self.servers[node_id]

    async def _run(self, node_id: str, settings: LogLoopback, stop: asyncio.Event) -> None:
        async with settings.serve(node_id) as self.servers[node_id]:
            await stop.wait()

    async def until_connected(self) -> None:
        await until(lambda: all(all(it.world.peers.connected.values()) for it in self.all))
        await until(lambda: not any(server.not_ready_reason() for server in self.all))

    @property
    def all(self) -> list[LogServer]:
        return list(self.servers.values())


async def state_of(settings: LogLoopback) -> str:
    """Return what `paxos status` says about access."""
    infos = {}
    for node_id in "ABC":
        async with settings.client(node_id, pinned=True) as client:
            infos[node_id] = await client.node_info(timeout=PATIENT)
    return summarize_access(settings.cluster, "ABC", infos).state


async def write_until_revoked(client: LogClient) -> None:
    with pytest.raises(AccessDeniedError, match="was revoked"):  # noqa: PT012 - it ends the loop
        while True:
            try:
                await client.call(Ledger.add.call("leaked"), timeout=PATIENT)
            except UnknownOutcomeError:  # the write that was in flight
                continue


@pytest.mark.long
@pytest.mark.parametrize("start", ["open", "tls_only"])
@in_real_time
async def test_other_clients_see_no_error(log_of_three: LogLoopback, start: str) -> None:
    secured = Secured(log_of_three)
    before: LogLoopback = getattr(secured, start)
    leaked = secured.token("writer")
    async with asyncio.TaskGroup() as tasks:
        nodes = Nodes(tasks)
        for node_id in "ABC":
            await nodes.restart(node_id, before)
        old = [Load(tasks, before.client(), f"old {number}") for number in range(2)]

        # Step 1: the nodes accept both.
        for node_id in "ABC":
            await nodes.restart(node_id, secured.both)
            await nodes.until_connected()
            await asyncio.gather(*(load.progress() for load in old))
            assert await state_of(secured.both) == "open"
        await until(lambda: all(map(accepts_tokens, nodes.all)))

        # Step 2: the clients move.
        new = [Load(tasks, secured.client(secured.token("writer")), name) for name in "xy"]
        for load in old:
            await load.stop()
        await until(lambda: not any(it._access.status().plaintext_clients for it in nodes.all))

        # Step 3: plaintext is refused.
        for node_id in "ABC":
            assert await state_of(secured.both) == "open"
            await nodes.restart(node_id, secured.closed)
            await nodes.until_connected()
            await asyncio.gather(*(load.progress() for load in new))
        assert await state_of(secured.closed) == "closed"

        async with secured.client(leaked) as client:
            await client.call(Ledger.add.call("leaked"), timeout=PATIENT)
            secured.revoke(leaked)
            await write_until_revoked(client)
        await until(lambda: all(has_revoked(server, 1) for server in nodes.all))
        for load in new:
            await load.progress()
            await load.stop()
        for node_id in "ABC":
            await nodes.stop(node_id)
