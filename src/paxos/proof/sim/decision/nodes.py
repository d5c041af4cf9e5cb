"""The stores, machines and network of a simulated single-decree cluster."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, cast

from msgspec.structs import replace

from paxos import durable
from paxos.codec._decision import decode_state, encode_state
from paxos.messages import NOTHING_ACCEPTED, Identity, Proposal
from paxos.node import DurableState
from paxos.proof.scenario.abstract_time import at_rest
from paxos.proof.scenario.cluster import ClusterModel, data_dir_of
from paxos.proof.scenario.commands import Deliver, Lose
from paxos.proof.scenario.syntax import text_of_durable, text_of_envelope, text_of_node
from paxos.proof.scenario.trace import AnyEnvelope, TraceEvent, Values
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.process import Serving
from paxos.proof.sim.server import NeverSentError, Nodes, Server
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.service import Save


class DecisionNodes(Nodes):
    """The nodes of a single-decree cluster. Even their messages to themselves use the network."""

    carries_own = True

    def __init__(self, cluster: ClusterModel) -> None:
        self.cluster = self._own = cluster
        self.nothing = DurableState[str]()
        self.sent = Values[AnyEnvelope, None]()

    def fresh_disk(self, identity: Identity) -> DiskState:
        return _fresh_disk(identity)

    def open(self, identity: Identity, disk: SimulatedDisk) -> StateFile:
        return StateFile(self._own, identity, self._own.breakage.disk(disk))

    def at_rest(self, machine: Serving) -> Serving:
        return at_rest(machine) if self._own.abstract_time else machine

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        self.sent[envelope] = None

    def find(self, delivery: Deliver | Lose) -> AnyEnvelope:
        if delivery.envelope not in self.sent:
            raise NeverSentError(f"{text_of_envelope(delivery.envelope)!r} was never sent")
        return delivery.envelope

    def delivery_of(self, envelope: AnyEnvelope) -> Deliver:
        return Deliver(envelope)


class StateFile:
    """A node's open store, which holds its state in the format of `paxos.codec._decision`."""

    def __init__(self, cluster: ClusterModel, identity: Identity, disk: SimulatedDisk) -> None:
        self.cluster = cluster
        self.identity = identity
        name = identity.node_id
        self.store = durable.open(
            data_dir_of(name), cluster=identity.cluster, node_id=name, disk=disk
        )
        self.state = _with_value(decode_state(self.store.state), bytes.decode)

    def perform(self, state: DurableState[str]) -> None:
        """Save a state. Raises `StorageError` if the disk fails."""
        self.store.save(encode_state(_with_value(state, str.encode)))
        self.state = state

    def start(self, now: float, _: Callable[[TraceEvent], object]) -> Serving:
        """Start a machine. It needs no callback, because it reports everything as events."""
        return cast("Serving", self.cluster.start_in_scenario(self.identity, self.state, now))


@lru_cache(maxsize=1024)
def _fresh_disk(identity: Identity) -> DiskState:
    disk = SimulatedDisk()
    owner = durable.Owner(identity.cluster, identity.node_id, identity.incarnation)
    initial = encode_state(DurableState())
    durable.init(data_dir_of(identity.node_id), owner, initial=initial, disk=disk)
    return disk.state


def _with_value(state: DurableState[Any], changed: Callable[[Any], Any]) -> DurableState[Any]:
    """Convert the accepted value. Scenarios use strings, but the on-disk format uses bytes."""
    accepted = state.accepted
    if accepted is NOTHING_ACCEPTED:
        return state
    return replace(state, accepted=Proposal(accepted.id, changed(accepted.value)))


def text_of_server(server: Server) -> str:
    """Describe the state of a node and of its disk."""
    process = server.process
    acknowledged = cast("DurableState[str]", server.acknowledged)
    on_disk = text_of_durable(acknowledged)
    if process is None:
        return f"{server.node_id} is down ({server.why_down}); on disk: {on_disk}"
    saving = ""
    if process.works:
        state = cast("Save[DurableState[str]]", process.works[0]).state
        saving = f"; being saved: {text_of_durable(state, acknowledged)}"
    return f"{server.node_id} {text_of_node(process.machine.node)}; on disk: {on_disk}{saving}"
