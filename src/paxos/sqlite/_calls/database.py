"""The connection as commands and queries see it."""

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any, Final, Self

from paxos.sqlite._calls.call import DatabaseCall, RowFactory
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.functions import Form, Routine
from paxos.sqlite._disk.owned_connection import READER, Parameters
from paxos.sqlite._language.schema import Schema

_BLOCK: Final = '"with self.db"'
"""The savepoint of a block."""


class Database:
    """The methods of `sqlite3.Connection` that a command or query may use.

    It and its cursors are valid until the command or query ends. Refused SQL raises `MisuseError`.
    """

    __slots__ = ("__weakref__", "_call")

    def __init__(self, call: DatabaseCall, /) -> None:
        """Use `SQLiteStateMachine.db` instead of calling this directly."""
        self._call = call

    @property
    def _owner(self) -> Context:
        """Identifies the machine."""
        return self._call.guard.context

    @property
    def _is_read_only(self) -> bool:
        """Whether this is the database of a query."""
        return self._call.role is READER

    @property
    def _total_changes(self) -> int:
        """Grows with each row that is written. Its value differs between nodes."""
        return self._call.guard.connection.total_changes

    @property
    def _schema(self) -> Schema:
        """The present definitions. This is a new object whenever they may have changed."""
        return self._call.use(self._call.guard.load_schema)

    def cursor(self) -> sqlite3.Cursor:
        """Return a new cursor."""
        return self._call.cursor()

    @property
    def row_factory(self) -> RowFactory:
        """The row factory of new cursors, such as `sqlite3.Row`. Each call starts without one."""
        return self._call.row_factory

    @row_factory.setter
    def row_factory(self, factory: RowFactory) -> None:
        self._call.row_factory = factory

    def __enter__(self) -> Self:
        """Begin a block whose SQL is undone if it raises. Unlike in `sqlite3`, nothing commits."""
        if not self._is_read_only:
            self.execute(f"savepoint {_BLOCK}")
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Keep or undo the SQL of the block."""
        # The garbage collector may close a generator at any time, even during another command.
        if self._is_read_only or kind is GeneratorExit:
            return
        if kind is not None:
            self.execute(f"rollback to {_BLOCK}")
        self.execute(f"release {_BLOCK}")

    def _savepoint(self) -> AbstractContextManager[None]:
        """Like `with self.db:` in a command, but an exception also closes the block's cursors."""
        return self._call.savepoint()

    def execute(self, sql: str, parameters: Parameters = (), /) -> sqlite3.Cursor:
        """Run one statement, and return its cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Parameters], /) -> sqlite3.Cursor:
        """Run one statement for each set of parameters."""
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run several statements as part of the command. Unlike in `sqlite3`, nothing commits."""
        return self.cursor().executescript(script)

    def create_function(
        self,
        name: str,
        narg: int,
        func: Callable[..., Any] | None,
        /,
        *,
        deterministic: bool = False,
    ) -> None:
        """Define an SQL function until this call ends. The log records its results in a write."""
        del deterministic  # it would give the leader other query plans than its followers
        self._call.define(Routine(Form.FUNCTION, name, narg), func)

    def create_aggregate(
        self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Define an aggregate until this call ends, for statements that only read."""
        self._call.define(Routine(Form.AGGREGATE, name, n_arg), aggregate_class)

    def create_collation(self, name: str, compare: Callable[[str, str], int] | None, /) -> None:
        """Define a collation until this call ends, for statements that only read."""
        self._call.define(Routine(Form.COLLATION, name, 2), compare)
