"""Checks whom a node serves, turns away and disconnects.

It keeps its own records, because the node's gates may be mutants.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from paxos._engine.access.connection_limit import ACTIVE_PERIOD
from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.gates import REVOKED_TOKEN, enforces_roles
from paxos.proof.sim.process import SimulatedProcess

ALLOWED: dict[Role, tuple[type, ...]] = {
    Role.READER: (rpc.Ask, rpc.Poll, rpc.AskAppliedBelow, rpc.AskLogStatus),
    Role.WRITER: (rpc.Ask, rpc.Poll, rpc.AskAppliedBelow, rpc.AskLogStatus, rpc.Submit),
    Role.ADMIN: (object,),
}


class ClientTraits(NamedTuple):
    """What sets a client apart. By default, it has all rights, and can reach every node."""

    grant: Grant | None = None
    needs_relay: bool = False
    former_cluster_id: str = ""
    """The ID of an earlier cluster with the same name, if the client has used one."""

    seen_below: int = 0
    """How many slots the client has seen chosen. Only such a client is offered `Recall`."""

    is_after_rollback: bool = False
    """Whether it saw those slots in a log that the nodes have lost."""


@dataclass(eq=False)
class ConnectionRecord:
    """What has happened on a client's connection to one process."""

    traits: ClientTraits
    node_id: str
    process: SimulatedProcess
    active_at: float
    """The time of the handshake or of the last reply, on the node's clock."""

    unanswered: list[rpc.LogCall] = field(default_factory=list[rpc.LogCall])


def _is_work(call: rpc.LogCall) -> bool:
    return call.number != 0 and not _is_poll(call)


def _is_poll(call: rpc.LogCall) -> bool:
    return isinstance(call, rpc.Poll)


class ConnectionChecker:
    """The checker for the client connections of one run."""

    def __init__(self, cluster: LogCluster, verdicts: Verdicts) -> None:
        self._cluster = cluster
        self._verdicts = verdicts
        self._served = defaultdict[SimulatedProcess, set[ConnectionRecord]](set)
        """The open connections on which each process has served a request."""

        self._newcomer_has_work = False

    def connects(self, record: ConnectionRecord, *, is_guest: bool) -> None:
        """Check a client whose credentials a node has accepted."""
        self._newcomer_has_work = is_guest
        if record.traits.grant is None:
            return
        process = record.process
        known_members = process.connected.intersection(process.machine.node.log.voters)
        for node_id in (record.node_id, *sorted(known_members)):
            if not enforces_roles(self._cluster, node_id):
                sentence = f"{record.node_id} accepts a token, but {node_id} enforces no roles"
                self._verdicts.report("access-is-enforced", sentence)

    def arrives(self, call: rpc.LogCall) -> None:
        """Record the request on which a node is about to decide."""
        self._newcomer_has_work = _is_work(call)

    def served(self, record: ConnectionRecord, call: rpc.LogCall, max_clients: int) -> None:
        """Check a request that reaches the service."""
        serves = f"{record.node_id} serves {type(call).__name__}"
        grant = record.traits.grant
        if grant is not None:
            is_allowed = grant.token_id != REVOKED_TOKEN and isinstance(call, ALLOWED[grant.role])
            if not is_allowed:
                self._verdicts.report("access-is-enforced", f"{serves} for {grant.token_id}")
        if record.traits.former_cluster_id:
            self._verdicts.report("clusters-stay-apart", f"{serves} for another cluster's client")
        if record.traits.is_after_rollback and isinstance(call, rpc.Submit | rpc.Poll):
            sentence = f"{serves} for a client that has seen a longer log"
            self._verdicts.report("clusters-stay-apart", sentence)
        served = self._served[record.process]
        if call.number:
            served.add(record)
        if len(served) > max_clients:
            sentence = f"{record.node_id} has room for {max_clients} clients, and serves one more"
            self._verdicts.report("full-nodes-are-fair", sentence)

    def answered_at_gate(
        self, record: ConnectionRecord, call: rpc.LogCall, reply: rpc.LogReply
    ) -> None:
        """Check a reply to a request that has not reached the service."""
        if isinstance(reply, rpc.Denied):
            self._verdicts.reach("access-is-enforced")
        if not isinstance(reply, rpc.Overloaded) or not _is_work(call):
            return
        is_urgent = isinstance(call, rpc.Submit) and call.is_urgent
        others = self._served[record.process]
        if is_urgent or any(all(map(_is_poll, other.unanswered)) for other in others):
            sentence = f"{record.node_id} turns a request away, and keeps a less important client"
            self._verdicts.report("full-nodes-are-fair", sentence)

    def displaced(self, record: ConnectionRecord, now: float) -> None:
        """Check a client that a full node disconnects."""
        if record not in self._served[record.process]:
            return
        self._verdicts.reach("full-nodes-are-fair")
        is_active = record.unanswered or now - record.active_at < ACTIVE_PERIOD
        if is_active and not self._newcomer_has_work:
            sentence = f"{record.node_id} disconnects an active client for one that has no work"
            self._verdicts.report("full-nodes-are-fair", sentence)

    def closed(self, record: ConnectionRecord) -> None:
        """Forget a connection."""
        self._served[record.process].discard(record)
