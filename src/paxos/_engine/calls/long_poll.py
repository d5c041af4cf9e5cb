"""Long polls: queries that wait until their result changes.

A watching client sends its query with a digest of the last result that it saw. The node replies as
soon as the result differs. After a short timeout it replies "unchanged", and the client polls
again. Each poll starts as a linearizable read, which needs the leader, so a partitioned node cannot
keep reporting "unchanged". A node with many polls lets them last longer: see `poll_timeouts`.

A leader skips that read for a short poll whose result may be stale. It ends such a poll when it
steps down, which is at most one election timeout after it was cut off.

A machine that implements `Topics` declares what each query depends on, and the query is rerun only
when one of those topics changes. The queries of a class whose log has records run in jobs, when
something changes that they have read: see `class_queries`. Other queries are rerun after every
entry. Polls with the same query share its result, and one step of the event loop handles only a
limited number of polls.
"""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = ["paxos._engine.events"]

from abc import ABC, abstractmethod
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from hashlib import blake2b
from heapq import heappop, heappush
from typing import Final, NamedTuple, Protocol, TypeAlias

from paxos._engine.calls.poll_timeouts import (
    MAX_POLL_TIMEOUT,
    SharedRead,
    timeout_to_offer,
)
from paxos._engine.events import Client, Outputs
from paxos._engine.pacing.budget import Clock, TimeBudget, stopped_clock
from paxos._wire.rpc import (
    DIGEST_BYTES,
    Answered,
    AskAppliedBelow,
    LogReply,
    Overloaded,
    Poll,
    Unchanged,
    numbers_from,
)
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.timing import NEVER

LONG_POLL_TIMEOUTS: Final = 1.5
"""The duration of a short poll, in election timeouts. Clients give up on nodes that stay silent."""

DELAY: Final = 0.0005
"""The minimum delay before a topic's queries are rerun, in seconds per query.

This bounds the time spent on watchers, regardless of their number and the write rate.
"""

MAX_WAITING: Final = 8192
MAX_TOUCHED: Final = 4096

MAX_EXTENDED_PER_CLIENT: Final = 256
"""Further polls of a client are short, so that they do not fill its connection's request limit."""

TOPICS_PER_POLL: Final = 16
"""Checking this many topics of a merged poll costs about as much as one more request."""

MAX_REPLIES: Final = 128
"""How many polls one step answers. The time budget does not see the cost of sending replies."""

MAX_SHARED_BYTES: Final = 4 << 20
"""The total size of the queries and results that are kept for other polls."""

RESULT_OVERHEAD: Final = 256
"""About how many bytes it takes to keep a result, apart from its data."""


class JobQuery(NamedTuple):
    """The topic of the polls of one query that runs in jobs."""

    payload: bytes


Topic: TypeAlias = str | int | JobQuery | None
"""None is the topic of queries that any entry may change."""

ReplyTo: TypeAlias = Callable[[int], LogReply]
"""Returns a reply, given the number of its request."""


class Jobs(Protocol):
    """Runs some queries off the event loop, and passes their results to `LongPolls.deliver`."""

    def is_for_job(self, payload: bytes) -> bool:
        """Whether a query of this payload runs off the event loop."""
        ...

    def rerun(self, payload: bytes) -> None:
        """Run a watched query again, unless its result is known."""


class Topics(ABC):
    """A state machine that knows which queries each command can affect."""

    @abstractmethod
    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the topics of a valid query, or None if any entry may change its result."""

    @abstractmethod
    def take_touched(self) -> list[Topic] | None:
        """Return the topics that have changed since the previous call, or None if unknown."""

    def is_urgent(self, query: bytes) -> bool:
        """Whether others wait for the client of this valid query, as for a lock's next holder.

        Urgent polls are counted separately, so they stay short beside any number of other polls.
        """
        return False

    def may_be_stale(self, query: bytes) -> bool:
        """Whether an outdated result of a poll only delays its client, and never misleads it."""
        return False


class Touched:
    """Collects the topics that have changed, up to a limit."""

    def __init__(self) -> None:
        self._topics: dict[Topic, None] | None = None

    def add(self, topic: Topic) -> None:
        """Note that this topic has changed."""
        if self._topics is not None:
            self._topics[topic] = None
            if len(self._topics) > MAX_TOUCHED:
                self._topics = None

    def add_all(self) -> None:
        """Note that any topic may have changed."""
        self._topics = None

    def take(self) -> list[Topic] | None:
        """Return and clear the changed topics, or return None if any may have changed."""
        topics, self._topics = self._topics, {}
        return None if topics is None else [*topics]


class Query(NamedTuple):
    """A pending query."""

    client: "Client"  # noqa: UP037 - `NamedTuple` would evaluate it, and so import it
    number: int
    payload: bytes
    call: Poll | AskAppliedBelow | None = None
    """Its request, unless that is an ordinary `Ask`."""

    is_stale: bool = False
    """Whether it runs without a read point."""


@dataclass(slots=True)
class Waiting:
    """A query that waits for its result to change."""

    query: Query
    known: bytes
    poll_timeout: float
    """The seconds that the poll may last, or 0 for a short poll."""

    topics: tuple[Topic, ...] = (None,)
    is_urgent: bool = False
    reply_to: ReplyTo | None = None
    """The reply, if a job has found a new result."""

    @property
    def weight(self) -> int:
        """How many ordinary polls cost as much to repeat as this one."""
        return 1 + len(self.topics) // TOPICS_PER_POLL


def when_changed(query: bytes, known: bytes | None) -> Poll:
    """Return an unnumbered poll that ends once the result differs from `known` (None: at once)."""
    return Poll(0, query, b"" if known is None else _digest(known))


class SharedResults:
    """Runs each distinct query once per state."""

    def __init__(self, ask: Callable[[Query], LogReply]) -> None:
        self._ask = ask
        self._applied_below = 0
        self._bytes = 0
        self._results: dict[bytes, tuple[Outcome, bytes | None]] = {}
        """The outcome of each query, and the digest of its result unless it is an error."""

    def reply_if_changed(self, waiting: Waiting, applied_below: int) -> LogReply | None:
        """Return the reply to a poll, or None if its client knows the current result."""
        if applied_below != self._applied_below or self._bytes > MAX_SHARED_BYTES:
            self._applied_below = applied_below
            self.clear()
        query = waiting.query
        if query.payload not in self._results:
            reply = self._ask(query)
            if not isinstance(reply, Answered):
                return reply
            self._add(query.payload, reply.outcome)
        outcome, digest = self._results[query.payload]
        return None if digest == waiting.known else Answered(query.number, outcome)

    def clear(self) -> None:
        """Forget all results, because the state may have changed."""
        self._bytes = 0
        self._results.clear()

    def _add(self, query: bytes, outcome: Outcome) -> None:
        self._results[query] = outcome, digest_of(outcome)
        self._bytes += len(query) + len(outcome.answer) + RESULT_OVERHEAD


class Subscriptions:
    """The polls of each topic, and which of them must be rerun."""

    def __init__(self) -> None:
        self._tickets: dict[Topic, dict[int, None]] = {}
        self._dirty: OrderedDict[Topic, None] = OrderedDict()
        """The topics that have changed since their queries last ran, and are not throttled."""

        self._throttled: dict[Topic, bool] = {}
        """The topics whose queries ran recently, and whether each has changed since."""

        self._deferred = 0
        """How many throttled topics have changed."""

        self._throttle_ends: list[tuple[float, int, Topic]] = []
        self._order = numbers_from(0)
        self._stale: OrderedDict[int, None] = OrderedDict()
        """The tickets of the polls to rerun next."""

    @property
    def due(self) -> float:
        """When `next_stale` may have a result. A time in the past is `-NEVER`."""
        if self._stale or self._dirty:
            return -NEVER
        return self._throttle_ends[0][0] if self._deferred else NEVER

    def add(self, ticket: int, topics: tuple[Topic, ...]) -> None:
        """Subscribe a poll to its topics."""
        for topic in topics:
            self._tickets.setdefault(topic, {})[ticket] = None

    def remove(self, ticket: int, topics: tuple[Topic, ...]) -> None:
        """Unsubscribe a poll."""
        self._stale.pop(ticket, None)
        for topic in topics:
            del self._tickets[topic][ticket]
            if not self._tickets[topic]:
                del self._tickets[topic]

    def touch(self, declared: list[Topic] | None) -> None:
        """Record that entries have changed these topics. None means all declared ones."""
        if declared is None:
            self.mark([topic for topic in self._tickets if type(topic) is not JobQuery])
        else:
            self.mark([None, *declared])

    def tickets_of(self, topic: Topic) -> Collection[int]:
        """Return the polls of a topic."""
        return self._tickets.get(topic, ())

    def hurry(self, ticket: int) -> None:
        """Make `next_stale` return a poll, even if its topic is throttled."""
        self._stale[ticket] = None

    def mark(self, changed: list[Topic]) -> None:
        """Record that exactly these topics have changed."""
        for topic in changed:
            if topic not in self._tickets:
                continue
            if topic not in self._throttled:
                self._dirty[topic] = None
            elif not self._throttled[topic]:
                self._throttled[topic] = True
                self._deferred += 1

    def end_throttles(self, now: float) -> None:
        """Let the queries of the topics whose delay is over run again."""
        while self._throttle_ends and self._throttle_ends[0][0] <= now:
            _, _, topic = heappop(self._throttle_ends)
            if self._throttled.pop(topic):
                self._deferred -= 1
                self._dirty[topic] = None

    def next_stale(self, now: float) -> int | None:
        """Return the ticket of the next poll to rerun, or None if there is none for now."""
        while self._dirty and not self._stale:
            topic, _ = self._dirty.popitem(last=False)
            tickets = self._tickets.get(topic)
            if tickets:
                self._stale.update(tickets)
                self._throttled[topic] = False
                until = now + DELAY * len(tickets)
                heappush(self._throttle_ends, (until, next(self._order), topic))
        if not self._stale:
            return None
        ticket, _ = self._stale.popitem(last=False)
        return ticket


class LongPolls:
    """The pending long polls of one node."""

    def __init__(
        self,
        ask: Callable[[Query], LogReply],
        out: Outputs,
        machine: Callable[[], object] = object,
        clock: Clock = stopped_clock,
    ) -> None:
        """`ask` runs a query against the current state. `machine` returns the state machine."""
        self.budget = TimeBudget(clock)
        """Limits the time for rerunning queries. The service renews it with each tick."""

        self.shared_read = SharedRead()
        """The service calls `start_shared_read` when it is due, and reports its `slot`."""

        self.jobs: Jobs | None = None
        self.is_in_use = False
        """Whether any poll is pending."""

        self._results = SharedResults(ask)
        self._subscriptions = Subscriptions()
        self._out = out
        self._machine = machine
        self._tickets = numbers_from(0)
        self._waiting: dict[int, Waiting] = {}
        """The pending polls by ticket number, oldest first."""

        self._weights = Counter[bool]()
        """Their total weight, by whether they are urgent."""

        self._extended = Counter[Client]()
        """How many of them are extended, by client."""

        self._new: list[int] = []
        """The tickets of the polls that have no deadline yet."""

        self._deadlines: list[tuple[float, int]] = []
        """A heap of deadlines with tickets. Polls that have ended stay until they reach the top."""

        self._seen_below = 0
        """The subscriptions include the changes from all slots below this one."""

        self._doubted_below = 0
        """Polls with lower tickets were pending when a shared read failed, and get no offer."""

        self._now = -NEVER
        self._may_query = True

    @property
    def due(self) -> float:
        """The time by which `poll` or `start_shared_read` must be called."""
        if not self._waiting:
            return NEVER
        due = self._now if self._new else self.shared_read.due
        if self._deadlines:
            due = min(due, self._deadlines[0][0])
        if self._may_query:
            due = min(due, self._subscriptions.due)
        return max(due, self._now)

    def begin(self, query: Query, poll: Poll, applied_below: int) -> None:
        """Start a poll, or reply immediately if the result has already changed."""
        if self._refuse_if_full(query):
            return
        waiting = Waiting(query, poll.known, min(poll.timeout, MAX_POLL_TIMEOUT))
        reply = self._results.reply_if_changed(waiting, applied_below)
        if reply is not None:
            self._out.replies.append((query.client, reply))
            return
        machine = self._machine()
        topics = None
        if isinstance(machine, Topics):
            topics = machine.topics_of(waiting.query.payload)
        if topics:
            waiting.topics = tuple(dict.fromkeys(topics))  # without duplicates
        waiting.is_urgent = self._is_urgent(waiting)
        self._add(waiting)

    def await_result(self, query: Query, poll: Poll) -> None:
        """Start a poll of a query that runs in jobs. Its client knows the latest result."""
        if not self._refuse_if_full(query):
            timeout = min(poll.timeout, MAX_POLL_TIMEOUT)
            self._add(Waiting(query, poll.known, timeout, (JobQuery(query.payload),)))

    def is_watched(self, payload: bytes) -> bool:
        """Whether a query that runs in jobs has any poll."""
        return bool(self._subscriptions.tickets_of(JobQuery(payload)))

    def touch_query(self, payload: bytes) -> None:
        """Record that a query that runs in jobs may have a new result."""
        self._subscriptions.mark([JobQuery(payload)])

    def deliver(self, payload: bytes, digest: bytes | None, reply_to: ReplyTo) -> None:
        """Let `poll` answer those who do not know a job's result. An error has no digest."""
        for ticket in self._subscriptions.tickets_of(JobQuery(payload)):
            waiting = self._waiting[ticket]
            if waiting.known != digest:
                waiting.reply_to = reply_to
                self._subscriptions.hurry(ticket)

    def _refuse_if_full(self, query: Query) -> bool:
        is_full = len(self._waiting) >= MAX_WAITING
        if is_full:
            self._out.replies.append((query.client, Overloaded(query.number)))
        return is_full

    def _add(self, waiting: Waiting) -> None:
        query = waiting.query
        self.is_in_use = True
        self._weights[waiting.is_urgent] += waiting.weight
        if waiting.poll_timeout and self._extended[query.client] < MAX_EXTENDED_PER_CLIENT:
            self._extended[query.client] += 1
        else:
            waiting.poll_timeout = 0.0  # a short poll
        ticket = next(self._tickets)
        self._waiting[ticket] = waiting
        self._new.append(ticket)
        self._subscriptions.add(ticket, waiting.topics)

    def poll(
        self, applied_below: int, election_timeout: float, now: float, *, may_query: bool = True
    ) -> None:
        """Reply to the polls whose result has changed or whose time is up.

        `election_timeout` is the configured one. If work is left over, `due` is `now`.
        """
        if not self._waiting:
            return
        self._now = now
        self._may_query = may_query
        short_poll = LONG_POLL_TIMEOUTS * election_timeout
        if self._new:
            self._set_deadlines(short_poll, now)
        if may_query:
            self._rerun_stale(applied_below, now)
        self._expire(short_poll, now)

    def start_shared_read(
        self, number: int, applied_below: int, election_timeout: float, now: float
    ) -> None:
        """Record that the next shared read starts. If the last one failed, end extended polls."""
        if self.shared_read.has_failed(applied_below):
            self._deadlines = [(now, ticket) for ticket in self._waiting]  # sorted, so a heap
            self._doubted_below = next(self._tickets)
        self.shared_read.start(number, now + LONG_POLL_TIMEOUTS * election_timeout)

    def withdraw(self) -> list[Query]:
        """Remove and return all pending polls."""
        return [self._remove(ticket).query for ticket in [*self._waiting]]

    def withdraw_unconfirmed(self) -> list[Query]:
        """Remove and return the pending polls that have skipped their read."""
        tickets = [ticket for ticket, waiting in self._waiting.items() if waiting.query.is_stale]
        return [self._remove(ticket).query for ticket in tickets]

    def _set_deadlines(self, short_poll: float, now: float) -> None:
        for ticket in self._new:
            poll_timeout = self._waiting[ticket].poll_timeout
            # Extended polls end in groups, so that the clients' next polls share their reads.
            ends_at = (now + poll_timeout) // short_poll * short_poll
            heappush(self._deadlines, (max(ends_at, now + short_poll), ticket))
        self._new.clear()
        if self._extended and self.shared_read.due == NEVER:
            self.shared_read.due = now + short_poll

    def _rerun_stale(self, applied_below: int, now: float) -> None:
        """Rerun the queries of changed topics, as many as this step allows."""
        subscriptions = self._subscriptions
        subscriptions.end_throttles(now)
        if applied_below != self._seen_below:
            self._seen_below = applied_below
            self._results.clear()  # a part of the next entry may have run since they were shared
            machine = self._machine()
            declared = machine.take_touched() if isinstance(machine, Topics) else []
            subscriptions.touch(declared)
        answered = 0
        with self.budget:
            while answered < MAX_REPLIES and not self.budget.is_spent():
                ticket = subscriptions.next_stale(now)
                if ticket is None:
                    return
                reply = self._rerun(self._waiting[ticket], applied_below)
                if reply is not None:
                    self._answer(ticket, reply)
                    answered += 1

    def _rerun(self, waiting: Waiting, applied_below: int) -> LogReply | None:
        """Return the reply to a poll whose topic has changed, or None if it goes on waiting."""
        if self.jobs is not None:
            is_for_job = self.jobs.is_for_job(waiting.query.payload)
            if is_for_job != (type(waiting.topics[0]) is JobQuery):
                return Unchanged(waiting.query.number)  # the next poll takes the other way
            if waiting.reply_to is not None:
                return waiting.reply_to(waiting.query.number)
            if is_for_job:
                self.jobs.rerun(waiting.query.payload)
                return None
        reply = self._results.reply_if_changed(waiting, applied_below)
        stays_extended = reply is None and waiting.poll_timeout > 0
        if stays_extended and not waiting.is_urgent and self._is_urgent(waiting):
            return Unchanged(waiting.query.number)  # it would last too long for an urgent poll
        return reply

    def _expire(self, short_poll: float, now: float) -> None:
        """Reply "unchanged" to the polls whose time is up, as many as this step allows."""
        answered = 0
        while self._deadlines and answered < MAX_REPLIES:
            deadline, ticket = self._deadlines[0]
            waiting = self._waiting.get(ticket)
            if waiting is not None and now < deadline:
                return
            heappop(self._deadlines)
            if waiting is None:  # the poll has ended already
                continue
            # The reply offers a poll timeout for the client's next poll. 0 is no offer.
            if ticket < self._doubted_below:
                poll_timeout = 0.0
            else:
                poll_timeout = timeout_to_offer(self._weights[waiting.is_urgent], short_poll)
            self._answer(ticket, Unchanged(waiting.query.number, poll_timeout))
            answered += 1

    def _is_urgent(self, waiting: Waiting) -> bool:
        machine = self._machine()
        return isinstance(machine, Topics) and machine.is_urgent(waiting.query.payload)

    def _answer(self, ticket: int, reply: LogReply) -> None:
        waiting = self._remove(ticket)
        self._out.replies.append((waiting.query.client, reply))

    def _remove(self, ticket: int) -> Waiting:
        waiting = self._waiting.pop(ticket)
        self._subscriptions.remove(ticket, waiting.topics)
        self._weights[waiting.is_urgent] -= waiting.weight
        if waiting.poll_timeout:
            self._forget_extended(waiting.query.client)
        if not self._waiting:
            self.is_in_use = False
            self._new.clear()
            self._deadlines.clear()
        return waiting

    def _forget_extended(self, client: Client) -> None:
        self._extended[client] -= 1
        if not self._extended[client]:
            del self._extended[client]
        if not self._extended:
            self.shared_read.stop()


def digest_of(outcome: Outcome) -> bytes | None:
    """Return the digest by which a poll names a result, or None for an error."""
    return _digest(outcome.answer) if outcome.verdict is Verdict.ANSWERED else None


def _digest(answer: bytes) -> bytes:
    return blake2b(answer, digest_size=DIGEST_BYTES).digest()
