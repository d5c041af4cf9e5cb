"""The connection and its cursors. They pass each statement to the `Database` of the call."""

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing
from copy import copy
from functools import cache, lru_cache
from operator import methodcaller
from sqlite3 import Connection
from types import new_class
from typing import Any, NoReturn, Self, cast

from paxos.errors import MisuseError
from paxos.sqlite._calls.call import RowFactory
from paxos.sqlite._calls.database import Database
from paxos.sqlite._dbapi.converters import converting, without_types
from paxos.sqlite._dbapi.current import adapt_orms, require_scope, running_scope
from paxos.sqlite._dbapi.scope import Scope
from paxos.sqlite._dbapi.statements import (
    LIST_DATABASES,
    SETTINGS,
    begins_transaction,
    in_place_of_setting,
    why_refuse_setting,
    without_own_tables,
)
from paxos.sqlite._language.actions import Action, Verb, action_of
from paxos.sqlite._language.sql import folded, routines_in, special_verb, statements_in


def connect(*_: object, **options: Any) -> Connection:
    """Return a DB-API connection to the database of the command or query on this thread.

    Give this function to an ORM, which may keep the connection for later calls. `commit` and
    `rollback` act on a savepoint, so a command that raises is still undone as a whole.

    Args:
        *_: Ignored, such as the name of a file.
        **options: `detect_types`, `isolation_level` and `autocommit` work as in `sqlite3`. Others
            are ignored.

    Raises:
        MisuseError: No command or query runs on this thread. The connection then raises it too.
    """
    require_scope()
    adapt_orms()  # the command itself may have imported one
    connection = ScopedConnection(options.get("detect_types", 0))
    connection.isolation_level = options.get("isolation_level", "")
    connection.autocommit = options.get("autocommit", sqlite3.LEGACY_TRANSACTION_CONTROL)
    return cast("Connection", connection)


class ScopedConnection:
    """Like `sqlite3.Connection`, for whichever command or query runs on the current thread."""

    __slots__ = (
        "_autocommit",
        "_functions",
        "_isolation_level",
        "after_call",
        "detect_types",
        "has_blocks",
        "row_factory",
    )

    def __init__(self, detect_types: int) -> None:
        self.row_factory: RowFactory = None
        self.detect_types = detect_types
        self.after_call: Callable[[], object] | None = None
        """Runs at the end of each call that has used this connection."""

        self.has_blocks = False
        """Whether each transaction is a block of code, so that it covers `self.db` too."""

        self._autocommit: int = sqlite3.LEGACY_TRANSACTION_CONTROL
        self._isolation_level: str | None = ""
        self._functions: dict[str, dict[int, methodcaller]] = {}
        """How to define each, by its name as `routines_in` reports it, and by its arity."""

    def duplicate(self) -> Self:
        """Return a connection with the same functions and settings, but its own transactions."""
        return copy(self)

    def join_call(self) -> Scope:
        """Return the scope of the running call, which then ends with `after_call`."""
        scope = require_scope()
        if self.after_call is not None:
            scope.cleanups[self] = self.after_call
        return scope

    def define_functions(self, sql: str, database: Database) -> None:
        """Give a call the functions that a statement names. Django has too many to give it all."""
        for mention in routines_in(sql):
            for define in self._functions.get(mention, {}).values():
                define(database)

    @property
    def isolation_level(self) -> str | None:
        """Unless this is `None`, or `autocommit` is set, DML begins a transaction."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self.join_call()
        if level is None:
            self.commit()
        self._isolation_level = level

    @property
    def autocommit(self) -> int:
        """If True, only `BEGIN` opens a transaction. If False, one is always open."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        if not isinstance(mode, bool) and mode != sqlite3.LEGACY_TRANSACTION_CONTROL:
            raise ValueError("autocommit must be True, False or sqlite3.LEGACY_TRANSACTION_CONTROL")
        transactions = self.join_call().transactions
        if mode is True:
            transactions.commit(self)
        elif mode is not False and self.in_transaction and not transactions.is_open(self):
            transactions.begin(self)  # the one that was always open goes on
        self._autocommit = mode

    @property
    def begins_implicitly(self) -> bool:
        """Whether a transaction begins without `BEGIN`."""
        if isinstance(self._autocommit, bool):
            return not self._autocommit
        return self._isolation_level is not None

    @property
    def in_transaction(self) -> bool:
        """Whether this connection has a transaction in the running call."""
        scope = running_scope()
        if scope is None:
            return False
        return self._autocommit is False or scope.transactions.is_open(self)

    def commit(self) -> None:
        """End the transaction. Its writes take effect if the command does."""
        transactions = require_scope().transactions
        if self._autocommit is not True:
            transactions.commit(self)

    def rollback(self) -> None:
        """Undo the transaction. Pools also call this outside of a call, where there is none."""
        scope = running_scope()
        if scope is not None and self._autocommit is not True:
            scope.transactions.rollback(self)

    def close(self) -> None:
        """Undo the transaction. The connection stays usable, because threads may share it."""
        scope = running_scope()
        if scope is not None:
            scope.transactions.close(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.commit()
        else:
            self.rollback()

    def cursor(self, factory: type[sqlite3.Cursor] = sqlite3.Cursor) -> ScopedCursor:
        """Return a cursor, which works only in the running call."""
        return _cursor_class(factory)(self)

    def execute(self, sql: str, parameters: Any = (), /) -> ScopedCursor:
        """Run one statement on a new cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Any], /) -> ScopedCursor:
        """Run one statement for each set of parameters."""
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> ScopedCursor:
        """Run several statements, none of which begins a transaction implicitly."""
        return self.cursor().executescript(script)

    def getlimit(self, category: int, /) -> int:
        """Return a limit of SQLite."""
        return _limit(category)

    def create_function(self, name: str, narg: int, /, *rest: Any, **options: Any) -> None:
        """Register a function, for this call and later ones."""
        self._register(name, narg, methodcaller("create_function", name, narg, *rest, **options))

    def create_aggregate(self, name: str, narg: int, aggregate: Any, /) -> None:
        """Register an aggregate, for this call and later ones."""
        self._register(name, narg, methodcaller("create_aggregate", name, narg, aggregate))

    def create_collation(self, name: str, compare: Any, /) -> None:
        """Register a collation, for this call and later ones."""
        self._register(f"collate {name}", 2, methodcaller("create_collation", name, compare))

    def _register(self, mention: str, arity: int, define: methodcaller) -> None:
        define(self.join_call().database)
        key = folded(mention)
        self._functions[key] = self._functions.get(key, {}) | {arity: define}


class ScopedCursor(sqlite3.Cursor):
    """Wraps a cursor of the call. It uses nothing of its base class, which Django's cursor has."""

    def __init__(self, connection: ScopedConnection) -> None:
        self._connection = connection
        self._scope = connection.join_call()
        self._rows = self._scope.database.cursor()
        self.arraysize = 1
        self.row_factory = connection.row_factory

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        """Run one statement."""
        self._execute(sql, parameters, may_begin=True)
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        """Run one statement for each set of parameters."""
        if self._prepare(sql).verb is not Verb.WRITE:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        self._write(self._rows.executemany, sql, rows, may_begin=True)
        return self

    def executescript(self, script: str, /) -> Self:
        """Run several statements. Unless `autocommit` is set, commit first."""
        connection = self._connection
        if connection.autocommit == sqlite3.LEGACY_TRANSACTION_CONTROL:
            connection.commit()
        for statement in statements_in(script):
            self._execute(statement, (), may_begin=connection.autocommit is False)
            self._rows.fetchall()
        return self

    def _prepare(self, sql: str) -> Action:
        if self._scope is not require_scope():
            raise MisuseError("this cursor belongs to another command or query: open a new one")
        self._connection.define_functions(sql, self._scope.database)
        return action_of(sql)

    def _execute(self, sql: str, parameters: Any, *, may_begin: bool) -> None:
        action = self._prepare(sql)
        if action.verb is Verb.WRITE:
            self._write(self._rows.execute, sql, parameters, may_begin=may_begin)
        elif sql := self._in_place_of(sql, action):
            self._rows.execute(sql, parameters)
        else:
            self._rows = self._scope.database.cursor()  # without the previous result
        self._choose_row_factory(sql)

    def _write(
        self, execute: Callable[[str, Any], object], sql: str, values: Any, *, may_begin: bool
    ) -> None:
        transactions = self._scope.transactions
        connection = self._connection
        journal = self._scope.journal
        is_first = may_begin and connection.begins_implicitly
        is_first = is_first and not transactions.is_open(connection)
        begins = is_first and (connection.autocommit is False or begins_transaction(sql))
        if begins:
            transactions.begin(connection)
        moment = journal.now
        try:
            journal.run_as(transactions.prepare_write(connection), execute, sql, values)
        finally:
            # Nothing is lost if a rollback leaves what a CREATE has made.
            if is_first and not begins and journal.now > moment and special_verb(sql) != "create":
                transactions.note_early_commit(connection)

    def _in_place_of(self, sql: str, action: Action) -> str:
        """Do the connection's part of a statement that does not write. Return the SQL to run."""
        scope = self._scope
        match action.verb:
            case Verb.READ:
                return without_own_tables(sql)
            case Verb.PRAGMA | Verb.SET_PRAGMA if action.name in SETTINGS:
                reason = why_refuse_setting(action, in_transaction=self._connection.in_transaction)
                if reason and not scope.is_migration:
                    scope.refuse(reason)
                return in_place_of_setting(sql, action, is_migration=scope.is_migration)
            case Verb.PRAGMA if action.name == "database_list":
                return LIST_DATABASES
            case Verb.PRAGMA | Verb.SET_PRAGMA:
                return sql
            case Verb.BEGIN | Verb.COMMIT | Verb.ROLLBACK:
                self._control_transaction(action.verb)
            case _:
                self._control_savepoint(action)
        return ""

    def _control_transaction(self, verb: Verb) -> None:
        transactions = self._scope.transactions
        connection = self._connection
        if verb is Verb.BEGIN:
            if connection.in_transaction:
                raise sqlite3.OperationalError("cannot start a transaction within a transaction")
            transactions.begin(connection)
        elif connection.autocommit is False:
            self._refuse_end(verb)
        elif not connection.in_transaction:
            raise sqlite3.OperationalError(f"cannot {verb.name.lower()} - no transaction is active")
        elif verb is Verb.COMMIT:
            transactions.commit(connection)
        else:
            transactions.rollback(connection)

    def _refuse_end(self, verb: Verb) -> NoReturn:
        """`sqlite3` would go on without a transaction, which the user is unlikely to mean."""
        self._scope.refuse(
            "SQL that ends the transaction is refused with autocommit=False: call "
            f"{verb.name.lower()}() instead"
        )

    def _control_savepoint(self, action: Action) -> None:
        transactions = self._scope.transactions
        connection = self._connection
        if connection.autocommit is False and not transactions.is_open(connection):
            transactions.begin(connection)
        if action.verb is Verb.SAVEPOINT:
            transactions.savepoint(connection, action.name)
        elif action.verb is Verb.RELEASE:
            transactions.release(connection, action.name)
            if connection.autocommit is False and not transactions.is_open(connection):
                self._refuse_end(Verb.COMMIT)
        else:
            transactions.rollback_to(connection, action.name)

    def _choose_row_factory(self, sql: str) -> None:
        rows = self._rows
        rows.row_factory = self.row_factory
        detect_types = self._connection.detect_types
        if detect_types and rows.description:
            schema = self._scope.schema
            rows.row_factory = converting(self.row_factory, sql, rows, schema, detect_types)

    @property
    def connection(self) -> Connection:
        """The connection that has created this cursor."""
        return cast("Connection", self._connection)

    @property
    def description(self) -> Any:
        """The columns of the result."""
        description = self._rows.description
        if description and self._connection.detect_types & sqlite3.PARSE_COLNAMES:
            return without_types(description)
        return description

    @property
    def lastrowid(self) -> int | None:
        """The rowid of the latest insert."""
        return self._rows.lastrowid

    @property
    def rowcount(self) -> int:
        """How many rows the statement has changed."""
        return self._rows.rowcount

    def fetchone(self) -> Any:
        """Return the next row, or `None`."""
        return self._rows.fetchone()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next rows, by default one."""
        return self._rows.fetchmany(self.arraysize if size is None else size)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._rows.fetchall()

    def __next__(self) -> Any:
        return next(self._rows)

    def close(self) -> None:
        """End the statement. The end of the call has done so, if the cursor has outlived it."""
        if self._scope is running_scope():
            self._rows.close()


@lru_cache(maxsize=16)
def _cursor_class(factory: type[sqlite3.Cursor]) -> type[ScopedCursor]:
    """Return a subclass of `factory` whose calls of `super()` reach `ScopedCursor`."""
    if factory is sqlite3.Cursor:
        return ScopedCursor
    return new_class(factory.__name__, (factory, ScopedCursor))


@cache
def _limit(category: int) -> int:
    with closing(Connection(":memory:")) as connection:
        return connection.getlimit(category)
