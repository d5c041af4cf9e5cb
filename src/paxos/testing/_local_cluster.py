"""A cluster for tests: real nodes in one process, in virtual time, without ports or files.

    with LocalCluster() as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("bolt", 3)
        cluster.stop(cluster.leader)
        assert stock.get("bolt") == 3

`AsyncLocalCluster` is the equivalent for async tests.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Never, Self, cast

from paxos import blocking
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos.blocking._task_block import TaskBlock
from paxos.durable import Owner
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import NEVER, Timing
from paxos.log.entries import Configuration, Configurations, Member
from paxos.objects import ObjectCluster, connect
from paxos.objects._client.cluster import running_node
from paxos.objects._client.contexts import block
from paxos.objects._leases.locks import LEASE_DURATION
from paxos.objects._machine.machine import Objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.proof.sim.disk_state import Drawn
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.quorum import Quorums
from paxos.runtime import RefusedError, serve_log
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import (
    DEFAULT_SNAPSHOT_ENTRIES,
    DEFAULT_VALUE_BYTES,
    Cluster,
)
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._evaluation.blueprint import IN_TEST
from paxos.state_machine._types.durations import milliseconds
from paxos.store import create_log_store
from paxos.testing._gateway import Gateway
from paxos.testing._replica_check import ReplicaCheck
from paxos.testing._virtual_network import HOST, Host, NetworkInterface, VirtualNetwork, on
from paxos.testing._virtual_threads import CALL_TIMEOUT, VirtualDiskThread, VirtualThread

SEGMENT_BYTES: Final = 1 << 19
"""The segment size, unless values are large. A simulated disk copies a segment on each write."""

TIMEOUT: Final = 10.0
"""Seconds of virtual time to wait for a leader, or for all nodes to connect to it."""


class _RunningNode(NamedTuple):
    """The block in which a node runs, and the objects as its process sees them."""

    block: TaskBlock[ObjectCluster]
    cluster: ObjectCluster


class AsyncLocalCluster(ObjectCluster):
    """An in-process cluster for async tests, and a client of its shared objects.

    Use it with `async with`. Under `run_in_virtual_time`, it runs in virtual time. On an ordinary
    asyncio event loop, as under pytest-asyncio, it runs in real time.

    Args:
        machine: Your own state machine class. A typed one runs alongside the shared objects. For a
            `StateMachine` of bytes, use only `command` and `query`.
        nodes: The node IDs. A string gives one ID per character.
        seed: The seed of all random numbers. By default, each cluster picks a new one.
        value_bytes: The maximum size of a value, as in `paxos.runtime.Cluster`.
        snapshot_entries: Entries between snapshots, as in `paxos.runtime.Cluster`.
        listen: Also accept clients on free ports of 127.0.0.1, so that an application can
            `connect` to `url`. The cluster then runs in real time, as those clients do.
    """

    def __init__(
        self,
        machine: type[StateMachine] = EmptyMachine,
        *,
        nodes: Iterable[str] = "ABC",
        seed: int | None = None,
        value_bytes: int = DEFAULT_VALUE_BYTES,
        snapshot_entries: int = DEFAULT_SNAPSHOT_ENTRIES,
        listen: bool = False,
    ) -> None:
        self.seed = random.SystemRandom().getrandbits(32) if seed is None else seed
        """The seed. Pass it to another cluster to reproduce this run."""

        if isinstance(nodes, int):
            raise MisuseError('`nodes` must be node IDs, not a count, as in nodes="ABCDE"')
        self.nodes = tuple(sorted(nodes))
        addresses = {node: Address(HOST, port) for port, node in enumerate(self.nodes, 1)}
        self._own_settings = Cluster(
            "local",
            addresses,
            Quorums.majority(self.nodes),
            timing=Timing(seed=self.seed),
            value_bytes=value_bytes,
            snapshot_entries=snapshot_entries,
            is_log=True,
            accept_changed_replay=True,  # `check_replicas` reports it
        )
        self._listens = listen
        self._machine = machine
        self._deployed: dict[str, type[StateMachine]] = {}
        """The class with which each node has last started."""

        self._replica_check = ReplicaCheck(self.seed)
        self._disks: dict[str, SimulatedDisk] = {}
        self._hosts: dict[str, Host] = {}
        self._rng_uses = Counter[object]()
        self._running: dict[str, _RunningNode] = {}
        self._client_stack = AsyncExitStack()
        self._crashed: list[asyncio.Task[bool]] = []
        self._network: VirtualNetwork

    def __repr__(self) -> str:
        return f"<{len(self.nodes)} local nodes, seed {self.seed}>"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Never:
            text = f"{type(self).__name__!r} object has no attribute {name!r}"
            if "client" not in vars(self):
                text += " outside its block: write `async with AsyncLocalCluster() as cluster:`"
            raise AttributeError(text)

    def _rng(self, purpose: object) -> random.Random:
        """Return an independent random generator for this purpose."""
        self._rng_uses[purpose] += 1  # a client that reconnects must not reuse its old session ID
        seed = f"{self.seed} {purpose} {self._rng_uses[purpose]}"
        return random.Random(seed)  # noqa: S311 - must be reproducible

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        network: VirtualNetwork | None = getattr(loop, "network", None)
        self._network = network or VirtualNetwork(loop).attach()
        self._network.rng = self._rng("network")
        self._unix_offset = time.time() - loop.time()
        self._clock_offset = round(self._unix_offset)
        """That of the nodes' wall clocks. `advance` leaves it alone, or it would be downtime."""

        try:
            if self._listens:
                await self._open_ports()
            for node in self.nodes:
                self._create_store(node)
            await self.start(*self.nodes)
        except BaseException:
            await self._client_stack.aclose()
            raise
        connected = await self._client_stack.enter_async_context(self.connect("test"))
        super().__init__(self._own_settings, connected.client)
        return self

    async def _open_ports(self) -> None:
        """Give the nodes real addresses, whose clients are on the host "app"."""
        gateway = Gateway(self.nodes)
        self._client_stack.push_async_callback(gateway.close)
        self._own_settings = replace(self._own_settings, addresses=gateway.addresses)
        host = Host("app")
        self._hosts[host.name] = host
        await gateway.start(NetworkInterface(self._network, host))

    def _settings_of(self, host: Host) -> Cluster:
        """Return the settings of a node or client, which carry its access to the network."""
        return replace(self._own_settings, network=NetworkInterface(self._network, host))

    def _create_store(self, node: str) -> None:
        """Give a node a new disk, with an empty log."""
        settings = self._own_settings
        size_factor = 1 + 2 * settings.value_bytes // SEGMENT_BYTES  # room for two values
        self._disks[node] = SimulatedDisk()
        # As after a bootstrap, it knows all disks. So a test can crash a node before any write.
        members = tuple(
            Member(name, f"disk of {name}", str(settings.addresses[name])) for name in self.nodes
        )
        initial = Configuration(members, settings.quorums.phase1, settings.quorums.phase2)
        create_log_store(
            f"/{node}",
            Owner("local", node, f"disk of {node}"),
            Configurations.fixed(initial),
            window=settings.log_limits.window,
            secret=self._rng(node).randbytes(16),
            segment_bytes=size_factor * SEGMENT_BYTES,
            disk=self._disks[node],
        )

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None:
            error.add_note(f"To reproduce this run, give the cluster the seed {self.seed}")
        self.heal()
        await self.close()
        await self._client_stack.aclose()
        await self.stop(*self._running)
        await asyncio.gather(*self._crashed, return_exceptions=True)

    # Nodes.

    @property
    def now(self) -> float:
        """The time of the event loop, in seconds. `advance` does not change it."""
        return self._network.loop.time()

    @property
    def running(self) -> tuple[str, ...]:
        """The IDs of the running nodes."""
        return tuple(node for node in self.nodes if node in self._running)

    async def start(self, *nodes: str, machine: type[StateMachine] | None = None) -> None:
        """Start these nodes, each from its own disk.

        Args:
            *nodes: The IDs of stopped nodes.
            machine: A new version of your class, which these nodes run from now on.

        Raises:
            MisuseError: A node is unknown or already running, or the class has another name.
            PaxosError: The class cannot load a node's data. That node keeps its previous class.
        """
        for node in nodes:
            if node not in self._disks:
                raise MisuseError(f"there is no node {node}, only {', '.join(self.nodes)}")
            if node in self._running:
                raise MisuseError(f"{node} is already running")
        if machine is not None:
            _check_same_name(self._machine, machine)
        starts = [self._start(node, machine) for node in nodes]
        # If one fails, let the others finish, so that the caller can try again.
        for error in await asyncio.gather(*starts, return_exceptions=True):
            if error is not None:
                raise error

    async def _start(self, node: str, machine: type[StateMachine] | None = None) -> None:
        machine = machine or self._deployed.get(node, self._machine)
        rng = self._rng((node, "start"))
        host = Host(node)
        self._hosts[node] = host
        node_context = _running_node(
            self._settings_of(host),
            node,
            Path("/", node),
            machine=machine,
            rng=rng,
            jitter=rng.random,
            clock=lambda: 0.0,  # fencing tokens start at 1
            disk=self._disks[node],
            worker=VirtualDiskThread,
        )
        block = TaskBlock(node_context)
        with on(host), IN_TEST.set(True):
            cluster = await block.enter()
            self._running[node] = _RunningNode(block, cluster)
        self._deployed[node] = machine
        server: Any = cluster.server
        self._replica_check.follow(node, server.replica)
        server._clocks.own = lambda: self.now + self._clock_offset
        server._service._preface.unix_time = lambda: self.now + self._unix_offset

    async def stop(self, *nodes: str) -> None:
        """Shut these nodes down gracefully. Raises `MisuseError` if one is not running."""
        blocks = [self._pop_block(node) for node in nodes]
        await asyncio.gather(*[block.leave() for block in blocks])
        self._replica_check.warn([*self._running, *nodes])

    async def crash(self, *nodes: str) -> None:
        """Simulate a power failure on these nodes. Data that they have not synced may be lost."""
        for node in nodes:
            block = self._pop_block(node)
            self._network.switch_off(self._hosts[node])
            rng = self._rng((node, "power cut"))
            remaining = self._disks[node].state.power_cut(Drawn(rng))
            self._disks[node] = SimulatedDisk(remaining)
            task = block.cancel()
            if task is not None:
                self._crashed.append(task)
        self._replica_check.warn([*self._running, *nodes])

    def _pop_block(self, node: str) -> TaskBlock[ObjectCluster]:
        self._check_running(node)
        return self._running.pop(node).block

    def _check_running(self, node: str) -> None:
        if node not in self._running:
            raise MisuseError(
                f"{node} is not running (running: {', '.join(self.running) or 'none'})"
            )

    async def leader(self) -> str:
        """Wait for a leader that can reach a majority of the nodes, and return its ID.

        Raises:
            FaultError: There is no such leader after 10 seconds of virtual time.
        """
        loop = self._network.loop
        deadline = loop.time() + TIMEOUT
        while loop.time() < deadline:
            for node in self.running:
                server = self._running[node].cluster.server
                if self._reaches_majority(node) and server is not None and server.leads:
                    return node
            await asyncio.sleep(0.005)
        raise FaultError(f"no leader was elected (running: {', '.join(self.running) or 'none'})")

    def _reaches_majority(self, node: str) -> bool:
        reachable = [other for other in self._running if not self._network.is_cut(node, other)]
        return 2 * len(reachable) > len(self.nodes)

    async def advance(self, seconds: float | timedelta) -> None:
        """Jump the log's clock forward, to expire TTLs and end the delays of queue items.

        It also moves `Timers.now`, and stops at each of your timers on the way to run its command.

        This simulates no heartbeats, and is accurate to 0.1 seconds. It renews all leases
        instead of expiring them, because their clients' clocks do not jump, and so they would still
        rely on their locks. To expire a lease, `cut` its client and sleep.

        Raises:
            MisuseError: `seconds` is negative or not a duration.
            FaultError: There is no leader.
        """
        if not _has_objects(self._machine):
            raise MisuseError("an untyped state machine has no log clock: use `sleep` instead")
        remaining_ms = milliseconds("seconds", seconds, may_be_zero=True)
        objects, _ = await self._log_clock()
        if objects.calls:
            objects = await self._jump(objects, 0)  # start all countdowns
            end = objects.now + remaining_ms
            while (step_ms := _until_next_call(objects)) < remaining_ms:
                objects = await self._jump(objects, int(step_ms))  # this may set more timers
                remaining_ms = max(0, end - objects.now)
        await self._jump(objects, remaining_ms)

    async def _jump(self, objects: Objects, remaining_ms: int) -> Objects:
        """Advance the clock in one step, fire the timers that are due, and return the objects."""
        known_timers = objects.timers_set  # leases renewed from here on stay out of the jump
        jump_end = 0  # the log's time just after the jump, or 0 until then
        while True:
            objects, uncounted_ms = await self._log_clock()
            if any(number <= known_timers for number, _ in objects.starting.values()):
                # Timers from before the jump must first start their countdown, which takes a tick.
                await self._tick(objects, uncounted_ms, step_ms=0, known_timers=known_timers)
            elif remaining_ms:  # jump, and retry if the leader's own tick came first
                if await self._tick(objects, uncounted_ms, remaining_ms, known_timers):
                    remaining_ms = 0
            else:  # fire the timers that are due by `jump_end`, one bucket of timers at a time
                jump_end = jump_end or objects.now
                until_bucket_ms = _until_due_bucket(objects, jump_end)
                if until_bucket_ms is None:
                    return objects
                await self._tick(objects, uncounted_ms, until_bucket_ms, known_timers)

    async def _tick(
        self, objects: Objects, uncounted_ms: int, step_ms: int, known_timers: int
    ) -> bool:
        """Renew all leases, and advance the clock. Return False if the leader ticked first."""
        step_ms = max(1, step_ms)
        elapsed_ms = max(0, uncounted_ms) + step_ms
        clock = int((self.now + self._clock_offset) * 1000)
        tick = Objects.elapse_at.call(
            objects.now, elapsed_ms, known_timers, [], (clock, clock), unseen=step_ms
        )
        renewals = [Objects.renew.call(lease, 0, []) for lease in objects.leases]
        await asyncio.gather(*(self.change(call, holding=False) for call in renewals))
        step = step_ms / 1000
        self._unix_offset += step
        has_advanced = await self.change(tick, holding=False)
        if not has_advanced:
            self._unix_offset -= step
        return has_advanced

    async def _log_clock(self) -> tuple[Objects, int]:
        """Return the leader's objects, and the milliseconds since its last tick."""
        await self.read(Objects.catalog.call(0))  # a new leader has to catch up first
        leader = self.program(await self.leader())
        machine: Any = leader.server and leader.server.replica.machine
        return machine.objects, machine.objects.local_clock.since_tick()

    # Your state machine.

    def check_replicas(self) -> None:
        """Check that all nodes have the same results and states, and that no restart changed them.

        This takes no virtual time. The same check runs when a node stops and when the cluster
        closes, but then it only warns.

        Raises:
            AssertionError: The replicas have diverged. The message names what differs.
        """
        self._replica_check.check(self._running)

    async def activate(self, version: int) -> None:
        """Activate a version of your class, as `paxos activate` does.

        Raises:
            RefusedError: After 10 seconds, a node is still disconnected, or has an older class.
        """
        deadline = self.now + TIMEOUT
        delay = 0.05
        while True:
            try:
                return await self.client.activate_version(version)
            except RefusedError:  # a node that has just started may not be connected yet
                if self.now >= deadline:
                    raise
            await asyncio.sleep(min(delay, deadline - self.now))
            delay *= 2

    async def command(self, command: bytes, *, timeout: float = DEFAULT_TIMEOUT) -> bytes:
        """Run a command of a `StateMachine` of bytes, as `LogClient.command` does."""
        return await self.client.command(command, timeout=timeout)

    async def query(self, query: bytes, *, timeout: float = DEFAULT_TIMEOUT) -> bytes:
        """Run a query of a `StateMachine` of bytes, as `LogClient.query` does."""
        return await self.client.query(query, timeout=timeout)

    # Links.

    def cut(self, name: str, *others: str) -> None:
        """Cut network links, until `heal` is called.

        Args:
            name: A node ID, or the name of a client.
            *others: The nodes or clients to cut it off from. By default, all of them.

        Raises:
            MisuseError: A name is unknown.
        """
        names = {*self.nodes, *self._hosts}
        for given in (name, *others):
            if given not in names:
                known = ", ".join(sorted(names))
                raise MisuseError(f"there is no node or client {given}, only {known}")
        if not others:
            self._network.cuts.add(frozenset({name}))  # a cut with one name isolates that host
        for other in others:
            self._network.cuts.add(frozenset({name, other}))

    def heal(self) -> None:
        """Restore all links that were cut."""
        self._network.heal(self._network.cuts)

    # Clients.

    @property
    def url(self) -> str:
        """The URL for `connect`, with `listen=True`. `cut("app")` cuts off its clients."""
        if not self._listens:
            raise MisuseError(
                "this test cluster has no ports: pass listen=True to it, as in "
                "@pytest.mark.paxos_cluster(listen=True)"
            )
        settings = self._own_settings
        addresses = ",".join(str(address) for address in settings.addresses.values())
        return f"paxos://{addresses}/{settings.name}"

    @block
    async def connect(
        self, name: str, *, session_ttl: float | timedelta = LEASE_DURATION
    ) -> AsyncGenerator[ObjectCluster]:
        """Connect another client, as a separate process would.

        Args:
            name: A unique name for the client, which can be passed to `cut`.
            session_ttl: As for `paxos.objects.connect`.
        """
        if name in self._hosts:
            raise MisuseError(f"the name {name} is already in use: choose another name")
        host = Host(name)
        self._hosts[name] = host
        try:
            async with AsyncExitStack() as stack:
                with on(host):  # tasks that the caller's block starts must not inherit the host
                    client_context = connect(
                        self._settings_of(host), session_ttl=session_ttl, rng=self._rng(name)
                    )
                    objects = await stack.enter_async_context(client_context)
                yield objects
        finally:
            del self._hosts[name]

    def program(self, node: str) -> ObjectCluster:
        """Return the shared objects as seen by the process that runs this node."""
        self._check_running(node)
        return self._running[node].cluster


@asynccontextmanager
async def _running_node(
    settings: Cluster,
    node: str,
    directory: Path,
    *,
    machine: type[StateMachine],
    rng: random.Random,
    **serving: Any,
) -> AsyncGenerator[ObjectCluster]:
    """Run a node as `join` does, or as `serve_log` does if `join` does not accept its class."""
    if _has_objects(machine):
        typed = cast("type[TypedStateMachine]", machine)
        joined = running_node(settings, node, directory, machine=typed, rng=rng, **serving)
        async with joined as cluster:
            yield cluster
    else:
        async with (
            serve_log(settings, directory, machine, node_id=node, **serving) as server,
            server.client(rng=rng) as client,
        ):
            yield ObjectCluster(settings, client, server)


def _has_objects(machine: object) -> bool:
    """Whether to pass this to `with_objects`, which also rejects invalid arguments."""
    if isinstance(machine, type) and issubclass(machine, StateMachine):
        return machine.undoes_failures
    return True


def _check_same_name(old: type[StateMachine], new: object) -> None:
    if not isinstance(new, type) or not issubclass(new, StateMachine):
        raise MisuseError(f"`machine` must be the class of a state machine, not {new!r:.100}")
    old_name = old.machine_name or old.__name__
    new_name = new.machine_name or new.__name__
    if old is not EmptyMachine and new_name != old_name:
        raise MisuseError(
            f"this cluster runs {old_name}. If {new.__name__} is a new version of it, give that "
            f'class `machine_name = "{old_name}"`'
        )


def _until_next_call(objects: Objects) -> float:
    """Return the milliseconds of log time until one of the user's timers needs a tick."""
    if any(timer in objects.calls for timer in objects.starting):
        return 0
    for fires_at in sorted(objects.schedule, key=objects.due_in):
        if any(timer in objects.calls for timer in objects.buckets[fires_at]):
            return max(0, objects.due_in(fires_at))
    return NEVER


def _until_due_bucket(objects: Objects, time: int) -> int | None:
    """Return the milliseconds to a bucket that has a timer due by this log time, if one has."""
    for bucket in sorted(objects.first_buckets(), key=objects.due_in):
        deadline = min(objects.deadlines[timer] for timer in objects.buckets[bucket])
        if objects.now + objects.due_in(deadline) <= time:
            return objects.due_in(bucket)
    return None


class LocalCluster(blocking.ObjectCluster):
    """An in-process cluster for tests without asyncio, and a client of its shared objects.

    The nodes start immediately. The arguments are those of `AsyncLocalCluster`.
    """

    _inner: AsyncLocalCluster  # pyright: ignore[reportIncompatibleVariableOverride] - set only once

    def __init__(
        self,
        machine: type[StateMachine] = EmptyMachine,
        *,
        nodes: Iterable[str] = "ABC",
        seed: int | None = None,
        value_bytes: int = DEFAULT_VALUE_BYTES,
        snapshot_entries: int = DEFAULT_SNAPSHOT_ENTRIES,
        listen: bool = False,
    ) -> None:
        inner = AsyncLocalCluster(
            machine,
            nodes=nodes,
            seed=seed,
            value_bytes=value_bytes,
            snapshot_entries=snapshot_entries,
            listen=listen,
        )
        self._open(inner, VirtualThread(may_pause=not listen))

    @property
    def seed(self) -> int:
        """The seed. Pass it to another cluster to reproduce this run."""
        return self._inner.seed

    @property
    def leader(self) -> str:
        """The ID of the leader. Waits for one that can reach a majority of the nodes.

        Raises:
            FaultError: There is no such leader after 10 seconds of virtual time.
        """
        return self._wait(self._inner.leader())

    @property
    def running(self) -> tuple[str, ...]:
        """The IDs of the running nodes."""
        return self._inner.running

    def start(self, *nodes: str, machine: type[StateMachine] | None = None) -> None:
        """Start these nodes from their disks: see `AsyncLocalCluster.start`."""
        self._wait(self._inner.start(*nodes, machine=machine))

    def stop(self, *nodes: str) -> None:
        """Shut these nodes down gracefully. Raises `MisuseError` if one is not running."""
        self._wait(self._inner.stop(*nodes))

    def crash(self, *nodes: str) -> None:
        """Simulate a power failure on these nodes. Data that they have not synced may be lost."""
        self._wait(self._inner.crash(*nodes))

    def check_replicas(self) -> None:
        """Raise `AssertionError` if they have diverged: see `AsyncLocalCluster.check_replicas`."""
        self._call(self._inner.check_replicas)

    def activate(self, version: int) -> None:
        """Activate a version of your class: see `AsyncLocalCluster.activate`."""
        self._wait(self._inner.activate(version))

    def command(self, command: bytes, *, timeout: float = DEFAULT_TIMEOUT) -> bytes:
        """Run a command of a `StateMachine` of bytes, as `LogClient.command` does."""
        return self._wait(self._inner.command(command, timeout=timeout))

    def query(self, query: bytes, *, timeout: float = DEFAULT_TIMEOUT) -> bytes:
        """Run a query of a `StateMachine` of bytes, as `LogClient.query` does."""
        return self._wait(self._inner.query(query, timeout=timeout))

    def cut(self, name: str, *others: str) -> None:
        """Cut the links between a node or client and `others`, or all of its links by default."""
        self._call(partial(self._inner.cut, name, *others))

    def heal(self) -> None:
        """Restore all links that were cut."""
        self._call(self._inner.heal)

    @property
    def now(self) -> float:
        """The virtual time, in seconds since the cluster started."""
        return self._inner.now

    def sleep(self, seconds: float) -> None:
        """Advance virtual time by this many seconds, while the nodes keep running."""
        longest_step = CALL_TIMEOUT / 2  # a longer call would be reported as stuck
        while seconds > 0:
            self._wait(asyncio.sleep(min(seconds, longest_step)))
            seconds -= longest_step

    def advance(self, seconds: float | timedelta) -> None:
        """Jump the log's clock forward: see `AsyncLocalCluster.advance`."""
        self._wait(self._inner.advance(seconds))

    @property
    def url(self) -> str:
        """The URL for `connect`, if the cluster has `listen=True`."""
        return self._inner.url

    def connect(
        self, name: str, *, session_ttl: float | timedelta = LEASE_DURATION
    ) -> blocking.ObjectCluster:
        """Connect another client, as a separate process would. `name` can be passed to `cut`."""
        return blocking.ObjectCluster.opened(
            self._inner.connect(name, session_ttl=session_ttl), beside=self
        )

    def program(self, node: str) -> blocking.ObjectCluster:
        """Return the shared objects as seen by the process that runs this node."""
        return blocking.ObjectCluster.around(self._inner.program(node), self._portal)
