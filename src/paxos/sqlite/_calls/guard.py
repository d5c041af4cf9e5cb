"""Enforces the rules on a connection.

All commands between two commits share one transaction, in which each has a savepoint. A `Guard`
keeps them apart, and remembers each error that they must not hide by catching it.
"""

import re
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, Protocol, override

from paxos.errors import MisuseError
from paxos.sqlite._calls.builtins import Builtins, why_refuse_builtin
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.functions import Functions, Routines
from paxos.sqlite._calls.row_triggers import RowTriggers, why_refuse_row_function
from paxos.sqlite._calls.rowids import EXHAUSTED, MAX_ROWID_REFUSED, Rowids, Targets
from paxos.sqlite._disk import rows as _rows
from paxos.sqlite._disk.connection_state import DeferredKeys, flush_searches
from paxos.sqlite._disk.failures import (
    code_of,
    execute_unmasked,
    is_denial,
    is_deterministic,
    is_disk_error,
    is_unreadable,
)
from paxos.sqlite._disk.owned_connection import (
    COMMAND,
    LIBRARY,
    MIGRATION,
    READER,
    REPLAY,
    OwnedConnection,
    Role,
)
from paxos.sqlite._language import search as _search
from paxos.sqlite._language.clock import with_explicit_time
from paxos.sqlite._language.constraints import record_violation
from paxos.sqlite._language.rules import (
    CHECKED_FUNCTIONS,
    DATE_FUNCTIONS,
    REFUSED_FUNCTIONS,
    is_newly_allowed,
    why_refuse_action,
    why_refuse_text,
    why_refuse_virtual,
)
from paxos.sqlite._language.schema import Schema, refers_to_own_table
from paxos.sqlite._language.search_depth import (
    CHECK_SEARCH,
    why_refuse_search,
    with_checked_searches,
)
from paxos.sqlite._language.sql import (
    SCHEMA_VERBS,
    alters_rowid_name,
    confined,
    names_in,
    uncached_if_blank,
)
from paxos.sqlite._steps.inputs import Inputs
from paxos.state_machine._errors import CommandError

MAX_STATEMENTS: Final = 1024
"""For how many statements a guard remembers, between two commands, which tables they write."""

AMPLE_SPACE: Final = 16 << 20
"""With this many free bytes right after a statement, it has not failed on a full disk."""

REVOKE_STEPS: Final = 1_000_000
"""How many steps of SQLite's virtual machine a command may take, if an interrupt has missed it."""

_SELECT_DEFINITIONS: Final = """
    select tbl_name, sql from sqlite_master
    where type in ('table', 'index') and tbl_name != 'sqlite_sequence'
"""

RESET_HISTORY: Final = "replace into _paxos_receipts values (0, null)"

_MISSING_NAME: Final = re.compile(
    r"no such (table|column)|has no column named|columns but \d+ values"
)

_STOPPED: Final = {sqlite3.SQLITE_AUTH, sqlite3.SQLITE_INTERRUPT, sqlite3.SQLITE_NOMEM}
"""If these end a statement of the library during a call, the call is to blame."""

_WRITES: Final = {sqlite3.SQLITE_DELETE, sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE}


class ActiveCall(Protocol):
    """What a guard needs from a `DatabaseCall`."""

    role: Role
    is_revoked: bool

    def must_stop(self) -> bool: ...
    def raise_ended(self) -> NoReturn: ...
    def revoke(self) -> None: ...
    def settle(self) -> None: ...


@dataclass(slots=True)
class PausedCall:
    """What a guard knows about a call, while something else uses the connection."""

    call: ActiveCall | None
    role: Role
    refusal: BaseException | None
    reason: str
    written: set[str]
    has_changed_schema: bool
    routines: Routines
    inputs: Inputs | None


class Guard(OwnedConnection):
    """Enforces the rules on one connection."""

    _new_schema: Callable[[sqlite3.Connection], Schema] = Schema

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: Path,
        context: Context,
        *,
        is_read_only: bool = False,
    ) -> None:
        super().__init__(connection, path)
        self.context = context
        self.active: ActiveCall | None = None
        self.refusal: BaseException | None = None
        """Why the running command or query fails, even if it catches the error."""

        self.reason = ""
        """If a rule has caused `refusal`, the part of its message that all nodes agree on."""

        self.written = set[str]()
        """The tables that the statements of the running command can have written."""

        self.has_search = False
        """Whether the schema had an FTS5 table when it was last read."""

        self.has_changed_schema = False
        """Whether the running command has."""

        self.has_ever_changed_schema = is_read_only
        """Whether the schema can change unnoticed: by a rollback, or by another connection."""

        self._builtins = Builtins()
        self.functions = Functions(connection, self._builtins.call)
        self._is_read_only = is_read_only
        self._schema: Schema | None = None
        self._schema_version = 0
        self._rowids: Rowids | None = None
        self._targets_of: dict[str, Targets] = {}
        """SQLite tells them only when it compiles a statement."""

        self._texts: dict[tuple[Role, str], str] = {}
        """What `rewritten` has returned for this schema."""

        self._summed_by: dict[str, frozenset[str]] = {}
        """What `_tables_to_sum` has returned for this schema."""

        self._found_writes: set[str] | None = None
        """While `_tables_to_sum` compiles a statement, what the authorizer has seen it write."""

        self._targets = Targets()
        self._is_indexing = False
        self._is_probing = False
        """These describe the running statement. In a probe, the authorizer sees no SQL of FTS5."""

        connection.set_authorizer(self._authorize)
        connection.create_function(CHECK_SEARCH, 1, self._check_search, deterministic=True)
        if not is_read_only:  # SQLite's own date functions are far faster
            self._prepare_for_writes()

    def _prepare_for_writes(self) -> None:
        connection = self.connection
        self.stop_revoked_calls()
        for name, is_pure in CHECKED_FUNCTIONS.items():
            function = partial(self._call_function, name)
            # SQLite prefers an exact argument count to -1 (any), so override those variants too.
            arities = (-1, 0, 1, 2) if name in REFUSED_FUNCTIONS else (-1,)
            for arity in arities:
                connection.create_function(name, arity, function, deterministic=is_pure)
        self.row_triggers = RowTriggers(connection)
        self.deferred_keys = DeferredKeys(connection)
        self.role = LIBRARY
        with suppress(sqlite3.Error, UnicodeDecodeError):  # the first use reports any damage
            self.deferred_keys.prepare()
        self.role = READER

    # The schema.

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
        return self._new_schema(connection)

    @property
    def rowids(self) -> Rowids:
        """The checks of the present tables."""
        if self._rowids is None:
            self._rowids = Rowids(self.connection, self.schema)
        return self._rowids

    def forget_schema(self) -> None:
        """Call this whenever the tables may have changed."""
        self._schema = None
        self._rowids = None
        self._targets_of.clear()
        self._texts.clear()
        self._summed_by.clear()
        if self.failure is None:
            self.connection.set_authorizer(self._authorize)  # so that SQLite compiles them again

    def inspect[R](self, function: Callable[[sqlite3.Connection], R]) -> R:
        """Run the library's SQL on the user's tables. Only a local error stops the node."""
        role = self.role
        if role is READER:
            self.refusal = None  # it belongs to an earlier call
        self.role = LIBRARY
        try:
            return self.call(function, self.connection)
        finally:
            self.role = role

    # Calls.

    @override
    def settle(self) -> None:
        if (call := self.active) is not None and call.is_revoked:
            with self.lock:
                call.settle()
        if self.failure is not None:
            raise self.failure

    def prepare(self) -> None:
        """Get ready for a call or a replay, whatever has been rolled back since the last one."""
        self.settle()
        self.refusal = None
        self.reason = ""
        is_uncertain = self.has_ever_changed_schema and self._schema is not None
        if is_uncertain and self.execute("pragma schema_version") != [(self._schema_version,)]:
            self.forget_schema()
        self.load_schema()

    def begin_call(self, call: ActiveCall) -> None:
        """Apply the rules for this call until `end_call`."""
        self.settle()
        self.active = call
        self.role = call.role
        self.written = set[str]()
        self.prepare()

    def end_call(self) -> None:
        """Forget the call, except for why it was refused. It may have stopped at any line."""
        self.role = READER
        self._is_indexing = self._is_probing = False
        self.connection.text_factory = str
        self.functions.reset()
        if self.has_changed_schema or len(self._targets_of) > MAX_STATEMENTS:
            self.forget_schema()
            self.has_changed_schema = False
        self.active = None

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

    def stop_revoked_calls(self) -> None:
        """Set the progress handler that ends a statement which an interrupt has missed."""
        self.connection.set_progress_handler(self.must_stop, REVOKE_STEPS)

    def must_stop(self) -> bool:
        """Whether SQLite must interrupt the running statement."""
        call = self.active
        return call is not None and call.must_stop()

    @override
    def _interrupt_user(self) -> None:
        if (call := self.active) is not None:
            call.revoke()

    @override
    def _close(self) -> None:
        super()._close()
        self._builtins.close()

    def begin_transaction(self) -> None:
        """Begin a transaction that writes."""
        if not self.row_triggers.is_settled:
            self.use(lambda _: self.row_triggers.look_up())
        self.execute("begin immediate")

    def sum_rows(self, text: str, *, is_wanted: bool, before_change: Callable[[], None]) -> None:
        """Give the next statement its `RowTriggers` or none, and start their sum at zero."""
        triggers = self.row_triggers
        triggers.total = 0
        tables = self._tables_to_sum(text) if is_wanted else None
        if not triggers.is_settled:
            self.use(lambda _: triggers.look_up())
        if triggers.are_for(tables):
            return
        before_change()
        self.use(lambda _: triggers.drop() if tables is None else triggers.create(tables))

    def _tables_to_sum(self, text: str) -> frozenset[str]:
        """Return at least the tables that a statement, its triggers and its cascades can write."""
        if (tables := self._summed_by.get(text)) is not None:
            return tables
        schema = self.schema
        if schema.searches:  # a new trigger makes FTS5 flush, which no node may do alone
            return schema.ordinary_tables
        outer_targets = self._targets
        found = set[str]()
        try:
            self._targets = Targets()
            self._found_writes = found
            self.connection(text)  # compiles it, even if it is cached, and runs nothing
        except (sqlite3.Error, MemoryError, ValueError) as error:
            self.raise_hidden()
            # After another error, such as an interrupt, it may run all the same.
            return frozenset() if _MISSING_NAME.search(str(error)) else schema.ordinary_tables
        finally:
            self._found_writes = None
            self._targets = outer_targets
        if len(self._summed_by) >= MAX_STATEMENTS:
            self._summed_by.clear()
        tables = self._summed_by[text] = schema.ordinary_tables & found
        return tables

    def reset_history(self) -> None:
        """Reset `last_insert_rowid()` and `changes()`, which earlier commands have set."""
        self.control(RESET_HISTORY)

    def check_rowids(self, text: str) -> None:
        """Refuse a write that has used `MAX_ROWID`, before a later one can delete that row."""
        targets = self._targets_of.get(text)
        if targets is None:  # it has changed the schema, so `check_written` reads all tables
            return
        if targets.with_new_rowids is None:
            targets.with_new_rowids = self.use(lambda _: self.rowids.changed_by(targets))
        if targets.with_new_rowids and self._has_maximum(targets.with_new_rowids):
            self.refuse(MAX_ROWID_REFUSED)

    def check_written(self) -> None:
        """Leave no change of an index in memory, and refuse any use of `MAX_ROWID`."""
        tables = self.schema.tables if self.has_changed_schema else self.written
        if tables and self.has_search:
            tables = self._flush_searches(tables)
        if tables and self._has_maximum(tables):
            self.refuse(MAX_ROWID_REFUSED)

    def _flush_searches(self, tables: Iterable[str]) -> set[str]:
        """Leave no change in memory. Return these tables, and the shadows that have their rows."""
        written = set(tables)
        searches = [table for table in self.schema.searches.values() if table.name in written]
        if searches or self.has_changed_schema:
            self.inspect(flush_searches)
        return written.union(*(table.documents for table in searches))

    def _has_maximum(self, tables: Iterable[str]) -> bool:
        role = self.role
        self.role = LIBRARY
        try:
            return self.call(self.rowids.has_maximum, tables)
        finally:
            self.role = role

    # Statements.

    def rewritten(self, sql: str, verb: str) -> str:
        """Return the text that runs in place of the user's statement. See `special_verb`."""
        key = (self.role, sql)
        text = self._texts.get(key)
        if text is None:
            if self.role is COMMAND and (reason := why_refuse_text(sql)):
                self.refuse(reason)
            text = confined(self.role + sql, is_revised=True, may_defer=True)
            text = self._finish_text(text, verb)
            if len(self._texts) < MAX_STATEMENTS and names_in(sql):  # see `uncached_if_blank`
                self._texts[key] = text
        return text

    def _finish_text(self, text: str, verb: str, *, has_clock: bool = True) -> str:
        schema = self.schema
        if schema.searches:
            try:
                text = with_checked_searches(text, schema.search_names)
            except MisuseError as error:
                self.refuse(str(error))
        text = uncached_if_blank(text)
        if self.role is READER or verb in SCHEMA_VERBS:
            return text
        if has_clock and schema.indexed_calls and "'now'" in text.lower():
            return with_explicit_time(text, schema.indexed_calls)
        return text

    def run_text(
        self, execute: Callable[[str, Any], object], text: str, values: Any, verb: str
    ) -> None:
        """Run a statement that is `rewritten`."""
        if self.role is READER:
            self.call(execute_unmasked, execute, text, values)
        elif verb in SCHEMA_VERBS:
            self._change_schema(execute, text, values)
        else:
            self._write(execute, text, values)
            if verb == "rollback" and self.has_changed_schema:
                self.forget_schema()

    def compiles(self, text: str) -> bool:
        """Whether SQLite can compile a statement of the running call."""
        try:
            self.connection(text)
        except sqlite3.Error:
            return False
        return True

    def _write(self, execute: Callable[[str, Any], object], text: str, values: Any) -> None:
        outer_targets = self._targets  # the rows of `executemany` may come from other statements
        is_new = text not in self._targets_of
        self._targets = Targets() if is_new else self._targets_of[text]
        try:
            if is_new:
                self._check_searches(text)
                self._targets_of[text] = self._targets
            self.call(execute_unmasked, execute, text, values)
        except sqlite3.IntegrityError as error:
            record_violation(error, text, self._targets.tables, self.schema)
            raise
        finally:
            self.written |= self._targets.tables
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
        if self._checks_references and refers_to_own_table(text):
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
        if reason := self.schema.why_refuse_searches():
            self.refuse(reason)

    @property
    def _checks_references(self) -> bool:
        return True

    def _check_copies(self, changed: set[tuple[str, str]]) -> None:
        virtual = {table for table, sql in changed if _search.search_table_in(table, sql or "")}
        for table in sorted({table for table, _ in changed} - virtual):
            try:
                self.call(_rows.try_copy, self.connection, table)
            except sqlite3.Error as error:
                self.refuse(f"a copy of the table {table} could not be restored", str(error))

    # Errors.

    def call[R](self, method: Callable[..., R], *arguments: object) -> R:
        """Call a method of a cursor for the user."""
        if self.role is READER:
            self.refusal = None  # nothing depends on it
        if self.failure is not None or self.refusal is not None:
            self.raise_hidden()
        try:
            result = method(*arguments)
        except (sqlite3.Error, MemoryError) as error:
            self._judge(error)
            raise
        if self.functions.error is not None:
            self._raise_function_error()
        return result

    def _raise_function_error(self) -> None:
        self.refusal = self.functions.error
        self.functions.error = None
        self.raise_hidden()

    def _judge(self, error: sqlite3.Error | MemoryError) -> None:
        """Raise what an error stands for, or return. Only a fault of the disk stops the node."""
        code = code_of(error)
        call = self.active
        if is_unreadable(error):
            self.context.check_file()
        # A stale index, which all nodes have, looks like damage. `check_file` tells them apart.
        if code == sqlite3.SQLITE_CORRUPT and self.has_search:
            if self.connection.in_transaction and not self._is_read_only:
                self.use(sqlite3.Connection.rollback)  # SQLite would refuse to commit it
            self.refuse(_search.INCONSISTENT)
        is_full = code == sqlite3.SQLITE_FULL and not self._has_ample_space()
        is_unwritable = not self._is_read_only and (is_full or is_disk_error(error))
        if call is None or is_unwritable or is_unreadable(error):
            self.fail(error)
        if call.is_revoked:
            call.raise_ended()
        if self.functions.error is not None:
            self._raise_function_error()
        if self.refusal is not None:
            raise self.refusal from None
        if self._is_read_only or (is_deterministic(error) and self.connection.in_transaction):
            self._mention_migrations(error)
            return
        if code == sqlite3.SQLITE_FULL and self.rowids.counts_any(self._targets.tables):
            self.refuse(EXHAUSTED)
        self.refusal = error

    def _has_ample_space(self) -> bool:
        try:
            return shutil.disk_usage(self._path.parent).free >= AMPLE_SPACE
        except OSError:
            return False

    def _mention_migrations(self, error: BaseException) -> None:
        """Say how to get the tables and columns of the migrations that have not run."""
        if self.role in {COMMAND, READER} and _MISSING_NAME.search(str(error)):
            advice = self.context.how_to_migrate()
            if advice:
                error.args = (f"{error}. {advice}",)

    @override
    def fail(self, error: BaseException) -> NoReturn:
        call = self.active
        # An exception in a callback, as an abandoned thread gets one, also fails a statement.
        is_stopped = code_of(error) in _STOPPED or is_denial(error)
        if call is None or not is_stopped:
            super().fail(error)
        if call.is_revoked:
            call.raise_ended()
        self.refusal = self.refusal or error
        raise self.refusal

    def raise_hidden(self) -> None:
        """Raise `failure` or `refusal`, if there is one."""
        # The owner replaces a connection whose transaction a refused command has lost.
        is_replaced = self.is_closed and self.active is not None and self.refusal is not None
        if self.failure is not None and not is_replaced:
            raise self.failure
        if self.refusal is not None:
            raise self.refusal

    def refuse(self, reason: str, detail: str = "") -> NoReturn:
        """Make the running command or query fail. `detail` may differ between nodes."""
        self.reason = reason
        self.refusal = MisuseError(f"{reason}: {detail}" if detail else reason)
        raise self.refusal

    # Callbacks. Python's module would replace their exceptions with its own.

    def _authorize(
        self,
        action: int,
        first: str | None,
        second: str | None,
        schema: str | None,
        trigger: str | None,
    ) -> int:
        if self._found_writes is not None and action in _WRITES:
            self._found_writes.add(str(first))
        if self.role is LIBRARY or self.role is REPLAY:
            return sqlite3.SQLITE_OK
        may_write = self.role is not READER
        if may_write and action in _WRITES:
            self._targets.tables.add(str(first))
            if action != sqlite3.SQLITE_DELETE:
                self._targets.columns.add((str(first), second))
        reason = why_refuse_action(action, first, second, schema, may_write=may_write)
        if reason:
            reason = self._reconsider(reason, action, first, second, schema)
        elif action == sqlite3.SQLITE_FUNCTION:
            reason = why_refuse_row_function(second, trigger)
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
        if self.role is READER:  # an ORM may write where its user expects a read
            return f"{reason}, and this writes to {first}" if action in _WRITES else reason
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
        return True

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
        self._refuse_search_function(name)
        inputs = self.functions.inputs
        if inputs is None:  # the library reads a generated column
            return self._builtins.call(name, *arguments)
        if self.role is not REPLAY and (
            reason := why_refuse_builtin(name, arguments, self._may_be_indexing)
        ):
            self.refuse(reason)
        return self._builtins.call_with(inputs, name, arguments)

    def _refuse_search_function(self, name: str) -> None:
        """FTS5 replaces these functions wherever they have a meaning."""
        if self.has_search and name in _search.SEARCH_FUNCTIONS:
            self.refuse(f"{name}() cannot be used here: call it in the SELECT of an FTS5 table")

    def _may_be_indexing(self, name: str) -> bool:
        """Whether an index or a generated column may be the caller of this function."""
        if self._is_indexing:
            return name in DATE_FUNCTIONS
        return not self._targets.tables.isdisjoint(self.schema.indexed_calls.get(name, ()))
