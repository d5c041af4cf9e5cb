"""The hosts of a simulated site: real servers and data directories, in virtual time."""

import asyncio
import errno
import gc
import os
import random
import secrets
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from pathlib import Path
from unittest.mock import patch

from operations.disks import DISKS, Disks, QuickDiskThread, slow_disk_thread
from paxos import Quorums, Timing
from paxos._engine.cluster.bootstrap import Bootstrapper
from paxos._engine.cluster.identity import new_origin
from paxos._engine.pacing.budget import stopped_clock
from paxos._engine.peers.cluster_guard import ClusterGuard
from paxos._engine.peers.gate import PeerGate
from paxos.durable.errors import StorageError
from paxos.durable.store import STATE_FILE
from paxos.errors import MisuseError
from paxos.log.entries import Change
from paxos.log.events import EntryChosen
from paxos.log.messages import Decisions, Learn
from paxos.messages import Envelope
from paxos.proof.rules.mutants import log_node_without
from paxos.proof.sim import disk_state
from paxos.runtime import Address, Cluster, LogServer, serve_log
from paxos.runtime._backup import scratch
from paxos.runtime._bootstrap import first_start, from_backup
from paxos.runtime._capacity import process_memory
from paxos.runtime._config.address import NodeName
from paxos.runtime._data_dir import create
from paxos.runtime._data_dir.binding import BindingFile
from paxos.runtime._data_dir.inspect import inspect_log
from paxos.runtime._message_network import network as message_network
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._recovery import recover
from paxos.runtime._server import log_server
from paxos.sqlite._disk import files as sqlite_files
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine._classes.key_values import KeyValues
from paxos.store import create_log_store
from paxos.store._archive import Archive
from paxos.testing._virtual_network import HOST, Host, current_host, on
from paxos.testing._virtual_threads import VirtualDiskThread
from runtime.faulty_network import FaultyBroker

TIMEOUT = 20.0
"""Seconds of virtual time within which every action must complete."""

WINDOW = 3
"""How many slots after it is chosen a membership change takes effect."""

OBJECT_BYTES = 16 << 10
"""The memory limit of the objects, on a site that has them."""

DISK_DELAYS = (0.0, 0.005, 0.03)
"""The most that a disk task is delayed, in seconds. Each site of a sequence draws one."""

WRITES_ORIGIN = ContextVar("WRITES_ORIGIN", default=True)


class SmallCluster(Cluster):
    """With short pages, a node that catches up stops at each past set of members."""

    @property
    def log_limits(self):
        return replace(super().log_limits, window=WINDOW, page=4)


@contextmanager
def simulated(seed, breakage, *, segment_bytes=32 << 10, kept_entries=2):
    """Seed all random sources, simulate the disks, and substitute the classes of a mutant."""
    rng = random.Random(f"{seed} system")
    names = random.Random(f"{seed} names")  # a power cut visits files in the order of their names
    disks = Disks()
    small_store = partial(create_log_store, segment_bytes=segment_bytes, manifest_bytes=4096)
    recover_node = LogServer._recover_node
    replacements = [
        (secrets, "token_hex", lambda size: rng.randbytes(size).hex()),
        (scratch, "token_hex", lambda size: names.randbytes(size).hex()),
        (sqlite_files, "token_hex", lambda size: names.randbytes(size).hex()),
        (secrets, "randbits", rng.getrandbits),
        (random, "SystemRandom", lambda: rng),
        (message_network, "SystemRandom", lambda: rng),
        (log_server, "running_clock", lambda: stopped_clock),
        (
            log_server,
            "new_origin",
            lambda *args: new_origin(*args) if WRITES_ORIGIN.get() else None,
        ),
        (os, "fsync", disks.sync),
        (os, "fdatasync", disks.sync),
        (process_memory, "_read", lambda _: ""),  # the real host must not affect a run
        (gc, "collect", lambda: 0),
        (recover, "warnings_of", lambda _: ()),  # it parses the machine's source at each start
        (create, "create_log_store", small_store),
        (first_start, "create_log_store", small_store),
        (from_backup, "create_log_store", small_store),
        (first_start, "MANIFEST_BYTES", 4096),
        (recover, "Archive", partial(Archive, kept=kept_entries)),
        (log_server, "PeerGate", breakage.part(PeerGate)),
        (log_server, "ClusterGuard", breakage.part(ClusterGuard)),
        (first_start, "Bootstrapper", breakage.part(Bootstrapper)),
        (LogServer, "_recover_node", lambda *args: log_node_without(breakage, recover_node(*args))),
    ]
    with ExitStack() as stack:
        stack.callback(disks.close)
        stack.callback(DISKS.reset, DISKS.set(disks))
        for target, name, value in replacements:
            stack.enter_context(patch.object(target, name, value, create=True))
        yield


@dataclass(eq=False)
class Process:
    """One start of a node."""

    host: Host
    must_stop: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task | None = None
    server: LogServer | None = None
    refusal: str = ""
    was_removed: bool = False
    was_leading: bool = False
    """Whether it led at its latest event."""

    has_broken_disk: bool = False
    """If true, each sync fails with an I/O error."""


@dataclass(eq=False)
class Node:
    """A data directory, with the settings and the process of its latest start."""

    name: str
    port: int
    path: Path
    settings: Cluster | None = None
    process: Process | None = None
    incarnation: str = ""
    admitted: set = field(default_factory=set)
    """The incarnations of all peers whose connections it has accepted."""

    disturbed_until: float = -1.0
    """When it was last killed, starting or cut off."""

    stops_once_removed: bool = True
    """`paxos node` does, but an application that embeds a node need not."""

    sessions: SessionLimits = DEFAULT_LIMITS

    writes_origin: bool = True
    """If false, the cluster's ID comes from its name, as in a cluster from before 0.4.0."""

    def __str__(self):
        return f"{self.name}={HOST}:{self.port}"

    @property
    def is_running(self):
        return self.process is not None and not self.process.task.done()

    @property
    def server(self):
        server = self.process.server if self.is_running else None
        if server and self.process.has_broken_disk and server.world.is_closed:
            return None
        return server


class LogsByName:
    """Checks that each cluster name stands for one log."""

    def __init__(self):
        self._chosen = {}
        self._initial_ids = {}

    def record(self, node, slot, entry):
        name = node.settings.name
        if node.server and name not in self._initial_ids:
            initial = node.server.node.log.configurations.at(slot)  # the settings may be wrong
            self._initial_ids[name] = {member.node_id for member in initial.members}
        chosen = self._chosen.setdefault((name, slot), entry)
        assert chosen == entry, f"split brain: two entries in slot {slot} of {name}"

    def has_chosen(self, cluster_name, slot):
        return (cluster_name, slot) in self._chosen

    def slots(self, cluster_name):
        return [slot for name, slot in self._chosen if name == cluster_name]

    def changes(self, cluster_name):
        """Return the slot and the new member IDs of each entry that adds or removes a member."""
        changes = []
        for (name, slot), entry in sorted(self._chosen.items()):
            if name == cluster_name and isinstance(entry, Change):
                member_ids = {member.node_id for member in entry.configuration.members}
                previous_ids = changes[-1][1] if changes else self._initial_ids[name]
                if member_ids != previous_ids:
                    changes.append((slot, member_ids))
        return changes


class Site:
    """Starts and kills nodes, and passes each entry that one of them learns to `logs`."""

    def __init__(self, root, rng, tasks, logs):
        self.logs = logs
        self.disks = DISKS.get()
        self.disk_delay = 0.0
        self.share_of_quick_disks = 0.0
        self.on_new_leader = lambda _node: None
        self.host_name = HOST
        self.make = KeyValues
        self.network = asyncio.get_running_loop().network
        self.network.rng = rng
        self.now = self.network.loop.time
        self.nodes = []
        self._volumes = (root / str(number) for number in count())
        self._rng = rng
        self._tasks = tasks
        self._timing = Timing(0.1, 0.4, seed=rng.getrandbits(32))
        self._snapshot_entries = rng.choice([10, 25, 10_000])
        self._violations = []
        self._on_sync = {}
        self.disks.before_sync = self._before_sync

    def _before_sync(self):
        host = current_host()
        for node in self.nodes:
            if node.process is None or node.process.host is not host:
                continue
            if node.process.has_broken_disk:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            if not node.incarnation:
                self._check_new_log(node)
        if on_sync := self._on_sync.get(host):
            on_sync()

    def _check_new_log(self, node):
        """Check that a power cut during a first start leaves either no log, or a whole one."""
        if not (node.path / STATE_FILE).exists():
            return
        volume = next(self._volumes)
        survivor = disk_state.Drawn(random.Random(volume.name))
        self.disks.write_after_power_cut(node.path.parent, volume, survivor)
        inspection = inspect_log(volume / node.path.name)
        if inspection is not None and inspection.problem:
            self.report(AssertionError(f"a power cut would damage {node}: {inspection.problem}"))

    def _check_binding(self, node, server):
        """Check that no power cut can make a joining node forget which cluster it has picked."""
        if server._guard.binding is None or node.server is not server:
            return
        volume = next(self._volumes)
        self.disks.copy_after_power_cut(node.path.parent, volume, disk_state.old)
        saved = BindingFile(volume / node.path.name, None).read(server.identity)
        self.disks.forget(volume)
        if saved is None:
            self.report(AssertionError(f"{node} admits a peer before its binding is durable"))

    def slow_down_disks(self):
        """Pick a random disk speed. Some disks are so fast that a node saves synchronously."""
        self.disk_delay = self._rng.choice(DISK_DELAYS)
        self.share_of_quick_disks = 0.2 if self.disk_delay else 0.8

    def unix_time(self):
        """Return a plausible date. A cluster that is restored in 1970 gets no random ID."""
        return 1_800_000_000 + self.now()

    def new_path(self):
        """Return a path on a volume of its own, so that no other sync makes its entry durable."""
        volume = next(self._volumes)
        volume.mkdir()
        return volume / "data"

    def new_node(self, name, port):
        self.nodes.append(Node(name, port, self.new_path()))
        return self.nodes[-1]

    def address_of(self, node):
        return f"{self.host_name}:{node.port}"

    def argument_for(self, node):
        """Return how `paxos members` names a node."""
        return f"{node.name}={self.address_of(node)}"

    def _on_host(self, settings, _host):
        return settings

    def settings(self, cluster_name, nodes, joining=()):
        addresses = {node.name: Address(self.host_name, node.port) for node in nodes}
        return SmallCluster(
            cluster_name,
            dict(sorted(addresses.items())),
            Quorums.majority(sorted(addresses.keys() - set(joining))),
            timing=self._timing,
            is_log=True,
            joining=frozenset(joining),
            snapshot_entries=self._snapshot_entries,
            object_bytes=OBJECT_BYTES,
        )

    def start(self, node, settings):
        node.settings = settings
        node.process = Process(Host(node.name))
        with on(node.process.host):
            own_settings = self._on_host(settings, node.process.host)
            serving = self._serve(node, node.path, own_settings, node.process)
            node.process.task = self._tasks.create_task(serving)

    def _draw_worker(self):
        if self.share_of_quick_disks and self._rng.random() < self.share_of_quick_disks:
            return QuickDiskThread
        if self.disk_delay:
            return slow_disk_thread(self._rng, self.disk_delay)
        return VirtualDiskThread

    async def _serve(self, node, path, settings, process):
        """Run a node as `paxos node` does: until it is stopped or removed."""
        options = {"worker": self._draw_worker(), "jitter": self._rng.random, "clock": self.now}
        options["sessions"] = node.sessions
        name = node.name
        WRITES_ORIGIN.set(node.writes_origin)
        try:
            async with serve_log(settings, path, self.make, node_id=name, **options) as server:
                process.server = server
                node.incarnation = server.identity.incarnation
                self._observe_admissions(node, server)
                self._observe_messages(node, server._peer_gate)
                self._forbid_alarms(node, server)
                node.disturbed_until = max(node.disturbed_until, self.now())
                server.watch(partial(self._observe, node, process))
                removal = asyncio.create_task(self._stop_once_removed(node, process))
                try:
                    await process.must_stop.wait()
                finally:
                    removal.cancel()
        except MisuseError as error:
            process.refusal = str(error)
        except StorageError:
            if not process.has_broken_disk:
                raise

    async def _stop_once_removed(self, node, process):
        try:
            await process.server.removed()
        except StorageError:
            return  # `_serve` gets it too
        process.was_removed = True
        if node.stops_once_removed:
            process.must_stop.set()

    def _forbid_alarms(self, node, server):
        """The state machine is deterministic and never edited, so any divergence is a failure."""

        def alarm(text):
            self.report(AssertionError(f"{node} raises an alarm: {text}"))

        server._monitor_driver.error = alarm
        if server._monitor.has_findings:
            alarm(server._monitor.replay.difference)

    def _observe_admissions(self, node, server):
        gate = server._peer_gate
        admit = gate.admit

        def observed(peer):
            connected = admit(peer)
            if not node.admitted:
                with on(Host("checker")):  # its syncs are not the node's
                    self._check_binding(node, server)
            node.admitted.add(peer.incarnation)
            if gate.succession.is_replaced:
                self.report(AssertionError(f"{node} takes the messages of its successor"))
            return connected

        gate.admit = observed

    def _observe_messages(self, node, gate):
        """Check that a directory passes for another one only to tell what is chosen."""
        inputs = gate.inputs

        def observed(peer, messages):
            passed = inputs(peer, messages)
            for envelope in passed:
                if not isinstance(envelope, Envelope):
                    continue
                is_own = envelope.sender.incarnation == peer.incarnation
                if not (is_own or isinstance(envelope.message, Decisions | Learn)):
                    self.report(AssertionError(f"{node} mistakes the sender of {envelope}"))
            return passed

        gate.inputs = observed

    def _observe(self, node, process, event):
        if node.server is process.server:
            if process.server.leads and not process.was_leading:
                self.on_new_leader(node)
            process.was_leading = process.server.leads
        # The swarm also runs an earlier release, which has its own classes.
        if type(event).__name__ == EntryChosen.__name__ and process.host.is_up:
            try:
                self.logs.record(node, event.slot, event.proposal.value)
            except AssertionError as violation:  # the server would only log it
                self.report(violation)

    def report(self, error):
        """Let the next `check` raise this error, unless another came first."""
        self._violations.append(error)

    def check(self):
        if self._violations:
            raise self._violations[0]

    def copy_of(self, path):
        """Return a copy of a file or directory at this instant."""
        volume = next(self._volumes)
        self.disks.copy(path.parent, volume)
        return volume / path.name

    def after_power_cut(self, path):
        """Return a copy of a file or directory, without some or all of its unsynced data."""
        volume = next(self._volumes)
        survivor = self._rng.choice([disk_state.old, disk_state.Drawn(self._rng)])
        self.disks.copy_after_power_cut(path.parent, volume, survivor)
        return volume / path.name

    def kill(self, node):
        """End a process. The node continues with a copy of its files at this instant."""
        if node.is_running:
            self._switch_off(node, self.copy_of(node.path))

    def cut_power(self, node):
        """Like `kill`, but unsynced data may be lost, even that of an earlier process."""
        self._switch_off(node, self.after_power_cut(node.path))

    def crash(self, node):
        self._rng.choice([self.kill, self.cut_power])(node)

    def _switch_off(self, node, copy):
        if node.is_running:
            self.network.switch_off(node.process.host)
            node.process.task.cancel()
            node.process = None
        self.disks.forget(node.path.parent)
        node.path = copy
        node.disturbed_until = self.now()

    async def crash_before_sync(self, node, nth, timeout):
        """Crash a node in the middle of a disk task: before its nth sync, or at the timeout."""
        process = node.process
        has_crashed = asyncio.Event()
        syncs = count(1)

        def on_sync():
            if next(syncs) == nth and node.process is process:
                self.crash(node)
                has_crashed.set()

        self._on_sync[process.host] = on_sync
        with suppress(TimeoutError):
            await asyncio.wait_for(has_crashed.wait(), timeout)
        del self._on_sync[process.host]
        if node.process is process:
            self.crash(node)

    def interrupt(self, node, nth, command):
        """Run a command on a node's directory, and cut the power before its nth sync, or after it.

        Return whether that has interrupted the command.
        """
        survivors = []
        syncs = count(1)

        def on_sync():
            if next(syncs) == nth:
                survivors.append(self.after_power_cut(node.path))

        with patch.dict(self._on_sync, {current_host(): on_sync}):
            command()
        self._switch_off(node, survivors[0] if survivors else self.after_power_cut(node.path))
        return bool(survivors)

    @contextmanager
    def without_route_to(self, nodes):
        """Run the block on a host that cannot reach these nodes."""
        cuts = [frozenset({"laptop", node.name}) for node in nodes]
        self.network.cuts.update(cuts)
        try:
            with on(Host("laptop")):
                yield
        finally:
            self.network.heal(cuts)

    async def isolate(self, node, seconds):
        cut = frozenset({node.name})
        node.disturbed_until = self.now() + seconds
        self.network.cuts.add(cut)
        await asyncio.sleep(seconds)
        self.network.heal([cut])

    async def stop(self, node):
        if node.server is None:
            self.kill(node)
        else:
            node.process.must_stop.set()
            await asyncio.wait([node.process.task])

    async def until(self, condition, what, interval=0.02):
        deadline = self.now() + TIMEOUT
        while not condition():
            self.check()
            assert self.now() < deadline, f"stuck: waiting until {what}"
            await asyncio.sleep(interval)

    def describe(self):
        """Return a line about each node that was started, and not killed."""
        lines = []
        for node in self.nodes:
            if node.server is not None:
                log = node.server.node.log
                steps = [(slot, step.quorums.members) for slot, step in log.configurations.steps]
                lines.append(
                    f"{node} of {node.settings.name}: member {log.is_member}, leader "
                    f"{node.server.leader!r}, slot {log.chosen_below}, {steps}"
                )
            elif node.process is not None and node.process.refusal:
                lines.append(f"{node} refused: {node.process.refusal}")
        return lines


class MessageSite(Site):
    """A site on a faulty `MessageNetwork`, where a node's ID is its address."""

    def __init__(self, root, rng, tasks, logs):
        super().__init__(root, rng, tasks, logs)
        self._broker = FaultyBroker(rng)
        self._connection_ids = set()
        self._operator_network = self._broker.network("operator")

    def address_of(self, node):
        return str(NodeName(node.name))

    def _on_host(self, settings, host):
        network = self._broker.network(host.name, host)
        self._observe_connections(message_network.endpoint_of(network))
        return on_network(settings, network)

    def _observe_connections(self, endpoint):
        """Check that no late or replayed packet revives a connection, which would repeat bytes."""
        new_transport = endpoint._new_transport

        def observed(peer, stream):
            if stream.own_id in self._connection_ids:
                self.report(AssertionError(f"replay: {endpoint.name} reopens a connection"))
            self._connection_ids.add(stream.own_id)
            return new_transport(peer, stream)

        endpoint._new_transport = observed

    def settings(self, cluster_name, nodes, joining=()):
        return on_network(super().settings(cluster_name, nodes, joining), self._operator_network)
