"""Hosts whose supervisor restarts each node that exits, and the commands of the operator."""

import asyncio
import logging
from argparse import Namespace
from collections import defaultdict
from dataclasses import dataclass, field
from unittest.mock import patch

from operations.deploys.app import till_of
from operations.deploys.messages import (
    automatic_repair_in,
    is_alarm,
    reports_unchecked_replay,
    slot_of_unrecorded_crash,
)
from operations.hosts import TIMEOUT, LogsByName, Node, Site
from operations.swarm import threads
from paxos import PaxosError, Timing
from paxos.cli._status import command as status_command
from paxos.cli.output import Output
from paxos.runtime import serve_log
from paxos.testing.virtual_network import current_host
from paxos.testing.virtual_threads import VirtualDiskThread

CLUSTER = "till"

RESTART_SECONDS = 3.0
"""How long the supervisor waits after an exit."""

START_SECONDS = 15.0
"""With a quorum, a node has come up or exited after this time."""

POLL_SECONDS = 0.25


class DeployError(AssertionError):
    """A failed run. Runs that fail for the same reason have the same `kind`."""

    def __init__(self, kind, details):
        super().__init__(kind, details)
        self.kind = kind

    def __str__(self):
        return ": ".join(self.args)


@dataclass(eq=False)
class TillNode(Node):
    release: str = "old"
    releases_started: list = field(default_factory=list)
    releases_run: list = field(default_factory=list)
    """The releases with which it has been ready, from the earliest."""

    refusal: str = ""
    """Why it has exited. This stays while the supervisor tries again, until a start succeeds."""

    restart: asyncio.Handle | None = None

    def __str__(self):
        return self.name

    @property
    def server(self):
        server = super().server
        return None if server is None or server.world.is_closed else server

    @property
    def is_ready(self):
        return self.server is not None and not self.server.not_ready_reason()

    @property
    def sales(self):
        """What a stale read would return. Looking makes the node neither commit nor sample."""
        return dict(self.server.machine.sales())


class TillSite(Site):
    def __init__(self, root, rng, tasks, plan):
        super().__init__(root, rng, tasks, LogsByName())
        self.plan = plan
        self.history = []
        self.refusals = []
        self.alarms = []
        self._has_inevitable_refusal = False
        self._applied_by = defaultdict(int)
        """For each release, how many slots a process with it had applied when it ended."""

        self.before_end = lambda node, way: None
        self.has_reported_unchecked_replay = False
        self.last_repair = "no node has reported a repair"
        self.disks.before_sync = lambda: None
        # Heartbeats would otherwise be most of the work.
        self._timing = Timing(0.4, 1.0, seed=rng.getrandbits(32))
        self._snapshot_entries = 10_000
        for port, name in enumerate(plan.names, start=1):
            self.nodes.append(TillNode(name, port, self.new_path()))
        self.cluster = self.settings(CLUSTER, self.nodes)

    def note(self, text):
        self.history.append(f"{self.now():7.3f} {text}")

    def on_log(self, record):
        if not current_host().is_up:
            return
        text = record.getMessage()
        if record.exc_info:
            text += f": {record.exc_info[1]!r}"
        self.note(f"      [{current_host().name}] {record.levelname} {text}")
        if words := automatic_repair_in(text):
            (node,) = self.named(current_host().name)
            self.last_repair = f'"{words}" with the {node.release} code'
        if reports_unchecked_replay(text):
            self.has_reported_unchecked_replay = True
        if record.levelno >= logging.ERROR and is_alarm(text):
            self.alarms.append(text)
        elif record.levelno >= logging.ERROR and record.name == "asyncio":
            self.report(DeployError("an exception is unhandled", text))

    def named(self, names):
        return [node for node in self.nodes if node.name in names]

    # Processes.

    def launch(self, node, release):
        self.note(f"  start {node} with the {release} code")
        node.release = release
        node.releases_started.append(release)
        node.refusal = ""
        self.start(node, self.cluster)

    async def _serve(self, node, path, settings, process):
        till = till_of(self.plan.state, self.plan.edit, node.release)
        options = {"worker": VirtualDiskThread, "jitter": self._rng.random, "clock": self.unix_time}
        try:
            async with serve_log(settings, path, till, node_id=node.name, **options) as server:
                process.server = server
                node.refusal = ""
                await process.must_stop.wait()
        except PaxosError as error:
            if not process.host.is_up:
                return
            self.note(f"    {node} exits: {error}")
            node.refusal = str(error)
            self.refusals.append(node.refusal)
            if self._is_inevitable(node):
                self._has_inevitable_refusal = True
            node.restart = self.network.loop.call_later(RESTART_SECONDS, self.start, node, settings)

    @property
    def avoidable_refusals(self):
        """A node names only its first crash without a result, although a later one may block it."""
        if not self._has_inevitable_refusal:
            return self.refusals
        return [text for text in self.refusals if slot_of_unrecorded_crash(text) is None]

    def _is_inevitable(self, node):
        """Whether a call crashes that the earlier code has not run, and will not: see `traces.py`.

        The disks would be the same if the leader had answered it with a success.
        """
        slot = slot_of_unrecorded_crash(node.refusal)
        earlier = node.releases_run[-1]
        is_running = any(other.server and other.release == earlier for other in self.nodes)
        return slot is not None and slot >= self._applied_by[earlier] and not is_running

    async def end(self, node, way="stop"):
        """End a node's process, and keep the supervisor from restarting it."""
        self._observe_readiness()
        if node.is_running:
            self.note(f"  {way} {node}")
            self.before_end(node, way)
            if node.server:
                applied_below = node.server.replica.applied_below
                self._applied_by[node.release] = max(self._applied_by[node.release], applied_below)
            process = node.process
            if way == "kill":
                self.kill(node)
            elif process.server is None:
                process.task.cancel()  # as a signal does during the start
            else:
                process.must_stop.set()
            await asyncio.wait([process.task])
        if node.restart:
            node.restart.cancel()

    async def restart(self, nodes, release, way="stop"):
        await asyncio.gather(*(self.end(node, way) for node in nodes))
        for node in nodes:
            self.launch(node, release)

    def switch_off(self):
        for node in self.nodes:
            if node.restart:
                node.restart.cancel()
            if node.is_running:
                self.network.switch_off(node.process.host)
                node.process.task.cancel()

    # Waiting.

    def _observe_readiness(self):
        for node in self.nodes:
            if node.is_ready and node.releases_run[-1:] != [node.release]:
                node.releases_run.append(node.release)

    async def happens(self, condition, seconds):
        """Return whether a condition becomes true in time."""
        deadline = self.now() + seconds
        while True:
            self.check()
            self._observe_readiness()
            if condition() or self.now() >= deadline:
                return bool(condition())
            await asyncio.sleep(POLL_SECONDS)

    def has_caught_up(self, node):
        """Whether a node is ready, and has applied all that any running node has."""
        if not node.is_ready:
            return False
        applied = [other.server.replica.applied_below for other in self.nodes if other.server]
        return node.server.replica.applied_below == max(applied)

    async def until_decided(self, nodes):
        """Wait until each node serves or has exited. Without a quorum, some do neither."""

        def are_decided():
            return all(node.refusal or self.has_caught_up(node) for node in nodes)

        await self.happens(are_decided, START_SECONDS)

    # Commands.

    async def status_error(self):
        """Run `paxos status`, and return its error. That is empty if it succeeds."""

        def run_on_this_loop(coroutine):
            return threads.run_coroutine_threadsafe(coroutine).result()

        options = Namespace(watch=None, node=None)
        output = Output(quiet=True)
        with (
            patch.object(asyncio, "run", run_on_this_loop),
            patch.object(status_command, "cluster_of", lambda _: self.cluster),
            patch.object(status_command, "with_node_ids", lambda cluster: cluster),
        ):
            _, result = await threads.to_thread(status_command.status, options, output)
        error = result.get("error", "")
        self.note(f"  paxos status: {error or 'OK'}")
        return error

    async def insist(self, name, command):
        """Run a command again until it succeeds, as after an election."""
        self.note(f"  {name}")
        deadline = self.now() + TIMEOUT
        while True:
            try:
                return await command()
            except PaxosError as error:
                self.note(f"    {error!r}")
                if self.now() > deadline:
                    raise DeployError("a command fails", f"{name}: {error}") from error
            await asyncio.sleep(2)
