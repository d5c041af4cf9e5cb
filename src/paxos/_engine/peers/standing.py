"""Whether a node may serve: the table of rules for the calls of clients. No I/O.

A node can find out that it is not the member that it claims to be, or that its state is wrong. Each
such finding is a `Condition`, and `SERVING_RULES` says what happens to each kind of call while it
lasts. The calls of `paxos status` are served in every condition, because the operator needs them to
find the cause.

A healthy node refuses clients too, and serves none while it bootstraps. The checks, in order:

1. `_engine.access.authentication`: the cluster name, and the certificate or token.
2. `_engine.access.client_gate`: the client's role, the connection limit, and the cluster ID.
3. This table.
4. `runtime._server.log_server`: invalid new members.
5. `_engine.log_service`: shutdown, leadership, a command's size and format, the quota, and the
   number of reads.
6. `_engine.calls.admission`: overload, even after a command was queued.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Any, Final, NamedTuple, Protocol

from paxos._engine.cluster.bootstrap import waiting_for
from paxos._engine.cluster.identity import cluster_id_of
from paxos._engine.events import RefusedByNode, ServiceInput, StepDown
from paxos._engine.log_service import LogService, controls_of
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.cluster_guard import ClusterGuard, Survey
from paxos._engine.peers.gate import PeerGate
from paxos._engine.peers.rules import Pair, Relation
from paxos._engine.peers.succession import PeerStatus, is_predecessor
from paxos._wire import rpc
from paxos._wire.protocol import RefusalKind
from paxos.state_machine._trust import Doubt

WARN_AFTER: Final = 3.0
"""Seconds that a new node waits before it logs what it is waiting for."""


class Condition(Enum):
    """A reason why a node is not ready, which waiting for a leader does not fix."""

    DISPUTED = auto()
    """A peer knows another data directory under this node's ID, so this may be a second cluster."""

    MISPLACED = auto()
    """It is set to join one cluster, but its data directory has bootstrapped another."""

    STALE = auto()
    """Its data directory is an old copy. `LogService` also checks this, for any world."""

    REPLACED = auto()
    """It was removed, and another node has joined under its ID."""

    INCOMPLETE = auto()
    """It is from `create_store`, and a member that it has not met may hold an older cluster."""


class Action(Enum):
    """What a node does with a call."""

    SERVE = auto()
    REDIRECT = auto()
    """Tell the client to try another node."""

    REFUSE = auto()
    """Fail the call with the reason. A follower redirects instead: its leader may be healthy."""


SERVE: Final = Action.SERVE
REDIRECT: Final = Action.REDIRECT
REFUSE: Final = Action.REFUSE


class ServingRule(NamedTuple):
    """A row of `SERVING_RULES`."""

    commands: Action
    reads: Action
    stale_reads: Action
    administration: Action
    backups: Action

    def action_for(self, call: rpc.LogCall) -> Action:
        """Look up the column of a call."""
        match call:
            case rpc.Inquiry():
                return SERVE
            case rpc.Submit() | rpc.AskToCompare():
                return self.commands
            case rpc.Poll() | rpc.AskAppliedBelow() | rpc.AskForHistory():
                return self.reads
            case rpc.Ask():
                return self.stale_reads if call.stale else self.reads
            case rpc.AskForSnapshot():
                return self.backups
            case _:
                return self.administration


SERVING_RULES: Final[Mapping[Condition | Doubt, ServingRule]] = {
    # The cluster goes on without these two. Their state is old, but it once was the cluster's.
    Condition.REPLACED: ServingRule(REDIRECT, REDIRECT, SERVE, REDIRECT, REDIRECT),
    Condition.STALE: ServingRule(REDIRECT, REDIRECT, SERVE, REDIRECT, REDIRECT),
    # These may hold another cluster's state. The operator may have to save or repair that cluster.
    Condition.DISPUTED: ServingRule(REFUSE, REFUSE, REFUSE, SERVE, SERVE),
    Condition.MISPLACED: ServingRule(REFUSE, REFUSE, REFUSE, SERVE, SERVE),
    # This ends by itself in a normal first start, so clients must retry.
    Condition.INCOMPLETE: ServingRule(REDIRECT, REDIRECT, SERVE, SERVE, SERVE),
    # It cannot copy its database yet.
    Doubt.UNCHECKED_ROWS: ServingRule(SERVE, SERVE, SERVE, SERVE, REDIRECT),
    # The quorum serves instead. The operator may still pick this side, and needs its snapshot then.
    Doubt.DIVERGED: ServingRule(REDIRECT, REDIRECT, REDIRECT, SERVE, SERVE),
    Doubt.STRANDED: ServingRule(REDIRECT, REDIRECT, REDIRECT, SERVE, SERVE),
    Doubt.DAMAGED: ServingRule(REDIRECT, REDIRECT, REDIRECT, SERVE, SERVE),
    # Its state is right, but gets old. A backup may be the only way to save it.
    Doubt.NO_DIRECTORY: ServingRule(REDIRECT, REDIRECT, SERVE, REDIRECT, SERVE),
}
"""If a node is in several conditions, the first row that does not serve the call decides."""


class StandingWorld(Protocol):
    """The I/O that a `Standing` needs."""

    def feed(self, input: ServiceInput) -> None:
        """Pass an input to the service."""

    def ask_status(self, node_id: str) -> None:
        """Try to get a peer's status, for `Standing.record_status`."""

    def start_survey(self) -> None:
        """Keep asking `Standing.others` for their status, while `Standing.needs_survey`."""

    def save_binding(self, binding: Affiliation) -> None:
        """Write the binding to disk, and then call `Standing.binding_saved`."""

    def avoid(self, node_id: str, address: str) -> None:
        """Stop looking for this peer at this address."""

    def disconnect_all(self) -> None:
        """Close the links to all peers."""

    def report_replacement(self, reported_by: str) -> None:
        """Tell the application and the operator that this node was replaced."""

    def warning(self, text: str) -> None:
        """Log a warning, without repeating it."""


class Standing:
    """Tracks the conditions that a node is in, and decides which calls it serves."""

    def __init__(
        self,
        world: StandingWorld,
        service: LogService[Any],
        guard: ClusterGuard,
        gate: PeerGate,
        addresses: Mapping[str, str],
        joining: Collection[str],
        now: float,
    ) -> None:
        """`addresses` has the nodes in the cluster file, and `joining` those with `joins`."""
        self._world = world
        self._service = service
        self._doubts = controls_of(service).requests.trust.doubts
        self._guard = guard
        self._disputes = gate.disputes
        self._succession = gate.succession
        self._joining = joining
        self._own = service.node.log.identity
        self.others = dict(addresses)
        """The addresses of the other nodes in the cluster file."""

        del self.others[self._own.node_id]
        self._survey = Survey(
            self.others, addresses.keys() - joining, service.node.heartbeats.timing
        )
        self._warn_at = now + WARN_AFTER
        self._reasons: dict[Condition, str] = {}
        """The current conditions, except for those that `conditions` derives."""

        self._may_be_new = True
        """Whether the replica was blank at the last check."""

    def start(self) -> None:
        """Act on what the data directory and the cluster file say."""
        if self._own.node_id in self._joining or self._guard.own.is_unbound_joiner:
            self._world.start_survey()
        self._check_staleness()

    # Decisions.

    def may_refuse(self) -> bool:
        """Whether `refusal` is worth calling. This spares a healthy node a clock read per call."""
        if self._reasons or self._doubts:
            return True
        if self._may_be_new:
            self._may_be_new = self._service.replica.is_blank
            return True
        return self._disputes.has_recorded

    def refusal(self, call: rpc.LogCall, now: float) -> rpc.LogReply | None:
        """Return the reply to a call that this node must not serve, or None."""
        for condition, reason in self.conditions(now).items():
            action = SERVING_RULES[condition].action_for(call)
            if condition is Condition.INCOMPLETE and now >= self._warn_at:
                self._world.warning(reason)
            if action is REFUSE and self._service.leads:
                return rpc.Declined(call.number, reason)
            if action is not SERVE:
                return rpc.NotLeader(call.number, node_id="", address="")
        return None

    def not_ready_reason(self, now: float) -> str:
        """Return why this node is not ready to serve clients, or an empty string."""
        reason = next(iter(self.conditions(now).values()), "")
        return reason or self._service.not_ready_reason(now)

    def why_unreadable(self, now: float) -> str:
        """Return why this node's own process must not read its replica, or an empty string."""
        if not self.may_refuse():
            return ""
        for condition, reason in self.conditions(now).items():
            if SERVING_RULES[condition].stale_reads is not SERVE:
                return reason
        return ""

    def conditions(self, now: float) -> dict[Condition | Doubt, str]:
        """Return the current conditions with their reasons, in the order of the table."""
        reasons = self._reasons | self._doubts
        if dispute := self._disputes.reason(self._joining, now):
            reasons[Condition.DISPUTED] = dispute
        if missing := self._missing_members():
            reasons[Condition.INCOMPLETE] = waiting_for(self._own.node_id, missing)
        return {row: reasons[row] for row in SERVING_RULES if row in reasons}

    def _missing_members(self) -> list[str]:
        """Return the initial members for which the first command of the cluster must wait."""
        is_new = self._service.replica.is_blank and self._guard.is_initial_member
        if not is_new:
            return []
        members = self._service.node.log.configurations.newest.members
        unrecorded = [member.node_id for member in members if not member.incarnation]
        return [node_id for node_id in unrecorded if node_id != self._own.node_id]

    # Findings.

    def enter(self, condition: Condition, reason: str) -> None:
        """Put this node into a condition. Clients and `/readyz` get the reason."""
        self._reasons[condition] = reason

    def leave(self, condition: Condition) -> None:
        """End a condition, if this node is in it."""
        self._reasons.pop(condition, None)

    def record_refusal(self, node_id: str, kind: RefusalKind, now: float) -> None:
        """Handle a peer's refusal of this node's connection."""
        if kind is RefusalKind.OTHER_CLUSTER:
            # It does not speak for the member with its ID. But this node may have been initialized
            # after its cluster started.
            self._world.start_survey()
            return
        if kind is RefusalKind.LOST_DISK:
            self._world.ask_status(node_id)
            self._disputes.record_refusal(node_id, now)
        self._world.feed(RefusedByNode(node_id, kind))
        self._check_staleness()

    def record_status(self, peer: PeerStatus, now: float) -> None:
        """Handle the status of a peer."""
        affiliation = Affiliation.from_status(peer, self._own.cluster)
        if self.others.get(affiliation.node_id) == peer.address:
            self._survey.record(affiliation, now)
            self.check_survey(now)
        relation = self._guard.relation(Pair(self._guard.own, affiliation))
        if relation is Relation.FOREIGN:
            self._world.avoid(peer.status.node_id, peer.address)
        elif relation is not Relation.UNKNOWN:
            self._record_succession(peer)

    def _check_staleness(self) -> None:
        if self._service.is_outdated:
            self.enter(Condition.STALE, "the node runs from a stale data directory")
            self._world.disconnect_all()

    def _record_succession(self, peer: PeerStatus) -> None:
        log = self._service.node.log
        replica = self._service.replica
        cluster_id = cluster_id_of(replica, self._own.cluster)
        self._succession.record(peer, log, cluster_id, has_origin=replica.origin is not None)
        if is_predecessor(peer.status, log):
            self._world.avoid(peer.status.node_id, peer.address)
        if self._succession.is_replaced:
            reason = "the node was removed, and another node has joined under its ID"
            self.enter(Condition.REPLACED, reason)
            self._world.disconnect_all()
            self._world.report_replacement(peer.status.node_id)

    # The survey of the nodes in the cluster file.

    @property
    def needs_survey(self) -> bool:
        """Whether it still matters which cluster the other nodes belong to."""
        is_unconfirmed = self._may_be_misplaced and not self._survey.confirms(self._guard.own)
        return is_unconfirmed or self._guard.may_bind

    def check_survey(self, now: float) -> None:
        """Act on the answers so far."""
        if self._guard.may_bind:
            self._bind(now)
        if not self._may_be_misplaced or self._guard.is_saving:
            return
        reason = self._survey.why_misplaced(self._guard.own, now)
        if reason:
            self.enter(Condition.MISPLACED, reason)
            self._world.warning(reason)
            self._world.feed(StepDown())  # the other members of its cluster can still serve
        else:
            self.leave(Condition.MISPLACED)

    def binding_saved(self, binding: Affiliation) -> None:
        """Record that the binding is on stable storage."""
        self._guard.binding = binding
        self._guard.is_saving = False
        self.leave(Condition.MISPLACED)

    @property
    def _may_be_misplaced(self) -> bool:
        return self._own.node_id in self._joining and self._guard.is_initial_member

    def _bind(self, now: float) -> None:
        own = self._guard.own
        binding = self._survey.binding_for(own, now)
        if binding is not None:
            self._guard.is_saving = True
            self._world.save_binding(binding)
        elif own.is_unbound_joiner and now >= self._warn_at:
            remedy = "Start the members, and list only nodes of their cluster in its settings"
            if own.node_id not in self._joining:
                remedy += (
                    ". Its data directory was created with joins = true. To bootstrap a new "
                    "cluster instead, move that aside, and start with an empty data directory"
                )
            self._world.warning(
                f"{own.node_id} cannot tell which cluster to join: {self._survey.describe()}. "
                f"{remedy}"
            )
