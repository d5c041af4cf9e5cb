"""Linearizable reads: queries wait until the leader has confirmed a read point for them.

A confirmation takes a round of messages, which all queries that arrive together share.
"""

from collections.abc import Callable, Iterator
from itertools import chain
from typing import NamedTuple

from paxos._engine.calls.long_poll import Query, Topics
from paxos._engine.calls.requests import Batcher, PendingRequests
from paxos._engine.events import Client
from paxos._wire.rpc import Poll
from paxos.log.events import Read
from paxos.log.reads import TIMEOUTS_TO_READ
from paxos.timing import NEVER


class _Round(NamedTuple):
    """The queries that share one read, and when it started."""

    queries: list[Query]
    started_at: float


class ReadRounds:
    """The queries of one node that have no read point yet."""

    def __init__(self, requests: PendingRequests, numbers: Iterator[int], max_pending: int) -> None:
        """`numbers` must not repeat those of an earlier run: see `read_numbers`."""
        self.batcher = Batcher[Query](max_pending)
        """The queries that wait for the next round."""

        self._requests = requests
        self._numbers = numbers
        self._max_pending = max_pending
        self._confirming: dict[int, _Round] = {}
        """The rounds that are being confirmed, by read number."""

        self._first_read_point = NEVER
        """The first under the current leader. The entries of earlier ones lie below it."""

    def has_room(self, query: Query) -> bool:
        """Whether this query fits within the limit on pending requests."""
        confirming = [each.queries for each in self._confirming.values()]
        without_read_point = [self.batcher.waiting, *confirming]
        return self._requests.waiting_before(query, without_read_point) < self._max_pending

    def is_optional_for(self, poll: Poll) -> bool:
        """Whether a leader may start this poll at once. Its heartbeats then replace the round."""
        if poll.timeout or not poll.known:  # an extended poll, or a plain read
            return False
        replica = self._requests.replica
        if replica.applied_below < self._first_read_point or not self._requests.has_no_backlog:
            return False
        machine = replica.machine
        return isinstance(machine, Topics) and machine.may_be_stale(poll.query)

    def next_read(self, now: float) -> Read | None:
        """Return the input that starts a round for the waiting queries, if one is due."""
        queries = self.batcher.next_batch(now, in_flight=bool(self._confirming))
        if not queries:
            return None
        number = next(self._numbers)
        self._confirming[number] = _Round(queries, now)
        return Read(number)

    def next_shared_read(self, election_timeout: float, now: float) -> Read | None:
        """Return the input that starts a round for all held long polls, if one is due."""
        polls = self._requests.polls
        if now < polls.shared_read.due:
            return None
        number = next(self._numbers)
        applied_below = self._requests.replica.applied_below
        polls.start_shared_read(number, applied_below, election_timeout, now)
        return Read(number)

    def confirmed(self, number: int, slot: int, now: float) -> None:
        """Let the queries of this read run once all slots below `slot` are applied."""
        self._first_read_point = min(self._first_read_point, slot)
        shared_read = self._requests.polls.shared_read
        if number == shared_read.number:
            shared_read.slot = slot
            return
        queries, started_at = self._confirming.pop(number, _Round([], now))
        self.batcher.answered(len(queries), now)
        for query in queries:
            self._requests.answer_at(slot, query, started_at)

    def failed(self, number: int) -> list[Query]:
        """Remove and return the queries of a read that has failed."""
        failed = self._confirming.pop(number, None)
        return [] if failed is None else failed.queries

    def withdraw_overdue(
        self, may_redirect: Callable[[Client], bool], election_timeout: float, now: float
    ) -> list[Query]:
        """Remove and return the overdue queries of clients that may be redirected.

        One time limit covers both the confirmation of a read and the wait for its slot.
        """
        cutoff = now - TIMEOUTS_TO_READ * election_timeout
        return self._requests.withdraw_older(cutoff, may_redirect)

    def start_over(self) -> None:
        """Confirm the waiting queries again. Perhaps only the old leader knew their read point."""
        self._first_read_point = NEVER
        self.batcher.waiting += self._requests.withdraw_queries()

    def withdraw_all(self) -> list[Query]:
        """Remove and return every unanswered query of this node."""
        requests = self._requests
        queries = [
            *self.batcher.waiting,
            *requests.withdraw_queries(),
            *requests.withdraw_watched(),
            *requests.withdraw_runnable(),
            *chain.from_iterable(each.queries for each in self._confirming.values()),
        ]
        self.batcher.clear()
        self._confirming.clear()
        return queries
