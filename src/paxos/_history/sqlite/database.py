"""The connection and the cursors that an old call sees."""

import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any, NoReturn, Self, cast, override
from weakref import ref

from paxos._history.sqlite.guard import ClassicGuard
from paxos._history.sqlite.parameters import with_fixed_forms
from paxos.sqlite._calls.call import DatabaseCall, RowFactory
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.functions import Routine
from paxos.sqlite._calls.rowids import MAX_ROWID, MAX_ROWID_REFUSED
from paxos.sqlite._disk.owned_connection import READER, Role
from paxos.sqlite._language.rules import ATOMIC_SAVEPOINT
from paxos.sqlite._language.sql import special_verb, statements_in


class _Cursor(sqlite3.Cursor):
    """A cursor that passes each step through the guard, because any step can fail."""

    __slots__ = ("_guard", "_rest", "_sql")

    def __init__(self, guard: ClassicGuard, connection: sqlite3.Connection) -> None:
        super().__init__(connection)
        self.row_factory = guard.row_factory
        self._guard = guard
        self._sql = ""
        self._rest: Iterator[Any] | None = None
        """The remaining rows, if they were read ahead."""

        guard.cursors.add(ref(self, guard.cursors.discard))

    @property
    def connection(self) -> NoReturn:
        self._guard.refuse("a cursor's connection is refused, because it is unchecked: use self.db")

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        guard = self._guard
        verb = self._begin(sql)
        if guard.is_revised:
            parameters = with_fixed_forms(parameters)
        guard.run_statement(super().execute, sql, parameters, verb)
        # Check now, because one more insert with AUTOINCREMENT would look like a full disk.
        if self.lastrowid == MAX_ROWID and guard.role is not READER:
            guard.refuse(MAX_ROWID_REFUSED)
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        guard = self._guard
        verb = self._begin(sql)
        if guard.is_revised:
            rows = map(with_fixed_forms, rows)
        guard.run_statement(super().executemany, sql, rows, verb)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_in(script):  # the original would commit first
            for _ in self.execute(statement):
                pass
        return self

    def fetchone(self) -> Any:
        if self._rest is not None:
            return next(self, None)
        return self._guard.call(super().fetchone)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        if self._rest is not None:
            return list(islice(self, size if size > 0 else None))
        return self._guard.call(super().fetchmany, size)

    def fetchall(self) -> list[Any]:
        if self._rest is not None:
            return list(self)
        return self._guard.call(super().fetchall)

    def __next__(self) -> Any:
        if self._rest is None:
            return self._guard.call(super().__next__)
        row = next(self._rest)
        if isinstance(row, sqlite3.Error):
            raise row
        return row if self.row_factory is None else self.row_factory(self, row)

    def close(self) -> None:
        self._rest = None
        super().close()

    def _begin(self, sql: str) -> str:
        """Prepare for a statement, and return its `special_verb`."""
        guard = self._guard
        verb = special_verb(sql.lower())
        if verb and guard.role is not READER and (guard.is_revised or ATOMIC_SAVEPOINT in sql):
            for reference in list(guard.cursors):
                cursor = reference()
                if isinstance(cursor, _Cursor):
                    cursor._make_way(verb)
        self._rest = None
        self._sql = sql
        return verb

    def _make_way(self, verb: str) -> None:
        """Read the remaining rows, if they are in the way of a statement with this `special_verb`.

        SQLite refuses a savepoint while a write has rows left. Whether a rollback or a change of
        the schema aborts a read depends on when this node last committed.
        """
        if self._rest is not None or not self.description:
            return
        if verb in {"savepoint", "release"} and "returning" not in self._sql.lower():
            return
        rows: list[Any] = []
        try:
            self._read_ahead(rows)
        except sqlite3.Error as error:  # it belongs to whoever reads that far
            rows.append(error)

    def _read_ahead(self, rows: list[Any]) -> None:
        row_factory = self.row_factory
        self.row_factory = None
        self._rest = iter(rows)
        try:
            self._guard.call(rows.extend, iter(super().fetchone, None))
        finally:
            self.row_factory = row_factory


class _Calls:
    """Stands in for a `DatabaseCall`, in all the calls that `ClassicGuard.run` runs."""

    def __init__(self, guard: ClassicGuard) -> None:
        self.guard = guard
        self._new_cursor = partial(_Cursor, guard)

    @property
    def role(self) -> Role:
        """Who uses the connection now."""
        return self.guard.role

    def cursor(self) -> sqlite3.Cursor:
        """Return a new cursor."""
        guard = self.guard
        if guard.failure is not None:
            raise guard.failure
        # Only this method makes a connection drop its references to earlier cursors.
        return guard.connection.cursor(self._new_cursor)

    @property
    def row_factory(self) -> RowFactory:
        """The row factory of new cursors."""
        self.require_revised_rules(AttributeError, "row_factory")
        return self.guard.row_factory

    @row_factory.setter
    def row_factory(self, factory: RowFactory) -> None:
        self.require_revised_rules(AttributeError, "row_factory")
        self.guard.row_factory = factory

    def require_revised_rules(self, error: type[Exception], feature: str) -> None:
        """Fail as a command did before this feature existed."""
        if not self.guard.is_revised:
            raise error(f"{feature} is not available under `serve_log` without `with_objects`")

    def define(self, routine: Routine, target: Callable[..., Any] | None) -> None:
        """Fail as a command did before this feature existed."""
        del target
        raise AttributeError(f"create_{routine.form} is not available until all nodes are upgraded")

    @contextmanager
    def savepoint(self) -> Generator[None]:
        """Undo the SQL of the block if it raises, and close the cursors that it has opened."""
        self.cursor().execute(f"savepoint {ATOMIC_SAVEPOINT}")
        earlier = self.guard.cursors.copy()
        try:
            yield
        except BaseException:
            self.guard.close_cursors(keep=earlier)  # or the rollback would read all their rows
            self.cursor().execute(f"rollback to {ATOMIC_SAVEPOINT}")
            raise
        finally:
            self.cursor().execute(f"release {ATOMIC_SAVEPOINT}")


class ClassicDatabase(Database):
    """One object for all the calls that a guard runs."""

    __slots__ = ("_calls",)

    def __init__(self, guard: ClassicGuard) -> None:
        self._calls = _Calls(guard)
        super().__init__(cast("DatabaseCall", self._calls))

    @override
    def __enter__(self) -> Self:
        self._calls.require_revised_rules(TypeError, "`with self.db:`")
        return super().__enter__()
