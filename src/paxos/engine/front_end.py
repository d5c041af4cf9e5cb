"""The half of a `LogService` that faces its clients. No I/O.

It reports the node's status, and answers, refuses or queues each call. `log_service` passes the
queued calls to the machine, and handles the outcome.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Generic, TypeVar

from paxos._legacy.names import compatible
from paxos.engine._quota import Quota
from paxos.engine.admission import Admission
from paxos.engine.budget import Clock, stopped_clock
from paxos.engine.catch_up import CatchUp
from paxos.engine.events import Called, Client, Note, Outbox, StoreView
from paxos.engine.identity import FirstEntry, bootstrap_version
from paxos.engine.leader_transfer import LeaderTransfer
from paxos.engine.long_poll import Query
from paxos.engine.membership import MemberChanges, why_not_activate
from paxos.engine.read_rounds import ReadRounds
from paxos.engine.readiness import not_ready_reason
from paxos.engine.requests import PendingRequests, read_numbers
from paxos.engine.rollback_detection import PeerDisks, StaleDataError
from paxos.engine.round_trips import RoundTrips
from paxos.engine.rpc import (
    Ask,
    AskForMembers,
    AskForSnapshot,
    AskForTransfer,
    AskLogStatus,
    AskToActivate,
    Declined,
    Done,
    LogCall,
    LogReply,
    LogStatus,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.engine.stats import Stats
from paxos.engine.thrifty import Thrifty
from paxos.heartbeat import NEVER
from paxos.log.events import Transfer
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import LogMessage
from paxos.messages import Envelope
from paxos.state_machine._typed.versions import joined, knows, parts_of, requested
from paxos.state_machine.application import StateMachine
from paxos.state_machine.replica import Replica
from paxos.state_machine.sessions import (
    FROM_CLIENTS,
    REQUEST_OVERHEAD,
    ActivateVersion,
    Origin,
    encode_request,
)
from paxos.state_machine.snapshots import CHUNK_BYTES

MAX_WAITING = 8192
"""The default limit on pending commands and queries. Further ones are refused as overloaded."""

REFUSAL_LASTS = 3.0
"""Seconds for which a peer's refusal stays in effect. A refused node retries every second."""

MAX_DEFERRED = 256
"""How many messages about entries may wait while the replica is behind. The oldest are dropped."""

M = TypeVar("M", bound=StateMachine)


@compatible
class ServiceFrontEnd(Generic[M]):
    """The components of a service, and which of them gets each call."""

    _now = -NEVER
    _is_dirty = True
    """Whether `ready` may have something to return."""

    def __init__(
        self,
        machine: LogMachine[bytes],
        replica: Replica[M],
        store: StoreView,
        *,
        value_bytes: int,
        snapshot_entries: int,
        nonce: float,
        max_pending: int = MAX_WAITING,
        piece_bytes: int = CHUNK_BYTES,
        disks: PeerDisks | None = None,
        origin: Origin | None = None,
        thrifty: Thrifty | None = None,
        clock: Clock = stopped_clock,
        may_redirect: Callable[[Client], bool] = lambda _: False,
        object_bytes: int = 0,
    ) -> None:
        self._machine = machine
        self._store = store
        self._value_bytes = value_bytes
        self._max_waiting = max_pending
        self._may_redirect = may_redirect
        self._out = Outbox()
        self._requests = PendingRequests(replica, self._out, clock)
        self.quota = Quota(self._requests, object_bytes)
        batch_size = machine.node.log.slots.limits.batch
        self._admission = Admission(
            self._requests, self._refusal, batch_size=batch_size, max_pending=max_pending
        )
        self._proposing = self._admission.batcher
        self._deferred: deque[Envelope[LogMessage[bytes]]] = deque(maxlen=MAX_DEFERRED)
        """The messages about entries that wait while the replica is behind: see `_must_defer`."""

        self.round_trips = RoundTrips()

        self._reads = ReadRounds(self._requests, read_numbers(nonce), max_pending)
        self._reading = self._reads.batcher
        self._members = MemberChanges(self._out)
        self._catch_up = CatchUp(
            self._requests, self._out, store, every=snapshot_entries, piece_bytes=piece_bytes
        )
        self._snapshot = self._catch_up.taking
        self._connected: dict[str, int] = {}
        """The connected peers, each with the highest command version that it supports."""

        self._first_entry = FirstEntry(origin, machine, self._connected)
        self._leader_transfer = LeaderTransfer(machine, self._connected)
        self._election_timeout: float = machine.node.heartbeats.timing.window
        """The configured election timeout, in seconds."""

        self.stats = Stats(self._election_timeout)
        self._thrifty = thrifty or Thrifty(machine.node.log, delay=0.0)
        self._disks = disks or PeerDisks()
        self._refused: dict[str, float] = {}
        """The peers that refuse this node's connections, and when each last did."""

        if self.is_outdated:
            self._retire()

    # Properties for the driver.

    @property
    def node(self) -> LogNode[bytes]:
        """The node's current state, which is immutable."""
        return self._machine.node  # type: ignore[no-any-return] # `LogMachine` holds a `LogNode`

    @property
    def replica(self) -> Replica[M]:
        """This node's copy of the application state."""
        return self._requests.replica

    @property
    def leads(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self.node.log.leads and self.node.heartbeats.leads

    @property
    def leader(self) -> str:
        """The ID of the leader as of the last input, or an empty string."""
        return self._leader(self._now)

    def is_connected(self, node_id: str) -> bool:
        """Return whether that peer is connected to this node."""
        return node_id in self._connected

    @property
    def is_outdated(self) -> bool:
        """Whether the data directory is stale, so that the node neither votes nor leads."""
        return self._disks.is_outdated

    @property
    def is_stopping(self) -> bool:
        """Whether the node is shutting down and refuses new commands."""
        return self._leader_transfer.is_stopping

    @property
    def queue_delay(self) -> float:
        """How long the oldest queued command or query has waited for its turn, in seconds."""
        return max(self._admission.queue_delay(self._now), self._requests.queue_delay)

    def not_ready_reason(self, now: float) -> str:
        """Return why this node is not ready to serve clients, or an empty string."""
        if self.is_stopping:
            return "the node is stopping"
        applied_below = self.replica.applied_below
        reports = self.stats.reports
        return not_ready_reason(self.node, self._leader(now), reports, applied_below, now)

    def _leader(self, now: float) -> str:
        """Return the leader if it accepts this node's connections, or an empty string."""
        leader = self.node.heartbeats.follows(now).node_id
        refuses = now < self._refused.get(leader, -NEVER) + REFUSAL_LASTS
        return "" if self.is_outdated or refuses else leader

    def status(self, number: int = 0) -> LogStatus:
        """Return this node's status, as the reply to the request with this number."""
        node = self.node
        replica = self.replica
        identity = self.node.log.identity
        members = node.log.configurations.newest.members
        return LogStatus(
            number=number,
            node_id=identity.node_id,
            incarnation=identity.incarnation,
            leads=self.leads,
            leader=self._leader(self._now),
            promised=str(node.log.promised),
            chosen_below=node.log.chosen_below,
            applied_below=replica.applied_below,
            snapshot_below=0 if self._store.snapshot is None else self._store.snapshot.chosen_below,
            first_kept=self._store.first_kept,
            members=tuple(
                (member.node_id, member.incarnation, member.address) for member in members
            ),
            digest=replica.digest,
            syncs=self._store.sync_count,
            version=replica.machine.version,
            active_version=joined(replica.machine.active_version, bootstrap_version(replica)),
        )

    # Clients.

    def _on_calls(self, calls: Iterable[Called[LogCall]]) -> None:
        for called in calls:
            call = called.call
            if isinstance(call, Submit) and not self._disks.is_outdated:  # faster than a case
                self._submit(called.client, call)
            else:
                self._called(called.client, call)

    def _called(self, client: Client, call: Any) -> None:
        match call:
            case Ask() if call.stale or not self._disks.is_outdated:
                self._ask(Query(client, call.number, call.query), is_stale=call.stale)
            case Submit(number) | Ask(number):  # the node is outdated
                self._reply(client, self._not_leader(number))
            case AskLogStatus(number):
                self._reply(client, self.status(number))
            case AskForSnapshot() if not (self.is_outdated or self.is_stopping):
                self._catch_up.read_for_client(client, call, self._now)
            case _ if not self.leads or isinstance(call, AskForSnapshot):  # another node may help
                self._reply(client, self._not_leader(call.number))
            case AskForMembers():
                self._members.waiting.append((client, call))
            case AskForTransfer(number, node_id):
                self._transfer(client, number, node_id)
            case AskToActivate(number, version):
                self._activate(client, number, version)
            case _:
                raise AssertionError(f"an unknown call: {call}")

    def _transfer(self, client: Client, number: int, node_id: str) -> None:
        if node_id in self.node.log.voters:
            self._machine.receive(Transfer(node_id), self._now)
            self._reply(client, Done(number))
        else:
            self._reply(client, Declined(number, f"{node_id} is not a member"))

    def _submit(self, client: Client, call: Submit) -> None:
        number = call.number
        request = call.request
        if self._leader_transfer.is_stopping:
            self._reply(client, self._not_leader(number))
        elif len(request) > self._value_bytes + REQUEST_OVERHEAD:
            reason = (
                f"the command has more than {self._value_bytes} bytes: its request has "
                f"{len(request)}. Set the same value_bytes in the cluster.toml of all nodes and "
                "clients, and restart the nodes"
            )
            self._reply(client, Declined(number, reason))
        elif not request.startswith(FROM_CLIENTS):
            reason = (
                "this is not a client request of format 1. To activate a version, ask the leader"
            )
            self._reply(client, Declined(number, reason))
        elif self.quota.refuses(call) and self.leads:
            self._reply(client, Declined(number, self.quota.reason()))
        else:
            self._propose(client, call)

    def _propose(self, client: Client, call: Submit) -> None:
        """Append a request to the log, and reply once it is applied."""
        if not self._admission.offer(client, call, self._now):
            self._reply(client, self._refusal(call.number))

    def _ask(self, query: Query, *, is_stale: bool) -> None:
        if is_stale and not self._snapshot.is_gathering:
            self._requests.answer(query)
            return
        if not self._reads.has_room(query):
            self._reply(query.client, Overloaded(query.number))
        elif is_stale:
            # A query may change the state temporarily, which would corrupt the snapshot.
            self._requests.answer_at(0, query)
        else:
            self._reading.waiting.append(query)

    def _activate(self, client: Client, number: int, version: int) -> None:
        """Activate a version only if all nodes support it, because older code would stop."""
        own_version = self.replica.machine.version
        initial_version = bootstrap_version(self.replica)
        version = requested(version, own_version)
        members = self.node.log.voters
        objects_version, _ = parts_of(version)
        if objects_version and knows(initial_version, version):
            # All initial members support this version, so they need not be connected.
            version = initial_version
            members = ()
        versions_by_node = {**self._connected, self.node.node_id: own_version}
        reason = why_not_activate(version, members, versions_by_node)
        if reason:
            self._reply(client, Declined(number, reason))
        else:
            request = encode_request(ActivateVersion(version, number))
            self._propose(client, Submit(number, request))

    def _reply(self, client: Client, reply: LogReply) -> None:
        self._out.replies.append((client, reply))

    def _refusal(self, number: int) -> LogReply:
        """Return the reply to a command that this node will not propose."""
        return Overloaded(number) if self.leads else self._not_leader(number)

    def _not_leader(self, number: int) -> LogReply:
        """Return a reply that redirects the client to the leader."""
        return NotLeader(number, self.node.heartbeats.follows(self._now).node_id, "")

    def _retire(self) -> None:
        """Stop voting and leading, because this data directory lacks some earlier promises."""
        error = StaleDataError()
        self._machine.failed(error)
        self._out.notes.append(Note(str(error), error))
        self.give_up()

    def give_up(self) -> None:
        """Reply to all waiting clients before stopping. Their commands have an unknown outcome."""
        self._is_dirty = True
        self._admission.admit_all()
        self._proposing.waiting.clear()
        self._requests.give_up_all(Unclear)
        self._members.give_up(Unclear, Unclear)
        for query in self._reads.withdraw_all():
            self._reply(query.client, self._not_leader(query.number))
