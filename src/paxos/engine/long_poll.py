"""Queries that wait until their answer changes.

A watching client sends its query with a digest of the answer that it knows, and the node answers as
soon as it has another one. After a moment it says that there is no news, and the client asks again.
Each such question begins like any fresh read: the node must hear from the leader how far the log
is chosen. So a node that is cut off never says "no news" for long.

The question travels as the query of an `Ask`. A node of an earlier release would close the
connection for a call that it does not know, but answers an unknown query with an error.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from hashlib import blake2b
from typing import Final, NamedTuple

from msgspec.structs import replace

from paxos.engine.events import Client, Outbox
from paxos.engine.rpc import Answered, LogReply, Overloaded
from paxos.heartbeat import NEVER
from paxos.state_machine.sessions import Outcome, Verdict

MARK: Final = b"\0when changed"
"""The first bytes of such a question. No query of a typed machine begins with them."""

DIGEST_BYTES: Final = 16
NOTHING_KNOWN: Final = bytes(DIGEST_BYTES)

CHANGED: Final = 1
UNCHANGED: Final = 2
"""The `sequence` of an outcome says which it is. Older nodes leave it at 0."""

LONG_POLL_WINDOWS: Final = 1.5
"""After how many liveness windows a client hears that there is no news. It takes a node that is
silent for longer for lost."""

DELAY: Final = 0.0005
"""After an answer to all, the next one comes so many seconds later for each query that waits. So
watchers take little of a node's time, however many they are, and however busy the log."""

MAX_WAITING: Final = 8192


class Query(NamedTuple):
    """A query that waits for its answer."""

    client: Client
    number: int
    payload: bytes


class Waiting(NamedTuple):
    """A query that waits until its answer is another one."""

    query: Query
    known: bytes
    until: float = NEVER


def when_changed(query: bytes, known: bytes | None) -> bytes:
    """Ask for the answer to this query as soon as it is not `known`. None stands for no answer."""
    digest = NOTHING_KNOWN if known is None else _digest(known)
    return b"".join([MARK, digest, query])


class LongPolls:
    """The queries of one node that wait until their answer changes."""

    def __init__(self, ask: Callable[[Query], LogReply], out: Outbox) -> None:
        """Begin without any. `ask` answers a query from the node's present state."""
        self._ask = ask
        self._out = out
        self._waiting: deque[Waiting] = deque()
        """The oldest first."""

        self._seen_below = 0
        """The slots that the last answers to all reflect."""

        self._look_at = -NEVER
        """When to answer all again, at the earliest."""

        self._has_news = False

    @property
    def due(self) -> float:
        """When to call `look` at the latest."""
        if not self._waiting:
            return NEVER
        return min(self._waiting[0].until, self._look_at if self._has_news else NEVER)

    def begin(self, query: Query) -> None:
        """Answer this question at once if the client does not know the answer."""
        if len(self._waiting) >= MAX_WAITING:
            self._out.replies.append((query.client, Overloaded(query.number)))
            return
        start = len(MARK) + DIGEST_BYTES
        known, payload = query.payload[len(MARK) : start], query.payload[start:]
        waiting = Waiting(query._replace(payload=payload), known)
        if not self._has_answered(waiting):
            self._waiting.append(waiting)

    def look(self, applied_below: int, window: float, now: float) -> None:
        """Answer the queries whose answers have changed, and those that have waited long enough.

        `window` is the liveness window, in seconds.
        """
        if not self._waiting:
            return
        self._has_news = applied_below != self._seen_below
        if self._has_news and now >= self._look_at:
            self._seen_below, self._has_news = applied_below, False
            self._look_at = now + DELAY * len(self._waiting)
            self._waiting = deque(each for each in self._waiting if not self._has_answered(each))
        until = now + LONG_POLL_WINDOWS * window
        for place in range(len(self._waiting) - 1, -1, -1):  # new ones come last
            if self._waiting[place].until < NEVER:
                break
            self._waiting[place] = self._waiting[place]._replace(until=until)
        while self._waiting and now >= self._waiting[0].until:
            query = self._waiting.popleft().query
            nothing_new = Outcome(None, UNCHANGED, Verdict.ANSWERED)
            self._out.replies.append((query.client, Answered(query.number, nothing_new)))

    def withdraw(self) -> list[Query]:
        """Return all queries that wait, and forget them."""
        waiting, self._waiting = self._waiting, deque()
        return [each.query for each in waiting]

    def _has_answered(self, waiting: Waiting) -> bool:
        query, known, _ = waiting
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
