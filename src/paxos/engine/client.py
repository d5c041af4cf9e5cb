"""A sans-I/O client of a replicated log, with leader discovery and retries.

The driver submits operations to a `Caller`, and reports connections, replies and the time. The
caller decides where to connect and what to send, and talks to one node at a time. Each command has
a sequence number in a session, so it is applied only once even if it is retried.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from paxos._compat import compatible
from paxos.codec.decision import MAX_NUMBER
from paxos.engine.rpc import (
    Answered,
    AskLogStatus,
    Declined,
    LogCall,
    LogReply,
    LogStatus,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
    numbers_from,
)
from paxos.heartbeat import NEVER
from paxos.state_machine.sessions import (
    CloseSession,
    OpenSession,
    SessionClient,
    Verdict,
    encode_request,
)

if TYPE_CHECKING:
    from random import Random

RETRY_DELAY = 0.02
"""The initial delay before trying another node or retrying an overloaded one, in seconds."""

MAX_RETRY_DELAY = 0.5

RETRY_BYTES = 16 << 10
"""A refused request waits one more delay per this many bytes, because resending it adds load."""

MEMBERS_INTERVAL = 60.0
"""Seconds between refreshes of the member list."""

MAX_GROWTH = 4
"""The maximum factor by which the timeout for an unresponsive node grows."""


class Problem(enum.Enum):
    """The reason why an operation ended without a reply."""

    REFUSED = "refused"
    """A node declined the operation. It had no effect."""

    UNREACHABLE = "unreachable"
    """No leader could be reached. The operation had no effect."""

    OVERLOADED = "overloaded"
    """The cluster or the session was overloaded. The operation had no effect."""

    UNKNOWN = "unknown"
    """No node reported the outcome. The operation may have taken effect, or may still do so."""

    OTHER_CLUSTER = "other cluster"
    """The cluster was replaced by another one. The operation had no effect."""


@dataclass(eq=False)
class PendingOperation:
    """One client operation, across all of its retries."""

    call: LogCall
    """The request to send. For a command, the caller fills this in from its session."""

    command: bytes | None = None
    """The command to apply, if any. Commands need a session."""

    changes: bool = True
    """Whether the operation may change the state. Only then can its outcome be unknown."""

    session: SessionClient | None = None
    sequence: int = 0
    """The command's sequence number in its session."""

    is_out: bool = False
    """Whether the request is in flight on the current connection.

    It is never in flight twice on one connection, because a refusal of one copy would say nothing
    about the other.
    """

    is_unclear: bool = False
    """Whether an earlier attempt was sent and never answered."""

    again_at: float = NEVER
    """When to retry after a node was overloaded."""

    has_ended: bool = False
    reply: LogReply | None = None
    problem: Problem = Problem.UNREACHABLE
    """The problem to report if no reply arrives."""

    reason: str = ""

    def refused(self, reason: str, problem: Problem = Problem.UNREACHABLE) -> None:
        """Record why the latest attempt failed."""
        self.reason, self.problem = reason, problem


class CallerReady(NamedTuple):
    """The effects to perform now, in this order."""

    hang_up: bool
    """Close the current connection, without reporting that through `Caller.lost`."""

    connect: str | None
    """Connect to this address, then call `Caller.connected` or `Caller.lost`."""

    send: list[LogCall]
    ended: list[PendingOperation]
    """Finished operations. Those without a reply have a `PendingOperation.problem`."""


@compatible
class Caller:
    """A sans-I/O client with one session. Not thread-safe.

    Args:
        targets: The addresses of all known nodes, by node ID.
        first: The ID of the node to try first.
        pinned: Whether to use only that node.
        silence: Seconds to wait for a reply before trying another node, because a node that hangs
            or loses power does not close its connections. The timeout doubles each time, since the
            whole cluster may be slow.
        rng: The source of session numbers and retry jitter.
    """

    def __init__(
        self, targets: Mapping[str, str], first: str, *, pinned: bool, silence: float, rng: Random
    ) -> None:
        self.target = targets[first]
        """The address of the current node, connected or not."""

        self._configured = dict(targets)
        self._known = list(targets.values())
        """The addresses to try, in order."""

        self._known_below = 0
        """The `chosen_below` of the status from which the member list was taken."""

        self._ask_at = NEVER
        """When to refresh the member list."""

        self._unreachable: dict[str, str] = {}
        """Addresses that could not be reached, with the reason if it is known."""

        self._pinned = pinned
        self._silence = self._shortest_silence = silence
        self._rng = rng
        self._numbers = numbers_from(1)
        self._operations: dict[int, PendingOperation] = {}
        """Started operations, by request number."""

        self._waiting: list[PendingOperation] = []
        """Commands that are waiting for a session, or for room in its window."""

        self._session: SessionClient | None = None
        self._opening: PendingOperation | None = None
        """The operation that opens a session. All retries use the same random number."""

        self._is_connected = self._is_connecting = self._hangs_up = False
        self._connect_at = -NEVER
        self._retry_delay = RETRY_DELAY
        self._moves = 0
        """The number of redirects since the last successful reply."""

        self._silent_since = NEVER
        """When the node last sent data, while a reply is outstanding."""

        self._ended: list[PendingOperation] = []
        self._abandoned = ""
        """The reason given to `abandon`, or an empty string."""

    @property
    def deadline(self) -> float:
        """The time by which `ready` must be called, in seconds."""
        again_at = min((op.again_at for op in self._operations.values()), default=NEVER)
        if self._is_connected:
            return min(again_at, self._silent_since + self._silence, self._ask_at)
        return NEVER if self._is_connecting else self._connect_at

    def begin(self, operation: PendingOperation) -> None:
        """Start an operation. It is retried until it ends or `give_up` is called."""
        if self._abandoned:
            self._declined(operation, self._abandoned, Problem.OTHER_CLUSTER)
            return
        if self._connect_at == NEVER:
            self._connect_at = -NEVER
        if operation.command is None:
            self._add(operation)
        else:
            self._waiting.append(operation)

    def give_up(self, operation: PendingOperation) -> None:
        """Stop retrying an unfinished operation, and record what is known about its outcome."""
        if operation.has_ended:
            return
        self._classify(operation)
        if operation in self._waiting:
            self._waiting.remove(operation)
        self._forget(operation)

    def close(self) -> LogCall | None:
        """Return a request that closes the session, or None without a session or connection.

        If the request is lost, the session is evicted once it is the least recently used. Sessions
        that are never closed would evict those of idle clients.
        """
        session, self._session = self._session, None
        if session is None or not self._is_connected:
            return None
        return Submit(next(self._numbers), encode_request(CloseSession(session.id)))

    # Reports from the driver.

    def connected(self) -> None:
        """Report that the connection to `target` is open."""
        self._is_connecting, self._is_connected = False, True
        self._unreachable.pop(self.target, None)
        self._silent_since = NEVER
        self._ask_at = NEVER if self._pinned else -NEVER

    def abandon(self, reason: str) -> None:
        """Fail all current and future operations, because the node belongs to another cluster."""
        self._leave()
        self._abandoned, self._connect_at = reason, NEVER
        self._session = self._opening = None
        waiting, self._waiting = self._waiting, []
        for operation in [*self._operations.values(), *waiting]:
            self._declined(operation, reason, Problem.OTHER_CLUSTER)

    def turned_away(self, reason: str, now: float) -> None:
        """Try another node, because this one has ignored all requests on the connection."""
        for operation in self._operations.values():
            operation.is_out = False
            operation.refused(reason)
        self._redirected("", "", now)

    def lost(self, now: float, reason: str = "") -> None:
        """Report that the connection closed or could not be opened, with the reason if known."""
        if self._hangs_up:
            return  # already abandoned for another node
        was_connected, self._is_connected, self._is_connecting = self._is_connected, False, False
        if not was_connected:
            self._unreachable[self.target] = f": {reason}" if reason else ""
        self._mark_unanswered()
        if was_connected and reason:
            for operation in self._operations.values():
                operation.refused(f"{self.target} closed the connection: {reason}")
        if was_connected and reason and not (self._operations or self._waiting):
            self._connect_at = NEVER  # the node is full: reconnect on the next call
        else:
            self._try_another(now)

    def heard(self, reply: LogReply, now: float) -> None:
        """Handle a reply from the node."""
        if isinstance(reply, LogStatus) and not reply.number:
            self._update_members(reply)
            return
        owes_more = any(op.is_out for n, op in self._operations.items() if n != reply.number)
        self._silent_since = now if owes_more else NEVER
        operation = self._operations.get(reply.number)
        if operation is None:
            return
        operation.is_out = False
        match reply:
            case NotLeader(_, node_id, address):
                if not address:
                    operation.refused("there is no leader at the moment")
                self._redirected(node_id, address, now)
            case Overloaded():
                self._send_later(operation, now)
            case Answered(_, outcome) if outcome.verdict is Verdict.TOO_FAR_AHEAD:
                if operation.session is not None:  # acknowledge the results received so far
                    request = operation.session.encoded(operation.sequence)
                    operation.call = Submit(operation.call.number, request)
                self._send_later(operation, now)
            case Unclear():
                operation.is_unclear = True
                operation.again_at = now + self._jittered_delay()
            case Declined(_, reason):
                self._declined(operation, reason)
            case _:
                self._retry_delay, self._moves = RETRY_DELAY, 0
                self._silence = max(0.9 * self._silence, self._shortest_silence)
                self._answered(operation, reply)

    def ready(self, now: float) -> CallerReady:
        """Return the effects to perform at time `now`."""
        if self._is_connected and now >= self._silent_since + self._silence:
            self._silence = min(2 * self._silence, MAX_GROWTH * self._shortest_silence)
            self._leave()
            self._try_another(now)
        self._use_session()
        hang_up, self._hangs_up = self._hangs_up, False
        if hang_up:
            self._mark_unanswered()
        connect = None
        if not (self._is_connected or self._is_connecting) and now >= self._connect_at:
            self._is_connecting, connect = True, self.target
        ended, self._ended = self._ended, []
        return CallerReady(hang_up, connect, self._calls(now), ended)

    # Operations.

    def _add(self, operation: PendingOperation) -> None:
        number = next(self._numbers)
        operation.call = replace(operation.call, number=number)
        self._operations[number] = operation

    def _calls(self, now: float) -> list[LogCall]:
        """Return the calls to send now."""
        if not self._is_connected:
            return []
        calls: list[LogCall] = []
        for operation in self._operations.values():
            if operation.is_out or (operation.again_at > now and operation.again_at < NEVER):
                continue
            operation.is_out, operation.again_at = True, NEVER
            calls.append(operation.call)
        if calls and self._silent_since == NEVER:
            self._silent_since = now
        if now >= self._ask_at:
            self._ask_at = now + MEMBERS_INTERVAL
            calls.append(AskLogStatus(0))  # operations count from 1
        return calls

    def _answered(self, operation: PendingOperation, reply: LogReply) -> None:
        if operation is self._opening:
            self._opened(operation, reply)
            return
        session = operation.session
        if session is not None and isinstance(reply, Answered):
            session.receive(reply.outcome)
            if reply.outcome.verdict is Verdict.SESSION_EXPIRED:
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
        if operation is self._opening:  # also fail the commands that wait for this session
            self._opening = None
            waiting, self._waiting = self._waiting, []
            for command in waiting:
                self._declined(command, reason)

    def _send_later(self, operation: PendingOperation, now: float) -> None:
        operation.refused("the leader is overloaded", Problem.OVERLOADED)
        query: bytes = getattr(operation.call, "query", b"")
        weight = 1 + len(operation.command or query) // RETRY_BYTES
        operation.again_at = now + weight * self._jittered_delay()

    def _end(self, operation: PendingOperation) -> None:
        operation.has_ended = True
        self._forget(operation)
        self._ended.append(operation)

    def _forget(self, operation: PendingOperation) -> None:
        self._operations.pop(operation.call.number, None)
        if operation.session is not None:
            operation.session.give_up(operation.sequence)

    def _classify(self, operation: PendingOperation) -> None:
        """Record what is known about the outcome of an abandoned operation."""
        if operation.changes and (operation.is_out or operation.is_unclear):
            reason = "no answer in time: the request may have been applied, or may still be"
            operation.refused(reason, Problem.UNKNOWN)
            return
        if operation in self._waiting:
            if self._session is not None:
                reason = "too many requests of this client are waiting"
                operation.refused(reason, Problem.OVERLOADED)
            elif self._opening is not None:
                operation.refused(self._opening.reason, self._opening.problem)
        reasons = [operation.reason] if operation.reason else []
        if operation.problem is Problem.UNREACHABLE:
            silent = self._unreachable or ({} if reasons else {self.target: ""})
            reasons += [f"{address} does not answer{why}" for address, why in silent.items()]
        operation.reason = f"nothing was done: {'; '.join(reasons)}"

    # The session.

    def _use_session(self) -> None:
        """Assign sequence numbers to waiting commands, or open a session for them."""
        if self._waiting and self._session is None and self._opening is None:
            request = encode_request(OpenSession(self._rng.randrange(MAX_NUMBER)))
            self._opening = PendingOperation(Submit(0, request), changes=False)
            self._add(self._opening)
        session = self._session
        while self._waiting and session is not None and not session.is_full:
            operation = self._waiting.pop(0)
            operation.session = session
            operation.sequence, request = session.request(operation.command or b"")
            operation.call = Submit(0, request)
            self._add(operation)

    def _opened(self, opening: PendingOperation, reply: LogReply) -> None:
        self._forget(opening)
        self._opening = None
        if isinstance(reply, Answered) and reply.outcome.session is not None:
            self._session = SessionClient(reply.outcome.session)

    def _expired(self, operation: PendingOperation, session: SessionClient) -> None:
        """Repeat a command in a new session, unless it may have been applied in the old one."""
        if self._session is session:  # another operation may have noticed this before
            self._session = None
        if operation.is_unclear:
            reason = "its session expired before a reply arrived: check whether it was applied"
            operation.refused(reason, Problem.UNKNOWN)
            self._end(operation)
        else:
            self._forget(operation)
            operation.session = None
            self._waiting.append(operation)

    # The connection.

    def _redirected(self, node_id: str, address: str, now: float) -> None:
        """Connect to the named leader. If there is none, try another node after a delay.

        Nodes may use addresses that clients cannot reach, so the leader's configured address is
        tried first. It may be outdated, so the reported address is the fallback.
        """
        if not self._is_connected:
            return  # an earlier reply has already redirected us
        self._leave()
        if not address or address == self.target or self._pinned:
            self._try_another(now)
            return
        configured = self._configured.get(node_id, address)
        if {configured, address} <= self._unreachable.keys():
            self._unreachable.clear()  # it may be back
        self.target = address if configured in {self.target, *self._unreachable} else configured
        self._moves += 1
        self._connect_at = now
        if self._moves > 1:  # two nodes with outdated views may redirect to each other
            self._back_off(now)

    def _leave(self) -> None:
        """Abandon the connection. Replies that were already received count until `ready`."""
        if self._is_connected:
            self._is_connected, self._hangs_up = False, True

    def _mark_unanswered(self) -> None:
        """Mark the requests in flight as having an unknown outcome."""
        for operation in self._operations.values():
            operation.is_unclear |= operation.is_out
            operation.is_out = False

    def _update_members(self, status: LogStatus) -> None:
        """Prefer the current members, because every configured node may eventually be replaced.

        Clients may be outside the nodes' network, so configured addresses of members come first.
        Older reports are ignored: a new member that is catching up lists earlier members, which may
        be gone.
        """
        if status.chosen_below < self._known_below:
            return
        self._known_below = status.chosen_below
        members = {node_id: address for node_id, _, address in status.members if address}
        own = [address for node_id, address in self._configured.items() if node_id in members]
        others = sorted(
            self._configured.values(), key=self.target.__eq__
        )  # the current node comes last
        self._known = [*dict.fromkeys([*own, *members.values(), *others])]

    def _try_another(self, now: float) -> None:
        if not self._pinned:
            index = self._known.index(self.target) if self.target in self._known else -1
            self.target = self._known[(index + 1) % len(self._known)]
        self._back_off(now)

    def _back_off(self, now: float) -> None:
        self._connect_at = now + self._jittered_delay()
        self._retry_delay = min(1.25 * self._retry_delay, MAX_RETRY_DELAY)

    def _jittered_delay(self) -> float:
        return self._retry_delay * (0.5 + self._rng.random())
