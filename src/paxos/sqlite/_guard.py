"""Enforces the rules on a connection.

All commands between two commits share one transaction, in which each has a savepoint. A `Guard`
keeps them apart, and remembers each error that they must not hide by catching it.
"""

from __future__ import annotations

import _thread
import ctypes
import os
import re
import shutil
import sqlite3
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias, TypeVar
from weakref import ref

from paxos._forks import delaying_forks
from paxos.errors import MisuseError
from paxos.sqlite import _rows, _search
from paxos.sqlite._clock import (
    at_time,
    reads_clock,
    why_ambiguous,
    why_no_clock_yet,
    with_explicit_time,
)
from paxos.sqlite._connection_state import DeferredKeys
from paxos.sqlite._constraints import record_violation
from paxos.sqlite._context import Context
from paxos.sqlite._files import connect
from paxos.sqlite._functions import Functions, Routines
from paxos.sqlite._inputs import Inputs
from paxos.sqlite._parameters import adapts_plain_types, shielded
from paxos.sqlite._rowids import EXHAUSTED, MAX_ROWID_REFUSED, REPORT_LARGE_ID, Rowids
from paxos.sqlite._rules import (
    CHECKED_FUNCTIONS,
    DATE_FUNCTIONS,
    REFUSED_FUNCTIONS,
    is_newly_allowed,
    reads_host,
    why_refuse_action,
    why_refuse_call,
    why_refuse_virtual,
)
from paxos.sqlite._schema import Schema, refers_to_own_table
from paxos.sqlite._search_depth import CHECK_SEARCH, why_refuse_search, with_checked_searches
from paxos.sqlite._sql import (
    SCHEMA_VERBS,
    alters_rowid_name,
    confined,
    may_count_table,
    names_in,
    uncached_if_blank,
)
from paxos.sqlite._timer import NativeTimer
from paxos.state_machine._disk.storage import REMEDY
from paxos.state_machine._errors import CommandError, MachineError, words

if TYPE_CHECKING:
    from paxos.sqlite._call import Call

R = TypeVar("R")

Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]

RowFactory: TypeAlias = Callable[[sqlite3.Cursor, Any], object] | None

MAX_STATEMENTS: Final = 1024
"""For how many statements a guard remembers, between two commands, which tables they write."""

CLOSE_SECONDS: Final = 2.0
"""How long `close` waits for a statement that it has interrupted."""

AMPLE_SPACE: Final = 16 << 20
"""With this many free bytes right after a statement, it has not failed on a full disk."""

CALLBACK_DEPTH: Final = 10
"""How many frames of Python's stack a callback from SQLite may need."""

BRIEF_STEPS: Final = 1000
"""How many steps a query may take with the overridden date functions, to save a commit."""

CLOCK_STEPS: Final = 2000
"""How many steps of SQLite's virtual machine a query takes between checks of its deadline."""

REVOKE_STEPS: Final = 1_000_000
"""The same for a command, in case `Call.revoke` has interrupted it between two steps."""

_SAME_EVERYWHERE: Final = {
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_LOCKED,  # by a statement of the same command, as opposed to SQLITE_BUSY
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_RANGE,
    sqlite3.SQLITE_TOOBIG,
}
"""Deterministic errors, which depend only on the statement and the rows. Others may be local."""

_SELECT_DEFINITIONS: Final = """
    select tbl_name, sql from sqlite_master
    where type in ('table', 'index') and tbl_name != 'sqlite_sequence'
"""

_RESET_HISTORY: Final = "replace into _paxos_receipts values (0, null)"


_MISSING_NAME: Final = re.compile(r"no such (table|column)|has no column named")

_DAMAGED: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}

_READ_ERRORS: Final = {sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_SHORT_READ}

_DISK_ERRORS: Final = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_READONLY,
}

_WRITES: Final = {sqlite3.SQLITE_DELETE, sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE}


class Role(StrEnum):
    """Who uses the connection.

    SQLite authorizes a statement only once, and Python caches it by its text. So each role prefixes
    its statements with its value, and never gets a statement that was authorized for another role.
    """

    LIBRARY = ""
    COMMAND = " "
    MIGRATION = "\n"
    READER = "\t"
    REPLAY = "\f"


# A global takes one lookup less than an enum member.
LIBRARY: Final = Role.LIBRARY
COMMAND: Final = Role.COMMAND
MIGRATION: Final = Role.MIGRATION
READER: Final = Role.READER
REPLAY: Final = Role.REPLAY


@dataclass(slots=True)
class PausedCall:
    """What a guard knows about a call, while something else uses the connection."""

    call: Call | None
    role: Role
    refusal: BaseException | None
    reason: str
    written: set[str]
    has_changed_schema: bool
    routines: Routines
    inputs: Inputs | None


def timeout_error(seconds: float) -> CommandError:
    """Return the error of a query that has run out of time."""
    return CommandError(
        f"the query took more than {seconds} seconds: add an index, or use a reader"
    )


def is_deterministic(error: BaseException) -> bool:
    """Whether an error depends only on the statement and the rows."""
    is_from_sqlite = isinstance(error, sqlite3.Error)
    return is_from_sqlite and code_of(error) in _SAME_EVERYWHERE and not _is_denial(error)


def local_error(path: Path, error: BaseException, special_case: str = "") -> MachineError:
    """Describe an error that must stop the node. Any `special_case` precedes the usual remedy."""
    remedy = "Fix the cause, and restart the node"
    if is_damage(error):
        remedy = REMEDY
    if special_case:
        remedy = f"{special_case}. Otherwise: {remedy}"
    cause = words(error)
    if name := getattr(error, "sqlite_errorname", ""):
        cause += f" ({name})"
    failure = MachineError(f"cannot use the database {path}: {cause}. {remedy}")
    failure.__cause__ = error
    return failure


def is_damage(error: BaseException) -> bool:
    """Whether SQLite has found the file to be corrupt."""
    return code_of(error) in _DAMAGED


def is_busy(error: BaseException) -> bool:
    """Whether another connection holds the lock."""
    return code_of(error) == sqlite3.SQLITE_BUSY


def _is_denial(error: BaseException) -> bool:
    """Whether the authorizer denied a function, as it also does if a signal interrupts it."""
    is_generic = code_of(error) == sqlite3.SQLITE_ERROR
    return is_generic and str(error).startswith("not authorized to use function")


def code_of(error: BaseException) -> int:
    """Return SQLite's primary result code. An error of Python's module counts as `SQLITE_ERROR`."""
    code: int = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    return code & 0xFF


def _flush(connection: sqlite3.Connection) -> None:
    """Make FTS5 write the changes that it has kept in memory, which a savepoint does."""
    connection.execute("savepoint _paxos_flush")
    connection.execute("release _paxos_flush")


def _execute_unmasked(execute: Callable[[str, Any], object], sql: str, parameters: Any) -> None:
    """Call `execute`, and raise the real error if a parameter cannot be bound.

    Python's module hides that error behind the connection's previous result code, which depends
    on whether this node had the statement cached.
    """
    handled = sys.exception()
    try:
        execute(sql, parameters)
    except sqlite3.Error as error:
        hidden = error.__context__
        # An error that any Python code has seen has a traceback.
        if hidden is None or hidden is handled or hidden.__traceback__ is not None:
            raise
    else:
        return
    raise hidden


def _use_stack(frames: int) -> None:
    """Raise `RecursionError` unless this many frames are left."""
    if frames:
        _use_stack(frames - 1)


class Guard:
    """Enforces the rules on one connection."""

    _is_probing = False
    """Whether the authorizer sees only the user's SQL, and none that FTS5 runs for it."""

    _schema_version = 0
    _may_have_triggers = False
    _has_timer_fired = False
    _has_seen_large_id = False
    _is_indexing = False
    checkpoints_on_close = True
    _has_triggers = False
    _other_changes = 0
    _seconds = 0.0

    _had_transaction: bool
    """As of the latest `call`. Calls can nest, and a search in a row factory commits."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: Path,
        context: Context,
        *,
        assumes_version_8: bool = False,
        is_read_only: bool = False,
    ) -> None:
        """A trial may assume version 8, which the leader activates before a migration."""
        self.connection = connection
        self.context = context
        self.role = READER
        self.lock = _thread.RLock()
        """Held during each use of the connection by a `Call`."""

        self.active: Call | None = None
        """The call that uses the connection, unless that is a classic one."""

        self.functions = Functions(connection, self._call_original)
        self.has_ever_changed_schema = is_read_only
        """Whether the schema can change unnoticed: by a rollback, or by another connection."""

        self._is_read_only = is_read_only
        self._last_targets = set[str]()
        self.failure: MachineError | None = None
        """An error that may be specific to this node. The connection stays unusable."""

        self.refusal: BaseException | None = None
        """Why the running command or query fails, even if it catches the error."""

        self.reason = ""
        """If a rule has caused `refusal`, the part of its message that all nodes agree on."""

        self.written = set[str]()
        """The tables that the statements of the running command can have written."""

        self.row_factory: RowFactory = None
        self.is_revised = True
        """Whether the revised rules apply. They always do where no logged result could change."""

        self.has_clock = True
        self.cursors: set[ref[sqlite3.Cursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self._own_cursor = connection.cursor()
        self._path = path
        self._assumes_version_8 = assumes_version_8
        self._process = os.getpid()
        self._deadline: float | None = None
        self._timer: NativeTimer | None = None
        self._schema: Schema | None = None
        self._rowids: Rowids | None = None
        self.has_search = False
        """Whether the schema had an FTS5 table when it was last read."""

        self._has_searched = False
        """Whether the running command or query has used an FTS5 table."""

        self.has_changed_schema = False
        self._changes_at_savepoints: list[int] = []
        self._targets_of: dict[str, set[str]] = {}
        """The tables that each statement can write. SQLite tells them only when it compiles it."""

        self._targets = set[str]()
        """Those of the running statement."""

        self._reader: sqlite3.Connection | None = None
        """A connection for queries, whose date functions are SQLite's own, and far faster."""

        self._builtins: sqlite3.Connection | None = None
        """A second connection, which has the built-in functions that this one overrides."""

        self._set_callbacks()

    def _set_callbacks(self) -> None:
        connection = self.connection
        connection.set_authorizer(self._authorize)
        connection.create_function(REPORT_LARGE_ID, 0, self._see_large_id)
        connection.create_function(CHECK_SEARCH, 1, self._check_search, deterministic=True)
        if self._is_read_only:  # SQLite's own date functions are far faster
            return
        self.deferred_keys = DeferredKeys(connection)
        connection.set_progress_handler(self.must_stop, REVOKE_STEPS)
        for name, is_pure in CHECKED_FUNCTIONS.items():
            function = partial(self._call_function, name)
            # SQLite prefers an exact argument count to -1 (any), so override those variants too.
            arities = (-1, 0, 1, 2) if name in REFUSED_FUNCTIONS else (-1,)
            for arity in arities:
                connection.create_function(name, arity, function, deterministic=is_pure)

    @property
    def schema(self) -> Schema:
        """The present definitions."""
        return self._schema or self.load_schema()

    def load_schema(self) -> Schema:
        """Return the present definitions, and update `has_search`."""
        if self._schema is None:
            self._schema = self.inspect(self._read_schema)
            self.has_search = bool(self._schema.searches)
        return self._schema

    def _read_schema(self, connection: sqlite3.Connection) -> Schema:
        ((self._schema_version,),) = connection.execute("pragma schema_version").fetchall()
        return Schema(connection)

    # Calls that run on the leader only.

    def settle(self) -> None:
        """Take the connection back from a call that was revoked."""
        if self.active is not None and self.active.is_revoked:
            with self.lock:
                if self.active is not None:
                    self.active.settle()

    def prepare(self) -> None:
        """Get ready for a call or a replay, whatever has been rolled back since the last one."""
        self.settle()
        if self.failure is not None:
            raise self.failure
        self.refusal = None
        self.reason = ""
        if self.cursors:
            self.close_cursors()
        is_uncertain = self.has_ever_changed_schema and self._schema is not None
        if is_uncertain and self.execute("pragma schema_version") != [(self._schema_version,)]:
            self.forget_schema()
        self.load_schema()
        if self._may_have_triggers:
            self.use(lambda _: self.rowids.drop_triggers())
            self._has_triggers = False

    def begin_call(self, call: Call) -> None:
        """Apply the rules for this call until `end_call`."""
        self.prepare()
        self.active = call
        self.role = call.role
        self.has_clock = True
        self.written = set()

    def end_call(self) -> None:
        """Forget the call, except for why it was refused."""
        self.active = None
        self.role = READER
        self.functions.routines = {}
        self.functions.inputs = self.functions.error = None
        if self.has_changed_schema or len(self._targets_of) > MAX_STATEMENTS:
            self.has_changed_schema = False
            self.forget_schema()

    def pause_call(self) -> PausedCall:
        """Like `end_call`, but return what `resume_call` needs."""
        functions = self.functions
        state = PausedCall(
            self.active,
            self.role,
            self.refusal,
            self.reason,
            self.written,
            self.has_changed_schema,
            functions.routines,
            functions.inputs,
        )
        self.end_call()
        self.refusal = None
        return state

    def resume_call(self, state: PausedCall) -> None:
        """Go on with a call."""
        self.active = state.call
        self.role = state.role
        self.refusal = state.refusal
        self.reason = state.reason
        self.written = state.written
        self.has_changed_schema = state.has_changed_schema
        self.functions.routines = state.routines
        self.functions.inputs = state.inputs

    def must_stop(self) -> bool:
        """Whether SQLite must interrupt the running statement."""
        call = self.active
        return call is not None and call.must_stop()

    def use(self, function: Callable[[sqlite3.Connection], R]) -> R:
        """Like `execute`, for a function."""
        if self.failure is not None:
            raise self.failure
        role = self.role
        self.role = LIBRARY
        try:
            return function(self.connection)
        except (sqlite3.Error, MemoryError) as error:
            self.fail(error)
        finally:
            self.role = role

    def compiles(self, text: str) -> bool:
        """Whether SQLite can compile a statement of the running call."""
        try:
            self.connection(text)
        except sqlite3.Error:
            return False
        return True

    def check_rowids(self) -> None:
        """Refuse the last write if it has used `MAX_ROWID`, which a later one could delete."""
        if self._last_targets and self._has_maximum(self._last_targets):
            self.refuse(MAX_ROWID_REFUSED)

    def check_written(self) -> None:
        """Leave no change of an index in memory, and refuse any use of `MAX_ROWID`."""
        tables = self.schema.tables if self.has_changed_schema else self.written
        if tables and self.has_search:
            tables = self._flush_searches(tables)
        if tables and self._has_maximum(tables):
            self.refuse(MAX_ROWID_REFUSED)

    @property
    def rowids(self) -> Rowids:
        """The checks of the present tables."""
        if self._rowids is None:
            self._rowids = Rowids(self.connection, self.schema)
        return self._rowids

    def inspect(self, function: Callable[[sqlite3.Connection], R]) -> R:
        """Run the library's SQL on the user's tables. Only a local error stops the node."""
        role = self.role
        if role is READER:
            self.refusal = None  # it belongs to an earlier call
        self.role = LIBRARY
        try:
            return self.call(function, self.connection)
        finally:
            self.role = role

    def reset_history(self) -> None:
        """Reset `last_insert_rowid()` and `changes()`, which a restart would change."""
        self.control(_RESET_HISTORY)

    def begin_command(self) -> None:
        """Open the savepoint `_paxos_command`, and hide the history of earlier commands."""
        if not self._has_triggers and self.context.is_revised:
            self.watch_counters()
        self.control(_RESET_HISTORY, "savepoint _paxos_command")

    def control(self, *statements: str) -> None:
        """Like `execute`, for statements without rows. They share a cursor, which is faster."""
        if self.failure is not None:
            raise self.failure
        if self.active is not None:
            self.settle()
        role = self.role
        self.role = LIBRARY
        try:
            for statement in statements:
                self._own_cursor.execute(statement)
        except (sqlite3.Error, MemoryError) as error:
            with suppress(sqlite3.Error):
                self._own_cursor.close()  # or its statement would keep the lock after `close`
            self.fail(error)
        finally:
            self.role = role

    def execute(self, sql: str, parameters: Parameters = ()) -> list[Any]:
        """Run a statement of the library, and return its rows. Any error stops the node."""
        if self.failure is not None:
            raise self.failure
        if self.active is not None:
            self.settle()
        role = self.role
        self.role = LIBRARY
        try:
            return self.connection.execute(sql, parameters).fetchall()
        except (sqlite3.Error, MemoryError) as error:
            self.fail(error)
        finally:
            self.role = role

    def fail(self, error: BaseException) -> NoReturn:
        """Make the connection unusable, unless the running call was interrupted."""
        if self.active is not None and code_of(error) == sqlite3.SQLITE_INTERRUPT:
            if self.active.is_revoked:
                self.active.raise_ended()
            self.refusal = self.refusal or error
            raise self.refusal
        self.failure = self.failure or local_error(self._path, error)
        raise self.failure

    def run(self, role: Role, method: Callable[[], R]) -> R:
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

    def _flush_searches(self, tables: Iterable[str]) -> set[str]:
        """Leave no change in memory. Return these tables, and the shadows that have their rows."""
        written = set(tables)
        searches = [table for table in self.schema.searches.values() if table.name in written]
        if searches or self.has_changed_schema:
            self.inspect(_flush)
        return written.union(*(table.documents for table in searches))

    def _has_maximum(self, tables: Iterable[str]) -> bool:
        role = self.role
        self.role = LIBRARY
        try:
            return self.call(self.rowids.has_maximum, tables)
        finally:
            self.role = role

    def watch_counters(self) -> None:
        """Make sure that the tables with AUTOINCREMENT have their triggers: see `_rowids`."""
        if not self._has_triggers:
            self._may_have_triggers = True
            self.inspect(lambda _: self.rowids.update_triggers())
            self._has_triggers = True

    def forget_schema(self) -> None:
        """Call this whenever the tables may have changed."""
        self._schema = None
        self._rowids = None
        self._has_triggers = False
        self._targets_of.clear()
        if self.failure is None:
            self.connection.set_authorizer(self._authorize)  # so that SQLite compiles them again

    def run_limited(self, role: Role, method: Callable[[], R], seconds: float) -> R:
        """Like `run`, but fail if the method uses the database for longer than this."""
        self._seconds = seconds
        self._deadline = time.monotonic() + seconds
        self.connection.set_progress_handler(self._check_deadline, CLOCK_STEPS)
        try:
            return self.run(role, method)
        finally:
            self._deadline = None
            self.connection.set_progress_handler(self.must_stop, REVOKE_STEPS)
            self._stop_timer()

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

    def raise_hidden(self) -> None:
        """Raise `failure` or `refusal`, if there is one."""
        if self.failure is not None:
            raise self.failure
        if self.refusal is not None:
            raise self.refusal

    def refuse(self, reason: str, detail: str = "") -> NoReturn:
        """Make the running command or query fail. `detail` may differ between nodes."""
        self.reason = reason
        self.refusal = MisuseError(f"{reason}: {detail}" if detail else reason)
        raise self.refusal

    def run_statement(
        self, execute: Callable[[str, Any], object], sql: str, values: Any, verb: str
    ) -> None:
        """Call `execute` or `executemany` of a cursor for the user. See `special_verb`."""
        text = self.rewritten(sql, verb)
        # SQLite can count a whole table in one step, without calling the progress handler.
        if self.role is READER and may_count_table(sql):
            self._start_timer()
        self.run_text(execute, text, values, verb)

    def rewritten(self, sql: str, verb: str) -> str:
        """Return the text that runs in place of the user's statement."""
        may_defer = self.active is not None
        try:
            text = confined(self.role + sql, is_revised=self.is_revised, may_defer=may_defer)
        except MisuseError as error:
            self.refuse(str(error))
        if self.schema.searches:
            text = self._with_safe_searches(sql, text)
        text = uncached_if_blank(text)
        if self.role is READER or verb in SCHEMA_VERBS:
            return text
        if self.is_revised and self.schema.indexed_calls and "'now'" in text.lower():
            return with_explicit_time(text, self.schema.indexed_calls)
        return text

    def run_text(
        self, execute: Callable[[str, Any], object], text: str, values: Any, verb: str
    ) -> None:
        """Run a statement that is `rewritten`."""
        if self.role is READER:
            self.call(_execute_unmasked, execute, text, values)
        elif verb in SCHEMA_VERBS:
            self._change_schema(execute, text, values)
        else:
            self._write(execute, text, values)
            if verb and self.active is None:
                self._follow_savepoint(verb)
            if verb == "rollback" and self.has_changed_schema:
                self.forget_schema()

    def _with_safe_searches(self, sql: str, text: str) -> str:
        """Rewrite the `text` that the user's `sql` has become so far."""
        schema = self.schema
        if self.active is None and schema.may_read_rank(sql):
            self._has_searched = True
            ranks = schema.names_of_rank(sql)
            reason = _search.why_refuse_sort(sql, ranks)
            if reason and self.connection.in_transaction:
                self.refuse(reason)
            # A query is safe without this, but SQLite finds the best rows faster than FTS5 does.
            text = _search.sorted_outside_of_index(text, ranks)
        try:
            return with_checked_searches(text, schema.search_names)
        except MisuseError as error:
            self.refuse(str(error))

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

    def _write(self, execute: Callable[[str, Any], object], text: str, values: Any) -> None:
        outer_targets = self._targets  # the rows of `executemany` may come from other statements
        is_new = text not in self._targets_of
        self._targets = set[str]() if is_new else self._targets_of[text]
        self._has_seen_large_id = False
        try:
            if is_new:
                self._check_searches(text)
                self._targets_of[text] = self._targets
            self.call(_execute_unmasked, execute, text, values)
        except sqlite3.IntegrityError as error:
            record_violation(error, text, self._targets, self.schema)
            raise
        finally:
            self.written |= self._targets
            self._last_targets = self._targets
            self._targets = outer_targets

    def _check_searches(self, text: str) -> None:
        """Apply the rules that the authorizer cannot, because it also sees the SQL of FTS5."""
        searches = self.schema.searches
        if not self._may_search:
            return
        self.raise_hidden()
        if _search.reads_data_version(text):
            self.refuse("PRAGMA data_version is refused, because it differs between nodes")
        is_migration = self.role is MIGRATION
        if reason := _search.why_refuse_commands(text, searches, is_migration=is_migration):
            self.refuse(reason)
        if self.schema.may_use_shadows(text):
            self._is_probing = True
            try:
                with suppress(sqlite3.Error, ValueError):  # running it will raise that again
                    self.connection(text)  # compiles it, even if it is cached, and runs nothing
            finally:
                self._is_probing = False
            self.raise_hidden()

    def _change_schema(self, execute: Callable[[str, Any], object], text: str, values: Any) -> None:
        if alters_rowid_name(text):
            self.refuse(
                "ALTER TABLE is refused for the names rowid, oid and _rowid_, because only some "
                "releases of SQLite allow it: choose another name, or rebuild the table"
            )
        # The first migration has no gate, so it must accept whatever it once did.
        if self.is_revised and self.has_clock and refers_to_own_table(text):
            self.refuse("a foreign key to a table of the library is refused")
        self.has_changed_schema = self.has_ever_changed_schema = True
        before = set(self.execute(_SELECT_DEFINITIONS))
        _ = self.schema  # a function cannot read it in the middle of the statement
        self._is_indexing = not {"alter", "index"}.isdisjoint(names_in(text)[:3])
        try:
            self._write(execute, text, values)
            self._check_copies(set(self.execute(_SELECT_DEFINITIONS)) - before)
        finally:
            self._is_indexing = False
            self.forget_schema()
        if reason := self.schema.why_refuse_searches(may_sort=self.active is not None):
            self.refuse(reason)
        if self.is_revised and self.active is None:
            self.watch_counters()

    def _check_copies(self, changed: set[tuple[str, str]]) -> None:
        virtual = {table for table, sql in changed if _search.search_table_in(table, sql or "")}
        for table in sorted({table for table, _ in changed} - virtual):
            try:
                self.call(_rows.try_copy, self.connection, table)
            except sqlite3.Error as error:
                self.refuse(f"a copy of the table {table} could not be restored", str(error))

    def call(self, method: Callable[..., R], *arguments: object) -> R:
        """Call a method of a cursor for the user."""
        if self.role is READER:
            self.refusal = None  # nothing depends on it, and the caller may be outside of `run`
            self._check_deadline()
        if self.failure is not None or self.refusal is not None:
            self.raise_hidden()
        self._had_transaction = self.connection.in_transaction
        try:
            return method(*arguments)
        except (sqlite3.Error, MemoryError) as error:
            if self.active is not None:
                self._judge_in_call(self.active, error)
                raise
            if self._had_transaction and not self.connection.in_transaction:
                self.fail(error)
            self._judge(error)
            raise

    def _judge_in_call(self, call: Call, error: sqlite3.Error | MemoryError) -> None:
        """Raise what an error stands for. Only a fault of the disk stops the node."""
        code = sqlite3.SQLITE_NOMEM if isinstance(error, MemoryError) else code_of(error)
        is_unreadable = is_damage(error) or getattr(error, "sqlite_errorcode", 0) in _READ_ERRORS
        if is_unreadable:
            self.context.check_file()
        # A stale index, which all nodes have, looks like damage. `check_file` tells them apart.
        if code == sqlite3.SQLITE_CORRUPT and self.has_search:
            if self.connection.in_transaction and not self._is_read_only:
                self.use(sqlite3.Connection.rollback)  # SQLite would refuse to commit it
            self.refuse(_search.INCONSISTENT)
        is_disk_error = code in _DISK_ERRORS or (code == sqlite3.SQLITE_FULL and self._is_full())
        if is_unreadable or (is_disk_error and not self._is_read_only):
            self.fail(error)
        if call.is_revoked:
            call.raise_ended()
        if self.functions.error is not None:
            self.refusal = self.functions.error
            self.functions.error = None
        if self.refusal is not None:
            raise self.refusal from None
        if self._is_read_only or (is_deterministic(error) and self.connection.in_transaction):
            self._mention_migrations(error)
            return
        if code == sqlite3.SQLITE_FULL and self.use(
            lambda _: self.rowids.counts_any(self._targets)
        ):
            self.refuse(EXHAUSTED)
        self.refusal = error

    def _is_full(self) -> bool:
        try:
            return shutil.disk_usage(self._path.parent).free < AMPLE_SPACE
        except OSError:
            return True

    def _judge(self, error: sqlite3.Error | MemoryError) -> None:
        """Raise what an error stands for. Return if the user's code may handle it."""
        code = sqlite3.SQLITE_NOMEM if isinstance(error, MemoryError) else code_of(error)
        if self._has_timer_fired and code == sqlite3.SQLITE_INTERRUPT:
            self._time_out()
        if self.refusal is not None:
            raise self.refusal from None
        if code == sqlite3.SQLITE_CORRUPT:
            self._judge_corruption(error)
        if code in _SAME_EVERYWHERE and not _is_denial(error):
            self._mention_migrations(error)
            return
        is_unreadable = is_damage(error) or getattr(error, "sqlite_errorcode", 0) in _READ_ERRORS
        if self.role is READER and not is_unreadable:
            return  # a query changes nothing, so it fails by itself
        if code == sqlite3.SQLITE_FULL and self._has_run_out_of_ids():
            self.refuse(EXHAUSTED)
        if code == sqlite3.SQLITE_AUTH or _is_denial(error):
            try:  # Python's module turns an exception in the authorizer into a denial
                _use_stack(CALLBACK_DEPTH)
            except RecursionError as overflow:
                self.refusal = overflow
                raise
        self.fail(error)

    def _judge_corruption(self, error: BaseException) -> None:
        """Raise unless this is damage. A stale index, which all nodes have, can cause it too."""
        if self._has_searched and self.role is READER and not self.connection.in_transaction:
            self.context.check_file()
            self.refuse(_search.INCONSISTENT)
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CORRUPT_VTAB:
            self.refuse(_search.INCONSISTENT)
        # SQLite now refuses to commit the transaction, which has the earlier commands too.
        if self._has_searched and self.role is COMMAND:
            self.failure = local_error(self._path, error, _search.SORTED_BY_INDEX)
            raise self.failure

    def _mention_migrations(self, error: BaseException) -> None:
        """Tell a unit test how to get the tables and columns that its instance lacks."""
        if self.role in {COMMAND, READER} and _MISSING_NAME.search(str(error)):
            advice = self.context.how_to_migrate()
            if advice:
                error.args = (f"{error}. {advice}",)

    def _has_run_out_of_ids(self) -> bool:
        """Whether that explains `SQLITE_FULL`. If the disk may be full too, it does not."""
        with suppress(OSError, sqlite3.Error):
            if self._has_seen_large_id or self.rowids.may_be_exhausted(self._targets):
                return shutil.disk_usage(self._path.parent).free >= AMPLE_SPACE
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
            handler = self.must_stop if self._deadline is None else self._check_deadline
            self.connection.set_progress_handler(handler, CLOCK_STEPS)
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

    @delaying_forks()
    def close(self) -> None:
        """Close the connection, unless this is a forked child."""
        if os.getpid() != self._process:
            # Even the garbage collector must not close it: its rollback would change the index of
            # the WAL, which the parent shares.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object((self.connection, self._reader)))
            return
        self.failure = self.failure or MachineError(
            f"the database {self._path} is closed: its node has stopped, or installed a snapshot"
        )
        if (call := self.active) is not None:
            call.revoke()
        if not self.lock.acquire(timeout=CLOSE_SECONDS):
            return  # one of the application's functions hangs in a statement
        try:
            self._close()
        finally:
            self.lock.release()

    def _close(self) -> None:
        if self._reader is not None:
            self._reader.close()
        if not self.checkpoints_on_close:
            # SQLite checkpoints when its last connection closes, unless that one is read-only.
            with suppress(sqlite3.Error), closing(connect(self._path, "ro", timeout=0)) as reader:
                reader.execute("pragma user_version").fetchall()  # opens the WAL
                self.connection.close()
        self.connection.close()  # does nothing if it is already closed
        if self._builtins is not None:
            self._builtins.close()

    # Callbacks. Python's module would replace their exceptions with its own.

    def _check_deadline(self) -> bool:
        """Set `refusal` and return True if the time limit has passed."""
        if self._deadline is None or time.monotonic() < self._deadline:
            return False
        self._time_out()
        return True

    def _time_out(self) -> None:
        self.refusal = timeout_error(self._seconds)

    def _authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None, _: str | None
    ) -> int:
        if self.role is LIBRARY or self.role is REPLAY:
            return sqlite3.SQLITE_OK
        may_write = self.role is not READER
        if may_write and action in _WRITES:
            self._targets.add(str(first))
        reason = why_refuse_action(action, first, second, schema, may_write=may_write)
        if reason:
            reason = self._reconsider(reason, action, first, second, schema)
        elif self._is_probing:
            reason = _search.why_refuse_shadow(action, first, second, self.schema.searches)
        if reason and self.refusal is None:
            self.reason = reason
            self.refusal = MisuseError(reason)
        return sqlite3.SQLITE_DENY if reason else sqlite3.SQLITE_OK

    def _reconsider(
        self, reason: str, action: int, first: str | None, second: str | None, schema: str | None
    ) -> str:
        """Return what is left of a reason of `why_refuse_action` under the later rules."""
        is_migration = self.role is MIGRATION
        if _search.is_part_of_search(action, first, second, schema):
            return "" if self._may_search or self.role is READER else reason
        if self.role is READER or not self.is_revised:
            return reason
        if action == sqlite3.SQLITE_CREATE_VTABLE and self._knows_search:
            return why_refuse_virtual(first, second, schema, is_migration=is_migration)
        is_allowed = is_newly_allowed(action, first, second, is_migration=is_migration)
        return "" if is_allowed else reason

    @property
    def _may_search(self) -> bool:
        """Whether there is an FTS5 table, or the running statement may be creating one."""
        return self.has_search or (self.role is MIGRATION and self._knows_search)

    @property
    def _knows_search(self) -> bool:
        """Whether all nodes support FTS5. The first migration needs no gate: all must run it."""
        if self.active is not None:
            return True
        is_first_migration = self.role is MIGRATION and not self.has_clock
        return self.context.has_version_8 or self._assumes_version_8 or is_first_migration

    def _see_large_id(self) -> None:
        self._has_seen_large_id = True

    def _check_search(self, search: Any) -> Any:
        try:
            reason = why_refuse_search(search)
        except BaseException as error:
            self.refusal = error
            raise
        if not reason:
            return search
        if self.role is not READER:
            self.refuse(reason)
        self.refusal = CommandError(reason)  # so that the caller gets the reason
        raise self.refusal

    def _call_function(self, name: str, *arguments: Any) -> Any:
        try:
            return self._call_builtin(name, arguments)
        except BaseException as error:
            self.refusal = error
            raise

    def _call_builtin(self, name: str, arguments: Sequence[object]) -> Any:
        # FTS5 replaces these functions wherever they have a meaning.
        if self.has_search and name in _search.SEARCH_FUNCTIONS:
            self.refuse(f"{name}() cannot be used here: call it in the SELECT of an FTS5 table")
        if (inputs := self.functions.inputs) is not None:
            return self._call_with_inputs(inputs, name, arguments)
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
        return self._call_original(name, *arguments)

    def _call_with_inputs(self, inputs: Inputs, name: str, arguments: Sequence[object]) -> Any:
        """Call a function such that a replay gets the same result."""
        if name in REFUSED_FUNCTIONS:
            self.refuse(why_refuse_call(name, arguments, is_replicated=False))
        if name == "random" and not arguments:
            return inputs.random()
        if name == "randomblob" and len(arguments) == 1:
            (size,) = arguments
            if not isinstance(size, int):
                size = len(self._call_original("zeroblob", size))
            return inputs.random_bytes(size)
        if reads_clock(name, arguments):
            if self._may_be_indexing(name):
                self.refuse(why_ambiguous(name))
            name, arguments = at_time(name, arguments, inputs.now())
        if not reads_host(name, arguments):
            return self._call_original(name, *arguments)
        if self._may_be_indexing(name):
            self.refuse(
                f"{name}() with 'localtime' or 'utc' is refused here, because an index or a "
                f"generated column of the table calls {name}(): convert the time in a SELECT"
            )
        return inputs.result(name, arguments, partial(self._call_original, name, *arguments))

    def _call_original(self, name: str, *arguments: object) -> Any:
        if self._builtins is None:
            self._builtins = sqlite3.Connection(":memory:", check_same_thread=False)
        marks = ", ".join("?" * len(arguments))
        if self.functions.inputs is not None and adapts_plain_types():
            arguments = shielded(arguments)
        (result,) = self._builtins.execute(f'select "{name}"({marks})', arguments).fetchone()
        return result

    def _may_be_indexing(self, name: str) -> bool:
        """Whether an index or a generated column may be the caller of this function."""
        if self._is_indexing:
            return name in DATE_FUNCTIONS
        return not self._targets.isdisjoint(self.schema.indexed_calls.get(name, ()))
