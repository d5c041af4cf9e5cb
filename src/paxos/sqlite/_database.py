"""The connection as commands and queries see it."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Any, NoReturn, Self
from weakref import ref

from paxos.sqlite._guard import MAX_ROWID, MAX_ROWID_REFUSED, Guard, Parameters, Role
from paxos.sqlite._sql import (
    statements_in,
)


class _Cursor(sqlite3.Cursor):
    """A cursor that passes each step through the guard, because any step can fail."""

    _guard: Guard

    @property
    def connection(self) -> NoReturn:
        self._guard.refuse("a cursor's connection is refused, because it is unchecked: use self.db")

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        guard = self._guard
        guard.run_statement(super().execute, sql, parameters)
        # Check now, because one more insert with AUTOINCREMENT would look like a full disk.
        if self.lastrowid == MAX_ROWID and guard.role is Role.COMMAND:
            guard.refuse(MAX_ROWID_REFUSED)
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        self._guard.run_statement(super().executemany, sql, rows)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_in(script):  # the original would commit first
            for _ in self.execute(statement):
                pass
        return self

    def fetchone(self) -> Any:
        return self._guard.call(super().fetchone)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return self._guard.call(super().fetchmany, self.arraysize if size is None else size)

    def fetchall(self) -> list[Any]:
        return self._guard.call(super().fetchall)

    def __next__(self) -> Any:
        return self._guard.call(super().__next__)


class Database:
    """The methods of `sqlite3.Connection` that a command or query may use.

    Their cursors are closed when the command or query ends. Refused SQL raises `MisuseError`.
    """

    __slots__ = ("_guard",)

    def __init__(self, guard: Guard, /) -> None:
        """Use `SQLiteStateMachine.db` instead of calling this directly."""
        self._guard = guard

    def cursor(self) -> sqlite3.Cursor:
        """Return a new cursor, for example to set its `row_factory`."""
        guard = self._guard
        if guard.failure is not None:
            raise guard.failure
        cursor = _Cursor(guard.connection)
        cursor._guard = guard  # pyright: ignore[reportPrivateUsage] - same module
        guard.cursors.add(ref(cursor, guard.cursors.discard))
        return cursor

    def execute(self, sql: str, parameters: Parameters = (), /) -> sqlite3.Cursor:
        """Run one statement, and return its cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Parameters], /) -> sqlite3.Cursor:
        """Run one statement for each set of parameters."""
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run several statements as part of the command. Unlike in `sqlite3`, nothing commits."""
        return self.cursor().executescript(script)
