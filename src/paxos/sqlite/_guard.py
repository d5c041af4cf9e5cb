"""Enforces the rules on a connection.

All commands between two commits share one transaction, in which each has a savepoint. A `Guard`
keeps them apart, and remembers each error that they must not hide by catching it.
"""

from __future__ import annotations

import ctypes
import os
import sqlite3
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, TypeAlias, TypeVar
from weakref import ref

from paxos.errors import MisuseError
from paxos.sqlite import _rows
from paxos.sqlite._files import connect
from paxos.sqlite._rules import (
    CHECKED_FUNCTIONS,
    OWN_TABLES,
    REFUSED_FUNCTIONS,
    why_refuse_action,
    why_refuse_call,
)
from paxos.sqlite._sql import (
    alters_rowid_name,
    changes_schema,
    confined,
    may_count_table,
    quoted,
)
from paxos.sqlite._timer import NativeTimer
from paxos.state_machine._storage import REMEDY
from paxos.state_machine.errors import CommandError, MachineError, words

R = TypeVar("R")

Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]

MAX_ROWID: Final = (1 << 63) - 1

MAX_ROWID_REFUSED: Final = (
    f"the rowid {MAX_ROWID} is refused, because SQLite would pick later ones at random"
)

CLOCK_STEPS: Final = 2000
"""How many steps of SQLite's virtual machine a query takes between checks of its deadline."""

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

_DAMAGED: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


class Role(Enum):
    """Who uses the connection.

    SQLite authorizes a statement only once, and Python caches it by its text. So each role prefixes
    its statements with its value, and never gets a statement that was authorized for another role.
    """

    LIBRARY = ""
    COMMAND = " "
    READER = "\t"


def local_error(path: Path, error: BaseException) -> MachineError:
    """Describe an error that must stop the node."""
    remedy = "Fix the cause, and restart the node"
    if is_damage(error):
        remedy = REMEDY
    failure = MachineError(f"cannot use the database {path}: {words(error)}. {remedy}")
    failure.__cause__ = error
    return failure


def is_damage(error: BaseException) -> bool:
    """Whether SQLite has found the file to be corrupt."""
    return _code_of(error) in _DAMAGED


def is_busy(error: BaseException) -> bool:
    """Whether another connection holds the lock."""
    return _code_of(error) == sqlite3.SQLITE_BUSY


def _is_denial(error: sqlite3.Error) -> bool:
    """Whether the authorizer denied a function, as it also does if a signal interrupts it."""
    is_generic = _code_of(error) == sqlite3.SQLITE_ERROR
    return is_generic and str(error).startswith("not authorized to use function")


def _code_of(error: BaseException) -> int:
    """Return SQLite's primary result code. An error of Python's module counts as `SQLITE_ERROR`."""
    code: int = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    return code & 0xFF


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


def _rowid_check(connection: sqlite3.Connection) -> str:
    """Return a statement that has the row `(1,)` if any table has `MAX_ROWID`."""
    rows = ["(0)"]
    for (table,) in connection.execute("select name from sqlite_master where type = 'table'"):
        if table in {*OWN_TABLES, "sqlite_sequence"}:
            continue
        if rowid := _rows.rowid_of(connection, table):
            select = f"select 1 from {quoted(table)} where {rowid} = {MAX_ROWID}"  # noqa: S608 - it is quoted
            rows.append(f"(exists ({select}))")
    return f"values {', '.join(rows)}"


class Guard:
    """Enforces the rules on one connection."""

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        self.connection = connection
        self.role = Role.READER
        self.failure: MachineError | None = None
        """An error that may be specific to this node. The connection stays unusable."""

        self.refusal: BaseException | None = None
        """Why the running command or query fails, even if it catches the error."""

        self.cursors: set[ref[sqlite3.Cursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self.checkpoints_on_close = True
        self._path = path
        self._process = os.getpid()
        self._deadline: float | None = None
        self._seconds = 0.0
        self._timer: NativeTimer | None = None
        self._rowid_check = ""
        """A statement that looks for `MAX_ROWID` in each table, or "" after a schema change."""

        self._builtins: sqlite3.Connection | None = None
        """A second connection, which has the built-in functions that this one overrides."""

        connection.set_authorizer(self._authorize)
        for name, is_deterministic in CHECKED_FUNCTIONS.items():
            function = partial(self._call_function, name)
            # SQLite prefers an exact argument count to -1 (any), so override those variants too.
            arities = (-1, 0, 1, 2) if name in REFUSED_FUNCTIONS else (-1,)
            for arity in arities:
                connection.create_function(name, arity, function, deterministic=is_deterministic)

    def execute(self, sql: str, parameters: Parameters = ()) -> list[Any]:
        """Run a statement of the library, and return its rows. Any error stops the node."""
        if self.failure is not None:
            raise self.failure
        role = self.role
        self.role = Role.LIBRARY
        try:
            return self.connection.execute(sql, parameters).fetchall()
        except (sqlite3.Error, MemoryError) as error:
            self.fail(error)
        finally:
            self.role = role

    def fail(self, error: BaseException) -> NoReturn:
        """Make the connection unusable."""
        self.failure = self.failure or local_error(self._path, error)
        raise self.failure

    def run(self, role: Role, method: Callable[[], R]) -> R:
        """Run the user's command or query, and raise any error that it has hidden."""
        self.role = role
        self.refusal = None
        try:
            return method()
        finally:
            self.role = Role.READER
            self.close_cursors()
            self.raise_hidden()
            if role is Role.COMMAND:
                self._check_rowids()

    def _check_rowids(self) -> None:
        if not self._rowid_check:
            self._rowid_check = self.call(_rowid_check, self.connection)
        if (1,) in self.execute(self._rowid_check):
            self.refuse(MAX_ROWID_REFUSED)

    def forget_schema(self) -> None:
        """Call this whenever the tables may have changed."""
        self._rowid_check = ""

    def run_limited(self, role: Role, method: Callable[[], R], seconds: float) -> R:
        """Like `run`, but fail if the method uses the database for longer than this."""
        self._seconds = seconds
        self._deadline = time.monotonic() + seconds
        self.connection.set_progress_handler(self._check_deadline, CLOCK_STEPS)
        try:
            return self.run(role, method)
        finally:
            self._deadline = None
            self.connection.set_progress_handler(None, 0)
            self._stop_timer()

    def _start_timer(self) -> None:
        """Interrupt the query at its deadline, even in a step that reads a whole table."""
        if self._deadline is None or self._timer is not None:
            return
        self._timer = NativeTimer(self._deadline - time.monotonic(), self.connection.interrupt)

    def _stop_timer(self) -> None:
        timer = self._timer
        self._timer = None
        if timer is not None:
            timer.stop()  # it must never interrupt a command

    def close_cursors(self) -> None:
        """End the unfinished statements, which would block a commit or a `DROP TABLE`."""
        while self.cursors:
            cursor = self.cursors.pop()()
            if cursor is not None:
                cursor.close()

    @contextmanager
    def closing_new_cursors(self) -> Generator[None]:
        """End the statements that a block leaves unfinished, but not earlier ones."""
        earlier = set(self.cursors)
        try:
            yield
        finally:
            self.cursors -= earlier
            self.close_cursors()
            self.cursors |= earlier

    def begin_savepoint(self, name: str) -> None:
        """Begin a savepoint of the library in the middle of a command."""
        self.raise_hidden()
        self.role = Role.LIBRARY
        try:
            self.connection.execute(f"savepoint {name}")
        except sqlite3.Error as error:
            if not is_busy(error):
                self.fail(error)
            self.refuse("fetch all rows of RETURNING before you call an atomic command")
        finally:
            self.role = Role.COMMAND

    def raise_hidden(self) -> None:
        """Raise `failure` or `refusal`, if there is one."""
        if self.failure is not None:
            raise self.failure
        if self.refusal is not None:
            raise self.refusal

    def refuse(self, reason: str) -> NoReturn:
        """Make the running command or query fail."""
        self.refusal = MisuseError(reason)
        raise self.refusal

    def run_statement(self, execute: Callable[[str, Any], object], sql: str, values: Any) -> None:
        """Call `execute` or `executemany` of a cursor for the user."""
        try:
            text = self.role.value + confined(sql)
        except MisuseError as error:
            self.refuse(str(error))
        # SQLite can count a whole table in one step, without calling the progress handler.
        if self.role is Role.READER and may_count_table(sql):
            self._start_timer()
        if self.role is not Role.COMMAND or not changes_schema(sql):
            self.call(_execute_unmasked, execute, text, values)
            return
        if alters_rowid_name(sql):
            self.refuse(
                "ALTER TABLE is refused for the names rowid, oid and _rowid_, because only some "
                "releases of SQLite allow it: choose another name, or rebuild the table"
            )
        self.forget_schema()
        before = set(self.execute(_SELECT_DEFINITIONS))
        self.call(_execute_unmasked, execute, text, values)
        changed = set(self.execute(_SELECT_DEFINITIONS)) - before
        for table in sorted({table for table, _ in changed}):
            try:
                self.call(_rows.try_copy, self.connection, table)
            except sqlite3.Error as error:
                self.refuse(f"a copy of the table {table} could not be restored: {error}")

    def call(self, method: Callable[..., R], *arguments: object) -> R:
        """Call a method of a cursor for the user."""
        if self.role is not Role.COMMAND:
            self.refusal = None  # nothing depends on it, and the caller may be outside of `run`
            self._check_deadline()
        self.raise_hidden()
        had_transaction = self.connection.in_transaction
        try:
            return method(*arguments)
        except MemoryError as error:  # SQLite may have rolled back
            self.fail(error)
        except sqlite3.Error as error:
            if had_transaction and not self.connection.in_transaction:
                self.fail(error)
            if self._timer is not None and _code_of(error) == sqlite3.SQLITE_INTERRUPT:
                self._time_out()
            if self.refusal is not None:
                raise self.refusal from None
            if _code_of(error) not in _SAME_EVERYWHERE or _is_denial(error):
                self.fail(error)
            raise

    def close(self) -> None:
        """Close the connection, unless this is a forked child."""
        if os.getpid() != self._process:
            # Even the garbage collector must not close it: its rollback would change the index of
            # the WAL, which the parent shares.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(self.connection))
            return
        self.failure = self.failure or MachineError(
            f"the database {self._path} is closed: its node has stopped, or installed a snapshot"
        )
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
        self.refusal = CommandError(
            f"the query took more than {self._seconds} seconds: add an index, or use a reader"
        )

    def _authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None, _: str | None
    ) -> int:
        if self.role is Role.LIBRARY:
            return sqlite3.SQLITE_OK
        may_write = self.role is Role.COMMAND
        reason = why_refuse_action(action, first, second, schema, may_write=may_write)
        if reason and self.refusal is None:
            self.refusal = MisuseError(reason)
        return sqlite3.SQLITE_DENY if reason else sqlite3.SQLITE_OK

    def _call_function(self, name: str, *arguments: Any) -> Any:
        try:
            return self._call_builtin(name, arguments)
        except BaseException as error:
            self.refusal = error
            raise

    def _call_builtin(self, name: str, arguments: Sequence[object]) -> Any:
        reason = why_refuse_call(name, arguments, is_replicated=self.role is Role.COMMAND)
        if reason:
            raise MisuseError(reason)
        if self._builtins is None:
            self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        marks = ", ".join("?" * len(arguments))
        (result,) = self._builtins.execute(f'select "{name}"({marks})', arguments).fetchone()
        return result
