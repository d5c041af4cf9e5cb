"""The rules for calls whose Python runs on every node, as in the logs of 0.11.0.

Chosen entries depend on these rules, so never change their effects. Such a command cannot undo
the transaction, so whatever would do that is refused or rewritten. A query shares its connection.
"""

import sqlite3
import time
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Any, Final, override
from weakref import ref

from paxos.errors import MisuseError
from paxos.sqlite._calls.call import RowFactory
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.guard import MAX_STATEMENTS, RESET_HISTORY, Guard
from paxos.sqlite._calls.rowids import EXHAUSTED, REPORT_LARGE_ID
from paxos.sqlite._disk.failures import (
    CALLBACK_DEPTH,
    code_of,
    is_denial,
    is_deterministic,
    is_stale_index,
    is_unreadable,
    local_error,
    timeout_error,
    use_stack,
)
from paxos.sqlite._disk.files import connect
from paxos.sqlite._disk.owned_connection import COMMAND, MIGRATION, READER, REPLAY, Role
from paxos.sqlite._disk.timer import NativeTimer
from paxos.sqlite._language import search as _search
from paxos.sqlite._language.clock import at_time, reads_clock, why_ambiguous, why_no_clock_yet
from paxos.sqlite._language.rules import why_refuse_call
from paxos.sqlite._language.search_depth import CHECK_SEARCH
from paxos.sqlite._language.sql import SCHEMA_VERBS, confined, may_count_table
from paxos.state_machine._errors import MachineError

BRIEF_STEPS: Final = 1000
"""How many steps a query may take with the overridden date functions, to save a commit."""

CLOCK_STEPS: Final = 2000
"""How many steps of SQLite's virtual machine a query takes between checks of its deadline."""


class ClassicGuard(Guard):
    """Follows the classic rules, except during a `DatabaseCall` or a replay of its statements."""

    _had_transaction: bool
    """As of the latest `call`. Calls can nest, and a search in a row factory commits."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: Path,
        context: Context,
        *,
        assumes_version_8: bool = False,
    ) -> None:
        """A trial may assume version 8, which the leader activates before a migration."""
        super().__init__(connection, path, context)
        self.row_factory: RowFactory = None
        self.is_revised = True
        """Whether the revised rules apply. They always do where no logged result could change."""

        self.has_clock = True
        self.cursors: set[ref[sqlite3.Cursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self._assumes_version_8 = assumes_version_8
        self._deadline: float | None = None
        self._seconds = 0.0
        self._timer: NativeTimer | None = None
        self._has_timer_fired = False
        self._has_triggers = False
        self._may_have_triggers = False
        self._has_searched = False
        """Whether the running command or query has used an FTS5 table."""

        self._other_changes = 0
        self._changes_at_savepoints: list[int] = []
        self._has_seen_large_id = False
        self._reader: sqlite3.Connection | None = None
        """A connection for queries, whose date functions are SQLite's own, and far faster."""

        connection.create_function(REPORT_LARGE_ID, 0, self._see_large_id)

    @override
    def prepare(self) -> None:
        if self.cursors:
            self.close_cursors()
        super().prepare()
        self.has_clock = True
        if self._may_have_triggers:  # a rollback can bring them back
            self.use(lambda _: self.rowids.drop_triggers())
            self._has_triggers = False

    def begin_command(self) -> None:
        """Open the savepoint `_paxos_command`, and hide the history of earlier commands."""
        if not self._has_triggers and self.context.is_revised:
            self.watch_counters()
        self.control(RESET_HISTORY, "savepoint _paxos_command")

    def run[R](self, role: Role, method: Callable[[], R]) -> R:
        """Run the user's command or query, and raise any error that it has hidden."""
        self.role = role
        self.refusal = None
        self.reason = ""
        self.is_revised = role is not COMMAND or self.context.is_revised
        self.row_factory = None
        self.written.clear()
        self._has_searched = False
        self._other_changes = self.connection.total_changes
        self._changes_at_savepoints.clear()
        try:
            if role is MIGRATION:
                self.watch_counters()
            return method()
        finally:
            self.role = READER
            self.is_revised = True
            self._end_call()

    def _end_call(self) -> None:
        self.row_factory = None
        try:
            if self.cursors:
                self.close_cursors()
            self.raise_hidden()
            self.check_written()
        finally:
            if self.has_changed_schema or len(self._targets_of) > MAX_STATEMENTS:
                self.has_changed_schema = False
                self.forget_schema()  # the command may yet be undone

    def watch_counters(self) -> None:
        """Make sure that the tables with AUTOINCREMENT have their triggers: see `rowids`."""
        if not self._has_triggers:
            self._may_have_triggers = True
            self.inspect(lambda _: self.rowids.update_triggers())
            self._has_triggers = True

    @override
    def forget_schema(self) -> None:
        self._has_triggers = False
        super().forget_schema()

    def run_limited[R](self, role: Role, method: Callable[[], R], seconds: float) -> R:
        """Like `run`, but fail if the method uses the database for longer than this."""
        self._seconds = seconds
        self._deadline = time.monotonic() + seconds
        self._watch_steps()
        try:
            return self.run(role, method)
        finally:
            self._deadline = None
            self._watch_steps()
            self._stop_timer()

    def _watch_steps(self) -> None:
        if self._deadline is None:
            self.stop_revoked_calls()
        else:
            self.connection.set_progress_handler(self._check_deadline, CLOCK_STEPS)

    def _start_timer(self) -> None:
        """Interrupt the query at its deadline, even in a step that reads a whole table."""
        if self._deadline is None or self._timer is not None:
            return
        self._timer = NativeTimer(self._deadline - time.monotonic(), self._interrupt)

    def _interrupt(self) -> None:
        self._has_timer_fired = True
        self.connection.interrupt()
        if self._reader is not None:
            self._reader.interrupt()

    def _stop_timer(self) -> None:
        timer = self._timer
        self._timer = None
        if timer is not None:
            timer.stop()  # it must never interrupt a command
            self._has_timer_fired = False

    def close_cursors(self, keep: AbstractSet[ref[sqlite3.Cursor]] = frozenset()) -> None:
        """End the unfinished statements, which would block a commit or a `DROP TABLE`."""
        for reference in self.cursors - keep:
            self.cursors.discard(reference)
            cursor = reference()
            if cursor is not None:
                cursor.close()

    def run_statement(
        self, execute: Callable[[str, Any], object], sql: str, values: Any, verb: str
    ) -> None:
        """Call `execute` or `executemany` of a cursor for the user. See `special_verb`."""
        try:
            text = confined(self.role + sql, is_revised=self.is_revised)
        except MisuseError as error:
            self.refuse(str(error))
        if self.schema.may_read_rank(sql):
            text = self._sorted_outside_of_index(sql, text)
        text = self._finish_text(text, verb, has_clock=self.is_revised)
        # SQLite can count a whole table in one step, without calling the progress handler.
        if self.role is READER and may_count_table(sql):
            self._start_timer()
        self._has_seen_large_id = False
        self.run_text(execute, text, values, verb)
        if self.role is READER or not verb:
            return
        if verb not in SCHEMA_VERBS:
            self._follow_savepoint(verb)
        elif self.is_revised:
            self.watch_counters()

    def _sorted_outside_of_index(self, sql: str, text: str) -> str:
        """Rewrite the `text` that the user's `sql` has become so far."""
        self._has_searched = True
        ranks = self.schema.names_of_rank(sql)
        reason = _search.why_refuse_sort(sql, ranks)
        if reason and self.connection.in_transaction:
            self.refuse(reason)
        # A query is safe without this, but SQLite finds the best rows faster than FTS5 does.
        return _search.sorted_outside_of_index(text, ranks)

    def _follow_savepoint(self, verb: str) -> None:
        if verb == "savepoint":
            self._changes_at_savepoints.append(self.changes)
        elif verb == "release":
            self._changes_at_savepoints.pop()
        else:
            self._other_changes += self.changes - self._changes_at_savepoints[-1]

    @property
    def changes(self) -> int:
        """Estimate how many rows the running command has changed, and not undone."""
        return self.connection.total_changes - self._other_changes

    @property
    @override
    def _checks_references(self) -> bool:
        """The first migration has no gate, so it must accept whatever it once did."""
        return self.is_revised and self.has_clock

    # Errors.

    @override
    def call[R](self, method: Callable[..., R], *arguments: object) -> R:
        if self.active is None:
            if self.role is READER and self._check_deadline():
                self.raise_hidden()
            self._had_transaction = self.failure is None and self.connection.in_transaction
        return Guard.call(self, method, *arguments)

    @override
    def _judge(self, error: sqlite3.Error | MemoryError) -> None:
        """Raise what an error stands for. Return if the user's code may handle it."""
        if self.active is None:
            self._judge_classic(error)
        else:
            super()._judge(error)

    def _judge_classic(self, error: sqlite3.Error | MemoryError) -> None:
        if self._had_transaction and not self.connection.in_transaction:
            self.fail(error)
        code = code_of(error)
        if self._has_timer_fired and code == sqlite3.SQLITE_INTERRUPT:
            self._time_out()
        if self.refusal is not None:
            raise self.refusal from None
        if code == sqlite3.SQLITE_CORRUPT:
            self._judge_corruption(error)
        if is_deterministic(error):
            self._mention_migrations(error)
            return
        if self.role is READER and not is_unreadable(error):
            return  # a query changes nothing, so it fails by itself
        if code == sqlite3.SQLITE_FULL and self._has_run_out_of_ids():
            self.refuse(EXHAUSTED)
        if code == sqlite3.SQLITE_AUTH or is_denial(error):
            try:  # Python's module turns an exception in the authorizer into a denial
                use_stack(CALLBACK_DEPTH)
            except RecursionError as overflow:
                self.refusal = overflow
                raise
        self.fail(error)

    def _judge_corruption(self, error: BaseException) -> None:
        """Raise unless this is damage. A stale index, which all nodes have, can cause it too."""
        if self._has_searched and self.role is READER and not self.connection.in_transaction:
            self.context.check_file()
            self.refuse(_search.INCONSISTENT)
        if is_stale_index(error):
            self.refuse(_search.INCONSISTENT)
        # SQLite now refuses to commit the transaction, which has the earlier commands too.
        if self._has_searched and self.role is COMMAND:
            self.failure = local_error(self._path, error, _search.SORTED_BY_INDEX)
            raise self.failure

    def _has_run_out_of_ids(self) -> bool:
        """Whether that explains `SQLITE_FULL`. If the disk may be full too, it does not."""
        with suppress(sqlite3.Error):
            if self._has_seen_large_id or self.rowids.may_be_exhausted(self._targets.tables):
                return self._has_ample_space()
        return False

    # Queries that leave the transaction.

    def begin_search(self) -> None:
        """Commit if the node may, because an error of FTS5 can spoil an open transaction."""
        self._has_searched = True
        if self.connection.in_transaction:
            self._commit_in_query()

    def run_briefly(self, query: Callable[[], object]) -> bool:
        """Run a query for about `BRIEF_STEPS`, and return whether it has succeeded by then."""
        # SQLite keeps counting from the statement's last run, so the first call may come at once.
        interrupts = chain([False], repeat(True))
        self.connection.set_progress_handler(partial(next, interrupts), BRIEF_STEPS)
        try:
            query()
        except sqlite3.OperationalError:
            return False
        finally:
            self._watch_steps()
        return True

    def fastest_connection(self) -> sqlite3.Connection:
        """Return a connection that sees all commands, if possible with SQLite's own functions."""
        self._commit_in_query()
        if self.failure is not None or self.connection.in_transaction:
            return self.connection
        if self._reader is None and not self.context.has_missing_files():
            with suppress(sqlite3.Error):  # such as a lack of file descriptors
                reader = connect(self._path, "ro")
                reader.execute("pragma cache_size = -8192")
                reader.set_authorizer(self._authorize)
                reader.create_function(CHECK_SEARCH, 1, self._check_search, deterministic=True)
                reader.set_progress_handler(self._check_deadline, CLOCK_STEPS)
                self._reader = reader
        return self._reader or self.connection

    def _commit_in_query(self) -> None:
        """Commit outside of the time limit, because an interrupt would undo earlier commands."""
        had_timer = self._timer is not None
        self._stop_timer()
        if self._check_deadline():  # the timer's interrupt may still be pending
            self.raise_hidden()
        deadline = self._deadline
        cursors = self.cursors
        started = time.monotonic()
        try:
            self._deadline = None
            self.cursors = set()  # or the commit would close those of the running query
            with suppress(MachineError):  # a replay may forbid it
                self.context.commit()
        finally:
            self.cursors = cursors
            if deadline is not None:
                self._deadline = deadline + time.monotonic() - started
        if had_timer:
            self._start_timer()

    @override
    def _close(self) -> None:
        if self._reader is not None:
            self._reader.close()
        super()._close()

    # Callbacks.

    def _check_deadline(self) -> bool:
        """Set `refusal` and return True if the time limit has passed."""
        if self._deadline is None or time.monotonic() < self._deadline:
            return False
        self._time_out()
        return True

    def _time_out(self) -> None:
        self.refusal = timeout_error(self._seconds)

    @override
    def _reconsider(
        self, reason: str, action: int, first: str | None, second: str | None, schema: str | None
    ) -> str:
        if self.is_revised or _search.is_part_of_search(action, first, second, schema):
            return super()._reconsider(reason, action, first, second, schema)
        return reason

    @property
    @override
    def _knows_search(self) -> bool:
        """Whether all nodes support FTS5. The first migration needs no gate: all must run it."""
        if self.active is not None:
            return True
        is_first_migration = self.role is MIGRATION and not self.has_clock
        return self.context.has_version_8 or self._assumes_version_8 or is_first_migration

    def _see_large_id(self) -> None:
        self._has_seen_large_id = True

    @override
    def _call_builtin(self, name: str, arguments: Sequence[object]) -> Any:
        if self.active is not None or self.role is REPLAY:
            return super()._call_builtin(name, arguments)
        self._refuse_search_function(name)
        is_replicated = self.role in {COMMAND, MIGRATION}
        if is_replicated and self.has_clock and self.is_revised and reads_clock(name, arguments):
            if self._may_be_indexing(name):
                self.refuse(why_ambiguous(name))
            name, arguments = at_time(name, arguments, self.context.now())
        elif self.role is MIGRATION and not self.has_clock and reads_clock(name, arguments):
            self.refuse(why_no_clock_yet(name))
        reason = why_refuse_call(name, arguments, is_replicated=is_replicated)
        if reason:
            self.refuse(reason)
        return self._builtins.call_adapted(name, arguments)
