"""A cluster for tests: real nodes in one process, in virtual time, without ports or files.

    with LocalCluster() as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("bolt", 3)
        cluster.stop(cluster.leader)
        assert stock.get("bolt") == 3

`AsyncLocalCluster` is the same for asynchronous tests, which run by `run_in_virtual_time`.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final, Never, Self

from paxos import blocking
from paxos._compat import compatible
from paxos.blocking.task_block import TaskBlock
from paxos.durable import Owner
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import Timing
from paxos.log.entries import Configurations
from paxos.objects import ObjectCluster, connect
from paxos.objects.cluster import running_node
from paxos.objects.combined import Nothing
from paxos.objects.contexts import block
from paxos.proof.sim.disk_state import Drawn
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.quorum import Quorums
from paxos.runtime.cluster_file import (
    DEFAULT_SNAPSHOT_ENTRIES,
    DEFAULT_VALUE_BYTES,
    Address,
    Cluster,
)
from paxos.state_machine.application import TypedStateMachine
from paxos.store import create_log_store
from paxos.testing.virtual_loop import VirtualLoop
from paxos.testing.virtual_network import HOST, Host, VirtualNetwork, on
from paxos.testing.virtual_threads import LONGEST, VirtualDiskThread, VirtualThread

SEGMENT_BYTES: Final = 1 << 19
"""The size of a log's files, unless values are large. A simulated disk copies one at each write."""

TIMEOUT: Final = 10.0
"""How many seconds a test waits until a node leads."""


@compatible
class AsyncLocalCluster(ObjectCluster):
    """Nodes in one process, and a client that uses their objects."""

    def __init__(
        self,
        machine: type[TypedStateMachine] = Nothing,
        *,
        nodes: Iterable[str] = "ABC",
        seed: int | None = None,
        value_bytes: int = DEFAULT_VALUE_BYTES,
        snapshot_entries: int = DEFAULT_SNAPSHOT_ENTRIES,
    ) -> None:
        """Prepare these nodes, with a state machine of your own, if given.

        All random numbers come from the seed. By default, each cluster draws another one. The rest
        is as in a cluster file: see `paxos.runtime.Cluster`.
        """
        self.seed = random.SystemRandom().getrandbits(32) if seed is None else seed
        """Give it to another cluster to repeat what has happened in this one."""

        if isinstance(nodes, int):
            raise MisuseError('`nodes` are names, as in nodes="ABCDE"')
        self.nodes = tuple(sorted(nodes))
        places = {node: Address(HOST, port) for port, node in enumerate(self.nodes, 1)}
        self._own_settings = Cluster(
            "local",
            places,
            Quorums.majority(self.nodes),
            timing=Timing(seed=self.seed),
            value_bytes=value_bytes,
            snapshot_entries=snapshot_entries,
            is_log=True,
        )
        self._machine = machine
        self._disks: dict[str, SimulatedDisk] = {}
        self._hosts: dict[str, Host] = {}
        self._uses = Counter[object]()
        self._running: dict[str, tuple[TaskBlock[ObjectCluster], ObjectCluster]] = {}
        self._client = AsyncExitStack()
        self._crashed: list[asyncio.Task[bool]] = []
        self._network: VirtualNetwork

    def __repr__(self) -> str:
        return f"<{len(self.nodes)} local nodes, seed {self.seed}>"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Never:
            text = f"{type(self).__name__!r} object has no attribute {name!r}"
            if "client" not in vars(self):
                text += " before its block: write `async with AsyncLocalCluster() as cluster:`"
            raise AttributeError(text)

    def _rng(self, purpose: object) -> random.Random:
        """Return random numbers that nothing else uses."""
        self._uses[purpose] += 1  # a client that returns must not get its earlier session again
        seed = f"{self.seed} {purpose} {self._uses[purpose]}"
        return random.Random(seed)  # noqa: S311 - they must be repeatable

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, VirtualLoop):
            raise MisuseError("local nodes need virtual time: call run_in_virtual_time(main())")
        self._network = loop.network
        self._network.rng = self._rng("network")
        segments = 1 + 2 * self._own_settings.value_bytes // SEGMENT_BYTES
        for node in self.nodes:
            self._disks[node] = SimulatedDisk()
            founders = Configurations.fixed(self._own_settings.founding)
            create_log_store(
                f"/{node}",
                Owner("local", node, f"disk of {node}"),
                founders,
                window=self._own_settings.log_limits.window,
                secret=self._rng(node).randbytes(16),
                segment_bytes=segments * SEGMENT_BYTES,
                disk=self._disks[node],
            )
        await self.start(*self.nodes)
        first = await self._client.enter_async_context(self.connect("test"))
        super().__init__(self._own_settings, first.client)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None:
            error.add_note(f"To repeat this run, give the cluster the seed {self.seed}")
        self.heal()
        await self.close()
        await self._client.aclose()
        await self.stop(*self._running)
        await asyncio.gather(*self._crashed, return_exceptions=True)

    # Nodes.

    @property
    def now(self) -> float:
        """The virtual time, in seconds since the beginning."""
        return self._network.loop.time()

    @property
    def running(self) -> tuple[str, ...]:
        """The nodes that run."""
        return tuple(node for node in self.nodes if node in self._running)

    async def start(self, *nodes: str) -> None:
        """Start these nodes, each from its own disk."""
        for node in nodes:
            if node not in self._disks:
                raise MisuseError(f"there is no node {node}, only {', '.join(self.nodes)}")
            if node in self._running:
                raise MisuseError(f"{node} runs already")
        await asyncio.gather(*map(self._start, nodes))

    async def _start(self, node: str) -> None:
        rng = self._rng((node, "start"))
        self._hosts[node] = host = Host(node)
        program = running_node(
            self._own_settings,
            node,
            Path("/", node),
            machine=self._machine,
            rng=rng,
            jitter=rng.random,
            clock=lambda: 0.0,  # fencing tokens start at 1
            disk=self._disks[node],
            worker=VirtualDiskThread,
        )
        block = TaskBlock(program)
        with on(host):
            self._running[node] = block, await block.enter()

    async def stop(self, *nodes: str) -> None:
        """Stop these nodes in an orderly way, as a restart does."""
        await asyncio.gather(*(self._block(node).leave() for node in nodes))

    async def crash(self, *nodes: str) -> None:
        """Cut the power of these nodes. Nothing that they have not saved is left."""
        for node in nodes:
            block = self._block(node)
            self._network.switch_off(self._hosts[node])
            left = self._disks[node].state.power_cut(Drawn(self._rng((node, "power cut"))))
            self._disks[node] = SimulatedDisk(left)
            task = block.cancel()
            if task is not None:
                self._crashed.append(task)

    def _block(self, node: str) -> TaskBlock[ObjectCluster]:
        self._demand(node)
        return self._running.pop(node)[0]

    def _demand(self, node: str) -> None:
        if node not in self._running:
            raise MisuseError(f"{node} does not run, only {', '.join(self.running) or 'nobody'}")

    async def leader(self) -> str:
        """Return the node that leads, as soon as one does that most others can reach."""
        loop = self._network.loop
        patient_until = loop.time() + TIMEOUT
        while loop.time() < patient_until:
            for node in self.running:
                server = self._running[node][1].server
                if self._reaches_most(node) and server is not None and server.leads:
                    return node
            await asyncio.sleep(0.005)
        raise FaultError(f"nobody leads, and {', '.join(self.running) or 'nobody'} runs")

    def _reaches_most(self, node: str) -> bool:
        is_cut = self._network.is_cut
        return 2 * sum(not is_cut(node, other) for other in self._running) > len(self.nodes)

    # Links.

    def cut(self, name: str, *others: str) -> None:
        """Cut the links of a node or client: those to the others, or all if none is given."""
        names = {*self.nodes, *(client for client in self._hosts)}
        for each in (name, *others):
            if each not in names:
                raise MisuseError(f"nobody is called {each}, only {', '.join(sorted(names))}")
        pairs = [frozenset({name, other}) for other in others] or [frozenset({name})]
        self._network.cuts.update(pairs)

    def heal(self) -> None:
        """Let all links work again."""
        self._network.heal([*self._network.cuts])

    # Programs.

    @block
    async def connect(self, name: str) -> AsyncGenerator[ObjectCluster]:
        """Use the objects as another program does. `cut` may name it."""
        if name in self._hosts:
            raise MisuseError(f"there is a {name} already: choose another name")
        self._hosts[name] = host = Host(name)
        try:
            async with AsyncExitStack() as stack:
                with on(host):  # and not what the block starts
                    program = connect(self._own_settings, rng=self._rng(name))
                    made = await stack.enter_async_context(program)
                yield made
        finally:
            del self._hosts[name]

    def program(self, node: str) -> ObjectCluster:
        """Return the objects as the program that runs this node sees them."""
        self._demand(node)
        return self._running[node][1]


@compatible
class LocalCluster(blocking.ObjectCluster):
    """Nodes in one process for tests without asyncio, and the objects that they serve."""

    def __init__(
        self,
        machine: type[TypedStateMachine] = Nothing,
        *,
        nodes: Iterable[str] = "ABC",
        seed: int | None = None,
        value_bytes: int = DEFAULT_VALUE_BYTES,
        snapshot_entries: int = DEFAULT_SNAPSHOT_ENTRIES,
    ) -> None:
        """Start these nodes. See `AsyncLocalCluster`."""
        inner = AsyncLocalCluster(
            machine,
            nodes=nodes,
            seed=seed,
            value_bytes=value_bytes,
            snapshot_entries=snapshot_entries,
        )
        self._open(inner, VirtualThread())

    @property
    def seed(self) -> int:
        """See `AsyncLocalCluster`."""
        return self._nodes.seed

    @property
    def _nodes(self) -> AsyncLocalCluster:
        nodes: AsyncLocalCluster = self._inner
        return nodes

    @property
    def leader(self) -> str:
        """The node that leads, as soon as one does that most others can reach."""
        return self._wait(self._nodes.leader())

    @property
    def running(self) -> tuple[str, ...]:
        """The nodes that run."""
        return self._nodes.running

    def start(self, *nodes: str) -> None:
        """Start these nodes, each from its own disk."""
        self._wait(self._nodes.start(*nodes))

    def stop(self, *nodes: str) -> None:
        """Stop these nodes in an orderly way, as a restart does."""
        self._wait(self._nodes.stop(*nodes))

    def crash(self, *nodes: str) -> None:
        """Cut the power of these nodes. Nothing that they have not saved is left."""
        self._wait(self._nodes.crash(*nodes))

    def cut(self, name: str, *others: str) -> None:
        """Cut the links of a node or client: those to the others, or all if none is given."""
        self._call(partial(self._nodes.cut, name, *others))

    def heal(self) -> None:
        """Let all links work again."""
        self._call(self._nodes.heal)

    @property
    def now(self) -> float:
        """The virtual time, in seconds since the beginning."""
        return self._nodes.now

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass."""
        while seconds > 0:
            self._wait(asyncio.sleep(min(seconds, LONGEST / 2)))
            seconds -= LONGEST / 2

    def connect(self, name: str) -> blocking.ObjectCluster:
        """Use the objects as another program does. `cut` may name it."""
        return blocking.ObjectCluster.opened(self._nodes.connect(name), beside=self)

    def program(self, node: str) -> blocking.ObjectCluster:
        """Return the objects as the program that runs this node sees them."""
        return blocking.ObjectCluster.around(self._nodes.program(node), self._thread)
