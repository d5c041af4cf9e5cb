"""A node of a log with an application on top: calls come in, replies and effects come out.

A service is driven like a `Machine`. It also does no I/O, reads no clock and draws no random
numbers. It decides everything beyond Paxos: which client gets which answer, which commands share an
entry, when a query may be answered, when a snapshot is taken, and how other nodes catch up.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Generic, TypeVar, assert_never

from paxos._compat import compatible
from paxos.engine.catch_up import CatchUp
from paxos.engine.events import (
    Called,
    Client,
    GiveWay,
    JobDone,
    Note,
    Outbox,
    PartReceived,
    PeerConnected,
    PeerLost,
    RefusedByNode,
    ServiceInput,
    Stop,
    StoreView,
)
from paxos.engine.identity import KNOWS_ORIGINS, FirstEntry, founding_version
from paxos.engine.leader_transfer import LeaderTransfer
from paxos.engine.long_poll import Query
from paxos.engine.membership import MemberChanges, why_not_activate
from paxos.engine.readiness import not_ready_reason
from paxos.engine.requests import Batcher, PendingRequests, read_numbers
from paxos.engine.rollback_detection import OlderCopyError, PeerDisks
from paxos.engine.rpc import (
    Ask,
    AskForMembers,
    AskForSnapshot,
    AskForTransfer,
    AskLogStatus,
    AskToActivate,
    Declined,
    Done,
    LogReply,
    LogStatus,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.engine.stats import Stats
from paxos.errors import FaultError
from paxos.heartbeat import NEVER
from paxos.log.events import (
    Append,
    ChangeRefused,
    CommandsRefused,
    EntriesWanted,
    EntryChosen,
    LogEvent,
    MembersChanged,
    Read,
    ReadFailed,
    ReadReady,
    Transfer,
)
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import AcceptedIn, Confirmed, LogMessage
from paxos.log.slots import LogState
from paxos.machine import Ready, Tick
from paxos.messages import NO_PROPOSAL, Envelope, LeaderChanged, LeadershipLost, Stopped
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
"""How many commands and queries may wait at once. Others are refused, because they would wait long.
"""

WINDOWS_TO_FIND_LEADER = 1.5
"""For how many liveness windows clients' requests are held back while no leader is known. Usually
the next one is found in little more than one. Clients that had to ask again would take longer."""

REFUSAL_LASTS = 3.0
"""For how many seconds a refusal counts. A node that is refused tries again each second."""

NOTHING = Ready[LogState[bytes], bytes](None, (), (), ())

M = TypeVar("M", bound=StateMachine)


@compatible
class LogService(Generic[M]):
    """One node of a log, its replica, and the calls of its clients. Belongs to one thread."""

    _now = -NEVER
    _has_news = True
    """Whether `ready` may have something to return."""

    _is_saving = _has_unsaved_news = _lost_leadership = False
    _leader_due = NEVER
    """While requests are held back: when to refuse them."""

    _leaderless_since = NEVER
    """When the last leader was lost, or the first request came."""

    def __init__(
        self,
        machine: LogMachine[bytes],
        replica: Replica[M],
        store: StoreView,
        *,
        value_bytes: int,
        snapshot_entries: int,
        draw: float,
        most_waiting: int = MAX_WAITING,
        piece_bytes: int = CHUNK_BYTES,
        disks: PeerDisks | None = None,
        origin: Origin | None = None,
    ) -> None:
        """Take a machine and a replica that agree with the store.

        A command or query has at most `value_bytes`, and at most `most_waiting` of them wait at
        once. A snapshot is taken after every `snapshot_entries` entries, and sent in pieces of
        `piece_bytes`. `draw` is a random number from 0 to 1, new for each start. If this node
        is the first leader of its cluster, it records the `origin`.
        """
        self._machine = machine
        self._store = store
        self._value_bytes = value_bytes
        self._most_waiting = most_waiting
        self._out = Outbox()
        self._answering = PendingRequests(replica, self._out)
        self._proposing = Batcher[bytes](machine.node.log.slots.limits.batch)
        """The commands that wait for an entry."""

        self._reading = Batcher[Query](most_waiting)
        """The queries that wait for a read point, which costs a round of messages."""

        self._members = MemberChanges(self._out)
        self._catching_up = CatchUp(
            self._answering, self._out, store,
            every=snapshot_entries, piece_bytes=piece_bytes,
        )  # fmt: skip
        self._taking = self._catching_up.taking
        self._read_numbers = read_numbers(draw)
        self._asked: dict[int, list[Query]] = {}
        """Queries, by the number of the read that finds their read point."""

        self._connected: dict[str, int] = {}
        """The nodes that are connected to this one, and the newest version that their code knows.
        """

        self._first_entry = FirstEntry(origin, machine, self._connected)
        self._handing_over = LeaderTransfer(machine, self._connected)
        self.stats = Stats(machine.node.heartbeats.timing.window)
        self._disks = disks or PeerDisks()
        self._refused: dict[str, float] = {}
        """The nodes that refuse to hear this one, and when each did so last."""

        if self.is_outdated:
            self._retire()

    # Properties for the world.

    @property
    def node(self) -> LogNode[bytes]:
        """The node's current state, which is immutable."""
        node: LogNode[bytes] = self._machine.node
        return node

    @property
    def replica(self) -> Replica[M]:
        """This node's copy of the application."""
        return self._answering.replica

    @property
    def leads(self) -> bool:
        """Whether this node leads, as far as it knows."""
        node = self.node
        return node.log.leads and node.heartbeats.leads

    def is_connected(self, node_id: str) -> bool:
        """Whether that node is connected to this one."""
        return node_id in self._connected

    @property
    def is_outdated(self) -> bool:
        """Whether its folder is an older copy, so that it neither votes nor leads."""
        return self._disks.is_outdated

    @property
    def is_stopping(self) -> bool:
        """Whether it refuses new calls, because it stops."""
        return self._handing_over.is_stopping

    @property
    def may_stop(self) -> bool:
        """After `Stop`: whether another node leads, or no member could take over."""
        return self._handing_over.may_stop

    @property
    def deadline(self) -> float:
        """When it needs the next tick (seconds)."""
        if self._taking.is_gathering:
            return self._now
        deadline = self._machine.deadline
        if self._machine.stopped is not None:
            return NEVER
        machine = NEVER if deadline is None else deadline
        requests = self._leader_due  # batches that are held back need no tick
        if requests == NEVER:
            requests = min(self._proposing.due, self._reading.due)
        return min(machine, requests, self._handing_over.due, self._answering.look_at)

    @property
    def stopped(self) -> FaultError | None:
        """Why it stopped, or None while it runs. A node with an outdated folder answers clients."""
        return None if self.is_outdated else self._machine.stopped

    def not_ready_reason(self, now: float) -> str:
        """Return why this node is not ready to serve clients, or an empty text."""
        if self.is_stopping:
            return "it stops"
        applied_below, reports = self.replica.applied_below, self.stats.reports
        return not_ready_reason(self.node, self._leader(now), reports, applied_below, now)

    def _leader(self, now: float) -> str:
        """Return the node that leads and hears this one, or an empty text."""
        leader = self.node.heartbeats.follows(now).node_id
        refuses = now < self._refused.get(leader, -NEVER) + REFUSAL_LASTS
        return "" if self.is_outdated or refuses else leader

    @property
    def outputs(self) -> int:
        """How many messages and events wait to be taken."""
        return self._machine.outputs

    def status(self, number: int = 0) -> LogStatus:
        """Report this node's status."""
        node, replica = self.node, self.replica
        identity = node.log.identity
        return LogStatus(
            number,
            identity.node_id,
            identity.incarnation,
            self.leads,
            self._leader(self._now),
            str(node.log.promised),
            node.log.chosen_below,
            replica.applied_below,
            0 if self._store.snapshot is None else self._store.snapshot.chosen_below,
            self._store.first_kept,
            tuple(
                (member.node_id, member.incarnation, member.address)
                for member in node.log.configurations.newest.members
            ),
            replica.digest,
            self._store.sync_count,
            replica.machine.version,
            joined(replica.machine.active_version, founding_version(replica)),
        )

    # The methods that a world calls, as for a machine.

    def receive(self, input: ServiceInput, now: float) -> None:
        """Handle one input at the instant `now` (seconds, monotonic).

        Raises errors that must stop this node: a bug in the application, or damage. Once the
        machine has stopped, inputs are ignored: `ready` returns the reason as an event.
        """
        is_from_node = isinstance(input, (Envelope, PartReceived))
        if self._machine.stopped is not None and (is_from_node or not self.is_outdated):
            return
        had_news, self._now, self._has_news = self._has_news, now, True
        match input:
            case Envelope():
                self._has_news = self._hear_node(input) or had_news
            case Called(client, call):
                self._called(client, call)
            case Tick():
                self._tick()
            case JobDone():
                self._catching_up.job_done(input, self.node.log.chosen_below, now)
            case PartReceived(sender, part) if part == KNOWS_ORIGINS:
                self._first_entry.peers.add(sender)
            case PartReceived(sender, part):
                self._catching_up.receive(sender, part, self.node.log.chosen_below, now)
            case PeerConnected() | PeerLost() | RefusedByNode():
                self._hear_of_node(input)
            case Stop() | GiveWay():
                self._handing_over.begin(now, leads=self.leads, stops=isinstance(input, Stop))
            case _:
                assert_never(input)

    def _hear_of_node(self, input: PeerConnected | PeerLost | RefusedByNode) -> None:
        match input:
            case PeerConnected(node_id, version):
                self._connected[node_id] = version
            case PeerLost(node_id):
                self._connected.pop(node_id, None)
                self._first_entry.peers.discard(node_id)
                if node_id == self.node.heartbeats.follows(self._now).node_id:
                    self._leaderless_since = self._now
            case RefusedByNode(node_id, reason):
                self._refused[node_id] = self._now
                if (saved := self._disks.refused(reason)) is not None:
                    self._out.jobs.append(saved)
                    self._retire()

    def _retire(self) -> None:
        """Neither vote nor lead from now on: this folder lacks promises of its node."""
        error = OlderCopyError()
        self._machine.failed(error)
        self._out.notes.append(Note(str(error), error))
        self.give_up()

    def _hear_node(self, envelope: Envelope[LogMessage[bytes]]) -> bool:
        """Pass a message to the machine. Return whether it may have effects: few votes do."""
        machine, message, now = self._machine, envelope.message, self._now
        self.stats.heard(message, self.node.heartbeats, now)
        if isinstance(message, AcceptedIn) and message.slot < machine.node.log.slots.chosen_below:
            return False  # it comes late
        machine.receive(envelope, now)
        return machine.outputs > 0 or not isinstance(message, (AcceptedIn, Confirmed))

    def ready(self) -> Ready[LogState[bytes], bytes]:
        """Return what to do now. Perform it, and call again until nothing is left.

        Raises the same errors as `receive`.
        """
        if not self._has_news:
            return NOTHING
        self._give_orders()
        ready: Ready[Any, Any] = self._machine.ready()
        events: Any = ready.events
        if events and self.is_outdated:  # its machine has stopped, and the node goes on
            events = tuple([event for event in events if not isinstance(event, Stopped)])
        for event in events:
            self._hear(event)
        taking, applied_below = self._taking, self.replica.applied_below
        is_due = applied_below >= taking.due_at or self._store.log_bytes >= taking.due_at_bytes
        if is_due and not self.is_stopping:
            self._catching_up.begin_snapshot(self.node.node_id, self._now)
        if self._now >= taking.resume_at:
            taking.resume()
        if self._taking.is_written:
            self._taking.finish(self.node.durable, self._now)
        if self._lost_leadership:
            self._give_up_calls()
        self._answering.look(self.node.heartbeats.timing.window, self._now)
        out = self._out
        if self._answering.answered:
            self._proposing.answered(self._answering.answered, self._now)
            self._answering.answered = 0
        handed = Ready(
            ready.persist, ready.send, ready.send_after_persist, events,
            out.replies, out.parts, out.jobs, out.notes,
        )  # fmt: skip
        out.replies, out.parts, out.jobs, out.notes = [], [], [], []
        self._has_news = bool(
            out.orders or self._reading.waiting or self._proposing.waiting or self._members.waiting
        )
        self._has_unsaved_news = self._is_saving
        self._is_saving = self._is_saving or ready.persist is not None
        return handed

    def persisted(self, now: float) -> None:
        """See `Machine.persisted`."""
        self._now, self._is_saving = max(self._now, now), False
        self._machine.persisted(now)
        self._has_news |= self._has_unsaved_news or self._machine.outputs > 0

    def failed(self, error: FaultError) -> None:
        """See `Machine.failed`."""
        self._has_news = True
        self._machine.failed(error)

    def give_up(self) -> None:
        """Answer all waiting clients, because the node stops: the outcome of calls is unclear."""
        self._has_news = True
        self._proposing.waiting.clear()
        self._answering.give_up_all(Unclear)
        self._members.give_up(Unclear, Unclear)
        queries = [*self._answering.withdraw_queries(), *self._answering.withdraw_watched()]
        for query in chain(self._reading.waiting, queries, *self._asked.values()):
            self._reply(query.client, self._not_leader(query.number))
        self._reading.waiting.clear()
        self._asked.clear()

    # Clients.

    def _called(self, client: Client, call: Any) -> None:
        match call:
            case Submit(number) | Ask(number, stale=False) if self.is_outdated:
                self._reply(client, self._not_leader(number))
            case Submit(number, request):
                self._submit(client, number, request)
            case Ask(number, payload, stale):
                self._ask(Query(client, number, payload), is_stale=stale)
            case AskLogStatus(number):
                self._reply(client, self.status(number))
            case AskForSnapshot() if not (self.is_outdated or self.is_stopping):
                self._catching_up.read_for_client(client, call, self._now)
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

    def _submit(self, client: Client, number: int, request: bytes) -> None:
        if self.is_stopping:
            self._reply(client, self._not_leader(number))
        elif len(request) > self._value_bytes + REQUEST_OVERHEAD:
            reason = (
                f"a command of more than {self._value_bytes} bytes. Write one value_bytes into the "
                "cluster.toml of all nodes and clients, and restart the nodes"
            )
            self._reply(client, Declined(number, reason))
        elif not request.startswith(FROM_CLIENTS):
            reason = "this is no command of version 1. To activate a version, ask the leader"
            self._reply(client, Declined(number, reason))
        else:
            self._put(client, number, request)

    def _put(self, client: Client, number: int, request: bytes) -> None:
        """Put this request into the log, and answer when it is applied."""
        if self._answering.waiting >= self._most_waiting:
            self._reply(client, Overloaded(number))
        elif self._answering.wait_for(request, client, number):
            self._proposing.waiting.append(request)

    def _ask(self, query: Query, *, is_stale: bool) -> None:
        if is_stale and not self._taking.is_gathering:
            self._answering.answer(query)
            return
        without_read_point = len(self._reading.waiting) + sum(map(len, self._asked.values()))
        if self._answering.waiting + without_read_point >= self._most_waiting:
            self._reply(query.client, Overloaded(query.number))
        elif is_stale:
            # It may change the state for a moment, and then the snapshot would lack some items.
            self._answering.answer_at(0, query)
        else:
            self._reading.waiting.append(query)

    def _activate(self, client: Client, number: int, version: int) -> None:
        """Activate a version if all nodes know it, because a node with older code would stop."""
        own, founding = self.replica.machine.version, founding_version(self.replica)
        version, members = requested(version, own), self.node.log.voters
        if parts_of(version)[0] and knows(founding, version):
            version, members = founding, ()
        known = {**self._connected, self.node.node_id: own}
        if reason := why_not_activate(version, members, known):
            self._reply(client, Declined(number, reason))
        else:
            self._put(client, number, encode_request(ActivateVersion(version, number)))

    def _reply(self, client: Client, reply: LogReply) -> None:
        self._out.replies.append((client, reply))

    def _not_leader(self, number: int) -> LogReply:
        """Return a reply that nothing was done, with the name of the leader."""
        return NotLeader(number, self.node.heartbeats.follows(self._now).node_id, "")

    # Orders and events of the log.

    def _give_orders(self) -> None:
        """Pass the clients' requests on to the machine."""
        machine, now, log = self._machine, self._now, self.node.log
        if machine.stopped is not None:
            return
        has_requests = self._proposing.waiting or self._reading.waiting
        since = self._leaderless_since if has_requests else NEVER
        is_held = self.replica.is_blank and self._first_entry.propose(self.replica, since, now)
        if has_requests and not self._awaits_leader() and not is_held:
            is_under_way = log.leads and log.proposer.next_slot > log.chosen_below
            commands = self._proposing.next_batch(now, is_under_way=is_under_way)
            if commands:
                self.stats.proposed(commands, now)
                machine.receive(Append(tuple(commands)), now)
            queries = self._reading.next_batch(now, is_under_way=bool(self._asked))
            if queries:
                number = next(self._read_numbers)
                self._asked[number] = queries
                machine.receive(Read(number), now)
        if self._members.waiting and log.may_change_members:
            self._members.begin_next(log.configurations.newest, self._connected)
        orders, self._out.orders = self._out.orders, []
        for order in orders:
            machine.receive(order, now)

    def _awaits_leader(self) -> bool:
        """Whether to hold requests back: there is no connected leader, but may be one soon."""
        beats = self.node.heartbeats
        self._leaderless_since = min(self._leaderless_since, self._now)
        due = self._leaderless_since + WINDOWS_TO_FIND_LEADER * beats.timing.window
        is_known = beats.leads or beats.follows(self._now).node_id in self._connected
        waits = not is_known and not self.is_stopping and self._now < due
        self._leader_due = due if waits else NEVER
        return waits

    def _hear(self, event: LogEvent[bytes]) -> None:
        match event:
            case EntryChosen(slot, proposal):
                self.stats.chosen(proposal.value, self._now)
                self._answering.chosen(slot, proposal.value)
            case ReadReady(number, slot):
                queries = self._asked.pop(number, [])
                self._reading.answered(len(queries), self._now)
                for query in queries:
                    self._answering.answer_at(slot, query)
            case ReadFailed(number):
                for query in self._asked.pop(number, ()):
                    self._reply(query.client, self._not_leader(query.number))
            case CommandsRefused(commands):
                self.stats.gave_up()
                self._answering.give_up(commands, Overloaded if self.leads else self._not_leader)
            case EntriesWanted(recipient, slot):
                self._catching_up.read_for(recipient, slot, self._now)
            case _:
                self._hear_rare(event)

    def _hear_rare(self, event: LogEvent[bytes]) -> None:
        match event:
            case LeaderChanged(leader):
                self._leaderless_since = self._now
                self.stats.leaders += leader != NO_PROPOSAL
                # Perhaps only the old leader knew the read point.
                self._reading.waiting += self._answering.withdraw_queries()
            case LeadershipLost():
                self._lost_leadership = True
                self.stats.gave_up()
            case MembersChanged(configuration):
                self._members.answer(configuration, Done)
            case ChangeRefused(configuration, reason):
                text = reason[:1000]
                self._members.answer(
                    configuration,
                    (lambda number: Declined(number, text)) if self.leads else self._not_leader,
                )
            case _:
                pass

    def _give_up_calls(self) -> None:
        """After lost leadership, tell clients that the outcome of their proposals is unclear.

        Clients whose commands were never proposed have been told to ask elsewhere.
        """
        self._lost_leadership = False
        self._answering.give_up_all(Unclear, but=self._proposing.waiting)
        self._members.give_up(Unclear, self._not_leader)
        self._handing_over.end()

    def _tick(self) -> None:
        now, deadline = self._now, self._machine.deadline
        if self._taking.is_gathering:
            self._taking.gather()
        if deadline is not None and now >= deadline:
            self._machine.receive(Tick(), now)
            if self.leads:
                self.stats.reports.hear(self.node.log.chosen_below, now)
        if now >= self._handing_over.due:
            self._handing_over.ask_next(now, leads=self.leads)


Service = LogService
"""The name in earlier versions."""
