"""Runs queries on a connection of their own, which sees only what is committed."""

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic, thread_time
from typing import Any, Final

from paxos.sqlite._calls.call import CallCursor, DatabaseCall
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.guard import REVOKE_STEPS, Guard
from paxos.sqlite._dbapi.current import run_as_current
from paxos.sqlite._dbapi.scope import Scope
from paxos.sqlite._disk.failures import local_error, timeout_error
from paxos.sqlite._disk.files import connect
from paxos.sqlite._disk.owned_connection import READER, call_if_free
from paxos.sqlite._disk.timer import NativeTimer
from paxos.sqlite._language.sql import may_count_table
from paxos.sqlite._steps.changes import Row
from paxos.state_machine._errors import MachineError

CLOCK_STEPS: Final = 5000
"""How many steps of SQLite's virtual machine a query takes between checks of its time."""


class _Query(DatabaseCall):
    """Counts the time in SQL. Waits for other threads do not count, as far as it can tell."""

    role = READER

    def __init__(self, guard: Guard, seconds: float) -> None:
        super().__init__(guard)
        self._seconds = seconds
        self._spent = 0.0
        self._entered = 0.0
        self._has_timed_out = False
        self._processor_start = thread_time()

    def use[R](self, function: Callable[..., R], *arguments: object) -> R:
        return DatabaseCall.use(self, partial(self._timed, function, arguments))

    def _timed[R](self, function: Callable[..., R], arguments: tuple[object, ...]) -> R:
        if self._is_late(self._spent):
            self.guard.raise_hidden()
        if self._depth > 1:  # one of the application's functions is the caller
            return function(*arguments)
        self._entered = monotonic()
        try:
            return function(*arguments)
        finally:
            self._spent += monotonic() - self._entered

    def must_stop(self) -> bool:
        """Whether SQLite must interrupt the running statement."""
        if self._depth and self._is_late(self._spent + monotonic() - self._entered):
            return True
        return self.is_revoked

    def _is_late(self, spent: float) -> bool:
        """The processor's clock is too slow to read for each row."""
        is_late = spent >= self._seconds and self._processor_seconds() >= self._seconds
        if is_late or self._has_timed_out:
            self._time_out()
        return self._has_timed_out

    def _processor_seconds(self) -> float:
        return thread_time() - self._processor_start

    def _time_out(self) -> None:
        self._has_timed_out = True
        self.guard.refusal = timeout_error(self._seconds)

    def _start_timer(self) -> NativeTimer:
        spent = min(self._spent, self._processor_seconds())
        return NativeTimer(self._seconds - spent, self._interrupt)

    def _interrupt(self) -> None:
        self._time_out()
        with suppress(sqlite3.ProgrammingError):  # the query was abandoned, and left its timer on
            self.guard.connection.interrupt()

    def execute(self, cursor: CallCursor, sql: str, row: Row) -> None:
        guard = self.guard
        text = guard.rewritten(sql, "")
        # SQLite can count a whole table in one step, without calling the progress handler.
        needs_timer = self._seconds < inf and may_count_table(sql)
        timer = self._start_timer() if needs_timer else None
        try:
            guard.run_text(cursor.start, text, row, "")
        finally:
            if timer is not None:
                timer.stop()

    def execute_many(self, cursor: CallCursor, sql: str, rows: Iterable[Any]) -> None:
        del rows  # a write is refused, and `sqlite3` refuses anything else
        guard = self.guard
        self.use(lambda: guard.run_text(cursor.start_many, guard.rewritten(sql, ""), (), ""))

    def finish(self, *, keeps_transaction: bool) -> None:
        """End the query, and raise any failure or timeout that it has hidden."""
        guard = self.guard
        with guard.lock:
            self._end()
            self.settle()
            if self.is_revoked:
                self.raise_ended()
            if not keeps_transaction and guard.failure is None and guard.connection.in_transaction:
                guard.control("rollback")
            if not self._has_timed_out:
                guard.refusal = None  # a query may catch it, because it changes nothing
            guard.raise_hidden()


class Reader:
    """A read-only connection, for one thread at a time."""

    def __init__(self, path: Path, context: Context) -> None:
        try:
            connection = connect(path, "ro")
        except sqlite3.Error as error:
            raise local_error(path, error) from error
        self._guard = Guard(connection, path, context, is_read_only=True)
        self._query: _Query | None = None
        self._is_closed = False
        self._guard.stop_revoked_calls()
        try:
            self._guard.execute("pragma cache_size = -8192")
            self._guard.execute("pragma trusted_schema = on")
            self._guard.execute("pragma cell_size_check = on")
        except BaseException:
            self._guard.close()
            raise

    def read[R](
        self, method: Callable[[], R], seconds: float, *, keeps_transaction: bool = False
    ) -> R:
        """Run a query on the last commit. It fails after this many seconds in SQL.

        With `keeps_transaction`, later queries see the same commit, until `end_transaction`.
        """
        guard = self._guard
        query = _Query(guard, seconds)
        self._query = query
        try:
            with guard.lock:
                if self._is_closed:
                    query.revoke()
                    query.raise_ended()
                # Each check takes the GIL, for which a query waits while commands run.
                steps = CLOCK_STEPS if seconds < inf else REVOKE_STEPS
                guard.connection.set_progress_handler(guard.must_stop, steps)
                is_new = not guard.connection.in_transaction
                guard.has_ever_changed_schema = is_new  # it is constant within a transaction
                if is_new:
                    guard.control("begin")
                guard.begin_call(query)  # this reads, and so fixes what the transaction sees
            return run_as_current(Scope(Database(query)), method)
        finally:
            try:
                query.finish(keeps_transaction=keeps_transaction)
            finally:
                self._query = None
                if self._is_closed:
                    self.close()

    def end_transaction(self) -> bool:
        """Let the next query see the last commit. Return whether this reader is still usable."""
        guard = self._guard
        with guard.lock, suppress(MachineError):
            if guard.failure is None and guard.connection.in_transaction:
                guard.control("rollback")
        return guard.failure is None and not self._is_closed

    def direct(self) -> Database:
        """Return a database without a transaction or a time limit. Do not mix this with `read`."""
        query = self._query = self._query or _Query(self._guard, inf)
        query.use(self._guard.begin_call, query)
        return Database(query)

    def finish_direct(self) -> None:
        """End the statements of `direct`, whose cursors keep their remaining rows in memory."""
        if (query := self._query) is not None:
            query.row_factory = None
            for reference in list(query.cursors):
                if (cursor := reference()) is not None:
                    query.use(cursor.read_ahead)

    def close(self) -> None:
        """From any thread, end the running query, and close the connection once it is free."""
        self._is_closed = True
        if (query := self._query) is not None:
            query.revoke()
        with suppress(sqlite3.Error):
            call_if_free(self._guard.lock, self._guard.close)
