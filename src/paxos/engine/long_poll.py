"""Long polls: queries that wait until their result changes.

A watching client sends its query with a digest of the last result that it saw. The node replies as
soon as the result differs. After a short timeout it replies "unchanged", and the client polls
again. Each poll starts as a linearizable read, which needs the leader, so a partitioned node cannot
keep reporting "unchanged".

A machine that implements `Topics` declares what each query depends on, and the query is rerun only
when one of those topics changes. Other queries are rerun after every entry.

A poll is encoded as the query of an `Ask`. A node of an earlier release would close the connection
on an unknown request type, but it answers an unknown query with an error.
"""

from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable
from hashlib import blake2b
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from paxos.engine.events import Client, Outbox
from paxos.engine.rpc import Answered, LogReply, Overloaded, numbers_from
from paxos.heartbeat import NEVER
from paxos.state_machine.sessions import Outcome, Verdict

MARK: Final = b"\0when changed"
"""The prefix of a long poll. No query of a typed machine starts with it."""

DIGEST_BYTES: Final = 16
NOTHING_KNOWN: Final = bytes(DIGEST_BYTES)

CHANGED: Final = 1
UNCHANGED: Final = 2
"""Values for the `sequence` of a poll's outcome. Older nodes leave it at 0."""

LONG_POLL_WINDOWS: Final = 1.5
"""The duration of a poll, in election timeouts. Clients give up on nodes that stay silent."""

DELAY: Final = 0.0005
"""The minimum delay before a topic's queries are rerun, in seconds per query.

This bounds the time spent on watchers, regardless of their number and the write rate.
"""

MAX_WAITING: Final = 8192
MAX_TOUCHED: Final = 4096

Topic: TypeAlias = str | int | None
"""A name or number. None is the topic of queries that any entry may change."""


class Topics(ABC):
    """A state machine that knows which queries each command can affect."""

    @abstractmethod
    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the topics of a valid query, or None if any entry may change its result."""

    @abstractmethod
    def take_touched(self) -> list[Topic] | None:
        """Return the topics that have changed since the previous call, or None if unknown."""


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

    def take(self) -> list[Topic] | None:
        """Return and clear the changed topics, or return None if the limit was exceeded."""
        topics, self._topics = self._topics, {}
        return None if topics is None else [*topics]


class Query(NamedTuple):
    """A pending query."""

    client: Client
    number: int
    payload: bytes


class Waiting(NamedTuple):
    """A query that waits for its result to change."""

    query: Query
    known: bytes
    topics: tuple[Topic, ...] = ()
    until: float = NEVER


def when_changed(query: bytes, known: bytes | None) -> bytes:
    """Encode a poll that returns once the result differs from `known` (None: immediately)."""
    digest = NOTHING_KNOWN if known is None else _digest(known)
    return b"".join([MARK, digest, query])


class LongPolls:
    """The pending long polls of one node."""

    def __init__(
        self, ask: Callable[[Query], LogReply], out: Outbox, machine: Callable[[], object] = object
    ) -> None:
        """`ask` runs a query against the current state. `machine` returns the state machine."""
        self._ask = ask
        self._out = out
        self._machine = machine
        self._tickets = numbers_from(0)
        self._waiting: OrderedDict[int, Waiting] = OrderedDict()
        """The pending polls by ticket number, oldest first."""

        self._new: list[int] = []
        """The tickets of the polls that have no deadline yet."""

        self._by_topic: dict[Topic, dict[int, None]] = {}
        self._dirty: dict[Topic, None] = {}
        """The topics that have changed since their queries last ran."""

        self._throttled: dict[Topic, float] = {}
        """When the queries of a topic may run again."""

        self._seen_below: int = 0
        """`_dirty` includes the changes from all slots below this one."""

        self._wake_at = NEVER

    @property
    def due(self) -> float:
        """The time by which `poll` must be called."""
        if not self._waiting:
            return NEVER
        return min(next(iter(self._waiting.values())).until, self._wake_at)

    def begin(self, query: Query) -> None:
        """Start a poll, or reply immediately if the result has already changed."""
        if len(self._waiting) >= MAX_WAITING:
            self._out.replies.append((query.client, Overloaded(query.number)))
            return
        start = len(MARK) + DIGEST_BYTES
        known, payload = query.payload[len(MARK) : start], query.payload[start:]
        waiting = Waiting(query._replace(payload=payload), known)
        if self._has_answered(waiting):
            return
        machine, ticket = self._machine(), next(self._tickets)
        named = machine.topics_of(payload) if isinstance(machine, Topics) else None
        topics = tuple(dict.fromkeys(named or [None]))
        self._waiting[ticket] = waiting._replace(topics=topics)
        self._new.append(ticket)
        for topic in topics:
            self._by_topic.setdefault(topic, {})[ticket] = None

    def poll(self, applied_below: int, window: float, now: float) -> None:
        """Reply to the polls whose result has changed or whose time is up.

        `window` is the election timeout in seconds.
        """
        if not self._waiting:
            return
        for ticket in self._new:
            until = now + LONG_POLL_WINDOWS * window
            self._waiting[ticket] = self._waiting[ticket]._replace(until=until)
        self._new.clear()
        if applied_below != self._seen_below:
            self._seen_below, machine = applied_below, self._machine()
            touched = machine.take_touched() if isinstance(machine, Topics) else None
            topics = self._by_topic if touched is None else [None, *touched]
            self._dirty |= {topic: None for topic in topics if topic in self._by_topic}
            self._wake_at = now if self._dirty else NEVER
        if now >= self._wake_at:
            self._wake(now)
        while self._waiting and now >= self._waiting[oldest := next(iter(self._waiting))].until:
            query = self._remove(oldest)
            unchanged = Outcome(None, UNCHANGED, Verdict.ANSWERED)
            self._out.replies.append((query.client, Answered(query.number, unchanged)))

    def withdraw(self) -> list[Query]:
        """Remove and return all pending polls."""
        self._new.clear()
        return [*map(self._remove, [*self._waiting])]

    def _wake(self, now: float) -> None:
        """Rerun the queries of changed topics that are not throttled."""
        self._throttled = {topic: until for topic, until in self._throttled.items() if until > now}
        tickets: dict[int, None] = {}
        for topic in [topic for topic in self._dirty if topic not in self._throttled]:
            del self._dirty[topic]
            group = self._by_topic.get(topic, {})
            self._throttled[topic] = now + DELAY * len(group)
            tickets |= group
        self._wake_at = min((self._throttled[topic] for topic in self._dirty), default=NEVER)
        for ticket in tickets:
            if self._has_answered(self._waiting[ticket]):
                self._remove(ticket)

    def _remove(self, ticket: int) -> Query:
        waiting = self._waiting.pop(ticket)
        for topic in waiting.topics:
            del self._by_topic[topic][ticket]
            if not self._by_topic[topic]:
                del self._by_topic[topic]
        return waiting.query

    def _has_answered(self, waiting: Waiting) -> bool:
        query, known = waiting.query, waiting.known
        reply = self._ask(query)
        if isinstance(reply, Answered):
            outcome = reply.outcome
            if outcome.verdict is Verdict.ANSWERED and _digest(outcome.answer) == known:
                return False
            reply = Answered(query.number, replace(outcome, sequence=CHANGED))
        self._out.replies.append((query.client, reply))
        return True


def _digest(answer: bytes) -> bytes:
    return blake2b(answer, digest_size=DIGEST_BYTES).digest()
