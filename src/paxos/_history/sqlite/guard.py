"""The rules for the SQL of an old call.

Such a command cannot undo the transaction, so whatever would do that is refused or rewritten.
"""

import sqlite3
import time
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast, override
from weakref import ref

from paxos._history.sqlite import ranks
from paxos._history.sqlite.counters import REPORT_LARGE_ID, Counters
from paxos._history.sqlite.functions import why_no_clock_yet, why_refuse_call
from paxos.errors import MisuseError
from paxos.sqlite._calls.call import RowFactory
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.guard import MAX_STATEMENTS, RESET_HISTORY, Guard
from paxos.sqlite._calls.rowids import EXHAUSTED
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
from paxos.sqlite._disk.owned_connection import COMMAND, MIGRATION, READER, Role
from paxos.sqlite._language import search as _search
from paxos.sqlite._language.clock import at_time, reads_clock, why_ambiguous
from paxos.sqlite._language.rules import why_refuse_function
from paxos.sqlite._language.sql import SCHEMA_VERBS, confined

CLOCK_STEPS: Final = 2000
"""How many steps of SQLite's virtual machine a query takes between checks of its deadline."""


class ClassicGuard(Guard):
    """The guard of the connection that writes, until the boundary."""

    _new_schema = ranks.ClassicSchema

    _had_transaction: bool
    """As of the latest `call`. Calls can nest."""

    def __init__(self, connection: sqlite3.Connection, path: Path, context: Context) -> None:
        super().__init__(connection, path, context)
        self.row_factory: RowFactory = None
        self.is_revised = True
        """Whether the revised rules apply. They always do where no logged result could change."""

        self.has_clock = True
        self.cursors: set[ref[sqlite3.Cursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self._deadline: float | None = None
        self._seconds = 0.0
        self._has_triggers = False
        self._has_searched = False
        """Whether the running call may have read the rank of an FTS5 table."""

        self._other_changes = 0
        self._changes_at_savepoints: list[int] = []
        self._has_seen_large_id = False
        connection.create_function(REPORT_LARGE_ID, 0, self._see_large_id)

    @property
    @override
    def schema(self) -> ranks.ClassicSchema:
        return cast("ranks.ClassicSchema", super().schema)

    @property
    def _counters(self) -> Counters:
        return Counters(self.connection, self.schema)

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
        """Make sure that the tables with AUTOINCREMENT have their triggers: see `counters`."""
        if not self._has_triggers:
            self.inspect(lambda _: self._counters.update_triggers())
            self._has_triggers = True

    @override
    def forget_schema(self) -> None:
        self._has_triggers = False
        super().forget_schema()

    def read[R](self, query: Callable[[], R], seconds: float) -> R:
        """Run a query in the open transaction. It fails after this many seconds."""
        self._seconds = seconds
        self._deadline = time.monotonic() + seconds
        self.connection.set_progress_handler(self._check_deadline, CLOCK_STEPS)
        try:
            return self.run(READER, query)
        finally:
            self._deadline = None
            self.stop_revoked_calls()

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
        names = self.schema.names_of_rank(sql)
        if reason := ranks.why_refuse_sort(sql, names):
            self.refuse(reason)
        return ranks.sorted_outside_of_index(text, names)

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
        if self.role is READER and self._check_deadline():
            self.raise_hidden()
        self._had_transaction = self.failure is None and self.connection.in_transaction
        return super().call(method, *arguments)

    @override
    def _judge(self, error: sqlite3.Error | MemoryError) -> None:
        """Raise what an error stands for. Return if the user's code may handle it."""
        if self._had_transaction and not self.connection.in_transaction:
            self.fail(error)
        code = code_of(error)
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
        if is_stale_index(error):
            self.refuse(_search.INCONSISTENT)
        # SQLite now refuses to commit the transaction, which has the earlier commands too.
        if self._has_searched and self.role is COMMAND:
            self.failure = local_error(self._path, error, ranks.SORTED_BY_INDEX)
            raise self.failure

    def _has_run_out_of_ids(self) -> bool:
        """Whether that explains `SQLITE_FULL`. If the disk may be full too, it does not."""
        with suppress(sqlite3.Error):
            if self._has_seen_large_id or self._counters.may_be_exhausted(self._targets.tables):
                return self._has_ample_space()
        return False

    # Callbacks.

    def _check_deadline(self) -> bool:
        """Set `refusal` and return True if the time limit has passed."""
        if self._deadline is None or time.monotonic() < self._deadline:
            return False
        self.refusal = timeout_error(self._seconds)
        return True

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
        is_first_migration = self.role is MIGRATION and not self.has_clock
        return self.context.has_version_8 or is_first_migration

    def _see_large_id(self) -> None:
        self._has_seen_large_id = True

    @override
    def _call_builtin(self, name: str, arguments: Sequence[object]) -> Any:
        self._refuse_search_function(name)
        is_replicated = self.role in {COMMAND, MIGRATION}
        if is_replicated and self.has_clock and self.is_revised and reads_clock(name, arguments):
            if self._may_be_indexing(name):
                self.refuse(why_ambiguous(name))
            name, arguments = at_time(name, arguments, self.context.now())
        elif self.role is MIGRATION and not self.has_clock and reads_clock(name, arguments):
            self.refuse(why_no_clock_yet(name))
        reason = why_refuse_call(name, arguments) if is_replicated else why_refuse_function(name)
        if reason:
            self.refuse(reason)
        return self._builtins.call_adapted(name, arguments)
