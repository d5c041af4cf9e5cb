"""A client of a log, without I/O: finds the leader, retries, and gives up.

A world passes a `Caller` the operations of its program, and reports connections, replies and time.
The caller decides what to send and where to connect. It talks to one node at a time. Each command
has a number in a session, so it is applied once, however often it is sent.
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
"""About how many seconds to wait before another node is tried, or an overloaded one again."""

MAX_RETRY_DELAY = 0.5

ASK_AGAIN = 60.0
"""After how many seconds a client asks its node again who the members are."""

MAX_GROWTH = 4
"""How many times longer than at first a caller waits for a silent node, at most."""


class Problem(enum.Enum):
    """Why an operation has no answer."""

    REFUSED = "refused"
    """A node declined it, and nothing was done."""

    UNREACHABLE = "unreachable"
    """No node could be asked, and nothing was done."""

    OVERLOADED = "overloaded"
    """No node had room for it, and nothing was done."""

    UNKNOWN = "unknown"
    """No node reported the outcome: it may have happened, or may still happen."""

    OTHER_CLUSTER = "other cluster"
    """The cluster was replaced by another one, and nothing was done."""


@dataclass(eq=False)
class PendingOperation:
    """One operation that a program asked for, however often it is sent."""

    call: LogCall
    """The call to send. A session gives a command its request."""

    command: bytes | None = None
    """The command, if this is one. It needs a session."""

    changes: bool = True
    """Whether it may change the state. If so, its outcome can be unknown."""

    session: SessionClient | None = None
    sequence: int = 0
    """The number of the command in its session."""

    is_out: bool = False
    """Whether it was sent on this connection and is not answered yet. It is never sent twice on one
    connection, because a refusal of one copy would not tell about the other."""

    is_unclear: bool = False
    """Whether an earlier attempt was sent and never answered."""

    again_at: float = NEVER
    """When to send it again, after a node had no room for it."""

    has_ended: bool = False
    reply: LogReply | None = None
    problem: Problem = Problem.UNREACHABLE
    """How it ends if no answer comes."""

    reason: str = ""

    def refused(self, reason: str, problem: Problem = Problem.UNREACHABLE) -> None:
        """Note why nothing was done so far."""
        self.reason, self.problem = reason, problem


class CallerReady(NamedTuple):
    """The effects to perform now, in this order."""

    hang_up: bool
    """Close the current connection. Do not report its end to the caller."""

    connect: str | None
    """Connect to this address, and report whether that worked."""

    send: list[LogCall]
    ended: list[PendingOperation]
    """Operations that have a reply, or will never have one: see `PendingOperation.problem`."""


@compatible
class Caller:
    """One client of a log, with one session. Belongs to one thread."""

    def __init__(
        self,
        targets: Mapping[str, str],
        first: str,
        *,
        pinned: bool,
        silence: float,
        rng: Random,
    ) -> None:
        """Begin with the node `first`. `targets` gives the addresses of all known nodes.

        If `pinned` is true, only that node is asked. If a node that owes an answer is silent for
        `silence` seconds, the caller tries another: a node that hangs or has lost power closes no
        connection. Each time it waits twice as long, because the whole cluster may be slow. `rng`
        provides the random number of the session and the length of pauses.
        """
        self.target = targets[first]
        """The address of the current node, connected or not."""

        self._own = dict(targets)
        self._known = list(targets.values())
        """Where to look for a node, in this order."""

        self._known_below = 0
        """The members are known as of the slots below this one."""

        self._ask_at = NEVER
        """When to ask the node who the members are."""

        self._unreachable: dict[str, str] = {}
        """Addresses that did not answer, and why, if that is known."""

        self._pinned = pinned
        self._silence = self._shortest_silence = silence
        self._rng = rng
        self._numbers = numbers_from(1)
        self._operations: dict[int, PendingOperation] = {}
        """Operations that were begun, by the number of their call."""

        self._waiting: list[PendingOperation] = []
        """Commands that wait for a session, or for room in it."""

        self._session: SessionClient | None = None
        self._opening: PendingOperation | None = None
        """The operation that opens a session. Every attempt uses the same number."""

        self._is_connected = self._is_connecting = self._hangs_up = False
        self._connect_at = -NEVER
        self._pause = RETRY_DELAY
        self._moves = 0
        """How often the caller has changed nodes since the last answer."""

        self._silent_since = NEVER
        """Since when the node has owed an answer without sending anything."""

        self._ended: list[PendingOperation] = []
        self._abandoned = ""
        """Why no operation is sent any longer, or an empty string."""

    @property
    def deadline(self) -> float:
        """When `ready` must be called at the latest (seconds)."""
        again_at = min((each.again_at for each in self._operations.values()), default=NEVER)
        if self._is_connected:
            return min(again_at, self._silent_since + self._silence, self._ask_at)
        return NEVER if self._is_connecting else self._connect_at

    def begin(self, operation: PendingOperation) -> None:
        """Begin an operation. It goes on until it has ended or is given up."""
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
        """Stop asking. Unless the operation has ended, record what is known about its outcome."""
        if operation.has_ended:
            return
        self._judge(operation)
        if operation in self._waiting:
            self._waiting.remove(operation)
        self._forget(operation)

    def close(self) -> LogCall | None:
        """Return a last call that closes the session, or None without a connection.

        If the call is lost, the session ends once it is the least recently used one. Sessions that
        are never closed would displace those of quiet clients.
        """
        session, self._session = self._session, None
        if session is None or not self._is_connected:
            return None
        return Submit(next(self._numbers), encode_request(CloseSession(session.id)))

    # Reports from the world.

    def connected(self) -> None:
        """Note that the connection to `target` is open."""
        self._is_connecting, self._is_connected = False, True
        self._unreachable.pop(self.target, None)
        self._silent_since = NEVER
        self._ask_at = NEVER if self._pinned else -NEVER

    def abandon(self, reason: str) -> None:
        """Fail all operations from now on: a node of another cluster has ignored them."""
        self._leave()
        self._abandoned, self._connect_at = reason, NEVER
        self._session = self._opening = None
        waiting, self._waiting = self._waiting, []
        for operation in [*self._operations.values(), *waiting]:
            self._declined(operation, reason, Problem.OTHER_CLUSTER)

    def turned_away(self, reason: str, now: float) -> None:
        """Try another node: this one has ignored all calls on the connection."""
        for operation in self._operations.values():
            operation.is_out = False
            operation.refused(reason)
        self._redirected("", "", now)

    def lost(self, now: float, reason: str = "") -> None:
        """Note that the connection has ended or failed, and the reason, if it is known."""
        if self._hangs_up:
            return  # we have left it already, for another node
        was_connected, self._is_connected, self._is_connecting = self._is_connected, False, False
        if not was_connected:
            self._unreachable[self.target] = f": {reason}" if reason else ""
        self._expect_no_answers()
        if was_connected and reason:
            for operation in self._operations.values():
                operation.refused(f"{self.target} closes the connection: {reason}")
        if was_connected and reason and not (self._operations or self._waiting):
            self._connect_at = NEVER  # the node needs the room: wait for the next call
        else:
            self._try_another(now)

    def heard(self, reply: LogReply, now: float) -> None:
        """Handle the node's reply to a call."""
        if isinstance(reply, LogStatus) and not reply.number:
            self._learn(reply)
            return
        owes_more = any(each.is_out for n, each in self._operations.items() if n != reply.number)
        self._silent_since = now if owes_more else NEVER
        operation = self._operations.get(reply.number)
        if operation is None:
            return
        operation.is_out = False
        match reply:
            case NotLeader(_, node_id, address):
                if not address:
                    operation.refused("no node leads at the moment")
                self._redirected(node_id, address, now)
            case Overloaded():
                self._send_later(operation, now)
            case Answered(_, outcome) if outcome.verdict is Verdict.TOO_FAR_AHEAD:
                if operation.session is not None:  # tell the node which answers have arrived
                    request = operation.session.encoded(operation.sequence)
                    operation.call = Submit(operation.call.number, request)
                self._send_later(operation, now)
            case Unclear():
                operation.is_unclear = True
                operation.again_at = now + self._some_pause()
            case Declined(_, reason):
                self._declined(operation, reason)
            case _:
                self._pause, self._moves = RETRY_DELAY, 0
                self._silence = max(0.9 * self._silence, self._shortest_silence)
                self._answered(operation, reply)

    def ready(self, now: float) -> CallerReady:
        """Return what to do at this instant."""
        if self._is_connected and now >= self._silent_since + self._silence:
            self._silence = min(2 * self._silence, MAX_GROWTH * self._shortest_silence)
            self._leave()
            self._try_another(now)
        self._use_session()
        hang_up, self._hangs_up = self._hangs_up, False
        if hang_up:
            self._expect_no_answers()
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
            self._ask_at = now + ASK_AGAIN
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
        if operation is self._opening:  # commands that wait for this session end, too
            self._opening = None
            waiting, self._waiting = self._waiting, []
            for each in waiting:
                self._declined(each, reason)

    def _send_later(self, operation: PendingOperation, now: float) -> None:
        operation.refused("the leader is overloaded", Problem.OVERLOADED)
        operation.again_at = now + self._some_pause()

    def _end(self, operation: PendingOperation) -> None:
        operation.has_ended = True
        self._forget(operation)
        self._ended.append(operation)

    def _forget(self, operation: PendingOperation) -> None:
        self._operations.pop(operation.call.number, None)
        if operation.session is not None:
            operation.session.give_up(operation.sequence)

    def _judge(self, operation: PendingOperation) -> None:
        """Record what is known about an operation that is given up."""
        if operation.changes and (operation.is_out or operation.is_unclear):
            reason = "no answer in time: it may have been applied, or may still be"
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
        """Give waiting commands their numbers, or open a session for them."""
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
            reason = "its session ended before an answer came: ask whether it was applied"
            operation.refused(reason, Problem.UNKNOWN)
            self._end(operation)
        else:
            self._forget(operation)
            operation.session = None
            self._waiting.append(operation)

    # The connection.

    def _redirected(self, node_id: str, address: str, now: float) -> None:
        """Connect to the leader, if it is named; otherwise to another node, after a pause.

        Nodes may use addresses that clients cannot reach, so the configured address of the leader
        comes first. That may be outdated: if it does not answer, the reported address is next.
        """
        if not self._is_connected:
            return  # an earlier answer of this node has already redirected us
        self._leave()
        if not address or address == self.target or self._pinned:
            self._try_another(now)
            return
        own = self._own.get(node_id, address)
        if {own, address} <= self._unreachable.keys():
            self._unreachable.clear()  # it may be back
        self.target = address if own in {self.target, *self._unreachable} else own
        self._moves += 1
        self._connect_at = now
        if self._moves > 1:  # two nodes may name each other until they know better
            self._rest(now)

    def _leave(self) -> None:
        """Leave this connection. Answers that have arrived already still count until `ready`."""
        if self._is_connected:
            self._is_connected, self._hangs_up = False, True

    def _expect_no_answers(self) -> None:
        """Note that calls without an answer may have been applied, or still may be."""
        for operation in self._operations.values():
            operation.is_unclear |= operation.is_out
            operation.is_out = False

    def _learn(self, status: LogStatus) -> None:
        """Look for members first from now on: in time, all nodes known before may be replaced.

        Clients may be outside the nodes' network, so their own addresses of members come first. A
        new member that still learns the log reports those before it, who may be gone.
        """
        if status.chosen_below < self._known_below:
            return
        self._known_below = status.chosen_below
        members = {node_id: address for node_id, _, address in status.members if address}
        own = [address for node_id, address in self._own.items() if node_id in members]
        others = sorted(self._own.values(), key=self.target.__eq__)  # the present one comes last
        self._known = [*dict.fromkeys([*own, *members.values(), *others])]

    def _try_another(self, now: float) -> None:
        if not self._pinned:
            index = self._known.index(self.target) if self.target in self._known else -1
            self.target = self._known[(index + 1) % len(self._known)]
        self._rest(now)

    def _rest(self, now: float) -> None:
        self._connect_at = now + self._some_pause()
        self._pause = min(1.25 * self._pause, MAX_RETRY_DELAY)

    def _some_pause(self) -> float:
        return self._pause * (0.5 + self._rng.random())
