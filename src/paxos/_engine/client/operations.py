"""A client's operations, and the lanes in which they wait for their turn to be sent.

A request that has been sent cannot be withdrawn or overtaken, and if its caller times out, its
outcome is unknown. So a client sends only what its `DelayWindow` allows, and keeps the rest. Under
overload, the excess times out here, where it is certain not to have been applied.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

from msgspec import Struct

from paxos._engine.pacing.delay_window import REQUEST_COST, DelayWindow
from paxos._wire.rpc import Ask, LogCall, LogReply, Poll
from paxos.state_machine._calls.sessions import SessionClient
from paxos.timing import NEVER

TARGET_DELAY: Final = 0.5
"""The queueing delay, in seconds, that a lane allows. It is below what a leader refuses."""

MIN_WINDOW: Final = 1 << 10
INITIAL_WINDOW: Final = 64 << 10
"""The bytes of requests in flight. One request is always allowed, whatever its size."""

LATENCY_MARGIN: Final = 2.0
"""A request is sent only if its caller will wait this many times the recent latency."""

MIN_REFUSAL_MARGIN: Final = 0.1
MAX_REFUSAL_MARGIN: Final = 5.0
"""The range, in seconds, of the margin that grows while a leader refuses late requests."""

OnLate: TypeAlias = Callable[[], object] | None
"""Called instead of giving up a command that may have been applied, which then has no deadline."""


class Problem(enum.Enum):
    """The reason why an operation ended without a reply."""

    REFUSED = "refused"
    """A node declined the operation. It had no effect."""

    DENIED = "denied"
    """The client's token does not allow the operation. It had no effect."""

    FULL = "full"
    """The cluster has no room for the command's data. It had no effect."""

    UNREACHABLE = "unreachable"
    """No leader could be reached. The operation had no effect."""

    OVERLOADED = "overloaded"
    """The cluster or the session was overloaded. The operation had no effect."""

    UNKNOWN = "unknown"
    """No node reported the outcome. The operation may have taken effect, or may still do so."""

    OTHER_CLUSTER = "other cluster"
    """The cluster was replaced by another one. The operation had no effect."""


class Priority(enum.Enum):
    """Which other commands a command overtakes when the cluster is busy."""

    NORMAL = "normal"
    """It waits for its turn."""

    SLOW = "slow"
    """It may run for seconds, so it uses a second session.

    Only a release ever waits for that session, and only after one of its commands was given up.
    """

    RELEASE = "release"
    """It waits until its own client's earlier commands are answered, and then overtakes all."""

    URGENT = "urgent"
    """It overtakes all commands, including those of its own client."""

    RENEWAL = "renewal"
    """It is urgent, and may be applied twice. So a copy can bypass a congested connection."""


class PendingOperation(Struct, eq=False):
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

    detail: str = ""
    """If it ended as unreachable, why the attempts failed, without the addresses."""

    priority: Priority = Priority.NORMAL

    deadline: float = NEVER
    """When the driver will call `Caller.give_up`. Shortly before, nothing is sent any more."""

    timeout: float = NEVER
    """The seconds from the start to `deadline`. It never expires early in the first half."""

    refusals: int = 0
    """How often a node has refused it as overloaded."""

    position: int = 0
    """Its place among its client's operations, in the order in which they began."""

    held_until: float = -NEVER
    """For a long poll in flight, until when the node may hold it. See `poll_timeouts`."""

    blocked_since: float = NEVER
    """For a renewal, when it was first seen waiting behind a transfer."""

    has_copy: bool = False
    """Whether a renewal was also sent on another connection."""

    on_late: OnLate = None

    cost: int = 0
    """What it adds to the load of its lane while it is in flight."""

    @property
    def size(self) -> int:
        """The bytes of its command or query."""
        if self.command is not None:
            return len(self.command)
        return len(self.call.query) if isinstance(self.call, (Ask, Poll)) else 0

    def refused(self, reason: str, problem: Problem = Problem.UNREACHABLE) -> None:
        """Record why the latest attempt failed."""
        self.reason = reason
        self.problem = problem

    def free_number(self) -> None:
        """Free a refused command's sequence number, which would block later ones, even renewals.

        If an earlier attempt may still be applied, the number stays, to identify the duplicate.
        """
        if self.session is not None and not self.is_unclear:
            self.session.give_up(self.sequence)
            self.session = None

    def is_numbered_before(self, other: PendingOperation) -> bool:
        """Whether it has a lower sequence number in the same session."""
        is_same_session = self.session is not None and self.session is other.session
        return is_same_session and self.sequence < other.sequence


class SessionSlot(Struct, eq=False):
    """One of a client's sessions. It is opened when a command needs it, and after an eviction."""

    session: SessionClient | None = None
    given_up_below: int = 0
    """Commands that have ended, but may still be applied, have lower sequence numbers."""

    opening: PendingOperation | None = None
    """The operation that opens the session. All retries use the same random number."""

    opening_at: float = -NEVER
    evictions: int = 0
    """How many short sessions in a row were evicted."""


class Burst(Struct, eq=False):
    """The requests of one lane that were sent together. They give one measurement."""

    sent_at: float
    load: int = 0
    """The cost of all the lane's requests in flight, including these."""

    unanswered: int = 0


class Lane:
    """Operations of one kind, which are sent in order and share a window.

    Each lane waits only for its own window. So a read does not wait for the same client's writes.
    """

    def __init__(self, *, is_limited: bool = True) -> None:
        """A lane without a limit sends each operation as soon as it is due."""
        self.unsent: OrderedDict[PendingOperation, None] = OrderedDict()
        """The operations that have never been sent, oldest first."""

        self.retries: dict[PendingOperation, None] = {}
        """The operations that have been sent before, and must be sent again."""

        self.in_flight: dict[PendingOperation, Burst] = {}
        """The unanswered operations, including those that were given up: they still cause load."""

        self.refusals = 0
        """How many requests were refused since one was last served."""

        self.is_limited = is_limited
        self._window = DelayWindow(target=TARGET_DELAY, minimum=MIN_WINDOW, initial=INITIAL_WINDOW)
        self._load = 0
        """The cost of the requests in flight, in bytes."""

        self._burst = Burst(sent_at=-NEVER)
        self._refusal_margin = 0.0
        """The seconds that a request must have left to be sent, judging by recent refusals."""

    @property
    def latency(self) -> float:
        """The highest recent latency of an answered request, in seconds."""
        return self._window.latency

    @property
    def first_position(self) -> float:
        """The position of the oldest operation that a node may still apply."""
        oldest_unsent = [next(iter(self.unsent))] if self.unsent else []
        pending = [*self.in_flight, *self.retries, *oldest_unsent]
        return min((operation.position for operation in pending), default=NEVER)

    def has_room(self, now: float) -> bool:
        """Whether another request may be sent."""
        if not self.is_limited or len(self.in_flight) < self._window.min_requests:
            return True
        return self._load < self._window.size(now)

    def is_too_late(self, operation: PendingOperation, now: float) -> bool:
        """Whether an operation would probably time out in flight, and so only waste capacity."""
        time_left = operation.deadline - now
        if time_left >= operation.timeout / 2 and operation.timeout < NEVER:
            return False
        # Only a retry can reveal the outcome of an unanswered attempt.
        return self.is_limited and not operation.is_unclear and time_left < self._margin

    def sent(self, operation: PendingOperation, now: float) -> None:
        """Record that an operation is in flight."""
        burst = self._burst
        if burst.sent_at != now:
            burst = self._burst = Burst(now)
        operation.cost = operation.size + REQUEST_COST
        self._load += operation.cost
        burst.load = self._load
        burst.unanswered += 1
        self.in_flight[operation] = burst
        operation.is_out = True
        operation.again_at = NEVER

    def answered(self, operation: PendingOperation, now: float) -> None:
        """Record that a node has served a request."""
        burst = self.remove_in_flight(operation)
        burst.unanswered -= 1
        if not burst.unanswered:
            self._window.observe(burst.load, now - burst.sent_at, now)
            self._refusal_margin *= 0.9

    def overloaded(self, operation: PendingOperation) -> None:
        """Record that a node has refused a request, and send less from now on."""
        burst = self.remove_in_flight(operation)
        self._window.halve(burst.load)
        # The node may need more time than this client has ever measured.
        margin = max(self._margin, MIN_REFUSAL_MARGIN)
        if operation.deadline - burst.sent_at < 2 * margin:
            self._refusal_margin = min(2 * margin, MAX_REFUSAL_MARGIN)

    def interrupted(self) -> None:
        """Record that the connection broke. If a burst caused that, a smaller one may pass."""
        if self.in_flight:
            self._window.halve(self._load)

    def remove_in_flight(self, operation: PendingOperation) -> Burst:
        """Record that a request is no longer in flight, and return its burst."""
        operation.is_out = False
        self._load -= operation.cost
        return self.in_flight.pop(operation)

    def remove(self, operation: PendingOperation) -> None:
        """Never send this operation again."""
        self.unsent.pop(operation, None)
        self.retries.pop(operation, None)

    @property
    def _margin(self) -> float:
        return max(LATENCY_MARGIN * self._window.latency, self._refusal_margin)
