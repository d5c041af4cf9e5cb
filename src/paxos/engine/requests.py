"""The calls that wait: commands for an entry and then for their answers, queries for theirs.

A command is identified by its bytes, which hold the session and the number of the request.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import heappop, heappush
from typing import Any, Generic, TypeVar

from paxos.engine.events import Client, Note, Outbox
from paxos.engine.long_poll import MARK, LongPolls, Query
from paxos.engine.rpc import Answered, Declined, LogReply, numbers_from
from paxos.heartbeat import NEVER
from paxos.log.entries import Commands, Entry
from paxos.state_machine.application import MachineError
from paxos.state_machine.replica import Replica, SlowCommandError

LONGEST_WAIT = 0.004
"""The longest time that requests wait for others, in seconds. Those of a lone client never wait."""

T = TypeVar("T")


class Batcher(Generic[T]):
    """The commands that wait for an entry, or the queries that wait for a read point.

    An entry costs all nodes about the same whether it holds one command or a hundred. So commands
    that arrive together share an entry, and commands that arrive while an entry is under way wait
    for the next one. If several clients were answered at once, as many new commands are expected.
    The first ones wait for the rest, until nothing comes for half the time that an entry takes, and
    never longer than for one entry. Otherwise two groups of clients would form, and take turns with
    twice as many entries.

    Queries share the messages that find a read point in the same way.
    """

    def __init__(self, most: int) -> None:
        """A batch with `most` requests never waits for more."""
        self.waiting: list[T] = []
        self.due = NEVER
        """When the requests have waited long enough."""

        self._most = most
        self._counted = 0
        """How many requests waited when `due` was set."""

        self._latest = 0.0
        """When the first of them has waited long enough, however many still come."""

        self._began = 0.0
        """When the oldest batch that is under way was begun."""

        self._took = 0.0
        """How many seconds the last batch took, from its beginning to its answers."""

        self._expected = 1
        """How many requests to expect: from all who were answered together, and those waiting."""

    def answered(self, clients: int, now: float) -> None:
        """Note how many clients were answered together: as many requests may follow."""
        self._expected, self._took = clients + len(self.waiting), now - self._began

    def next_batch(self, now: float, *, is_under_way: bool) -> list[T]:
        """Return the next batch, if it is time. `is_under_way`: another one is in flight."""
        count = len(self.waiting)
        if not count:
            return []
        is_enough = count >= self._most or (count >= self._expected and not is_under_way)
        if not is_enough:
            if not self._counted:
                self._latest = now + min(self._took, LONGEST_WAIT)
            if count > self._counted:
                self._counted, self.due = count, min(now + self._took / 2, self._latest)
            if now < self.due:
                return []
        if not is_under_way:
            self._began = now
        batch, self.waiting, self.due, self._counted = self.waiting, [], NEVER, 0
        return batch


class PendingRequests:
    """Applies entries to the replica in order, and answers the clients that wait for them."""

    def __init__(self, replica: Replica[Any], out: Outbox) -> None:
        self.replica = replica
        self.answered = 0
        """How many clients were answered whose commands were applied. The service resets it."""

        self._watching = LongPolls(self._answer_to, out, lambda: self.replica.machine)
        self._out = out
        self._commands: dict[bytes, list[tuple[Client, int]]] = {}
        self._queries: list[tuple[int, int, Query]] = []
        self._tickets = numbers_from(0)
        self._is_held = False
        self._held_back: deque[tuple[int, Entry[bytes]]] = deque()
        """The entries that were chosen since `hold`, with their slots."""

    @property
    def waiting(self) -> int:
        """How many calls wait for an answer."""
        return len(self._commands) + len(self._queries)

    def wait_for(self, request: bytes, client: Client, number: int) -> bool:
        """Answer this client when the request is applied.

        Return whether it is the first to wait.
        """
        clients = self._commands.get(request)
        if clients is None:
            self._commands[request] = [(client, number)]
            return True
        clients.append((client, number))
        return False

    def give_up(self, requests: Iterable[bytes], reply: Callable[[int], LogReply]) -> None:
        """Give this reply to all clients that wait for these requests."""
        for request in requests:
            for client, number in self._commands.pop(request, ()):
                self._out.replies.append((client, reply(number)))

    def give_up_all(self, reply: Callable[[int], LogReply], but: Iterable[bytes] = ()) -> None:
        """Give this reply to all waiting clients, except those that wait for a request in `but`."""
        kept = frozenset(but)
        self.give_up([each for each in self._commands if each not in kept], reply)

    def chosen(self, slot: int, entry: Entry[bytes]) -> None:
        """Apply this entry, now or after `release`. Raises the errors of `Replica.apply`.

        A slot that the replica's snapshot contains already is skipped.
        """
        if self._is_held:
            self._held_back.append((slot, entry))
        elif slot >= self.replica.applied_below:
            self._apply(slot, entry)

    def hold(self) -> None:
        """Leave the replica unchanged until `release`, while a snapshot is taken or installed."""
        self._is_held = True

    def release(self) -> None:
        """Apply the entries that were chosen since `hold`."""
        self._is_held = False
        while self._held_back:
            self.chosen(*self._held_back.popleft())
        self._answer_queries()

    def answer_at(self, slot: int, query: Query) -> None:
        """Answer this query once all slots below this one are applied."""
        if not self._is_held and self.replica.applied_below >= slot:
            self.answer(query)
        else:
            heappush(self._queries, (slot, next(self._tickets), query))

    def withdraw_watched(self) -> list[Query]:
        """Return the queries that wait for another answer, and forget them."""
        return self._watching.withdraw()

    def withdraw_queries(self) -> list[Query]:
        """Return the queries that wait for a slot, the lowest slot first, and forget them."""
        waiting, self._queries = sorted(self._queries), []
        return [query for _, _, query in waiting]

    def answer(self, query: Query) -> None:
        """Answer this query from the current state, or when its answer changes."""
        if query.payload.startswith(MARK):
            self._watching.begin(query)
        else:
            self._out.replies.append((query.client, self._answer_to(query)))

    @property
    def look_at(self) -> float:
        """When to call `look` at the latest."""
        return NEVER if self._is_held else self._watching.due

    def look(self, window: float, now: float) -> None:
        """Answer the queries whose answers have changed. See `LongPolls.look`."""
        if not self._is_held:
            self._watching.look(self.replica.applied_below, window, now)

    def _answer_to(self, query: Query) -> LogReply:
        """Answer a query from the current state.

        An error in the machine's query method changes no state, so only the client is told. If it
        stopped the node, a client that repeats the query would stop one node after the other.
        """
        try:
            return Answered(query.number, self.replica.query(query.payload))
        except MachineError as error:
            self._out.notes.append(Note(f"has a mistake in a query: {error}", error))
            return Declined(query.number, str(error)[:1000])
        finally:
            if self.replica.mistakes:
                self._log_mistakes()

    def _log_mistakes(self) -> None:
        while self.replica.mistakes:
            error = self.replica.mistakes.popleft()
            if isinstance(error, SlowCommandError):
                self._out.notes.append(Note(f"was held up by a command or query: {error}", error))
            else:
                self._out.notes.append(Note(f"has a mistake in a command: {error}", error))

    def _apply(self, slot: int, entry: Entry[bytes]) -> None:
        outcomes = self.replica.apply(slot, entry)
        if self.replica.mistakes:
            self._log_mistakes()
        waiting, replies = self._commands, self._out.replies
        if waiting and isinstance(entry, Commands):
            for request, outcome in zip(entry.commands, outcomes, strict=True):
                clients = waiting.pop(request, None)
                if clients is not None:
                    self.answered += len(clients)
                    replies += [(client, Answered(number, outcome)) for client, number in clients]
        if self._queries:
            self._answer_queries()

    def _answer_queries(self) -> None:
        while self._queries and self._queries[0][0] <= self.replica.applied_below:
            self.answer(heappop(self._queries)[2])


def read_numbers(draw: float) -> Iterator[int]:
    """Number the reads of one run of a node. `draw` is from 0 to 1, and new for each run.

    A leader's answer to the previous run may come late. If that run had used the same number, this
    one would take an old slot for a new read, and the read would be stale.
    """
    return numbers_from(int(draw * (1 << 53)) << 9)  # a float has 53 bits, and a number 62
