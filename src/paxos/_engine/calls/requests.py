"""Pending client requests: batching them, and replying once they are applied.

Entries and queries each have a `TimeBudget`. What exceeds it waits for the next tick, so that slow
commands delay neither heartbeats nor each other's replies.
"""

from collections import deque
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from typing import Any, NamedTuple

from paxos._engine.calls.class_queries import ClassQueries
from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY, FairQueue
from paxos._engine.calls.long_poll import LongPolls, Query
from paxos._engine.calls.waiting import REQUEST_BYTES, WaitingClients
from paxos._engine.events import Client, Note, Outputs, failed_query_note
from paxos._engine.pacing.budget import Clock, TimeBudget, stopped_clock
from paxos._engine.pacing.delay_window import REQUEST_COST
from paxos._engine.reports.calls import stats_for
from paxos._engine.reports.incident_log import IncidentLog
from paxos._wire.rpc import (
    Answered,
    AppliedBelow,
    Declined,
    LogReply,
    Overloaded,
    Poll,
    numbers_from,
)
from paxos.log.entries import Commands, Entry
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._calls.sessions import Outcome, Sessions
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.executor import SlowCommandError
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.timing import NEVER

MAX_BATCH_DELAY = 0.004
"""The maximum seconds that a request waits for its batch to fill. A lone client never waits."""

MAX_HELD_BYTES = 8 << 20
"""A held replica counts as behind once the entries that wait for it have this many bytes."""


class Batcher[T]:
    """Groups commands into log entries, or queries into read rounds.

    An entry costs about the same whether it holds one command or a hundred. So commands that arrive
    together share an entry, and commands that arrive while an entry is in flight wait for the next
    one.

    After several clients are answered together, the same number of new commands is expected. The
    first ones wait for the rest, until none has arrived for half the latency of an entry, and never
    for more than the full latency. Otherwise clients would split into two alternating groups, which
    doubles the number of entries.

    Queries share the messages of a read round in the same way.
    """

    def __init__(self, max_size: int) -> None:
        """A batch of `max_size` requests is released without waiting."""
        self.waiting: list[T] = []
        self.due = NEVER
        """When the current batch is released, unless more requests arrive."""

        self._max_size = max_size
        self._counted = 0
        """How many requests waited when `due` was set."""

        self._latest = 0.0
        """When the current batch is released, even if requests keep arriving."""

        self._started = 0.0
        """When the oldest batch in flight was started."""

        self._last_latency = 0.0
        """The latency of the last batch, in seconds."""

        self._expected = 1
        """The expected batch size: the number of clients answered last time, plus those waiting."""

    def answered(self, clients: int, now: float) -> None:
        """Record how many clients were answered together, which predicts the next batch size."""
        self._expected = clients + len(self.waiting)
        self._last_latency = now - self._started

    def next_batch(self, now: float, *, in_flight: bool) -> list[T]:
        """Return the next batch if it is due. `in_flight` says whether another is pending."""
        count = len(self.waiting)
        if not count:
            return []
        is_enough = count >= self._max_size or (count >= self._expected and not in_flight)
        if not is_enough:
            if not self._counted:  # the batch starts to wait
                self._latest = now + min(self._last_latency, MAX_BATCH_DELAY)
            if count > self._counted:  # more requests have arrived, so extend the wait
                self._counted = count
                self.due = min(now + self._last_latency / 2, self._latest)
            if now < self.due:
                return []
        if not in_flight:
            self._started = now
        batch = self.waiting
        self.clear()
        return batch

    def clear(self) -> None:
        """Start an empty batch."""
        self.waiting = []
        self.due = NEVER
        self._counted = 0


class _WaitingQuery(NamedTuple):
    """A query that waits until all slots below `slot` are applied."""

    slot: int
    ticket: int
    query: Query
    started_at: float
    """When its read started, or `NEVER` for a stale query."""


class PendingRequests(WaitingClients):
    """Applies entries to the replica in order, and replies to the waiting clients."""

    def __init__(
        self,
        replica: Replica[Any],
        out: Outputs,
        clock: Clock = stopped_clock,
        *,
        is_leading: bool = True,
    ) -> None:
        """`clock` measures how long commands and queries run."""
        super().__init__(out)
        self.replica = replica
        self.is_leading = is_leading
        """Only then does the node answer commands."""

        self._executor = executor_of(replica)
        self.trust = self._executor.trust
        self._incidents = incidents_of(replica.machine)
        self._incident_log = IncidentLog(self._incidents, out)
        self.answered = 0
        """The number of clients whose commands were applied. The service resets it."""

        self.now = 0.0
        """The time of the latest input. The service sets it."""

        self.are_rows_behind = False
        """Whether too many applied steps have yet to reach the database. `RowsUpkeep` sets it."""

        self.after_entry: Callable[[], None] | None = None
        """Called between two entries."""

        self.run_query: Callable[[Query], Outcome] = self._query_replica
        """A server replaces this to limit the duration of a query."""

        self._entry_budget = TimeBudget(clock)
        self._query_budget = TimeBudget(clock)
        self.polls = LongPolls(self._answer_to, out, lambda: self.replica.machine, clock)
        self.command_stats, self.query_stats = stats_for(self._executor.switch.blueprint, clock)
        self.class_queries = ClassQueries(replica, self.polls, out, self.answer, self.query_stats)
        self._has_jobs = self.may_run_once
        """Whether some queries may run off the event loop."""

        if self._has_jobs:
            self.polls.jobs = self.class_queries
        self._queries: list[_WaitingQuery] = []
        """A heap of the queries that wait for a slot to be applied."""

        self._runnable = FairQueue[Query]()
        """The queries that wait only for time to run."""

        self._tickets = numbers_from(0)
        """Sequence numbers, which keep the queries for one slot in arrival order."""

        self._is_held = False
        """Whether the replica must stay unchanged, while a snapshot is taken or installed."""

        self._held_bytes = 0
        """The size of the entries that were chosen since `hold`."""

        self._unapplied: deque[tuple[int, Entry[bytes]]] = deque()
        """The chosen entries, with their slots, that wait for `release` or for the next tick."""

    @property
    def count(self) -> int:
        """The number of pending requests."""
        count = len(self._commands) + len(self._queries)
        return count + len(self._runnable) if self._runnable.cost else count

    @property
    def is_behind(self) -> bool:
        """Whether the node should take no more entries until it has applied the chosen ones.

        A held replica takes some, so that a short snapshot does not delay the node's votes.
        """
        if self._is_held:
            return self._held_bytes >= MAX_HELD_BYTES
        return bool(self._unapplied) or self.are_rows_behind

    @property
    def has_no_backlog(self) -> bool:
        """Whether all chosen entries are applied, and `answer` would run a query at once."""
        if self._is_held or self._unapplied or self._runnable.cost:
            return False
        return not self._query_budget.is_spent()

    @property
    def due(self) -> float:
        """The time by which `tick` and `poll` must be called."""
        if (self._unapplied or self._runnable.cost) and not self._is_held:
            return self.now
        if self.class_queries.has_work:
            return min(self.class_queries.due, self.polls.due)
        return self.polls.due if self.polls.is_in_use else NEVER

    @property
    def queue_delay(self) -> float:
        """How long the oldest query has waited for time to run, in seconds."""
        return max(0.0, self.now - min(self._runnable.oldest, self.class_queries.oldest))

    @property
    def may_run_once(self) -> bool:
        """Whether this node's code allows the user's commands to run on the leader only."""
        return self._executor.switch.blueprint is not None

    @property
    def sessions(self) -> Sessions:
        """The sessions of the replica."""
        return self._executor.sessions

    @property
    def unapplied_bytes(self) -> int:
        """The size of the chosen commands that have yet to be applied."""
        return sum(command_bytes_of(entry) for _, entry in self._unapplied)

    def waiting_before(self, query: Query, batches: list[list[Query]]) -> int:
        """Return `waiting` without `urgent`, plus these batches, which have no read point yet.

        Large queries count several times too, but only against a large `query`: summing is slow.
        """
        count = self.waiting - len(self.urgent) + sum(map(len, batches))
        if len(query.payload) < REQUEST_BYTES:
            return count
        size = self._runnable.cost
        size += sum(len(other.query.payload) for other in self._queries)
        for batch in batches:
            size += sum(len(other.payload) for other in batch)
        return count + size // REQUEST_BYTES

    def chosen(self, slot: int, entry: Entry[bytes]) -> None:
        """Apply an entry, now or later. Raises the errors of `Replica.apply`.

        A slot is skipped if the replica's snapshot already contains it.
        """
        self._unapplied.append((slot, entry))
        if self._is_held:
            self._held_bytes += command_bytes_of(entry)
        self._apply_entries()

    def tick(self) -> None:
        """Continue with the entries and queries that had exceeded their budget."""
        self._entry_budget.renew()
        self._query_budget.renew()
        self.polls.budget.renew()
        self.class_queries.yields = False
        if self._unapplied:
            self._apply_entries()
        if self._runnable.cost:
            self._run_queries()
        if self._incident_log.counted:
            self._incident_log.tick(self.now)

    def hold(self) -> None:
        """Leave the replica unchanged until `release`, while a snapshot is taken or installed."""
        self._is_held = True

    def release(self) -> None:
        """Apply the entries that were chosen since `hold`."""
        self._is_held = False
        self._held_bytes = 0
        self._apply_entries()
        self._answer_queries()

    def answer_at(self, slot: int, query: Query, started_at: float = NEVER) -> None:
        """Answer a query once all slots below `slot` are applied.

        `started_at` is when its read started. By default, the query never becomes overdue.
        """
        if not self._is_held and self.replica.applied_below >= slot:
            self.answer(query)
        else:
            heappush(self._queries, _WaitingQuery(slot, next(self._tickets), query, started_at))

    def withdraw_watched(self) -> list[Query]:
        """Remove and return the pending long polls."""
        return self.polls.withdraw()

    def withdraw_queries(self) -> list[Query]:
        """Remove and return the queries that wait for a slot, lowest slot first."""
        waiting = sorted(self._queries)
        self._queries = []
        return [each.query for each in waiting]

    def withdraw_older(self, cutoff: float, may_redirect: Callable[[Client], bool]) -> list[Query]:
        """Remove and return the waiting queries that started by `cutoff` and may be redirected."""
        older: list[_WaitingQuery] = []
        kept: list[_WaitingQuery] = []
        for each in self._queries:
            if each.started_at <= cutoff and may_redirect(each.query.client):
                older.append(each)
            else:
                kept.append(each)
        if older:
            heapify(kept)
            self._queries = kept
        return [each.query for each in sorted(older)]

    def withdraw_runnable(self) -> list[Query]:
        """Remove and return the queries that wait for time to run, or run in a job."""
        return self._runnable.expire(NEVER) + self.class_queries.withdraw()

    def answer(self, query: Query) -> None:
        """Answer a query from the current or a later state, or start a long poll."""
        if not self._runnable.cost and not self._query_budget.is_spent():
            with self._query_budget:
                self._run(query)
        elif self._runnable.has_standing_queue(query.client, self.now):
            self._out.replies.append((query.client, Overloaded(query.number)))
        else:
            cost = len(query.payload) + REQUEST_COST
            self._runnable.add(query.client, query, cost, self.now, self.now + MAX_QUEUE_DELAY)

    def poll(self, election_timeout: float, now: float) -> None:
        """Reply to the long polls that are due, and start or abandon a job of queries."""
        if self.polls.is_in_use:
            if self.class_queries.has_watched:
                self.class_queries.follow()
            self.polls.poll(
                self.replica.applied_below, election_timeout, now, may_query=not self._is_held
            )
        if self.class_queries.has_work:
            self.class_queries.advance(election_timeout, now)

    def _run(self, query: Query) -> None:
        if self._has_jobs and self.class_queries.take(query, self.now):
            return
        if query.call is None:
            self._out.replies.append((query.client, self._answer_to(query)))
        elif isinstance(query.call, Poll):
            self.polls.begin(query, query.call, self.replica.applied_below)
        else:
            reply = AppliedBelow(query.number, self.replica.applied_below)
            self._out.replies.append((query.client, reply))

    def _run_queries(self) -> None:
        """Run the queries that have waited, and refuse those that have waited too long."""
        if self._is_held:
            return
        with self._query_budget:
            while self._runnable.cost and not self._query_budget.is_spent():
                self._run(self._runnable.pop().item)
        for query in self._runnable.expire(self.now):
            self._out.replies.append((query.client, Overloaded(query.number)))

    def _apply_entries(self) -> None:
        """Apply chosen entries until the budget is spent, which may be within an entry."""
        budget = self._entry_budget
        while self._unapplied and not self._is_held and not budget.is_spent():
            slot, entry = self._unapplied[0]
            if slot < self.replica.applied_below:
                self._unapplied.popleft()
                continue
            with budget:
                has_run = self.replica.apply_part(slot, entry, budget.is_spent, self._finish_entry)
            if has_run:
                self._finish_entry()
                if self.after_entry is not None:
                    self.after_entry()

    def _answer_to(self, query: Query) -> LogReply:
        """Run a query against the current state.

        An exception in a query changes no state, so it is only reported to the client. If it
        stopped the node, a retrying client would stop one node after another.
        """
        try:
            return Answered(query.number, self.run_query(query))
        except MachineError as error:
            name = name_of_call(query.payload)
            self._out.notes.append(failed_query_note(name, error, query.client))
            return Declined(query.number, str(error)[:1000])
        finally:
            if self.replica.mistakes:
                self._log_errors()

    def _query_replica(self, query: Query) -> Outcome:
        return self.replica.query(query.payload)

    def _log_errors(self) -> None:
        while self.replica.mistakes:
            error = self.replica.mistakes.popleft()
            if isinstance(error, SlowCommandError):
                text = f"was blocked by a slow command or query: {error}"
            else:
                text = f"caught an exception in a command: {error}"
            self._out.notes.append(Note(for_log(text, error), error))
        self._incident_log.flush(self.now)

    def _finish_entry(self) -> None:
        """Complete the first unapplied entry, and reply to its clients."""
        slot, entry = self._unapplied.popleft()
        outcomes = self.replica.apply(slot, entry)
        if self.replica.mistakes or self._incidents.unlogged:
            self._log_errors()
        # A follower may hold a retry of one of these commands. It leaves the answer to the leader.
        if self._commands and self.is_leading and isinstance(entry, Commands):
            self.answered += self.send_outcomes(entry.commands, outcomes)
        if self._queries:
            self._answer_queries()

    def _answer_queries(self) -> None:
        if self._is_held:
            return
        while self._queries and self._queries[0].slot <= self.replica.applied_below:
            waiting = heappop(self._queries)
            self.answer(waiting.query)


def command_bytes_of(entry: Entry[bytes]) -> int:
    """Return the total size of an entry's commands."""
    return sum(map(len, entry.commands)) if isinstance(entry, Commands) else 0


def read_numbers(nonce: float) -> Iterator[int]:
    """Return read numbers for one run of a node. `nonce` is a fresh random number from 0 to 1.

    A leader's reply to the previous run may arrive late. If both runs used the same number, the
    node would take an old slot for a new read, and return stale data.
    """
    return numbers_from(int(nonce * (1 << 53)) << 9)  # a float has 53 bits, and a number 62
