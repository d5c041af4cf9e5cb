"""Lets a database follow its replica, on the thread for commands. No I/O."""

from collections.abc import Callable
from typing import Final, override

from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import CodeJob, Outputs
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._disk.stored import rows_of
from paxos.state_machine._replica.replica import executor_of
from paxos.state_machine._trust import Doubt
from paxos.timing import NEVER

COMMIT_DELAY: Final = 0.05
"""Seconds for which chosen steps wait for others, unless a query needs them."""

MAX_QUEUED_BYTES: Final = 64 << 20
"""A node takes no more entries while its database has more than this to run."""


class CommitRows(CodeJob):
    """Runs the chosen steps. It has no time limit, because they have ended on the leader."""

    def __init__(self, rows: Rows, upkeep: RowsUpkeep) -> None:
        self.upkeep = upkeep
        self._rows = rows

    @override
    def perform(self, must_stop: Callable[[], bool]) -> None:
        self._rows.commit()


class RowsUpkeep:
    """Decides when the queued steps of a database run."""

    def __init__(self, requests: PendingRequests, out: Outputs) -> None:
        self.job: CommitRows | None = None
        self._due = NEVER
        self._requests = requests
        self._out = out
        executor_of(requests.replica).defers_rows = True

    @property
    def has_work(self) -> bool:
        """Whether `advance` must be called before its deadline."""
        rows = rows_of(self._requests.replica.machine)
        if rows is None or self.job is not None:
            return False
        return self._due == NEVER and rows.uncommitted > 0

    def end_job(self) -> None:
        """Take note that the thread is free."""
        self.job = None

    def advance(self, now: float, *, is_thread_free: bool) -> float:
        """Start a job if one is due, and report a database that differs. Return the deadline."""
        requests = self._requests
        rows = rows_of(requests.replica.machine)
        if rows is None:
            return NEVER
        if rows.mismatch and Doubt.DAMAGED not in requests.trust.doubts:
            requests.trust.set(Doubt.DAMAGED, rows.mismatch)
        requests.are_rows_behind = rows.queued_bytes > MAX_QUEUED_BYTES
        if not rows.uncommitted or self.job is not None:
            self._due = NEVER
        elif now < self._due:
            self._due = min(self._due, now + COMMIT_DELAY)
        elif is_thread_free:
            self._due = NEVER
            self.job = CommitRows(rows, self)
            self._out.jobs.append(self.job)
        return self._due if is_thread_free else NEVER
