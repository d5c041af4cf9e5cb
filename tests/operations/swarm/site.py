"""Hosts that each run a release of the application, and whose logs the operator reads."""

import logging
import re
import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import cache, partial
from math import inf
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from operations.hosts import LogsByName, MessageSite, Node, Site
from operations.swarm import messages
from operations.swarm.app import ENVIRONMENT, Environment, shop_of
from operations.swarm.code_jobs import CodeJobs
from operations.swarm.kernel import Resources
from operations.swarm.ledger import state_of
from operations.swarm.libraries import older_library_of
from paxos import PaxosError, Timing
from paxos.log.reads import Lease
from paxos.objects import ticking, with_objects
from paxos.runtime import serve_log
from paxos.runtime._sockets import dial
from paxos.state_machine._once.recorded import recorded_of
from paxos.testing._virtual_network import HOST, current_host

HEARTBEAT = 0.4
ELECTION_TIMEOUT = 1.0
"""Both are long, because heartbeats would otherwise be most of a seed's work."""

ALARM = "diverged|outvot|does not serve"
"""Matches the errors that nodes log about a difference."""

REPORT_SECONDS = 2.0
"""A node's peers have heard of its results this long after it has applied an entry."""

NEEDS_OBJECTS = frozenset({"objects", "timers", "jobs", "idioms"})

_with_objects = cache(with_objects)


def machine_of(release):
    shop = shop_of(release)
    return _with_objects(shop) if release & NEEDS_OBJECTS else shop


@dataclass(eq=False)
class ShopNode(Node):
    release: frozenset = frozenset()
    is_older: bool = False
    """Whether its host has the earlier release of the library installed."""

    environment: Environment = field(default_factory=Environment)
    clock_offset: float = 0.0
    resources: Resources = field(default_factory=Resources)
    messages: list = field(default_factory=list)
    """What its latest process has logged."""

    may_refuse: bool = False
    """Whether the operator has done something for which it may refuse to run."""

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
    def refusal(self):
        return self.process.refusal if self.process else ""

    @property
    def has_alarm(self):
        return self.server is not None and self.server._monitor.has_findings

    @property
    def shop(self):
        return getattr(self.server.machine, "own", self.server.machine)

    @property
    def runs_once(self):
        """Whether its state is a tree, which records may change."""
        recorded = self.server and recorded_of(self.server.machine)
        return bool(recorded and recorded.is_sealed)

    @property
    def state(self):
        return state_of(self.server.machine)

    def has_logged(self, pattern):
        return any(re.search(pattern, message) for message in self.messages)


class Library(NamedTuple):
    """What a node's process takes from the release that is installed on its host."""

    serve: Callable
    machine: type
    ticking: Callable
    error: type


@dataclass
class Acknowledgment:
    """A node records that an entry is chosen only with its next vote.

    So a crash soon after an acknowledgment brings the alarm back, until a leader tells the node.
    """

    slot: int
    forgetful: set = field(default_factory=set)
    """The nodes that have crashed since, and have not applied the entry again."""

    reported_at: float = -inf
    """When the last of the others has told its peers that it has."""


class LogsOfAnyRelease(LogsByName):
    def __init__(self):
        super().__init__()
        self.entries = {}

    def record(self, node, slot, entry):
        if not node.is_older:
            self.entries[node.settings.name, slot] = entry
        super().record(node, slot, repr(entry))  # each release has its own classes


class ShopSite(Site):
    def __init__(self, root, rng, tasks, switches):
        super().__init__(root, rng, tasks, LogsOfAnyRelease())
        self.older = older_library_of(switches)
        self.history = []
        self.expected_errors = []
        self.acknowledgment = None
        self.first_runs = {}
        self.code = CodeJobs(rng, switches)
        self.object_bytes = 1 << 30
        self._switches = switches
        self._timing = Timing(HEARTBEAT, ELECTION_TIMEOUT, seed=rng.getrandbits(32))
        self._snapshot_entries = 10_000
        if "frequent_snapshots" in switches:
            self._snapshot_entries = rng.choice([6, 9, 14])
        if "host_names" in switches:
            self.host_name = "localhost"
        self.lookup_seconds = 0.001
        if "slow_disks" in switches:
            self.slow_down_disks()

    def note(self, text):
        self.history.append(f"{self.now():7.3f} {text}")

    def new_node(self, name, port):
        node = ShopNode(name, port, self.new_path())
        if "clock_skew" in self._switches:
            node.clock_offset = self._rng.uniform(-2, 2)
        self.nodes.append(node)
        return node

    def settings(self, cluster_name, nodes, joining=()):
        return replace(
            super().settings(cluster_name, nodes, joining),
            value_bytes=2048,
            object_bytes=self.object_bytes,
            stop_serving_if_diverged="stop_serving" in self._switches,
            lease=Lease(0.5, 0.01) if "read_lease" in self._switches else None,
        )

    @contextmanager
    def resolving_names(self):
        """Let each DNS lookup take `lookup_seconds` of virtual time, instead of a thread."""
        unfinished = ExitStack()

        def start(target, args):
            timer = self.network.loop.call_later(self.lookup_seconds, target, *args)
            unfinished.callback(timer.cancel)

        def new_thread(target, args, **_options):
            return SimpleNamespace(start=partial(start, target, args))

        def resolve(_name, port, **_options):
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (HOST, port))]

        threading = SimpleNamespace(Thread=new_thread)
        with (
            unfinished,
            patch.object(socket, "getaddrinfo", resolve),
            patch.multiple(dial, threading=threading, _lookups={}, _answers=OrderedDict()),
        ):
            yield

    def current_node(self):
        """Return the node whose process is running this code, or None."""
        host = current_host()
        return next((it for it in self.nodes if it.process and it.process.host is host), None)

    def on_log(self, record):
        if not current_host().is_up:
            return
        text = record.getMessage()
        if record.exc_info:
            text += f": {record.exc_info[1]!r}"
        self.note(f"      [{current_host().name}] {record.levelname} {text}")
        if node := self.current_node():
            node.messages.append(text)
            self._check_wording(node, text)
        if record.levelno >= logging.ERROR and not self._is_expected(text):
            self.report(AssertionError(f"false alarm: {text}"))

    def _check_wording(self, node, text):
        if node.is_older:
            return
        if messages.is_too_long(text):
            self.report(AssertionError(f"long message: {text}"))

    def _is_expected(self, error):
        if any(re.search(pattern, error) for pattern in self.expected_errors):
            return True
        last = self.acknowledgment
        if last is None or not re.search(ALARM, error):
            return False
        return bool(last.forgetful) or self.now() < last.reported_at

    def _switch_off(self, node, copy):
        last = self.acknowledgment
        # The node may not have saved its vote for the last entry.
        if last is not None and not self.logs.has_chosen(node.settings.name, last.slot + 2):
            last.forgetful.add(node)
        super()._switch_off(node, copy)

    def _observe(self, node, process, event):
        super()._observe(node, process, event)
        last = self.acknowledgment
        if last is None or node not in last.forgetful or node.server is not process.server:
            return
        if node.server.node.log.chosen_below > last.slot:
            last.forgetful.remove(node)
            last.reported_at = self.now() + REPORT_SECONDS

    def _check_new_log(self, node):
        """Leave this slow check to the sequences."""

    def start(self, node, settings):
        node.environment = Environment(node.environment.surcharge, self.first_runs)
        node.messages = []
        super().start(node, settings)

    def _library_of(self, node, settings):
        if not node.is_older:
            serve = partial(serve_log, settings, worker=self._draw_worker())
            return Library(serve, machine_of(node.release), ticking, PaxosError)
        module = self.older.module
        worker = module("testing.virtual_threads").VirtualDiskThread
        older_settings = self.older.settings_like(settings)
        serve = partial(module("runtime").serve_log, older_settings, worker=worker)
        machine = self.older.shop_of(node.release)
        if node.release & NEEDS_OBJECTS:
            machine = module("objects").with_objects(machine)
        return Library(serve, machine, module("objects").ticking, module("errors").PaxosError)

    async def _serve(self, node, path, settings, process):
        ENVIRONMENT.set(node.environment)
        library = self._library_of(node, settings)
        serving = library.serve(
            path,
            library.machine,
            node_id=node.name,
            jitter=self._rng.random,
            clock=lambda: self.unix_time() + node.clock_offset,
        )
        helper = library.ticking if node.release & NEEDS_OBJECTS else nullcontext
        try:
            async with serving as server, helper(server):
                process.server = server
                server.watch(partial(self._observe, node, process))
                await process.must_stop.wait()
        except library.error as error:
            if not process.host.is_up:
                return
            process.refusal = f"{type(error).__name__}: {error}"
            self.note(f"    {node} exits with {process.refusal}")
            self._check_wording(node, str(error))
            if not node.may_refuse:
                self.report(AssertionError(f"outage: {node} exits with {process.refusal}"))


class ShopMessageSite(ShopSite, MessageSite):
    """The same, on a faulty `MessageNetwork`."""
