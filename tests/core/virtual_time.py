"""A small world with a clock: nodes with heartbeats, links, disks, crashes; all from one seed.

The nodes, their clocks, the network and the effects are those of the simulator, so time is virtual,
and messages leave in the order that ships. Here a test says what happens. Every node has a clock
far from everybody else's. A `Witness` sees all that leaves, so each run also checks safety.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, TypeAlias, TypeVar

from core.witness import Witness
from paxos import (
    NOTHING_CHOSEN,
    DurableState,
    Envelope,
    Event,
    HeartbeatNode,
    Identity,
    Machine,
    ProposalID,
    Propose,
    Quorums,
    Tick,
    Timing,
    ValueChosen,
)
from paxos.durable.errors import FullError
from paxos.log.messages import LOG_MESSAGES
from paxos.messages import MESSAGES
from paxos.proof.scenario.commands import Ending
from paxos.proof.scenario.trace import Left, SaveBegan, Told, TraceEvent
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.plan import Conditions
from paxos.proof.sim.server import Nodes, Server, Surroundings
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.proof.sim.timeline import Timeline
from paxos.service import perform

WINDOW = Timing().window
AnyEnvelope: TypeAlias = Envelope[Any]
E = TypeVar("E")


@dataclass(eq=False)
class Kept:
    """What a disk holds of a node, and how to start the node from it."""

    state: Any
    start: Callable[[float, object], Any]
    is_full: bool = False

    def perform(self, state: Any) -> None:
        """Save a state."""
        if self.is_full:
            raise FullError("the disk", "no space left")
        self.write(state)

    def write(self, state: Any) -> None:
        self.state = state

    @property
    def content(self) -> Any:
        """What a witness may see of it."""
        return self.state


class World(Nodes):
    """Nodes that start together, and what can happen to them. Ranges are in seconds."""

    nothing = DurableState()

    def __init__(
        self,
        nodes: Iterable[str] | Quorums = "ABC",
        *,
        seed: int = 0,
        latency: tuple[float, float] = (0.001, 0.02),
        sync: tuple[float, float] = (0.001, 0.01),
        loss: float = 0.0,
        repeats: float = 0.0,
    ) -> None:
        self.quorums = nodes if isinstance(nodes, Quorums) else Quorums.majority(nodes)
        self.seed, self.timing, self.random = seed, Timing(seed=seed), random.Random(seed)
        self.witness: Any = self.new_witness()
        self.cut_links: set[tuple[str, str]] = set()
        """Links as (from, to): what arrives over one of them is lost."""
        self.loses: Callable[[AnyEnvelope], bool] = lambda _: False
        """Asked once about each message that leaves for another node."""
        self.events: list[tuple[float, str, Event[str]]] = []
        self.time = Timeline(self.random, lambda: False, self._arrive, self._tick, self._end_work)
        self.time.network.set_conditions(Conditions(latency, sync, in_order=False, repeats=repeats))
        self.lose(loss)
        self.around = Surroundings(self, perform, self._see)
        names = self.quorums.members
        self.disks = {node_id: self.new_disk(node_id) for node_id in names}
        self.servers = {n: Server(Identity("test", n, "first"), self.around) for n in names}
        for node_id, server in self.servers.items():
            server.clock.set(0.0, reading=self.random.uniform(-1e4, 1e4))
            self.start(node_id)

    def __repr__(self) -> str:
        return f"<World of {', '.join(self.servers)}, seed {self.seed}, at {self.now:.3f} s>"

    # What a test may do.

    def start(self, node_id: str) -> None:
        """Start a node, or start it again from its disk."""
        server = self.servers[node_id]
        self.time.schedules[node_id].invalidate()
        server.open()
        server.hangs = True  # a save ends in time
        self.around.now = self.now
        server.start()
        self._wake(node_id)

    def crash(self, node_id: str) -> None:
        """End its process. What was on its way to the disk may be there, or not."""
        endings = Ending.KILL_WRITTEN, Ending.KILL_UNWRITTEN
        self.servers[node_id].end(self.random.choice(endings), "a test has ended it")
        self.time.schedules[node_id].invalidate()

    def propose(self, *node_ids: str) -> None:
        """Let each of these nodes propose a value of its own."""
        for node_id in node_ids:
            self.witness.proposed(f"of {node_id}")
            self.feed(node_id, Propose(f"of {node_id}"))

    def hear(self, node_id: str, sender: str, message: Any) -> None:
        """Let a message arrive of which nothing else is known."""
        self.feed(node_id, Envelope(Identity("test", sender, "first"), node_id, message))

    def cut(self, one: str, other: str) -> None:
        """Cut both links between these two."""
        self.cut_links |= {(one, other), (other, one)}

    def connect_only(self, *pairs: str) -> None:
        """Cut all links but those, both ways, between pairs such as "AB"."""
        self.cut_links = set(itertools.permutations(self.servers, 2))
        self.cut_links -= {(pair[i], pair[1 - i]) for pair in pairs for i in (0, 1)}

    def lose(self, share: float) -> None:
        """Lose this share of all messages from now on."""
        network, kinds = self.time.network, (*MESSAGES, *LOG_MESSAGES)
        network.conditions = replace(network.conditions, loss=dict.fromkeys(kinds, share))

    def slow_disks(self, sync: tuple[float, float]) -> None:
        """Let each save take so long from now on."""
        network = self.time.network
        network.conditions = replace(network.conditions, sync=sync)

    def hang(self, node_id: str) -> None:
        """Let the disk of this node hang."""
        self.time.schedules[node_id].hangs = True

    def free_disk(self, node_id: str) -> None:
        """The disk of this node, which hung, hangs no more."""
        self.time.free(node_id)

    def after(self, delay: float, action: Callable[[], None]) -> None:
        """Let this happen, a delay from now."""
        self.time.put_in(delay, action)

    def run(self, windows: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Let so many liveness windows pass, or fewer: whether `until` came true."""
        return self.time.run_until(round(self.now + windows * WINDOW, 6), until)

    def feed(self, node_id: str, *inputs: Any, from_disk: bool = False) -> None:
        """Give a node inputs, and let it perform their effects."""
        self.around.now = self.now
        self.time.changes += 1
        self.servers[node_id].feed(inputs, from_disk=from_disk)
        self._wake(node_id)

    # What a test may ask.

    @property
    def now(self) -> float:
        return self.time.now

    def clock(self, node_id: str) -> float:
        """What this node's clock shows now."""
        return self.servers[node_id].clock.reading(self.now)

    def node(self, node_id: str) -> HeartbeatNode[str]:
        machine = self.servers[node_id].machine
        assert machine is not None, f"{node_id} is down"
        node: HeartbeatNode[str] = machine.node
        return node

    @property
    def up(self) -> tuple[str, ...]:
        """The nodes whose process runs and has not stopped."""
        return tuple(node_id for node_id, server in self.servers.items() if server.is_up)

    @property
    def leaders(self) -> dict[str, ProposalID]:
        """The nodes that believe that they lead, and under which ID."""
        beats = {node_id: self.node(node_id).heartbeats for node_id in self.up}
        return {node_id: beat.ballot for node_id, beat in beats.items() if beat.leads}

    def know(self, node_ids: Iterable[str]) -> bool:
        """Whether all these nodes know what is chosen."""
        return all(self.node(n).chosen is not NOTHING_CHOSEN for n in node_ids)

    def told(self, kind: type[E], since: float = 0.0) -> list[tuple[str, E]]:
        """The events of one kind since that instant, each with the node that told of it."""
        return [(n, e) for at, n, e in self.events if at >= since and isinstance(e, kind)]

    # What the simulator asks of the nodes on its stage.

    def new_witness(self) -> Any:
        return Witness(self.quorums)

    def new_disk(self, node_id: str) -> Kept:
        """The disk of a node that has never run."""
        return Kept(DurableState[str](), lambda now, _: Machine(self.recovered(node_id, now), now))

    def recovered(self, node_id: str, now: float) -> Any:
        """The node as it starts from its disk."""
        identity, state = Identity("test", node_id, "first"), self.disks[node_id].state
        return HeartbeatNode[str].recover(
            identity, self.quorums, state, timing=self.timing, now=now
        )

    def fresh_disk(self, identity: Identity) -> DiskState:
        return DiskState()  # here a disk is a value: see `Kept`

    def open(self, identity: Identity, disk: SimulatedDisk) -> Any:
        return self.disks[identity.node_id]

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        if not self.loses(envelope):
            self.time.leave(envelope)

    def _see(self, happening: TraceEvent) -> None:
        match happening:
            case Left(envelope):
                sender = envelope.sender.node_id
                run = len(self.servers[sender].backups)
                self.witness.leaves(envelope, self.disks[sender].content, run)
            case SaveBegan(node_id):
                self.time.begin_work(node_id)
            case Told(node_id, event):
                self.events.append((self.now, node_id, event))
                self.hears_event(node_id, event)
            case _:
                pass

    def hears_event(self, node_id: str, event: Any) -> None:
        """A node tells its application of this."""
        if isinstance(event, ValueChosen):
            self.witness.learned(node_id, event.proposal)

    def _arrive(self, envelope: AnyEnvelope) -> None:
        link = (envelope.sender.node_id, envelope.recipient)
        if link not in self.cut_links and envelope.recipient in self.servers:
            self.feed(envelope.recipient, envelope)

    def _tick(self, node_id: str) -> None:
        self.feed(node_id, Tick())

    def _end_work(self, node_id: str) -> None:
        self.feed(node_id, from_disk=True)

    def _wake(self, node_id: str) -> None:
        server = self.servers[node_id]
        deadline = None if server.machine is None else server.machine.deadline
        self.time.wake(node_id, server.clock, deadline)
