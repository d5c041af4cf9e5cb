"""Hosts whose supervisor restarts each node that exits, and the commands of the operator."""

import asyncio
import logging
import shutil
from collections import defaultdict
from dataclasses import dataclass, field, replace
from functools import partial

from operations.deploys import messages
from operations.deploys.app import EARLIER_RELEASES, ENVIRONMENT, Environment, till_of
from operations.hosts import TIMEOUT, LogsByName, Node, Site
from operations.swarm.status import run_status
from paxos import PaxosError, Timing
from paxos.cli._divergence import _acknowledge
from paxos.runtime import LogClient, create_backup, serve_log
from paxos.runtime._recovery.repair import repair
from paxos.testing._virtual_network import current_host
from paxos.testing._virtual_threads import VirtualDiskThread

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
    """Why it has exited. This stays while the supervisor tries again, until it is ready."""

    restart: asyncio.Handle | None = None
    environment: Environment | None = None
    """That of its latest process."""

    def __str__(self):
        return self.name

    def untried_release(self, tried):
        """Return the last release that it has run, apart from these, or None."""
        # A node may have run entries with a release, even if it never became ready.
        releases = self.releases_started + self.releases_run
        untried = [it for it in releases if it not in tried and it not in EARLIER_RELEASES]
        return untried[-1] if untried else None

    @property
    def server(self):
        server = super().server
        return None if server is None or server.world.is_closed else server

    @property
    def is_ready(self):
        return self.server is not None and not self.server.not_ready_reason()

    @property
    def is_starting(self):
        """Whether it is running, but `serve_log` has not yet accepted its replay."""
        return self.is_running and self.process.server is None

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
        self.before_start = lambda node: None
        self.is_next_day = False
        self.has_killed = False
        self.unchecked_ranges = set()
        """The ranges of slots that nodes have reported as unchecked."""

        self.has_reported_overwritten_state = False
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
        for node in self.named(current_host().name):
            self._read(node, text)
        if record.levelno >= logging.ERROR and messages.is_alarm(text):
            self.alarms.append(text)
        elif record.levelno >= logging.ERROR and record.name == "asyncio":
            self.report(DeployError("an exception is unhandled", text))

    def _read(self, node, text):
        """Take note of a node's message, and check its wording."""
        if words := messages.automatic_repair_in(text):
            self.last_repair = f'"{words}" with the {node.release} code'
        if messages.reports_unchecked_replay(text):
            self.unchecked_ranges.add(messages.slots_in(text))
        if messages.reports_overwritten_state(text):
            self.has_reported_overwritten_state = True
        if node.release == "old" and messages.says_to_go_back(text):
            self.report(DeployError("a node with the old code is told to go back to it", text))
        self._check_length(text)

    def _check_length(self, text):
        if messages.is_too_long(text):
            self.report(DeployError("a message is too long", text))

    def named(self, names):
        return [node for node in self.nodes if node.name in list(names)]

    @property
    def running(self):
        return [node for node in self.nodes if node.server]

    # Processes.

    def launch(self, node, release, **settings):
        self.note(f"  start {node} with the {release} code {settings or ''}")
        node.release = release
        node.releases_started.append(release)
        node.refusal = ""
        self.start(node, replace(self.cluster, **settings))

    def _has_changed(self, release):
        """The date changes on all hosts at once, and for good. A file is part of a release."""
        return self.is_next_day if self.plan.cause == "date" else release == "edited"

    async def _serve(self, node, path, settings, process):
        node.environment = Environment(partial(self._has_changed, node.release))
        ENVIRONMENT.set(node.environment)
        self.before_start(node)
        till = till_of(self.plan, node.release)
        options = {"worker": VirtualDiskThread, "jitter": self._rng.random, "clock": self.unix_time}
        try:
            async with serve_log(settings, path, till, node_id=node.name, **options) as server:
                process.server = server
                await process.must_stop.wait()
        except PaxosError as error:
            if not process.host.is_up:
                return
            self.note(f"    {node} exits: {error}")
            node.refusal = str(error)
            self.refusals.append(node.refusal)
            self._read(node, node.refusal)
            if self._is_inevitable(node):
                self._has_inevitable_refusal = True
            node.restart = self.network.loop.call_later(RESTART_SECONDS, self.start, node, settings)

    @property
    def avoidable_refusals(self):
        """A node names only its first crash without a result, although a later one may block it."""
        if not self._has_inevitable_refusal:
            return self.refusals
        return [text for text in self.refusals if messages.slot_of_unrecorded_crash(text) is None]

    def _is_inevitable(self, node):
        """Whether a call crashes that the earlier code has not run, and will not: see `traces.py`.

        The disks would be the same if the leader had answered it with a success.
        """
        if not self.has_killed:
            return False
        slot = messages.slot_of_unrecorded_crash(node.refusal)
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
                self.has_killed = True
                self.kill(node)
            elif process.server is None:
                process.task.cancel()  # as a signal does during the start
            else:
                process.must_stop.set()
            await asyncio.wait([process.task])
        if node.restart:
            node.restart.cancel()

    async def end_all(self, nodes, way="stop"):
        await asyncio.gather(*(self.end(node, way) for node in nodes))

    async def restart(self, nodes, release, way="stop"):
        await self.end_all(nodes, way)
        for node in nodes:
            self.launch(node, release)

    def lose_database(self, node):
        self.note(f"  {node} loses its database")
        shutil.rmtree(node.path / "database")
        node.path = self.copy_of(node.path)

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
            if not node.is_ready:
                continue
            node.refusal = ""
            if node.releases_run[-1:] != [node.release]:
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

    async def status(self, *, compare=False):
        report = await run_status(self, self.cluster, compare=compare)
        for text in [*messages.problems_in(report.error), *report.lines]:
            self._check_length(text)
        return report

    async def make_leader(self, node):
        if not node.server.leads:
            async with LogClient(self.cluster) as client:
                transfer = partial(client.transfer_leadership, node.name)
                await self.insist(f"paxos transfer {node}", transfer)
        assert await self.happens(lambda: node.server.leads, START_SECONDS), f"{node} does not lead"

    async def take_snapshot(self, node):
        backup = partial(create_backup, self.cluster, self.new_path(), node_id=node.name)
        await self.insist(f"paxos backup --node {node}", partial(backup, timeout=TIMEOUT))

    async def acknowledge(self):
        await self.insist("paxos acknowledge", partial(_acknowledge, self.cluster, TIMEOUT))

    async def repair(self, node, source):
        """Stop a node, repair it, and start it with the code of the source."""
        await self.end(node)
        command = partial(repair, self.cluster, node.path, source.name, TIMEOUT)
        await self.insist(f"paxos repair {node} --from {source}", command)
        self.launch(node, source.release)
        await self.until_decided([node])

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
