"""A sans-I/O client of a replicated log, with leader discovery and retries.

The driver submits operations to a `Caller`, and reports connections, replies and the time. The
caller decides where to connect and what to send, and talks to one node at a time. Each command has
a sequence number in a session, so it is applied only once even if it is retried.

`dialer` decides which node to use, `operations` how much is sent at a time, and `liveness` when a
node has failed. `memory` decides whether a node has all that this client has seen.
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from paxos._engine.calls.poll_timeouts import PollTimeoutOffers
from paxos._engine.client.dialer import Dialer
from paxos._engine.client.liveness import Liveness
from paxos._engine.client.memory import Memory, RollbackError
from paxos._engine.client.operations import Lane, PendingOperation, Priority, Problem, SessionSlot
from paxos._engine.cluster.identity import ClusterPin
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import (
    Answered,
    AnsweredAt,
    Ask,
    AskAppliedBelow,
    AskForMembers,
    AskLogStatus,
    AskToAcknowledge,
    AskToActivate,
    ClusterFull,
    Declined,
    Denied,
    Identified,
    Inquiry,
    LogCall,
    LogReply,
    LogStatus,
    NotLeader,
    Overloaded,
    Poll,
    Recall,
    Recalled,
    Submit,
    Unchanged,
    Unclear,
    numbers_from,
)
from paxos.messages import MAX_NUMBER
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    ClientRequest,
    CloseSession,
    OpenSession,
    SessionClient,
    Verdict,
    decode_request,
    encode_request,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.timing import NEVER

if TYPE_CHECKING:
    from random import Random


RETRY_BYTES = 16 << 10
"""A refused request waits one more delay per this many bytes, because resending it adds load."""

MEMBERS_INTERVAL = 60.0
"""Seconds between refreshes of the member list."""

MAX_REFUSAL_DELAY = 1.0
"""The delay after a refusal doubles each time, up to about this many seconds."""

SHORT_SESSION = 1.0
"""Back off after an eviction within this many seconds, or clients may keep evicting each other."""

RESERVED_FOR_RENEWALS = 4
"""How many sequence numbers are reserved for renewals, up to half of `_max_in_flight`."""

WINDOW_RECOVERY = 5.0
"""Seconds without a refusal after which a lowered `_max_in_flight` doubles."""

BYPASS_DELAY = 0.25
"""How many seconds a renewal waits behind transfers before it gets a connection of its own."""

# A global takes one lookup less than an enum member.
_ANSWERED = Verdict.ANSWERED
_EXPIRED = Verdict.SESSION_EXPIRED
_NORMAL = Priority.NORMAL
_SLOW = Priority.SLOW
_IN_TURN = (_NORMAL, _SLOW)

_PROBLEMS = {Declined: Problem.REFUSED, Denied: Problem.DENIED, ClusterFull: Problem.FULL}

TOO_BUSY = "too many requests of this client are waiting"


class CallerReady(NamedTuple):
    """The effects to perform now, in this order."""

    hang_up: bool
    """Close the current connection, without reporting that through `Caller.lost`."""

    connect: str | None
    """Connect to this address, then call `Caller.connected` or `Caller.lost`."""

    send: list[LogCall]
    ended: list[PendingOperation]
    """Finished operations. Those without a reply have a `PendingOperation.problem`."""


class Caller:
    """A sans-I/O client with one session, and another for slow commands. Not thread-safe.

    Args:
        targets: The addresses of all known nodes, by node ID.
        first: The ID of the node to try first.
        pinned: Whether to use only that node.
        silence: Seconds to wait for a reply before trying another node, because a node that hangs
            or loses power does not close its connections. The timeout grows to at most four times
            this if replies are slow or several nodes are silent, and further on a slow network.
        rng: The source of session numbers and retry jitter.
        cluster: If given, the caller asks each node for its cluster ID, and uses only one cluster.
    """

    _dialer_class = Dialer
    _abandoned = ""
    """The reason given to `abandon`, or an empty string."""

    _max_in_flight = DEFAULT_LIMITS.window
    """The window of a session, as far as refused commands have revealed it."""

    _doubles_at = NEVER
    """When to try a larger one, because large results narrow a window only while they last."""

    _question: PendingOperation | None = None
    """What the current node has yet to tell `_memory`."""

    _gets_positions = False
    """Whether this connection has a `Recall`, after which the node reports its positions."""

    def __init__(
        self,
        targets: Mapping[str, str],
        first: str,
        *,
        pinned: bool,
        silence: float,
        rng: Random,
        cluster: ClusterPin | None = None,
    ) -> None:
        self._dialer = self._dialer_class(targets, first, pinned=pinned, rng=rng)
        self._pinned = pinned
        self._rng = rng
        self._cluster = cluster
        self._refresh_members_at = NEVER
        """When to refresh the member list."""

        self._liveness = Liveness(silence)
        self._offers = PollTimeoutOffers()
        self._numbers = numbers_from(1)
        self._positions = numbers_from(1)
        self._main = SessionSlot()
        self._slow = SessionSlot()
        """A slow command would keep the window of the main session from moving."""

        self._closing: PendingOperation | None = None
        """The latest request to close the slow session. Releases wait for it."""

        self._commands = Lane()
        self._slow_commands = Lane()
        self._queries = Lane()
        self._stale_queries = Lane()
        self._renewals = Lane(is_limited=False)
        self._releases = Lane()
        self._others = Lane(is_limited=False)
        """Long polls, which a node delays on purpose, and the remaining requests."""

        self._control = Lane(is_limited=False)
        """Administrative changes, inquiries, and the questions of `_memory`."""

        self._lanes: tuple[Lane, ...] = (
            self._renewals,
            self._releases,
            self._others,
            self._control,
            self._commands,
            self._slow_commands,
            self._queries,
            self._stale_queries,
        )
        self._open_lanes: tuple[Lane, ...] = self._lanes
        """The lanes that may send. Most wait until a new node has answered `_question`."""

        self._memory = Memory()
        self._in_flight: dict[int, tuple[PendingOperation, Lane]] = {}
        """The requests on the current connection that have no reply yet, by number."""

        self._pending: dict[PendingOperation, Lane] = {}
        """All operations that have neither ended nor been given up."""

        self._last_failure = ""
        """Why no node is serving this client, or an empty string."""

        self._is_served = False
        """Whether the current node has served or refused a request, rather than redirected it."""

        self._retry_at = NEVER
        """When the first refused operation is due again."""

        self._ended: list[PendingOperation] = []

    @property
    def target(self) -> str:
        """The address of the current node, connected or not."""
        return self._dialer.target

    @target.setter
    def target(self, address: str) -> None:
        self._dialer.target = address

    @property
    def _connection_problems(self) -> list[str]:
        """The known reasons why addresses do not answer. Any thread may read this."""
        details = self._dialer.addresses.unreachable.copy().values()
        return sorted({detail for detail in details if detail})

    @property
    def _open_sessions(self) -> int:
        """How many sessions are open."""
        return (self._main.session is not None) + (self._slow.session is not None)

    @property
    def deadline(self) -> float:
        """The time by which `ready` must be called, in seconds."""
        if not self._dialer.is_connected:
            return self._dialer.deadline
        if not self._in_flight:
            return min(self._retry_at, self._refresh_members_at)
        return min(self._retry_at, self._liveness.fails_at, self._status_at)

    def begin(self, operation: PendingOperation) -> None:
        """Start an operation. It is retried until it ends or `give_up` is called."""
        if self._abandoned:
            self._declined(operation, self._abandoned, Problem.OTHER_CLUSTER)
            return
        self._dialer.resume()
        lane = self._lane_for(operation)
        operation.position = next(self._positions)
        if operation.command is None:
            operation.call = replace(operation.call, number=next(self._numbers))
        self._pending[operation] = lane
        lane.unsent[operation] = None

    def give_up(self, operation: PendingOperation) -> None:
        """Stop retrying an unfinished operation, and record what is known about its outcome."""
        if operation.has_ended:
            return
        self._classify(operation)
        self._forget(operation)

    def close(self) -> LogCall | None:
        """Return a request that closes one session, or None without a session or connection.

        If the request is lost, the session is evicted once it is the least recently used. Sessions
        that are never closed would evict those of idle clients.
        """
        slot = self._slow if self._main.session is None else self._main
        session, slot.session = slot.session, None
        if session is None or not self._dialer.is_connected:
            return None
        return Submit(next(self._numbers), encode_request(CloseSession(session.id)))

    # Reports from the driver.

    def connected(self) -> None:
        """Report that the connection to `target` is open."""
        self._dialer.connected()
        self._liveness.connected()
        self._offers = PollTimeoutOffers()
        self._refresh_members_at = NEVER if self._pinned else -NEVER
        if self._cluster is not None:
            self._cluster.connected()
            self._gets_positions = False
            self._ask(self._memory.first_question(self._cluster.node))

    def _set_round_trip(self, round_trip: float) -> None:
        """Report the round trip to the node, so that a distant one does not look dead."""
        self._liveness.measured(round_trip)

    def abandon(self, reason: str) -> None:
        """Fail all current and future operations, because another cluster has replaced ours."""
        self._dialer.leave()
        self._abandoned = reason
        self._dialer.pause()
        self._main = SessionSlot()
        self._slow = SessionSlot()
        for operation in [*self._pending]:
            self._declined(operation, reason, Problem.OTHER_CLUSTER)

    def turned_away(self, reason: str, now: float) -> None:
        """Try another node, because this one has ignored all requests on the connection."""
        self._retry_in_flight(is_unclear=False)
        self._fail_attempts(reason)
        self._dialer.redirected("", "", now)

    def incompatible(self, reason: str, now: float) -> None:
        """Leave a node with another protocol number or secret. If most have one, fail the calls."""
        if self._dialer.must_hang_up:
            return
        reason = f"{self.target} refused this client: {reason}"
        addresses = self._dialer.addresses
        addresses.reached_incompatible(self.target)
        if self._dialer.is_connected:
            self.turned_away(reason, now)
        else:
            self.lost(now, reason)
        if self._pinned or addresses.is_incompatible:
            for operation in [*self._pending]:
                if not operation.has_ended:
                    self._declined(operation, reason)

    def lost(self, now: float, reason: str = "") -> None:
        """Report that the connection closed or could not be opened, with the reason if known."""
        if self._dialer.must_hang_up:
            return  # this connection was already abandoned for another node
        was_connected = self._dialer.is_connected
        self._dialer.closed(reason)
        self._drop_question()
        for lane in self._lanes:
            lane.interrupted()
        self._retry_in_flight(is_unclear=True)
        if was_connected and reason:
            self._fail_attempts(f"{self.target} closed the connection: {reason}")
        if was_connected and reason and not self._pending:
            self._dialer.pause()  # the node is full: reconnect on the next call
        else:
            self._dialer.try_another(now)

    def receiving(self, now: float) -> None:
        """Report that a part of a reply has arrived. On a slow link, the rest may take long."""
        self._liveness.progressed(self._reply_owed_from(now), owes_more=bool(self._in_flight))

    def heard(self, reply: LogReply, now: float) -> None:
        """Handle a reply from the node."""
        if not reply.number:
            self._heard_background(reply, now)
        elif isinstance(reply, Answered) and reply.outcome.verdict is _ANSWERED:
            self._heard_results([reply], now)
        else:
            request = self._in_flight.pop(reply.number, None)
            self.receiving(now)
            if isinstance(reply, AnsweredAt):
                self._memory.saw(reply.position)
            if request is not None:
                self._heard_other(*request, reply, now)

    def _heard_results(self, replies: list[Answered], now: float) -> None:
        """Handle ordinary results. Those that arrive together are one sign of a working node."""
        served: dict[Lane, PendingOperation] = {}
        for reply in replies:
            if type(reply) is AnsweredAt:
                self._memory.saw(reply.position)
            request = self._in_flight.pop(reply.number, None)
            if request is None:
                continue
            operation, lane = request
            lane.answered(operation, now)
            self._is_served = True
            if operation in self._pending:  # otherwise it was given up while in flight
                served[lane] = operation
                self._end_in_flight(operation, reply)
        self.receiving(now)
        for lane, operation in served.items():
            self._record_success(operation, lane)

    def _heard_background(self, reply: LogReply, now: float) -> None:
        """Handle the reply to a request that belongs to no operation. A refusal is ignored."""
        if isinstance(reply, LogStatus):
            self._liveness.status_received(now, leads=reply.leads)
            self._dialer.update_members(reply)
        elif isinstance(reply, Identified) and self._cluster is not None:
            self._identified(self._cluster, reply.node, now)

    def _heard_other(
        self, operation: PendingOperation, lane: Lane, reply: LogReply, now: float
    ) -> None:
        """Handle any reply but an ordinary result."""
        if isinstance(reply, (NotLeader, Unclear)):
            lane.remove_in_flight(operation)
        elif isinstance(reply, Overloaded):
            lane.overloaded(operation)
            self._is_served = True
        elif operation is self._question:  # it needs no leader, so it shows no progress
            lane.remove_in_flight(operation)
            self._question_answered(reply)
        else:
            lane.answered(operation, now)
            self._is_served = True
        if isinstance(reply, Answered) and reply.outcome.verdict is Verdict.TOO_FAR_AHEAD:
            self._lower_max_in_flight(operation.call, now)
        if operation in self._pending:  # otherwise it was given up while in flight
            self._handle(operation, reply, now)

    def ready(self, now: float) -> CallerReady:
        """Return the effects to perform at time `now`."""
        if self._in_flight and self._dialer.is_connected and now >= self._liveness.fails_at:
            self._liveness.failed()
            self._dialer.leave()
            self._dialer.try_another(now)
        hang_up = self._dialer.must_hang_up
        if hang_up:
            self._dialer.closed()
            self._retry_in_flight(is_unclear=True)
        connect = self._dialer.dial(now)
        calls = self._calls(now)
        if self._cluster is not None and self._cluster.is_due and self._dialer.is_connected:
            calls = self._cluster.with_identify(calls)
        ended, self._ended = self._ended, []
        return CallerReady(hang_up, connect, calls, ended)

    def blocked_renewals(self, now: float) -> list[PendingOperation]:
        """Return the renewals to copy to a new connection. Call this during a transfer.

        Nothing can overtake the data in a connection, and the size of replies is unknown until they
        arrive. A copy needs its own session too, because blocked commands may use up its numbers.
        """
        lane = self._renewals
        blocked: list[PendingOperation] = []
        for operation in [*lane.in_flight, *lane.retries, *lane.unsent]:
            may_copy = operation.priority is Priority.RENEWAL and not operation.has_copy
            if may_copy and operation in self._pending:
                operation.blocked_since = min(operation.blocked_since, now)
                if now >= operation.blocked_since + BYPASS_DELAY:
                    _mark_copied(operation)
                    blocked.append(operation)
        return blocked

    def claim_copy(self, renewal: PendingOperation) -> bool:
        """Grant a late renewal its one copy, if that may get further than the original.

        The original may be behind another request or reply. Or it may wait for a TLS handshake, on
        a path that drops large packets.
        """
        if renewal.has_copy or renewal not in self._pending:
            return False
        other_lanes = (lane for lane in self._lanes if lane is not self._renewals)
        has_company = any(lane.in_flight or lane.retries for lane in other_lanes)
        if not has_company and not self._dialer.is_connecting:
            return False
        _mark_copied(renewal)
        return True

    def copy_answered(self, operation: PendingOperation, reply: LogReply) -> None:
        """End a renewal with the reply to its copy, unless it has ended already."""
        if operation in self._pending:
            operation.reply = reply
            self._end(operation)

    # The operations: which wait, which are in flight, and which have ended.

    def _lane_for(self, operation: PendingOperation) -> Lane:
        if operation.command is None:
            call = operation.call
            if isinstance(call, Ask):
                return self._stale_queries if call.stale else self._queries
            is_change = isinstance(call, (AskForMembers, AskToActivate, AskToAcknowledge))
            if is_change or isinstance(call, Inquiry) or operation is self._question:
                return self._control
            return self._queries if isinstance(call, AskAppliedBelow) else self._others
        if operation.priority is _NORMAL:
            return self._commands
        if operation.priority is _SLOW:
            return self._slow_commands
        return self._releases if operation.priority is Priority.RELEASE else self._renewals

    def _slot_for(self, operation: PendingOperation) -> SessionSlot:
        return self._slow if operation.priority is _SLOW else self._main

    def _reply_owed_from(self, now: float) -> float:
        """Return when silence starts to count: now, unless the node may delay every call."""
        if len(self._in_flight) > len(self._others.in_flight):  # only polls are held
            return now
        earliest = NEVER
        for operation, _ in reversed(self._in_flight.values()):
            if operation.held_until <= now:
                return now
            earliest = min(earliest, operation.held_until)
        return earliest

    def _retry(self, operation: PendingOperation, at: float = NEVER) -> None:
        """Send an operation again: at this time, or by default as soon as possible."""
        operation.again_at = at
        self._retry_at = min(self._retry_at, at)
        self._pending[operation].retries[operation] = None

    def _retry_in_flight(self, *, is_unclear: bool) -> None:
        """Retry the requests in flight, whose replies will not arrive."""
        for operation, lane in self._in_flight.values():
            lane.remove_in_flight(operation)
            if operation in self._pending:
                operation.is_unclear |= is_unclear
                self._retry(operation)
        self._in_flight.clear()
        self._is_served = False

    def _fail_attempts(self, reason: str) -> None:
        """Record why the operations that were sent have failed, and why the others wait."""
        self._last_failure = reason
        for lane in self._lanes:
            for operation in lane.retries:
                operation.refused(reason)

    def _end(self, operation: PendingOperation) -> None:
        operation.has_ended = True
        self._forget(operation)
        self._ended.append(operation)

    def _end_in_flight(self, operation: PendingOperation, reply: LogReply) -> None:
        """End an operation with its result. It was in flight, so it waits in no lane."""
        operation.reply = reply
        operation.has_ended = True
        del self._pending[operation]
        if operation.session is not None:
            operation.session.give_up(operation.sequence)
        self._ended.append(operation)

    def _forget(self, operation: PendingOperation) -> None:
        lane = self._pending.pop(operation, None)
        if lane is not None:
            lane.remove(operation)
        if operation.session is not None:
            operation.session.give_up(operation.sequence)
            may_be_applied = operation.reply is None and operation.problem is Problem.UNKNOWN
            slot = self._slot_for(operation)
            if may_be_applied and operation.session is slot.session:
                slot.given_up_below = max(slot.given_up_below, operation.sequence + 1)

    # Sending.

    @property
    def _status_at(self) -> float:
        """When to ask for the status: for the member list, or to probe a slow leader."""
        if (
            self._commands.in_flight
            or self._slow_commands.in_flight
            or self._renewals.in_flight
            or self._releases.in_flight
            or self._control.in_flight
        ):
            return min(self._refresh_members_at, self._liveness.probe_at)
        return self._refresh_members_at

    def _calls(self, now: float) -> list[LogCall]:
        """Return the calls to send now."""
        if not self._dialer.is_connected:
            return []
        calls: list[LogCall] = []
        self._retry_at = NEVER
        if not (self._pending or self._in_flight) and now < self._refresh_members_at:
            return calls
        if self._main.session is None or self._slow.session is None or self._slow.given_up_below:
            self._update_sessions(now)
        for lane in self._open_lanes:
            if lane.retries and not self._send_retries(lane, calls, now):
                continue
            if lane.unsent:
                self._send_unsent(lane, calls, now)
        # Releases wait for earlier commands, one of which may have just expired in the loop above.
        if self._ended and self._releases.unsent and self._open_lanes is self._lanes:
            self._send_unsent(self._releases, calls, now)
        if calls:
            self._liveness.sent(self._reply_owed_from(now))
        if now >= self._status_at:
            self._refresh_members_at = NEVER if self._pinned else now + MEMBERS_INTERVAL
            self._liveness.probed(now)
            calls.append(AskLogStatus(number=0))  # the numbers of operations start at 1
        return calls

    def _send_retries(self, lane: Lane, calls: list[LogCall], now: float) -> bool:
        """Send the retries that are due, and return whether new operations may follow.

        In a limited lane, later operations wait for a refused one. That keeps them in order, and
        makes the whole client back off, however many calls it has. Commands with lower sequence
        numbers are exempt, because the refused one may be too far ahead until they finish.
        """
        refused: PendingOperation | None = None
        for operation in sorted(lane.retries, key=attrgetter("position")):
            if refused is not None and not operation.is_numbered_before(refused):
                continue
            if self._is_served and lane.is_too_late(operation, now):
                self._expire(operation)
            elif now < operation.again_at < NEVER:  # here, `NEVER` means that there is no delay
                self._retry_at = min(self._retry_at, operation.again_at)
                if lane.is_limited:
                    refused = operation
            elif lane.has_room(now) and self._prepare(operation, lane):
                del lane.retries[operation]
                calls.append(self._send(operation, lane, now))
        return not (lane.is_limited and lane.retries)

    def _send_unsent(self, lane: Lane, calls: list[LogCall], now: float) -> None:
        is_release = lane is self._releases
        first_held = self._commands.first_position if is_release else NEVER
        while lane.unsent:
            operation = next(iter(lane.unsent))
            if operation.position > first_held or not lane.has_room(now):
                return
            if self._is_served and lane.is_too_late(operation, now):
                self._expire(operation)
            elif self._prepare(operation, lane):
                del lane.unsent[operation]
                calls.append(self._send(operation, lane, now))
            elif now >= self._doubles_at:
                self._set_max_in_flight(2 * self._max_in_flight, now)
            else:
                return

    def _prepare(self, operation: PendingOperation, lane: Lane) -> bool:
        """Give a command its sequence number. Return False if it must wait for one."""
        if operation.command is None or operation.session is not None:
            return True  # it needs no number, or has one already
        slot = self._slow if lane is self._slow_commands else self._main
        session = slot.session
        if session is None:
            return False
        if lane is self._releases and self._may_overtake_given_up(session):
            return False
        if slot.given_up_below and slot is self._slow and self._releases.unsent:
            return False  # its session is about to be closed
        if lane is self._renewals:
            has_room = session.has_room()
        else:
            reserved = min(RESERVED_FOR_RENEWALS, session.window // 2)
            has_room = session.has_room(reserved) and not session.is_heavy
        if has_room:
            operation.session = session
            operation.sequence, request = session.add(operation.command)
            operation.call = Submit(next(self._numbers), request)
        return has_room

    def _may_overtake_given_up(self, main: SessionClient) -> bool:
        """Whether a command that was given up could be applied after a release that is sent now.

        In the main session, the release rules that out once it can acknowledge the command's
        number. The slow session has to be closed first.
        """
        if main.acknowledged_below < self._main.given_up_below or self._slow.given_up_below:
            return True
        return self._closing is not None and not self._closing.has_ended

    def _send(self, operation: PendingOperation, lane: Lane, now: float) -> LogCall:
        call = operation.call
        lane.sent(operation, now)
        self._in_flight[call.number] = operation, lane
        if isinstance(call, Submit):
            time_left = NEVER if operation.is_unclear else max(0.0, operation.deadline - now)
            return Submit(call.number, call.request, time_left, operation.priority not in _IN_TURN)
        if isinstance(call, Poll):
            poll_timeout = self._offers.take(call, operation.timeout)
            operation.held_until = now + poll_timeout
            return replace(call, timeout=poll_timeout)
        return call

    # Outcomes.

    def _identified(self, cluster: ClusterPin, node: NodeInfo, now: float) -> None:
        """Handle the reply to `Identify`."""
        cluster.record(node)
        mismatch = cluster.mismatch(self.target)
        if mismatch:
            self._met_other_cluster(mismatch, now)
        elif cluster.is_unknown_to_node:
            self.turned_away(f"{self.target} does not know its cluster ID yet", now)
        else:
            self._dialer.addresses.reached_own_cluster()
            if node.level >= LEVEL_2 and self._question is None and not self._gets_positions:
                self._ask(Recall(0, 0), holds_calls=False)

    def _met_other_cluster(self, mismatch: str, now: float) -> None:
        """Try another node, unless the client's cluster has been replaced."""
        addresses = self._dialer.addresses
        addresses.reached_other_cluster(self.target)
        if self._pinned or addresses.is_taken_over:
            self.abandon(mismatch)
        else:
            self.turned_away("cluster ID mismatch", now)

    def _handle(self, operation: PendingOperation, reply: LogReply, now: float) -> None:
        """End an operation, or schedule its next attempt."""
        match reply:
            case Answered() if reply.outcome.verdict is not Verdict.TOO_FAR_AHEAD:
                self._served(operation, reply)
            case Answered():  # its sequence number is too far ahead
                operation.free_number()
                if operation.session is not None:  # acknowledge the results received so far
                    request = operation.session.encoded(operation.sequence)
                    operation.call = Submit(operation.call.number, request)
                self._send_later(operation, now)
            case NotLeader(_, node_id, address):
                if not address:
                    self._last_failure = "there is no leader at the moment"
                    operation.refused(self._last_failure)
                self._retry(operation)
                self._dialer.redirected(node_id, address, now)
            case Overloaded():
                operation.free_number()
                self._send_later(operation, now)
            case Unclear():  # it may or may not be applied
                operation.is_unclear = True
                self._retry(operation, now + self._dialer.jittered_delay())
            case Declined(_, reason):
                self._declined(operation, reason, _PROBLEMS[type(reply)])
            case _:
                self._served(operation, reply)

    def _served(self, operation: PendingOperation, reply: LogReply) -> None:
        self._record_success(operation, self._pending[operation])
        self._answered(operation, reply)

    def _record_success(self, operation: PendingOperation, lane: Lane) -> None:
        self._dialer.reset_backoff()
        self._last_failure = ""
        lane.refusals = 0
        is_query = lane is self._queries
        self._liveness.served(self._queries.latency if is_query else 0.0)
        if is_query or operation.command is not None:
            self._dialer.addresses.served()

    def _answered(self, operation: PendingOperation, reply: LogReply) -> None:
        if isinstance(reply, Unchanged) and reply.offer and isinstance(operation.call, Poll):
            self._offers.add(operation.call, reply.offer)
        if slot := self._slot_opened_by(operation):
            self._opened(slot, operation, reply)
            return
        session = operation.session
        if (
            session is not None
            and isinstance(reply, Answered)
            and reply.outcome.verdict is _EXPIRED
        ):
            session.receive(reply.outcome)
            self._expired(operation, session)
            return
        operation.reply = reply
        self._end(operation)

    def _declined(
        self, operation: PendingOperation, reason: str, problem: Problem = Problem.REFUSED
    ) -> None:
        if operation.changes and operation.is_unclear:
            reason = f"an earlier attempt may have succeeded; the last one was refused: {reason}"
            operation.refused(reason, Problem.UNKNOWN)
        else:
            operation.refused(reason, problem)
        self._end(operation)
        if slot := self._slot_opened_by(operation):  # also fail the commands that wait for it
            slot.opening = None
            for other in [*self._pending]:
                is_waiting = other.command is not None and other.session is None
                if is_waiting and self._slot_for(other) is slot:
                    self._declined(other, reason, problem)

    def _send_later(self, operation: PendingOperation, now: float) -> None:
        operation.refused("the leader is overloaded", Problem.OVERLOADED)
        weight = 1 + operation.size // RETRY_BYTES
        # Progress restarts the backoff, or clients with newer operations would starve this one.
        lane = self._pending[operation]
        delay = self._backoff(min(operation.refusals, lane.refusals), weight)
        lane.refusals += 1
        operation.refusals += 1
        self._retry(operation, now + delay)

    def _backoff(self, failures: int, weight: int = 1) -> float:
        delay = weight * self._dialer.retry_delay * 2.0 ** min(failures, 10)
        return min(delay, MAX_REFUSAL_DELAY) * (0.5 + self._rng.random())

    def _expire(self, operation: PendingOperation) -> None:
        """End an operation that would time out before its reply."""
        self._classify(operation)
        self._end(operation)

    def _classify(self, operation: PendingOperation) -> None:
        """Record what is known about the outcome of an abandoned operation."""
        may_have_arrived = operation.is_out or operation.is_unclear
        if operation.changes and may_have_arrived:
            reason = "no answer in time: the request may have been applied, or may still be"
            operation.refused(reason, Problem.UNKNOWN)
            return
        lane = self._pending.get(operation)
        is_queued = lane is not None and not operation.is_out
        if is_queued and not operation.refusals:
            self._explain_wait(operation)
        reasons = [operation.reason] if operation.reason else []
        if operation.problem is Problem.UNREACHABLE:
            unreachable = self._dialer.addresses.unreachable
            details = {detail for detail in unreachable.values() if detail}
            operation.detail = "; ".join(sorted(details)) or operation.reason
            for address, detail in unreachable.items():
                suffix = f": {detail}" if detail else ""
                reasons.append(f"{address} does not answer{suffix}")
            if not reasons:
                reasons.append(f"{self.target} does not answer")
        operation.reason = f"nothing was done: {'; '.join(reasons)}"

    def _explain_wait(self, operation: PendingOperation) -> None:
        """Record why an operation is not in flight, although no node has refused it."""
        opening = self._slot_for(operation).opening
        if operation.command is not None and opening is not None and opening.reason:
            operation.refused(opening.reason, opening.problem)
        elif self._dialer.is_connected and self._is_served and opening is None:
            operation.refused(TOO_BUSY, Problem.OVERLOADED)
        elif not operation.reason:
            operation.refused(self._last_failure)

    # The questions of `_memory`.

    def _ask(self, question: LogCall | None, *, holds_calls: bool = True) -> None:
        """Ask the node a question, or else let the calls go that have waited for its answers."""
        self._drop_question()
        if question is None:
            return
        self._gets_positions |= isinstance(question, Recall)
        self._question = PendingOperation(question, changes=False)
        self.begin(self._question)
        if holds_calls:
            self._open_lanes = self._control, self._stale_queries
            if isinstance(question, Inquiry):  # a full node dismisses a client with only a status
                self._refresh_members_at = NEVER

    def _drop_question(self) -> None:
        if self._question is not None:
            self._forget(self._question)
        self._question = None
        self._open_lanes = self._lanes

    def _question_answered(self, reply: LogReply) -> None:
        if self._open_lanes is self._lanes:  # it has only asked for the node's positions
            self._drop_question()
            if isinstance(reply, Recalled):
                self._memory.saw(reply.position)
            return
        if self._refresh_members_at == NEVER and not self._pinned:
            self._refresh_members_at = -NEVER
        try:
            self._ask(self._memory.next_question(reply))
        except RollbackError as error:
            self._drop_question()
            self.abandon(str(error))

    # The sessions.

    def _update_sessions(self, now: float) -> None:
        """Close the slow session if a release waits for that, and open those that are needed."""
        if self._slow.given_up_below and self._releases.unsent:
            self._close_slow_session()
        if self._main.session is None:
            for lane in self._commands, self._releases, self._renewals:
                if lane.unsent or lane.retries:
                    self._open_session(self._main, now)
        lane = self._slow_commands
        if (lane.unsent or lane.retries) and self._slow.session is None:
            self._open_session(self._slow, now)

    def _open_session(self, slot: SessionSlot, now: float) -> None:
        """Open a session, unless that is in progress."""
        if slot.opening is not None:
            return
        request = encode_request(OpenSession(self._rng.randrange(MAX_NUMBER)))
        opening = PendingOperation(Submit(0, request), changes=False)
        slot.opening = opening
        self.begin(opening)
        if now >= slot.opening_at + SHORT_SESSION:
            slot.evictions = 0
        slot.opening_at = now
        if slot.evictions:
            opening.refused("the cluster has too many clients", Problem.OVERLOADED)
            slot.opening_at += self._backoff(slot.evictions)
            self._others.remove(opening)
            self._retry(opening, slot.opening_at)

    def _close_slow_session(self) -> None:
        """Rule out the slow commands that were given up, once the others have been answered."""
        session = self._slow.session
        if session is None or session.waiting:
            return
        self._slow = SessionSlot()
        request = Submit(0, encode_request(CloseSession(session.id)))
        self._closing = PendingOperation(request, changes=False, priority=Priority.RELEASE)
        self.begin(self._closing)

    def _slot_opened_by(self, operation: PendingOperation) -> SessionSlot | None:
        if operation is self._main.opening:
            return self._main
        return self._slow if operation is self._slow.opening else None

    def _opened(self, slot: SessionSlot, opening: PendingOperation, reply: LogReply) -> None:
        self._forget(opening)
        slot.opening = None
        if isinstance(reply, Answered) and reply.outcome.session is not None:
            slot.session = SessionClient(reply.outcome.session, window=self._max_in_flight)

    def _lower_max_in_flight(self, refused: LogCall, now: float) -> None:
        """Allow fewer requests in flight, after a command was refused as too far ahead.

        Each refusal uses a log slot. If refused commands time out, the next ones get even higher
        numbers, so otherwise the client might never get back within the node's limit.
        """
        if not isinstance(refused, Submit):
            return
        request = decode_request(refused.request)
        if not isinstance(request, ClientRequest):
            return
        distance = max(1, request.sequence - request.acknowledged_below)
        self._set_max_in_flight(min(self._max_in_flight, distance), now)

    def _set_max_in_flight(self, count: int, now: float) -> None:
        self._max_in_flight = min(count, DEFAULT_LIMITS.window)
        self._doubles_at = now + WINDOW_RECOVERY if count < DEFAULT_LIMITS.window else NEVER
        for slot in self._main, self._slow:
            if slot.session is not None:
                slot.session.window = self._max_in_flight

    def _expired(self, operation: PendingOperation, session: SessionClient) -> None:
        """Repeat a command in a new session, unless it may have been applied in the old one."""
        slot = self._slot_for(operation)
        if slot.session is session:  # another operation may have noticed this before
            slot.session = None
            slot.given_up_below = 0
            slot.evictions += 1
        if operation.is_unclear:
            reason = "its session expired before a reply arrived: check whether it was applied"
            operation.refused(reason, Problem.UNKNOWN)
            self._end(operation)
        else:
            operation.session = None
            self._retry(operation)


def _mark_copied(renewal: PendingOperation) -> None:
    renewal.has_copy = True
    renewal.is_unclear = True
