"""The sans-I/O service of a log node: client requests go in, replies and effects come out.

A service is driven like a `Machine`, and likewise does no I/O, reads no clock and uses no
randomness. It makes all decisions beyond Paxos itself: which client gets which reply, which
commands share an entry, when a query may be answered, when to take a snapshot, and how lagging
nodes catch up.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import batched
from typing import Any, NamedTuple, assert_never

from msgspec.structs import replace

from paxos._engine.boundary.crossing import Crossing, Saving
from paxos._engine.calls.admission import INITIAL_WINDOW, Admission
from paxos._engine.calls.class_queries import Redirection
from paxos._engine.calls.long_poll import Query
from paxos._engine.calls.query_job import RunQueries
from paxos._engine.calls.read_rounds import ReadRounds
from paxos._engine.calls.requests import PendingRequests, read_numbers
from paxos._engine.calls.waiting import WaitingClients
from paxos._engine.capacity.quota import Denial, Quota
from paxos._engine.capacity.snapshot_schedule import SnapshotSchedule
from paxos._engine.cluster.candidacy import Candidacy
from paxos._engine.cluster.identity import FirstEntry, bootstrap_version
from paxos._engine.cluster.membership import MemberChanges, why_not_activate
from paxos._engine.cluster.rollback_detection import PeerDisks, StaleDataError
from paxos._engine.cluster.upgrade import Upgrade
from paxos._engine.events import (
    CallBatch,
    Called,
    Client,
    CodeJob,
    FilesChanged,
    HostFailed,
    HostInput,
    JobDone,
    LinkEvent,
    LowOnMemory,
    Measured,
    Note,
    Outputs,
    PartReceived,
    PeerAnnounced,
    PeerConnected,
    PeerLost,
    ProbeAcknowledged,
    PromiseInTransit,
    RareInput,
    RefusedByNode,
    ReportedUnreachable,
    ServiceInput,
    SnapshotWanted,
    StepDown,
    Stop,
    StoreView,
)
from paxos._engine.leadership.fitness import Fitness
from paxos._engine.leadership.heartbeat_pace import HeartbeatPace
from paxos._engine.leadership.host_health import HostHealth
from paxos._engine.leadership.labels import Labels
from paxos._engine.leadership.leader_transfer import LeaderTransfer
from paxos._engine.leadership.preface import (
    Preface,
    activation,
    may_have_unseen_objects,
    newest_objects,
)
from paxos._engine.leadership.wall_clocks import MajorityClock
from paxos._engine.once.evaluate import Evaluate
from paxos._engine.once.pipeline import Outlets, Pipeline
from paxos._engine.once.routing import Routing
from paxos._engine.once.rows_upkeep import CommitRows
from paxos._engine.pacing.budget import Clock, stopped_clock
from paxos._engine.pacing.defaults import DEFAULT_COMMAND_SECONDS
from paxos._engine.pacing.round_trips import RoundTrips
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.replication.catch_up import CatchUp
from paxos._engine.replication.deferred import DeferredMessages
from paxos._engine.replication.thrifty import Thrifty
from paxos._engine.reports.readiness import not_ready_reason
from paxos._engine.reports.stats import Stats
from paxos._engine.storage.activations import activation_request
from paxos._engine.storage.database_checks import DatabaseChecks
from paxos._history.rolling_upgrade import usable_version
from paxos._wire.peers import ConversionMessage, DatabaseMessage, Part
from paxos._wire.rpc import (
    Ask,
    AskAppliedBelow,
    AskForMembers,
    AskForSnapshot,
    AskForTransfer,
    AskLogStatus,
    AskToAcknowledge,
    AskToActivate,
    AskToCompare,
    ClusterFull,
    Declined,
    Done,
    LogCall,
    LogReply,
    LogStatus,
    NotLeader,
    Overloaded,
    Poll,
    Submit,
    Unclear,
)
from paxos.errors import FaultError
from paxos.log.events import (
    Append,
    ChangeRefused,
    CommandsRefused,
    EntriesWanted,
    EntryChosen,
    LogEvent,
    MembersChanged,
    ReadFailed,
    ReadReady,
    Transfer,
)
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import (
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Confirm,
    Confirmed,
    Decisions,
    LogMessage,
    PromiseFrom,
    TakeOver,
)
from paxos.log.slots import LogState
from paxos.machine import Ready, SetLinkLag, Tick
from paxos.messages import (
    NO_PROPOSAL,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    LeaderChanged,
    LeadershipAcquired,
    LeadershipLost,
    ProposalID,
    Stopped,
)
from paxos.service import NO_EFFECTS
from paxos.state_machine._calls.markers import ACKNOWLEDGMENT, COMPARISON
from paxos.state_machine._calls.sessions import (
    FROM_CLIENTS,
    REQUEST_OVERHEAD,
    Origin,
)
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.migrations import runs_migrations
from paxos.state_machine._disk.stored import disk_machine_in
from paxos.state_machine._replica.replica import Replica, level_of
from paxos.state_machine._replica.snapshots import CHUNK_BYTES
from paxos.state_machine._trust import Doubt
from paxos.state_machine._types.versions import is_outdated, joined, knows, parts_of, requested
from paxos.timing import NEVER

MAX_WAITING = 8192
"""The default limit on pending commands and queries. Further ones are refused as overloaded."""

REFUSAL_LASTS = 3.0
"""Seconds for which a peer's refusal stays in effect. A refused node retries every second."""

MAX_DEFERRED = 256
"""How many messages about entries may wait while the replica is behind. The oldest are dropped."""

LEADER_WAIT_TIMEOUTS = 1.5
"""How long requests are held while no leader is known, in election timeouts.

An election usually takes little more than one, so holding a request is faster than a retry.
"""

HUNG_READ_TIMEOUTS = 10
"""A disk read for a lagging peer counts as hung after this many configured election timeouts."""


class Controls(NamedTuple):
    """What the library's own server needs from a service, but other worlds do not."""

    requests: PendingRequests
    catch_up: CatchUp
    schedule: SnapshotSchedule
    may_activate: Callable[[int], bool]
    crossing: Crossing
    candidacy: Candidacy
    fitness: Fitness
    pipeline: Pipeline | None
    labels: Labels


class LogService[M: StateMachine]:
    """A log node with its replica and its pending client requests. Not thread-safe.

    Args:
        machine: The node's Paxos machine, recovered from the store.
        replica: The application state, recovered from the same store.
        store: A read-only view of the store.
        value_bytes: The maximum size of a command or query.
        snapshot_entries: The number of entries between snapshots.
        nonce: A random number from 0 to 1. Use a new one for each start.
        max_pending: The limit on pending requests. With urgent ones, it is up to four times that.
        piece_bytes: The size of the pieces in which snapshots are sent.
        disks: The state of rollback detection, if it is used.
        origin: The cluster identity to record if this node becomes the first leader.
        thrifty: Delays the messages that no client waits for. By default, none is delayed.
        clock: A monotonic clock that advances during a call, such as `time.monotonic`. It limits
            how long one call applies commands or runs queries. By default, there is no limit.
        may_redirect: Whether to send a client to the leader if this node is too far behind to
            answer its query in time. It must be false for a pinned client, whose retry would get a
            later read point. By default, all queries wait until this node has caught up.
        object_bytes: The memory of shared objects from which the leader refuses writes that add
            data. By default, there is no limit.
        idle_pace: Whether an idle leader sends fewer heartbeats.
        unix_time: The wall clock that a leader records for `Timers.now`.
        clocks: The members' wall clocks. Without them, timers do not count downtime.
        aligned_snapshots: Whether a snapshot starts exactly at its slot, even within a batch of
            entries, so that all nodes can compare it.
        max_command_seconds: How long a command may run, if it runs on the leader only.
    """

    _now = -NEVER
    _is_dirty = True
    """Whether `ready` may have something to return."""

    _election_timeout: float
    """The configured election timeout, in seconds."""

    _is_saving = False
    _changed_while_saving = False
    _lost_leadership = False
    _led_ballot = NO_PROPOSAL
    _is_taking_over = False
    """Whether this is a new leader that has yet to decide on activating the objects."""

    _held_until = NEVER
    """When to reconsider the requests that wait for a leader, or for it to get ready."""

    _leaderless_since = NEVER
    """When the last leader was lost, or the first request arrived."""

    _inherits_much = False
    """Whether this leader has taken over more than its first window. Calls then wait for that.

    Behind those entries, `Admission` would mistake their transfer time for a long round trip.
    """

    _election_paused_until = -NEVER
    """A large promise may take longer than any timeout. While it moves, its election must last."""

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
        idle_pace: bool = False,
        unix_time: Clock = stopped_clock,
        clocks: MajorityClock | None = None,
        aligned_snapshots: bool = False,
        max_command_seconds: float = DEFAULT_COMMAND_SECONDS,
    ) -> None:
        self._machine = machine
        self._store = store
        self._value_bytes = value_bytes
        self._max_request_bytes = value_bytes + REQUEST_OVERHEAD
        self._max_waiting = max_pending
        self._may_redirect = may_redirect
        self._out = Outputs()
        self._requests = PendingRequests(replica, self._out, clock, is_leading=self.leads)
        self._trust = self._requests.trust
        self._trust.listen(self._on_doubt)
        self.quota = Quota(self._requests, object_bytes, machine, self.is_connected)
        self._admission = self._new_admission(self._requests)
        self._proposing = self._admission.batcher
        self._deferred = DeferredMessages(MAX_DEFERRED, machine.node.log.slots.limits)
        self.round_trips = RoundTrips()
        timing = machine.node.heartbeats.timing
        self._pace = HeartbeatPace(timing, self.round_trips, is_enabled=idle_pace)
        self._reads = ReadRounds(self._requests, read_numbers(nonce), max_pending)
        self._reading = self._reads.batcher
        self._members = MemberChanges(self._out)
        self._catch_up = CatchUp(
            self._requests, self._out, store, every=snapshot_entries, piece_bytes=piece_bytes
        )
        self._snapshot = self._catch_up.taking
        self._connected: dict[str, int] = {}
        """The connected peers, each with the highest command version that it supports."""

        self._database = self._new_database_checks()
        self._preface = Preface(unix_time, clocks)
        self._upgrade = self._new_upgrade()
        self._first_entry = self._new_first_entry(origin)
        self._leader_transfer = LeaderTransfer(machine, self._connected)
        self._schedule = self._new_schedule(is_aligned=aligned_snapshots)
        self._host = HostHealth(machine, self._leader_transfer, self._out)
        self._fitness = Fitness(replica, self._leader_transfer, self._out, clock)
        self._election_timeout = timing.window
        self.stats = Stats(self._election_timeout)
        self._candidacy = Candidacy(machine, self.stats.reports)
        self._thrifty = thrifty or Thrifty(machine.node.log, delay=0.0)
        self._disks = disks or PeerDisks()
        self._refused: dict[str, float] = {}
        """The peers that refuse this node's connections, and when each last did."""

        self._crossing = self._new_crossing()
        self._pipeline = self._new_pipeline(max_command_seconds)
        if self.is_outdated:
            self._retire()

    def _new_admission(self, clients: WaitingClients) -> Admission:
        size = self.node.log.slots.limits.batch
        return Admission(clients, self._refusal, batch_size=size, max_pending=self._max_waiting)

    def _new_database_checks(self) -> DatabaseChecks:
        return DatabaseChecks(self.replica, self._connected, self._out)

    def _new_upgrade(self) -> Upgrade:
        return Upgrade(self._machine, self.replica)

    def _new_first_entry(self, origin: Origin | None) -> FirstEntry:
        return FirstEntry(origin, self._machine, self._connected, self._preface, self._upgrade)

    def _new_crossing(self) -> Crossing:
        saving = Saving(self._store, self._snapshot, self._schedule.hurry)
        return Crossing(self._machine, self._requests, saving, self._connected, self._out)

    def _new_pipeline(self, max_command_seconds: float) -> Pipeline | None:
        if not self._requests.may_run_once:
            return None
        self._requests.class_queries.redirection = Redirection(
            self._better_reader, self._may_redirect
        )
        return Pipeline(
            self._machine,
            self._requests,
            Routing(self._requests, self._crossing),
            self.quota,
            self._out,
            Outlets(
                self._append,
                self._submit_to_log,
                self._refusal,
                self._preface,
                self.stats,
                self._database.activations,
            ),
            new_admission=self._new_admission,
            max_command_seconds=max_command_seconds,
        )

    def _new_schedule(self, *, is_aligned: bool) -> SnapshotSchedule:
        schedule = SnapshotSchedule(
            self._machine,
            self._requests,
            self._store,
            self._catch_up,
            self.quota,
            self._leader_transfer,
            self._out,
        )
        if is_aligned:
            self._requests.after_entry = schedule.begin_aligned
        return schedule

    def _controls(self) -> Controls:
        return Controls(
            self._requests,
            self._catch_up,
            self._schedule,
            self._may_activate,
            self._crossing,
            self._candidacy,
            self._fitness,
            self._pipeline,
            self._preface.labels,
        )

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
        node: LogNode[bytes] = self._machine.node
        return node.log.leads and node.heartbeats.leads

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
        delay = max(self._admission.queue_delay(self._now), self._requests.queue_delay)
        if self._pipeline is None:
            return delay
        return max(delay, self._pipeline.admission.queue_delay(self._now))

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
        lifetime = stretched(REFUSAL_LASTS, self.node.heartbeats.timing)
        refuses = now < self._refused.get(leader, -NEVER) + lifetime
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
            active_version=self._active_version,
        )

    @property
    def _active_version(self) -> int:
        """The active version, including the shared objects that the origin has recorded."""
        return joined(self.replica.machine.active_version, bootstrap_version(self.replica))

    # The same interface as a machine.

    @property
    def may_stop(self) -> bool:
        """Whether, after `Stop`, the leadership transfer has finished or failed."""
        return self._leader_transfer.may_stop

    @property
    def deadline(self) -> float:
        """When the service needs its next `Tick`, in seconds."""
        if self._snapshot.is_gathering:
            return self._now  # each tick gathers one chunk
        if self._machine.stopped is not None:  # a stale node still serves stale reads
            return self._requests.due if self.is_outdated else NEVER
        # While requests are held, their batches' own deadlines do not count.
        batches_due = self._held_until
        if batches_due == NEVER:
            batches_due = min(self._proposing.due, self._reading.due)
        election_due = max(self._pace.deadline(self._machine.node), self._election_paused_until)
        return min(
            election_due,
            batches_due,
            NEVER if self._pipeline is None else self._pipeline.due,
            self._fitness.due,
            self._admission.expires_at,
            self._crossing.due,
            self._leader_transfer.due,
            self._members.heartbeat_due,
            self._requests.due,
            self._thrifty.due,
        )

    @property
    def stopped(self) -> FaultError | None:
        """The error that stopped the node, or None. A stale node still serves stale reads."""
        return None if self._disks.is_outdated else self._machine.stopped

    @property
    def outputs(self) -> int:
        """The number of messages and events that `ready` has not returned yet."""
        return self._machine.outputs

    def receive(self, input: ServiceInput, now: float) -> None:
        """Handle one input at time `now` (monotonic seconds).

        Any exception, such as a bug in the application or corrupt data, must stop the node. Once
        the machine has stopped, inputs are ignored, and `ready` reports the reason as an event.
        """
        if self._machine.stopped is not None and not self._is_for_stale_node(input):
            return
        was_dirty = self._is_dirty
        self._is_dirty = True
        self._now = now
        self._requests.now = now
        match input:
            case Envelope():
                self._is_dirty = self._on_envelope(input) or was_dirty
            case CallBatch():
                self._on_calls(input.calls)
            case Called():
                self._on_calls((input,))
            case Tick():
                self._tick()
            case JobDone(RunQueries() as job, error=None):
                self._is_dirty = self._end_queries(job) or was_dirty
            case JobDone(Evaluate() | CommitRows() as job, error=None) if self._pipeline:
                self._pipeline.end_job(job, now)
            case _:
                self._on_rare_input(input)

    def _is_for_stale_node(self, input: ServiceInput) -> bool:
        """Whether to handle this input although the machine has stopped: see `is_outdated`."""
        return self.is_outdated and not isinstance(input, (Envelope, PartReceived))

    def _end_queries(self, job: RunQueries) -> bool:
        """Take the results of a job. Return whether `ready` has more to return than replies."""
        self._requests.class_queries.end_job(job, self._now)
        self._requests.poll(self._election_timeout, self._now)
        return bool(self._out.jobs or self._out.notes)

    def _on_rare_input(self, input: RareInput) -> None:
        self._wake_pipeline()  # a snapshot may replace the state, or release entries
        match input:
            case JobDone():
                self._on_job_done(input)
            case LowOnMemory(job):
                self._on_low_memory(job)
            case PartReceived(sender, part):
                self._on_part(sender, part)
            case ProbeAcknowledged() | PromiseInTransit():
                self._on_link_event(input)
            case PeerConnected() | PeerLost() | RefusedByNode():
                self._on_peer_change(input)
            case PeerAnnounced(node_id, level):
                self._upgrade.record(node_id, level, self._now)
            case Stop() | StepDown():
                self._give_up_leading(input)
            case (
                HostFailed()
                | ReportedUnreachable()
                | Measured()
                | FilesChanged()
                | SnapshotWanted()
            ):
                self._on_host_input(input)
            case _:
                assert_never(input)

    def _on_job_done(self, done: JobDone) -> None:
        now = self._now
        if isinstance(done.job, CodeJob) and done.error is not None:
            raise done.error  # a job keeps the errors of the user's code, so this one is ours
        self._catch_up.task_done(done, self.node.log.chosen_below, now)
        if self.leads and (unfit := self._catch_up.unfit_leaders(now)):
            self._leader_transfer.hand_over(now, unfit)

    def _on_low_memory(self, job: CodeJob) -> None:
        if isinstance(job, RunQueries):
            self._requests.class_queries.on_low_memory(job, self._now)
        elif isinstance(job, Evaluate) and self._pipeline is not None:
            self._pipeline.on_low_memory(job, self._now)

    def _give_up_leading(self, input: Stop | StepDown) -> None:
        self._thrifty.flush()
        if isinstance(input, Stop):
            self._leader_transfer.stop(self._now, leads=self.leads)
        elif self.leads:
            self._leader_transfer.hand_over(self._now)

    def _on_host_input(self, input: HostInput) -> None:
        now = self._now
        match input:
            case HostFailed(reason):
                self._host.record_failure(reason, now, leads=self.leads, has_work=self._has_work())
            case ReportedUnreachable():
                if self.leads:
                    self._host.record_unreachable(input, now)
            case Measured(free):
                self._schedule.record_free(free, now)
            case FilesChanged():
                self._schedule.record_files(input, now)
            case SnapshotWanted():
                self._schedule.hurry()

    def _on_part(self, sender: str, part: Part) -> None:
        if isinstance(part, DatabaseMessage):
            self._database.receive(sender, part)
            self._advance_migrations()
        elif isinstance(part, ConversionMessage):
            self._crossing.receive(sender, part)
        elif self._trust.may.follow:
            self._catch_up.allow_for(self.node.heartbeats.timing)
            self._catch_up.receive(sender, part, self.node.log.chosen_below, self._now)

    def _on_link_event(self, event: LinkEvent) -> None:
        heartbeats = self.node.heartbeats
        if isinstance(event, ProbeAcknowledged):
            self._measure(event.node_id, event.sent_at)
        elif heartbeats.follows(self._now) == NO_PROPOSAL:
            self._election_paused_until = self._now + heartbeats.timeout

    def _on_peer_change(self, input: PeerConnected | PeerLost | RefusedByNode) -> None:
        self._crossing.forget(input.node_id, self._now)
        if not isinstance(input, RefusedByNode):
            self._upgrade.forget(input.node_id)
        match input:
            case PeerConnected(node_id, version, incarnation):
                self._members.incarnations[node_id] = incarnation
                self._connected[node_id] = version
            case PeerLost(node_id):
                self._members.incarnations.pop(node_id, None)
                self._connected.pop(node_id, None)
                self._thrifty.quorum = ()  # the peer may have been in it
                self._set_timeout(self.round_trips.forget(self.node.heartbeats, node_id))
                if node_id == self.node.heartbeats.follows(self._now).node_id:
                    self._leaderless_since = self._now
            case RefusedByNode(node_id, kind):
                self._refused[node_id] = self._now
                save_positions = self._disks.refused(kind)
                if save_positions is not None:
                    self._out.jobs.append(save_positions)
                    self._retire()

    def _advance_upgrade(self) -> None:
        if self.leads and self._trust.may.lead and self._machine.stopped is None:
            self._upgrade.advance(self._now)

    def _on_envelope(self, envelope: Envelope[LogMessage[bytes]]) -> bool:
        """Pass a message to the machine. Return whether `ready` may have work as a result."""
        machine = self._machine
        message = envelope.message
        now = self._now
        before = machine.node
        if isinstance(message, AcceptedIn):
            if message.slot < before.log.slots.chosen_below:
                return False  # the slot is already chosen
            machine.receive(envelope, now)
            self._thrifty.observe(envelope, before, machine.node, now)
            return machine.outputs > 0
        if isinstance(message, (AcceptIn, Decisions, ChosenBelow)) and self._must_defer(envelope):
            self._deferred.append(envelope)
            return False
        if isinstance(message, (AcceptIn, Confirm)) and self._trust.may.follow:
            machine.receive(envelope, now)
            return True
        return self._on_other_envelope(envelope, before)

    def _on_other_envelope(
        self, envelope: Envelope[LogMessage[bytes]], before: LogNode[bytes]
    ) -> bool:
        """Like `_on_envelope`, for a message that a write does not wait for."""
        machine = self._machine
        message = envelope.message
        now = self._now
        if not self._trust.may.follow:
            return False
        if isinstance(message, (HeartbeatAnswer, TakeOver)):
            if self._avoids_leading(message):
                return False  # without these, a node neither starts a ballot nor stays the leader
            if isinstance(message, HeartbeatAnswer):
                sender = envelope.sender.node_id
                self._measure(sender, message.round)
                self._members.record_answer(before.heartbeats, sender, message.round)
                self._upgrade.record_answer(sender, message.round)
        elif now < self._election_paused_until and _is_pre_vote(message):
            return False  # a promise for the current election is still in transit
        self.stats.observe(message, before.heartbeats, now)
        if isinstance(message, ChosenBelow) and message.slot <= before.log.chosen_below:
            return False  # an idle leader repeats this with each heartbeat
        machine.receive(envelope, now)
        self._thrifty.observe(envelope, before, machine.node, now)
        if isinstance(message, Heartbeat) and not self.leads:
            self._redirect_overdue_queries()
        if isinstance(message, (PromiseFrom, Decisions)):
            self._inherit(before)
        # Most replies are only counted, and need no call of `ready`.
        if isinstance(message, HeartbeatAnswer):  # it may start a ballot, which must be saved
            return machine.node.log is not before.log or machine.outputs > 0
        return not isinstance(message, Confirmed) or machine.outputs > 0

    def _inherit(self, before: LogNode[bytes]) -> None:
        """Account for the entries that this node takes over from earlier leaders."""
        log = self.node.log
        next_slot = before.log.proposer.next_slot
        if log.leads and not before.log.leads:  # `LeadershipAcquired` would follow the first batch
            self._take_over(log.ballot)
        if log.leads and (not before.log.leads or log.proposer.next_slot > next_slot):
            self.quota.inherit()
            self._inherits_much |= sum(log.proposer.open_weights) > INITIAL_WINDOW
            # Waiting commands were admitted without counting those entries. Their clients retry.
            if self.quota.is_full():
                self._admission.refuse_all()

    def _avoids_leading(self, message: HeartbeatAnswer | TakeOver) -> bool:
        if not self._trust.may.lead:
            return True
        if isinstance(message, TakeOver):
            return self._host.is_sick(self._now) or not self._fitness.is_fit(self._now)
        if self._candidacy.must_wait(self._leaderless_since, self._now):
            return True
        return self._host.has_resigned(self._now) or self._is_blocked_by_read()

    def _has_hung_read(self) -> bool:
        limit = HUNG_READ_TIMEOUTS * self._election_timeout + self.node.heartbeats.disk_lag
        return self._catch_up.read_delay(self._now) > limit

    def _is_blocked_by_read(self) -> bool:
        """Whether this node leads and has work to commit, but a disk read is hung.

        Usually, a save reveals a hung disk. But a leader has nothing to save while it waits for the
        votes of peers that must first catch up from its disk.
        """
        return self._has_hung_read() and self.leads and not self._is_saving and self._has_work()

    def _has_work(self) -> bool:
        log = self.node.log
        return log.proposer.next_slot > log.chosen_below or self._requests.command_cost > 0

    def _better_reader(self) -> str:
        """Return the leader, if its code may read a value that this node's code could not."""
        return self.leader if not self.leads and self._fitness.has_failed_a_read() else ""

    def _redirect_overdue_queries(self) -> None:
        """Send queries to the leader if this node is too far behind. It may never catch up."""
        timeout = self.node.heartbeats.timeout
        self._redirect(self._reads.withdraw_overdue(self._may_redirect, timeout, self._now))

    def _must_defer(self, envelope: Envelope[LogMessage[bytes]]) -> bool:
        """Whether to hold back a peer's entries, until this node has applied the earlier ones.

        Late votes slow the leader down. Otherwise a slow follower would queue entries without end.
        """
        return self._requests.is_behind and envelope.sender.node_id != self.node.node_id

    def _measure(self, peer: str, sent_at: float) -> None:
        """Adapt the election timeout to a peer's reply."""
        self._set_timeout(self.round_trips.observe(self.node.heartbeats, peer, sent_at, self._now))

    def _set_timeout(self, change: SetLinkLag | None) -> None:
        if change is not None and self._machine.stopped is None:
            self._machine.receive(change, self._now)

    def ready(self) -> Ready[LogState[bytes], bytes]:
        """Return the pending effects. Perform them, and call again until none are left.

        Raises the same errors as `receive`.
        """
        if not self._is_dirty:
            return self._take_replies() if self._out.replies else NO_EFFECTS
        self._flush_requests()
        out = self._out
        if len(out.jobs) == 1 and isinstance(out.jobs[0], Evaluate) and not self._machine.outputs:
            # The job usually ends at once. Its record then joins the other effects.
            # It must not overtake another job, which may be the `Abandon` that frees its thread.
            return Ready(None, (), (), (), jobs=[out.jobs.pop()])
        ready: Ready[Any, Any] = self._machine.ready()
        events: Any = ready.events
        if events and self._disks.is_outdated:  # the machine has stopped, but the node runs on
            events = tuple([event for event in events if not isinstance(event, Stopped)])
        for event in events:
            self._on_event(event)
        now = self._now
        requests = self._requests
        self._schedule.advance(now)
        if self._lost_leadership:
            self._give_up_calls()
        if requests.polls.is_in_use or requests.class_queries.has_work:
            requests.poll(self._election_timeout, now)
        if requests.answered:
            heartbeats = self.node.heartbeats
            round_trip = heartbeats.timeout + heartbeats.disk_lag
            self._admission.applied(requests.answered, now, max_round_trip=round_trip)
            requests.answered = 0

        send = self._thrifty.filter(ready.send, now)
        if now >= self._members.heartbeat_due and self._machine.stopped is None:
            send = (*send, *self._members.extra_heartbeat(self.node, self._now))
        effects = Ready(
            ready.persist,
            send,
            ready.send_after_persist,
            events,
            out.replies,
            out.parts,
            out.jobs,
            out.notes,
        )
        out.replies = []
        out.parts = []
        out.jobs = []
        out.notes = []

        # Work that has not reached the machine yet needs another call.
        self._is_dirty = bool(
            out.orders
            or self._reading.waiting
            or self._admission.has_commands
            or self._members.waiting
            or self._deferred.envelopes
            or self._is_taking_over
            or self._first_entry.rest
            or (events and self._pipeline and self._pipeline.has_work)
        )
        # If a save was already in flight, `persisted` must ask for a call that saves what is new.
        self._changed_while_saving = self._is_saving
        if ready.persist is not None:
            self._is_saving = True
        return effects

    def _take_replies(self) -> Ready[LogState[bytes], bytes]:
        effects: Ready[Any, Any] = Ready(None, (), (), (), self._out.replies)
        self._out.replies = []
        return effects

    def _resume_deferred(self) -> None:
        """Handle the deferred messages up to the next one that has effects."""
        machine = self._machine
        while self._deferred.envelopes and not self._requests.is_behind and machine.stopped is None:
            self._on_envelope(self._deferred.popleft())
            if machine.outputs:
                return

    def persisted(self, now: float) -> None:
        """Report that the pending save is on stable storage."""
        self._now = max(self._now, now)
        self._is_saving = False
        self._machine.persisted(now)
        if self._changed_while_saving or self._machine.outputs:
            self._is_dirty = True

    def failed(self, error: FaultError) -> None:
        """Report that the pending save has failed, which stops the node."""
        self._is_dirty = True
        self._machine.failed(error)

    # Clients.

    def _on_calls(self, calls: Iterable[Called[LogCall]]) -> None:
        is_outdated = self._disks.is_outdated
        for called in calls:
            call = called.call
            if isinstance(call, Submit) and not is_outdated:  # faster than a case
                self._submit(called.client, call)
            else:
                self._called(called.client, call)

    def _called(self, client: Client, call: Any) -> None:
        match call:
            case Ask() if call.stale or not self._disks.is_outdated:
                self._ask(Query(client, call.number, call.query, None, call.stale))
            case Submit() | Ask() | Poll() | AskAppliedBelow() if self._disks.is_outdated:
                self._reply(client, self._not_leader(call.number))
            case Poll():
                self._poll(client, call)
            case AskAppliedBelow():
                self._ask(Query(client, call.number, b"", call))
            case AskLogStatus(number):
                if number:  # otherwise, a client only refreshes its list of members
                    self._fitness.review(self._now)
                self._reply(client, self.status(number))
            case AskForSnapshot() if not (self.is_outdated or self.is_stopping):
                self._catch_up.read_for_client(client, call, self._now)
            case _ if not self.leads or isinstance(call, AskForSnapshot):  # another node may help
                self._reply(client, self._not_leader(call.number))
            case _:
                self._administer(client, call)

    def _administer(self, client: Client, call: LogCall) -> None:
        """Handle a request that only the leader serves."""
        match call:
            case AskForMembers():
                self._members.waiting.append((client, call))
            case AskForTransfer(number, node_id):
                self._transfer(client, number, node_id)
            case AskToActivate():
                self._activate(client, call)
            case AskToCompare(number):
                self._reply(client, self._compare(number))
            case AskToAcknowledge(number):
                self._propose(client, Submit(number, ACKNOWLEDGMENT))
            case _:
                raise AssertionError(f"an unknown call: {call}")

    def _transfer(self, client: Client, number: int, node_id: str) -> None:
        if node_id in self.node.log.voters:
            self._machine.receive(Transfer(node_id), self._now)
            self._reply(client, Done(number))
        else:
            self._reply(client, Declined(number, f"{node_id} is not a member"))

    def _submit(self, client: Client, call: Submit) -> None:
        request = call.request
        if self._leader_transfer.is_stopping or not self._trust.may.follow:
            self._reply(client, self._not_leader(call.number))
        elif len(request) > self._max_request_bytes:
            reason = (
                f"the command has more than {self._value_bytes} bytes: its request has "
                f"{len(request)}. Set the same value_bytes in the cluster.toml of all nodes and "
                "clients, and restart the nodes"
            )
            self._reply(client, Declined(call.number, reason))
        elif not request.startswith(FROM_CLIENTS):
            reason = "this is not a client request. To activate a version, ask the leader"
            self._reply(client, Declined(call.number, reason))
        elif self._pipeline is None or not self._pipeline.offer(client, call, self._now):
            self._submit_to_log(client, call)

    def _submit_to_log(self, client: Client, call: Submit) -> None:
        """Append a client's request itself, if the cluster has room for it."""
        if denial := self.quota.denial(call):
            if denial is Denial.REFUSED and self.leads:
                self._reply(client, ClusterFull(call.number, self.quota.reason()))
            else:  # a follower that held it might win the election, and propose it unchecked
                self._reply(client, self._refusal(call.number))
        else:
            self._propose(client, call)

    def _compare(self, number: int) -> LogReply:
        if self.is_stopping or self.is_outdated:
            return self._not_leader(number)
        if not self.leads or self.replica.is_blank:  # a marker would displace the origin
            return self._refusal(number)
        self._out.orders.append(Append((COMPARISON,)))
        return Done(number)

    def _propose(self, client: Client, call: Submit) -> None:
        """Append a request to the log, and reply once it is applied."""
        if not self._admission.offer(client, call, self._now):
            self._reply(client, self._refusal(call.number))

    def _ask(self, query: Query) -> None:
        if query.is_stale and not self._snapshot.is_gathering:
            self._requests.answer(query)
            return
        if not self._reads.has_room(query):
            self._reply(query.client, Overloaded(query.number))
        elif query.is_stale:
            # A query may change the state temporarily, which would corrupt the snapshot.
            self._requests.answer_at(0, query)
        else:
            self._reading.waiting.append(query)

    def _poll(self, client: Client, call: Poll) -> None:
        # After a pause of its process, a leader may get a call before the tick that deposes it.
        has_quorum = self.leads and self._now < self.node.heartbeats.waits_until
        if has_quorum and self._reads.is_optional_for(call):
            self._requests.answer(Query(client, call.number, call.query, call, is_stale=True))
        else:
            self._ask(Query(client, call.number, call.query, call))

    def _activate(self, client: Client, call: AskToActivate) -> None:
        """Activate a version only if all nodes support it, because older code would stop."""
        if self._database.activations.rejoin(client, call, self._now):
            self._wake_pipeline()
            return
        number = call.number
        version, reason = self._activation(call.version)
        if reason:
            self._reply(client, Declined(number, reason))
        elif runs_migrations(self.replica.machine, version):
            self._database.begin(client, replace(call, version=version), self._now)
            self._advance_migrations()
        else:
            request = activation_request(self.replica, version, number)
            self._propose(client, Submit(number, request))

    def _advance_migrations(self) -> None:
        timeout = self.node.heartbeats.timeout
        for client, call in self._database.advance(self._now, timeout):
            self._propose(client, call)
        self._wake_pipeline()

    def _activation(self, version: int) -> tuple[int, str]:
        """Return the version to activate for this request, and why not yet, or an empty string."""
        own_version = self.replica.machine.version
        version = requested(version, own_version)
        if knows(own_version, version):
            version = usable_version(version, level_of(self.replica))
        members = self.node.log.voters
        objects_version, _ = parts_of(version)
        recorded, _ = parts_of(self._active_version)
        if objects_version and recorded and knows(newest_objects(self.replica), version):
            # All members run with objects, and so have the newest. They need not be connected.
            version = newest_objects(self.replica)
            members = ()
        versions_by_node = {**self._connected, self.node.node_id: own_version}
        return version, why_not_activate(version, members, versions_by_node)

    def _take_over(self, ballot: ProposalID) -> None:
        """Begin to prepare for calls, once for each ballot that this node leads."""
        if ballot != self._led_ballot:
            self._led_ballot = ballot
            self._is_taking_over = True
            self._inherits_much = False

    def _activate_objects(self) -> None:
        """As a new leader, activate their newest version, once it is clear that the log has them.

        Calls wait until then. In a new cluster, the first entry activates the objects.
        """
        log = self.node.log
        replica = self.replica
        knows_end = log.proposer.has_all_reports(log.slots)
        is_behind = not knows_end or replica.applied_below < log.slots.end
        must_wait = self._inherits_much or may_have_unseen_objects(replica)
        self._is_taking_over = log.leads and is_behind and must_wait
        if self._is_taking_over or not log.leads or replica.is_blank:
            return
        if self._inherits_much:
            self._admission.drop_answered()
        if requests := activation(replica, self._may_activate):
            self._out.orders.append(Append(tuple(requests)))

    def _may_activate(self, version: int) -> bool:
        """Return whether all members are known to support this version."""
        _, reason = self._activation(version)
        return not reason

    def _outdated_peers(self) -> set[str]:
        """Return the connected nodes whose code would stop at the log's version or level."""
        machine = self.replica.machine
        has_storage = disk_machine_in(machine) is not None
        lack_version = {
            name
            for name, version in self._connected.items()
            if is_outdated(version, machine.active_version, has_storage=has_storage)
        }
        return lack_version.union(self._upgrade.outdated(self._connected))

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

    def _on_doubt(self, doubt: Doubt) -> None:
        """Send the waiting clients elsewhere, if this node no longer serves them."""
        if doubt is Doubt.NO_DIRECTORY:
            self.give_up()
        elif doubt in {Doubt.DIVERGED, Doubt.STRANDED, Doubt.DAMAGED}:
            self._is_dirty = True
            self._redirect_queries()

    def give_up(self) -> None:
        """Reply to all waiting clients before stopping. Their commands have an unknown outcome."""
        self._is_dirty = True
        if self._pipeline is not None:
            self._pipeline.give_up()
        self._admission.admit_all()
        self._proposing.waiting.clear()
        self._requests.give_up_all(Unclear)
        self._members.give_up(Unclear, Unclear)
        self._redirect_queries()

    def _redirect_queries(self) -> None:
        self._redirect(self._reads.withdraw_all())

    def _redirect_unconfirmed_polls(self) -> None:
        self._redirect(self._requests.polls.withdraw_unconfirmed())

    def _redirect(self, queries: list[Query]) -> None:
        for query in queries:
            self._reply(query.client, self._not_leader(query.number))

    # Inputs and events of the log.

    def _flush_requests(self) -> None:
        """Pass the deferred messages and the clients' requests on to the machine."""
        if self._deferred.envelopes:
            self._resume_deferred()
        self._held_until = NEVER
        if self._is_taking_over or self._first_entry.rest or not self._crossing.is_done:
            self._prepare_for_calls()
        if self._pipeline is not None and self._pipeline.has_work:
            self._advance_pipeline(self._pipeline)
        has_requests = self._admission.has_commands or self._reading.waiting
        replica = self._requests.replica
        if not (has_requests or replica.is_blank or self._members.waiting or self._out.orders):
            return
        machine = self._machine
        if machine.stopped is not None:
            return
        now = self._now
        log = machine.node.log
        waiting_since = self._leaderless_since if has_requests else NEVER
        awaits_first_entry = replica.is_blank and self._first_entry.propose(
            replica, waiting_since, now
        )
        if has_requests:
            is_preparing = awaits_first_entry or self._is_taking_over
            self._held_until = self._hold_deadline(is_preparing=is_preparing)
            if self._held_until == NEVER:
                self._release_requests()
        if self._members.waiting and log.may_change_members:
            present = log.configurations.newest
            outdated = self._outdated_peers()
            self._members.begin_next(present, self._connected, self.node.heartbeats, now, outdated)
        while self._out.orders:  # inputs for the machine from the service's components
            machine.receive(self._out.orders.pop(0), now)

    def _release_requests(self) -> None:
        """Pass on the batches of commands and of queries that are due."""
        now = self._now
        if self._admission.has_commands:
            log = self.node.log
            in_flight = log.leads and log.proposer.next_slot > log.chosen_below
            if not log.leads:
                self._admission.admit_all()  # so that the machine refuses them promptly
            for commands in self._admission.batches(now, in_flight=in_flight):
                self._append(commands)
        read = self._reads.next_read(now) if self._reading.waiting else None
        if read is not None:
            self._machine.receive(read, now)

    def _wake_pipeline(self) -> None:
        if self._pipeline is not None:
            self._pipeline.wake()

    def _advance_pipeline(self, pipeline: Pipeline) -> None:
        """Let the calls of the user's class wait for a leader, as other requests do."""
        if self._machine.stopped is not None:
            return
        held_until = NEVER
        replica = self._requests.replica
        if pipeline.admission.has_commands:
            awaits_first_entry = replica.is_blank and self._first_entry.propose(
                replica, self._leaderless_since, self._now
            )
            is_preparing = awaits_first_entry or self._is_taking_over
            held_until = self._hold_deadline(is_preparing=is_preparing)
        leads = self.leads and self._trust.may.lead and not replica.is_blank
        pipeline.advance(self._now, leads=leads, held_until=held_until)

    def _prepare_for_calls(self) -> None:
        """Propose what a new leader must put before the first call."""
        if self._is_taking_over:
            self._activate_objects()
        if self._machine.stopped is not None:
            return
        if self._first_entry.rest:
            self._first_entry.propose_rest(self.replica, self._now)
        if not self._crossing.is_done:
            leads = self.leads and self._trust.may.lead and not self._is_taking_over
            self._crossing.advance(self._now, leads=leads and not self.is_stopping)

    def _append(self, commands: list[bytes]) -> None:
        """Append a batch in parts, because the log refuses any batch larger than its queue."""
        self.stats.proposed(commands, self._now)
        limits = self._machine.node.log.slots.limits
        is_full = len(commands) >= limits.batch
        replica = self._requests.replica
        preface = self._preface.commands(replica, self._may_activate, is_full=is_full)
        if self._now >= self._preface.labels.due:
            preface += self._preface.labels.take(self._requests.sessions, self._now)
        for part in batched(preface + commands, limits.queue, strict=False):
            self._machine.receive(Append(part), self._now)

    def _hold_deadline(self, *, is_preparing: bool) -> float:
        """Return until when to hold the requests, or `NEVER` to pass them on now."""
        beats = self.node.heartbeats
        self._leaderless_since = min(self._leaderless_since, self._now)
        if is_preparing:
            return self._now + beats.timeout
        due = self._leaderless_since + LEADER_WAIT_TIMEOUTS * self._election_timeout
        if beats.leads or self.is_stopping or self._now >= due:
            return NEVER
        has_leader = beats.follows(self._now).node_id in self._connected
        is_too_early = self._reading.waiting and self._first_entry.is_awaited_by(self.replica)
        return due if is_too_early or not has_leader else NEVER

    def _on_event(self, event: LogEvent[bytes]) -> None:
        match event:
            case EntryChosen(slot, proposal):
                self.stats.chosen(proposal.value, self._now)
                self._requests.chosen(slot, proposal.value)
                if self._pipeline is not None:
                    self._pipeline.review()
            case ReadReady(number, slot):
                self._reads.confirmed(number, slot, self._now)
            case ReadFailed(number):
                self._redirect(self._reads.failed(number))
            case CommandsRefused(commands):
                self.stats.gave_up()
                self._admission.interrupted()
                if self._pipeline is not None:
                    self._pipeline.on_refused(commands)
                self._requests.give_up(commands, self._refusal)
            case EntriesWanted(recipient, slot):
                self._catch_up.read_for(recipient, slot, self._now)
            case _:
                self._on_rare_event(event)

    def _on_rare_event(self, event: LogEvent[bytes]) -> None:
        self._thrifty.quorum = ()  # the leader or the members may have changed
        self._wake_pipeline()
        match event:
            case LeaderChanged(leader):
                self._leaderless_since = self._now
                self._election_paused_until = -NEVER
                if leader != NO_PROPOSAL:
                    self.stats.leaders += 1
                self._reads.start_over()
                self.quota.inherit()
            case LeadershipAcquired(ballot):
                self._take_over(ballot)  # a snapshot can also complete an election
                self._requests.is_leading = True
                self._fitness.hurry(self._now)
            case LeadershipLost():
                self._requests.is_leading = False
                self._lost_leadership = True
                self.stats.gave_up()
                if self._has_hung_read():
                    text = "cannot read entries for a lagging peer. Check the local disk"
                    self._out.notes.append(Note(text, FaultError(text)))
            case MembersChanged(configuration):
                self._members.answer(configuration, Done)
            case ChangeRefused(configuration, reason):
                declined = partial(Declined, reason=reason[:1000])  # the limit of `rpc.Reason`
                self._members.answer(configuration, declined if self.leads else self._not_leader)
            case _:
                pass

    def _give_up_calls(self) -> None:
        """After losing leadership, report the outcome of proposed commands as unknown.

        Clients whose commands were never proposed are redirected instead.
        """
        self._lost_leadership = False
        if self._pipeline is not None:
            self._pipeline.give_up()
        self._admission.interrupted()
        self._admission.admit_all()
        self._requests.give_up_all(Unclear, but=self._proposing.waiting)
        self._members.give_up(Unclear, self._not_leader)
        self._redirect_unconfirmed_polls()
        self._leader_transfer.end()

    def _tick(self) -> None:
        now = self._now
        if self._snapshot.is_gathering:
            self._snapshot.gather()
        self._requests.tick()
        self._admission.expire(now)
        if self._pipeline is not None:
            self._pipeline.wake()
            self._fitness.advance(now, leads=self.leads and self._machine.stopped is None)
        if self._database.exists:
            self._advance_migrations()
        is_machine_due = now >= max(self.node.deadline, self._election_paused_until)
        if self._machine.stopped is None and is_machine_due:
            self._machine.receive(Tick(), now)
            if self.leads:
                self._pace.round_started(self.node, now)
                self.stats.reports.record(self.node.log.chosen_below, now)
                self._advance_upgrade()
        # On a stale node the read is never confirmed, which ends the extended polls.
        read = self._reads.next_shared_read(self.node.heartbeats.timeout, now)
        if read is not None and self._machine.stopped is None:
            self._machine.receive(read, now)
        if now >= self._leader_transfer.due:
            self._leader_transfer.ask_next(now, leads=self.leads)


def controls_of(service: LogService[Any]) -> Controls:
    """Return the controls of a service. A method would be public."""
    return service._controls()  # pyright: ignore[reportPrivateUsage] - same module


def _is_pre_vote(message: LogMessage[bytes]) -> bool:
    return isinstance(message, Heartbeat) and message.leading == NO_PROPOSAL
