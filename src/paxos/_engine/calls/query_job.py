"""The job that runs queries on a shared root of the state. A world runs it on a thread."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, override

from paxos._engine.calls.long_poll import Query, digest_of
from paxos._engine.events import CodeJob
from paxos._engine.pacing.budget import Clock
from paxos._wire.rpc import AskAppliedBelow
from paxos.state_machine._calls.sessions import Outcome, Verdict, answered
from paxos.state_machine._errors import MachineError, words
from paxos.state_machine._evaluation.evaluator import Context, Evaluator
from paxos.state_machine._evaluation.limits import release_memory
from paxos.state_machine._operator.calls import SELECT_HEAD
from paxos.state_machine._operator.running import run_select
from paxos.state_machine._replica.executor import QUERY_LIMITS
from paxos.state_machine._tree.nodes import Path
from paxos.state_machine._tree.tree import Shared

MAX_PATHS: Final = 256
"""A watched query that reads more paths depends on the whole containers that they are in."""

MAX_RESULT_BYTES: Final = 4 << 20
"""A job ends once its results are this large."""

_NOTHING: Final = Outcome(None, 0, Verdict.ANSWERED)


class Observation(NamedTuple):
    """One run of a watched query."""

    outcome: Outcome
    digest: bytes | None
    """None if the outcome is an error."""

    reads: set[Path]


class RunQueries(CodeJob):
    """Runs queries in order. Only its own thread may touch the evaluator meanwhile."""

    is_query = True

    def __init__(
        self,
        state: Shared,
        evaluator: Evaluator,
        context: Context,
        queries: list[Query],
        clock: Clock,
    ) -> None:
        self.state = state
        self.queries = queries
        self.results: list[Outcome | MachineError] = []
        """One for each of the first queries. A job may end before it has run them all."""

        self.starts: list[float] = []
        """When each of those began, and when the last one ended."""

        self.observations: dict[bytes, Observation] = {}
        """The runs of the watched queries, by payload. Each runs once."""

        self.running: int | None = None
        """The index of the query that is running right now."""

        self.had_time = False
        """Whether it has run all its queries, and could have run more."""

        self.is_waiting = context.rows is not None
        """Whether the database has yet to catch up, which no query is to blame for."""

        self._clock = clock
        self._rows = context.rows
        self._query = partial(evaluator.query, state.root, context=context)
        self._select = partial(run_select, evaluator, state.root, context)

    @override
    def perform(self, must_stop: Callable[[], bool]) -> None:
        if self._rows is not None:
            self._rows.commit()
            self.is_waiting = False
            if not self._rows.is_following:  # the queries go to another node, or to new rows
                return
            if len(self.queries) > 1:
                with self._rows.one_read_transaction():
                    self._run_all(must_stop)
                return
        self._run_all(must_stop)

    def abandon(self) -> None:
        """Take the database from the running query, whose thread may be blocked for long."""
        if self._rows is not None:
            self._rows.abandon_queries()

    def _run_all(self, must_stop: Callable[[], bool]) -> None:
        size = 0
        result: Outcome | MachineError
        self.starts.append(self._clock())
        for index, query in enumerate(self.queries):
            self.running = index
            try:
                result = self._run(query)
                size += len(result.answer)
            except BaseException as error:  # noqa: BLE001 - even `sys.exit` fails only this call
                release_memory(error)
                result = MachineError(f"a query failed: {words(error)}")
                result.__cause__ = error
            self.starts.append(self._clock())
            self.running = None
            if self._rows is not None and not self._rows.is_following:  # so it may have failed
                return
            self.results.append(result)
            if size >= MAX_RESULT_BYTES or must_stop():
                return
        self.had_time = True

    def _run(self, query: Query) -> Outcome:
        payload = query.payload
        if query.call is None:
            run = self._select if payload.startswith(SELECT_HEAD) else self._query
            return answered(None, 0, run, payload, QUERY_LIMITS)
        if isinstance(query.call, AskAppliedBelow):  # it has only waited for the database
            return _NOTHING
        if payload not in self.observations:
            reads: set[Path] = set()
            outcome = answered(None, 0, partial(self._query, reads=reads), payload, QUERY_LIMITS)
            self.observations[payload] = Observation(outcome, digest_of(outcome), _coarse(reads))
        return self.observations[payload].outcome


def _coarse(reads: set[Path]) -> set[Path]:
    """Shorten the longest paths until few are left. A prefix is affected by all that they are."""
    while len(reads) > MAX_PATHS:
        length = max(map(len, reads)) - 1
        reads = {path[:length] for path in reads}
    return reads
