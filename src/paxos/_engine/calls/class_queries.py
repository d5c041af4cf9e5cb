"""The queries of a class whose log has records. They run in jobs, off the event loop.

A job reads the state of the moment when it starts, which no later entry changes. So a slow query
delays only the other queries of the class on its node.
"""

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol

from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY, FairQueue
from paxos._engine.calls.long_poll import LongPolls, Query, ReplyTo
from paxos._engine.calls.query_job import Observation, RunQueries
from paxos._engine.calls.readings import Readings
from paxos._engine.calls.waiting import REQUEST_BYTES
from paxos._engine.calls.watched_results import WatchedResults
from paxos._engine.events import Abandon, Client, Outputs, failed_query_note
from paxos._engine.pacing.defaults import DEFAULT_QUERY_SECONDS
from paxos._engine.pacing.delay_window import REQUEST_COST
from paxos._engine.reports.calls import CallStats
from paxos._wire.rpc import (
    Answered,
    AppliedBelow,
    AskAppliedBelow,
    Declined,
    NotLeader,
    Overloaded,
    Poll,
)
from paxos.errors import MisuseError
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._errors import MachineError
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._operator.calls import READ_HEAD
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import OBJECTS_MARK
from paxos.timing import NEVER

MAX_BATCH: Final = 128
"""How many queries a job takes at most."""

MAX_ARRIVED: Final = 8192
"""How many queries may wait outside of the fair queue. Large ones count several times."""

MAX_AGE: Final = 60.0
"""Seconds after which a renewed poll runs its query in any case, as it may read more than state."""

_AWAITS_HOOK: Final = (
    "this cluster was restored from a backup, and its leader has not completed on_new_cluster. "
    "If the leader's log shows an error in that method, fix it, and restart the nodes"
)

_AWAITS_TABLES: Final = (
    "the leader has not completed the migrations of this new database. If its log shows an error "
    "in one, correct that script, and restart the nodes"
)

_TIMED_OUT: Final = (
    "the query has run for more than {:g} s: do less work in one query, for example by reading in "
    "pages, or raise max_query_seconds under [limits] in the cluster.toml of all nodes"
)

_OUT_OF_MEMORY: Final = (
    "the query has used up the memory of its node: look for an endless loop, or read in pages"
)

_RERUNS: Final = object()
"""The client of the reruns of watched queries, which together get one share of the thread."""

_RERUN: Final = Poll(0, b"", b"")

_ANSWERED: Final = Verdict.ANSWERED

_call_of: Final = attrgetter("call")
_payload_of: Final = attrgetter("payload")


class Supervisor(Protocol):
    """What a server adds to the engine's rules."""

    limit: float
    """How long a query may run, in seconds."""

    def keep_waiting(self, client: Client) -> None:
        """Tell a client that this node is alive, so that it does not ask the next one."""


class _Unsupervised:
    limit = DEFAULT_QUERY_SECONDS

    def keep_waiting(self, client: Client) -> None:
        pass


class Redirection(NamedTuple):
    """Where a query goes if this node's code cannot read what it needs, as during a deploy."""

    leader: Callable[[], str] = lambda: ""
    """Returns an empty string unless another node leads, and this code has failed a read."""

    is_allowed: Callable[[Client], bool] = lambda _: False


class ClassQueries:
    """Takes each query after its read point was applied. There is at most one job at a time."""

    def __init__(
        self,
        replica: Replica[Any],
        polls: LongPolls,
        out: Outputs,
        retry: Callable[[Query], None],
        stats: CallStats,
    ) -> None:
        """`retry` takes back a query that is not for a job, or not yet."""
        self.supervisor: Supervisor = _Unsupervised()
        self.redirection = Redirection()
        self.has_work = False
        """Whether `advance` must be called."""

        self.has_watched = False
        """Whether `follow` must be called while any poll is pending."""

        self.yields = False
        """Whether the next job waits for the event loop to have its turn. Each tick resets it."""

        self.due = NEVER
        self._replica = replica
        self._polls = polls
        self._out = out
        self._retry = retry
        self._stats = stats
        self._watched = WatchedResults(polls)
        self._readings = Readings()
        self._evaluator: Evaluator | None = None
        self._arrived: list[Query] = []
        """The queries since the last job began. The wait for one slow job is no overload."""

        self._arrived_bytes = 0
        self._queue = FairQueue[Query]()
        """The queries for which a job had no room, or no time."""

        self._batch_size = MAX_BATCH
        """Small while queries are slow, because one that is put back loses its turn."""

        self._reruns: set[bytes] = set()
        """The watched queries whose reruns are waiting."""

        self._before_hook: list[tuple[Query, float]] = []
        """The queries that wait for `on_new_cluster`, each with its deadline."""

        self._job: RunQueries | None = None
        self._since: list[float] = []
        """When each query of the job joined the fair queue. Empty if they have bypassed it."""

        self._is_job_wanted = False
        """False once its clients were sent elsewhere."""

        self._has_polls = False
        """Whether the job may run a watched query."""

        self._applied_below = 0
        """The job sees all slots below this one."""

        self._started_at = 0.0
        self._signs_at = NEVER
        """When the waiting clients get their next sign of life."""

    def take(self, query: Query, now: float) -> bool:
        """Return False if this query runs on the event loop."""
        if query.payload.startswith(OBJECTS_MARK):
            return False
        recorded = recorded_of(self._replica.machine)
        if recorded is None:
            return False
        awaits_tables = recorded.receipts is not None and bool(recorded.due_migrations)
        awaits_hook = awaits_tables or (recorded.new_cluster_at is not None and not query.is_stale)
        if query.call is None and not awaits_hook and query.payload.startswith(READ_HEAD):
            self._out.replies.append((query.client, self._readings.answer(recorded, query, now)))
            self.has_work = True
            return True
        if query.call is not None and not awaits_hook:
            if isinstance(query.call, Poll):
                self.follow()
                if self._begin_known(query, query.call, now):
                    return True
            elif recorded.rows is None or not recorded.rows.uncommitted:
                return False
        count = len(self._arrived) + len(self._before_hook)
        if _lacks_room(query, count, self._arrived_bytes):
            self._out.replies.append((query.client, Overloaded(query.number)))
            return True
        self.has_work = True
        self._arrived_bytes += len(query.payload)
        if awaits_hook:
            self._before_hook.append((query, now + self.supervisor.limit))
        else:
            self._arrived.append(query)
        return True

    def is_for_job(self, payload: bytes) -> bool:
        """Whether a query of this payload runs off the event loop."""
        if payload.startswith(OBJECTS_MARK):
            return False
        return recorded_of(self._replica.machine) is not None

    def rerun(self, payload: bytes) -> None:
        """Run a watched query again, unless its result is known."""
        if self._watched.get(payload) is None and payload not in self._reruns:
            self._reruns.add(payload)
            self._arrived.append(Query(_RERUNS, 0, payload, _RERUN))
            self._arrived_bytes += len(payload)
            self.has_work = True

    def follow(self) -> None:
        """Wake the watches after an entry or a snapshot that has changed more than the tree."""
        self.has_watched = True
        own = own_machine(self._replica.machine)
        self._watched.follow(recorded_of(own), own.active_version)

    @property
    def oldest(self) -> float:
        """When the query that has waited longest in the fair queue joined it, or `NEVER`."""
        return self._queue.oldest

    def withdraw(self) -> list[Query]:
        """Remove and return the unanswered queries."""
        queries = self._waiting_outside_queue() + self._queue.expire(NEVER)
        self._is_job_wanted = False
        self._arrived = []
        self._arrived_bytes = 0
        self._before_hook = []
        self._reruns.clear()
        return [query for query in queries if query.client is not _RERUNS]

    def _waiting_outside_queue(self) -> list[Query]:
        running = self._job.queries if self._job is not None and self._is_job_wanted else []
        return [*running, *self._arrived, *(query for query, _ in self._before_hook)]

    def advance(self, election_timeout: float, now: float) -> None:
        """Start or abandon a job, end idle readings, and set `due`."""
        self._advance_jobs(election_timeout, now)
        if self._readings.open:
            self.has_work = True
            self.due = min(self.due, self._readings.expire(now))

    def _advance_jobs(self, election_timeout: float, now: float) -> None:
        if self._job is None and not (self._arrived or self._queue.cost or self._before_hook):
            self.has_work = False
            self.due = self._signs_at = NEVER
            return
        interval = election_timeout / 2
        if now >= self._signs_at:
            self._send_signs(interval, now)
        if self._before_hook:
            self._await_hook(now)
        limit = self.supervisor.limit
        if self._job is not None and self._job.is_waiting:
            self._started_at = now
        if self._job is not None and now >= self._started_at + limit:
            self._abandon_job(self._job, _TIMED_OUT.format(limit), now)
        if self._job is None and not self.yields:
            self._start_job(now)
        has_backlog = bool(self._arrived or self._queue.cost)
        self.has_work = has_backlog or self._job is not None or bool(self._before_hook)
        self._signs_at = min(self._signs_at, now + interval) if self.has_work else NEVER
        self.due = self._signs_at
        if self._job is None and has_backlog:
            self.due = now
        elif self._job is not None and now < self._started_at + limit:
            self.due = min(self.due, self._started_at + limit)

    def _send_signs(self, interval: float, now: float) -> None:
        pause = now - self._signs_at
        if pause > interval:  # the whole process has stalled, which is not the query's fault
            self._started_at = min(self._started_at + pause, now)
        self._signs_at = NEVER
        clients = {id(query.client): query.client for query in self._waiting_outside_queue()}
        for client in clients.values():
            if client is not _RERUNS:
                self.supervisor.keep_waiting(client)

    def _await_hook(self, now: float) -> None:
        """A linearizable query must not see what `on_new_cluster` is about to discard."""
        recorded = recorded_of(self._replica.machine)
        has_run = recorded is None or not recorded.is_preparing
        _, first_deadline = self._before_hook[0]
        if not has_run and now < first_deadline:
            return
        waiting = self._before_hook
        self._before_hook = []
        for query, deadline in waiting:
            if not has_run and now < deadline:
                self._before_hook.append((query, deadline))
                continue
            self._arrived_bytes -= len(query.payload)
            if has_run:
                self._retry(query)
            else:
                reason = _AWAITS_TABLES if recorded and recorded.due_migrations else _AWAITS_HOOK
                self._out.replies.append((query.client, Declined(query.number, reason)))

    # Jobs.

    def _start_job(self, now: float) -> None:
        if not self._arrived and not self._queue.cost:
            return
        recorded = recorded_of(self._replica.machine)
        if recorded is None:  # a snapshot has replaced a state that was converted by mistake
            for query in self.withdraw():
                self._retry(query)
            return
        arrived = self._arrived
        self._arrived = []
        self._arrived_bytes = sum([len(query.payload) for query, _ in self._before_hook])
        self._since = []
        if self._queue.cost or len(arrived) > self._batch_size:
            arrived = self._share_fairly(arrived, now)
        self._has_polls = any(map(_call_of, arrived))
        if self._has_polls:
            arrived = self._without_known(arrived, now)
        if arrived:
            self._run(recorded, arrived, now)

    def _run(self, recorded: Recorded, queries: list[Query], now: float) -> None:
        if self._evaluator is None:
            self._evaluator = Evaluator(recorded.blueprint)
        state = recorded.tree.share()
        self._job = RunQueries(
            state, self._evaluator, recorded.context(), queries, self._stats.clock
        )
        self._is_job_wanted = True
        self._started_at = now
        self._applied_below = self._replica.applied_below
        if self._has_polls:
            self._watched.begin_job()
        self._out.jobs.append(self._job)

    def _share_fairly(self, arrived: list[Query], now: float) -> list[Query]:
        """Return the next batch, and refuse the queries that have waited too long."""
        queue = self._queue
        for query in arrived:
            is_full = _lacks_room(query, len(queue), queue.cost)
            is_refused = is_full or queue.has_standing_queue(query.client, now)
            if is_refused and query.client is not _RERUNS:
                self._out.replies.append((query.client, Overloaded(query.number)))
            else:
                self._enqueue(query, now)
        batch = [queue.pop() for _ in range(min(len(queue), self._batch_size))]
        self._since = [waiting.since for waiting in batch]
        for query in queue.expire(now):
            if query.client is _RERUNS:
                self._enqueue(query, now)
            else:
                self._out.replies.append((query.client, Overloaded(query.number)))
        return [waiting.item for waiting in batch]

    def _enqueue(self, query: Query, since: float) -> None:
        cost = len(query.payload) + REQUEST_COST
        self._queue.add(query.client, query, cost, since, since + MAX_QUEUE_DELAY)

    def end_job(self, job: RunQueries, now: float) -> None:
        """Reply with the results of a job that has ended."""
        if job is self._job:  # otherwise, it was abandoned
            self._finish(job, job.results, now)

    def on_low_memory(self, job: RunQueries, now: float) -> None:
        """Refuse the running query, before it takes the memory that the node needs."""
        if job is self._job:
            self._abandon_job(job, _OUT_OF_MEMORY, now)

    def _abandon_job(self, job: RunQueries, reason: str, now: float) -> None:
        """Refuse the running query. Its thread may go on for a while."""
        index = job.running
        if index is None:  # the job is about to end
            return
        job.abandon()
        self._out.jobs.append(Abandon(job))
        self._evaluator = None
        self._finish(job, [*job.results[:index], MachineError(reason)], now)

    def _finish(self, job: RunQueries, results: list[Outcome | MachineError], now: float) -> None:
        job.state.release()
        self._count(job, results)
        self._job = None
        size = min(2 * self._batch_size, MAX_BATCH) if job.had_time else len(results)
        self._batch_size = size or 1
        observations: dict[bytes, Observation] = {}
        replies = self._out.replies
        for query, result in zip(job.queries if self._is_job_wanted else (), results, strict=False):
            if isinstance(result, MachineError):
                self._fail(query, result)
            elif query.call is None:
                replies.append((query.client, Answered(query.number, result)))
            elif isinstance(query.call, AskAppliedBelow):
                replies.append((query.client, AppliedBelow(query.number, self._applied_below)))
            else:
                self._on_observation(query, job.observations[query.payload], observations)
        if self._has_polls:
            self.follow()
            self._watched.end_job(observations, now + MAX_AGE)
        if self._is_job_wanted and len(results) < len(job.queries):
            self._put_back(job.queries, len(results), now)
        self.yields = bool(self._queue.cost)

    def _count(self, job: RunQueries, results: list[Outcome | MachineError]) -> None:
        payloads = list(map(_payload_of, job.queries[: len(results)]))
        self._stats.add_runs(payloads, job.starts)
        for payload, result in zip(payloads, results, strict=True):
            if isinstance(result, MachineError):
                self._stats.of(payload).add_error(result)
            elif result.verdict is not _ANSWERED:
                self._stats.of(payload).add_verdict(result.verdict)

    def _put_back(self, queries: list[Query], first: int, now: float) -> None:
        for index in range(first, len(queries)):
            query = queries[index]
            if query.client is _RERUNS:
                if query.payload in self._reruns:
                    continue
                self._reruns.add(query.payload)
            self._enqueue(query, self._since[index] if self._since else now)

    def _fail(self, query: Query, error: MachineError) -> None:
        """Only the client learns of it. A node that stopped would send it on to the next one."""
        declined: ReplyTo = partial(Declined, reason=str(error)[:1000])
        reply_to = declined
        if isinstance(error.__cause__, MisuseError) and (leader := self.redirection.leader()):
            reply_to = partial(NotLeader, node_id=leader, address="")  # its code may fit the state
        else:
            name = name_of_call(query.payload)
            self._out.notes.append(failed_query_note(name, error, query.client))
        if query.call is not None:
            self._polls.deliver(query.payload, None, reply_to)
        if query.client is not _RERUNS:
            reply_to = reply_to if self.redirection.is_allowed(query.client) else declined
            self._out.replies.append((query.client, reply_to(query.number)))

    # Watches.

    def _without_known(self, queries: list[Query], now: float) -> list[Query]:
        """Handle the polls whose results an earlier job has found, and return the other queries."""
        self.follow()
        kept = [index for index, query in enumerate(queries) if self._must_run(query, now)]
        if self._since:
            self._since = [self._since[index] for index in kept]
        return [queries[index] for index in kept]

    def _must_run(self, query: Query, now: float) -> bool:
        payload = query.payload
        if query.client is _RERUNS:
            self._reruns.discard(payload)
            return self._watched.get(payload) is None and self._polls.is_watched(payload)
        return not isinstance(query.call, Poll) or not self._begin_known(query, query.call, now)

    def _begin_known(self, query: Query, poll: Poll, now: float) -> bool:
        """Begin a poll, or reply to it, if that needs no run of its query."""
        result = self._watched.get(query.payload)
        if result is None or now >= result.expires_at:
            return False
        if result.digest == poll.known:
            self._polls.await_result(query, poll)
        elif result.outcome is not None:
            self._out.replies.append((query.client, Answered(query.number, result.outcome)))
        else:
            return False
        return True

    def _on_observation(
        self, query: Query, observation: Observation, seen: dict[bytes, Observation]
    ) -> None:
        """The job's state is at least as new as any that this query's polls were compared with."""
        reply_to: ReplyTo = partial(Answered, outcome=observation.outcome)
        if query.payload not in seen:
            seen[query.payload] = observation
            self._polls.deliver(query.payload, observation.digest, reply_to)
        if query.client is _RERUNS:
            return
        if isinstance(query.call, Poll) and query.call.known == observation.digest:
            self._polls.await_result(query, query.call)
        else:
            self._out.replies.append((query.client, reply_to(query.number)))


def _lacks_room(query: Query, count: int, size: int) -> bool:
    """Whether a queue is full. Large queries count by their size, but shut out no small one."""
    if len(query.payload) >= REQUEST_BYTES:
        count += size // REQUEST_BYTES
    return count >= MAX_ARRIVED
