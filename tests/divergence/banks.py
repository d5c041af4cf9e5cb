"""Nodes that run different versions of one class, with real servers in virtual time."""

import asyncio
import logging
import shutil
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from operations.hosts import simulated
from paxos import Timing
from paxos._wire.rpc import AskToAcknowledge
from paxos.durable.errors import DiskError
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime import serve_log
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from runtime.event_loop import until
from runtime.log_loopback import leader_of, log_loopback, until_all_follow

DETECTION_TIME = 10.0
"""Seconds within which the manual promises a report."""


class Accounts(TypedStateMachine):
    runs_on_every_node = True
    machine_name = "Bank"
    cents: dict[str, int]

    @query
    def balances(self) -> dict[str, int]:
        return self.cents


class Bank(Accounts):
    @command
    def put(self, owner: str, cents: int) -> None:
        self.cents[owner] = self.cents.get(owner, 0) + cents

    @command
    def close(self) -> None:
        raise CommandError("the bank stays open")


class Reworded(Bank):
    @command
    def close(self) -> None:
        raise CommandError("this bank never closes")


class Doubling(Bank):
    @command
    def put(self, owner: str, cents: int) -> None:
        self.cents[owner] = self.cents.get(owner, 0) + 2 * cents


class WithBonus(Bank):
    @command  # `since=2` is missing
    def bonus(self) -> None:
        self.put("alice", 1000)


PUT = Bank.put.call("alice", 5)
CLOSE = Bank.close.call()


class Deployment(logging.Handler):
    """Starts and stops each node on its own, and collects what the nodes log."""

    def __init__(self, log):
        super().__init__(logging.WARNING)
        self.log = log
        self.servers = {}
        self.errors = []
        self.warnings = []
        self._running = {}

    def emit(self, record):
        lines = self.errors if record.levelno >= logging.ERROR else self.warnings
        lines.append(record.getMessage())

    def configure(self, **settings):
        self.log = self.log.with_cluster(**settings)

    async def start(self, node_ids, machine):
        for node_id in node_ids:
            must_stop = asyncio.Event()
            task = asyncio.create_task(self._serve(node_id, machine, must_stop))
            self._running[node_id] = task, must_stop
            await until(lambda task=task, node_id=node_id: task.done() or node_id in self.servers)
            if task.done():
                await self.stop(node_id)

    async def _serve(self, node_id, machine, must_stop):
        path = self.log.data_dir(node_id)
        async with serve_log(self.log.cluster, path, machine, jitter=lambda: 0.5) as server:
            self.servers[node_id] = server
            await must_stop.wait()

    async def stop(self, node_ids=None):
        for node_id in list(node_ids or self._running):
            task, must_stop = self._running.pop(node_id)
            self.servers.pop(node_id, None)
            must_stop.set()
            await task

    async def kill_all(self, node_ids=None):
        """Stop these or all nodes, and go back to their files as of this instant."""
        paths = [self.log.data_dir(node_id) for node_id in node_ids or self._running]
        copies = [shutil.copytree(path, path.with_suffix(".killed")) for path in paths]
        await self.stop(node_ids)
        for path, copy in zip(paths, copies, strict=True):
            shutil.rmtree(path)
            copy.rename(path)

    async def crash(self, node_id):
        """End a node at once. Unlike after `kill_all`, a leader has not handed over."""
        self.servers[node_id].world.fail(InterruptedError())
        with suppress(InterruptedError):
            await self.stop(node_id)

    async def restart(self, node_ids, machine):
        for node_id in node_ids:
            await self.stop(node_id)
            await self.start(node_id, machine)

    async def elect(self, node_id):
        await until(lambda: leader_of(self.servers))
        await until_all_follow(self.servers, leader_of(self.servers))
        async with self.log.client() as client:
            await client.transfer_leadership(node_id)
        await until_all_follow(self.servers, node_id)

    async def call(self, *calls):
        async with self.log.client() as client:
            for call in calls:
                await asyncio.gather(client.call(call), return_exceptions=call is CLOSE)

    async def acknowledge(self):
        async with self.log.client() as client:
            await client._request(AskToAcknowledge(0), timeout=10)

    async def settle(self):
        await asyncio.sleep(DETECTION_TIME)  # of virtual time

    def alarms(self):
        """Return the nodes whose metric is raised."""
        monitors = {name: server._monitor for name, server in sorted(self.servers.items())}
        return "".join(name for name, each in monitors.items() if each.has_findings)

    def balances(self, node_id):
        return dict(self.servers[node_id].replica.machine.cents)


@asynccontextmanager
async def deployment(root, node_ids, joining="", **settings):
    logger = logging.getLogger("paxos.runtime")
    with simulated(0, UNBROKEN), log_loopback(root, node_ids, joining) as log:
        nodes = Deployment(log.with_cluster(timing=Timing(0.2, 0.8), **settings))
        logger.addHandler(nodes)
        try:
            yield nodes
        finally:
            logger.removeHandler(nodes)
            await nodes.stop()


def without_room_for_copies():
    full = DiskError(Path("earlier-state"), "write failed (No space left on device)")
    return patch("paxos.runtime._recovery.earlier_state._copy", side_effect=full)
