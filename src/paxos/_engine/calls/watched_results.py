"""The results of a class's watched queries, each until something changes that it has read."""

from collections.abc import Callable
from typing import Final, NamedTuple

from paxos._engine.calls.long_poll import RESULT_OVERHEAD, LongPolls
from paxos._engine.calls.query_job import Observation
from paxos.state_machine._calls.sessions import Outcome
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._tree.changes import DELETE, Change
from paxos.state_machine._tree.watches import CLOCK, WatchedPaths

MAX_IDLE_BYTES: Final = 4 << 20
"""By how much the results may grow before those without a poll are forgotten."""

MAX_ANSWER_BYTES: Final = 4 << 20
"""The total size of the answers that are kept for new watchers. Further results keep a digest."""

MAX_MISSED: Final = 4096
"""After this many changes during a job, all of its results count as outdated."""

_CLOCK_CHANGE: Final[Change] = [DELETE, CLOCK]


class KnownResult(NamedTuple):
    """What a query would return now."""

    digest: bytes
    outcome: Outcome | None
    expires_at: float
    """When a new poll runs the query again. It may read more than the state, such as a clock."""

    size: int
    """About how many bytes it takes, without the outcome."""


class WatchedResults:
    """Tells the polls of a query when its result may have changed."""

    def __init__(self, polls: LongPolls) -> None:
        self._polls = polls
        self._results: dict[bytes, KnownResult] = {}
        self._paths = WatchedPaths[bytes]()
        self._bytes = 0
        self._sweep_at = MAX_IDLE_BYTES
        self._answer_bytes = 0
        self._recorded: Recorded | None = None
        self._active_version = 0
        self._unix_time = 0
        self._missed: list[Change] | None = None
        """The changes since the running job began. None if it is unknown what has changed."""

        self.get: Callable[[bytes], KnownResult | None] = self._results.get
        """Returns the result of a query, as of the last `follow`."""

    def follow(self, recorded: Recorded | None, active_version: int) -> None:
        """Notice what changes without a record: an installed snapshot, a version, or the time."""
        if recorded is not self._recorded or active_version != self._active_version:
            self._recorded = recorded
            self._active_version = active_version
            self._missed = None
            for payload in [*self._results]:
                self._outdate(payload)
        if recorded is None:
            return
        recorded.on_changes = self._on_changes
        unix_time = recorded.host.unix_time()
        if unix_time != self._unix_time:
            self._unix_time = unix_time
            self._on_changes([_CLOCK_CHANGE])

    def begin_job(self) -> None:
        """Collect changes, because it is not known yet what the job's queries will read."""
        self._missed = []

    def end_job(self, observations: dict[bytes, Observation], expires_at: float) -> None:
        """Keep the results that are still true. Call this after their polls have subscribed."""
        missed = self._missed
        self._missed = None
        if self._bytes > self._sweep_at:
            self._sweep()
        for payload, observation in observations.items():
            self._add(payload, observation, expires_at)
        for payload in observations if missed is None else self._affected(missed):
            self._outdate(payload)

    def _on_changes(self, changes: list[Change]) -> None:
        if self._missed is not None:
            self._missed += changes
            if len(self._missed) > MAX_MISSED:
                self._missed = None
        if self._results:
            for payload in self._affected(changes):
                self._outdate(payload)

    def _affected(self, changes: list[Change]) -> list[bytes]:
        return sorted(self._paths.affected(changes))  # the same order under any hash seed

    def _outdate(self, payload: bytes) -> None:
        self._forget(payload)
        self._polls.touch_query(payload)

    def _add(self, payload: bytes, observation: Observation, expires_at: float) -> None:
        self._forget(payload)
        outcome, digest, reads = observation
        if digest is None:  # an error, which ends all of its polls
            return
        size = len(payload) + RESULT_OVERHEAD * (1 + len(reads))
        has_room = self._answer_bytes < MAX_ANSWER_BYTES
        self._results[payload] = KnownResult(
            digest, outcome if has_room else None, expires_at, size
        )
        self._paths.watch(payload, reads)
        self._bytes += size
        if has_room:
            self._answer_bytes += len(outcome.answer)

    def _forget(self, payload: bytes) -> None:
        result = self._results.pop(payload, None)
        if result is None:
            return
        self._paths.forget(payload)
        self._bytes -= result.size
        if result.outcome is not None:
            self._answer_bytes -= len(result.outcome.answer)

    def _sweep(self) -> None:
        for payload in [*self._results]:
            if not self._polls.is_watched(payload):
                self._forget(payload)
        self._sweep_at = self._bytes + MAX_IDLE_BYTES
