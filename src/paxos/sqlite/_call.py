"""One command's or query's use of a connection, which another thread can end at any time."""

from __future__ import annotations

import _thread
import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NoReturn, Self
from weakref import ref

from paxos.errors import MisuseError
from paxos.sqlite._changes import Row
from paxos.sqlite._functions import Routine
from paxos.sqlite._guard import Guard, Role, RowFactory
from paxos.sqlite._parameters import adapts_plain_types, bound, shielded
from paxos.sqlite._rules import ATOMIC_SAVEPOINT
from paxos.sqlite._sql import all_names_in, statements_in

_ENDED: Final = (
    "this command or query has ended, so its database and cursors cannot be used: read the rows "
    "before it returns, and use `self.db` again in the next one"
)

_ABANDONED: Final = "this command or query was abandoned, so it cannot use the database any more"

_PLAIN: Final = sqlite3.Cursor

_ROWCOUNT: Final[Callable[[sqlite3.Cursor], int]] = vars(_PLAIN)["rowcount"].__get__


class Call(ABC):
    """`with call:` surrounds each use of the connection, and never the user's own code."""

    role: Role

    def __init__(self, guard: Guard) -> None:
        self.guard = guard
        self.row_factory: RowFactory = None
        self.cursors: set[ref[Cursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self.savepoints: list[str] = []
        """The `folded` names of those that are open, oldest first."""

        self.is_revoked = False
        self._is_over = False
        self._depth = 0
        self._interrupt_lock = _thread.RLock()
        """Keeps `revoke` from interrupting a statement of the next call."""

    def __enter__(self) -> None:
        if self._is_over:  # the lock may be busy for long
            self.raise_ended()
        self._acquire()

    def _acquire(self) -> None:
        self.guard.lock.acquire()
        self._depth += 1
        if self._is_over:
            self.__exit__()
            self.raise_ended()

    def __exit__(self, *_: object) -> None:
        try:
            self._depth -= 1
            if self._is_over:
                self.settle()
        finally:
            self.guard.lock.release()

    def raise_ended(self) -> NoReturn:
        """Tell the user's code why it has lost the database."""
        raise MisuseError(_ABANDONED if self.is_revoked else _ENDED) from None

    def revoke(self) -> None:
        """End the call from any thread, without waiting for its statement."""
        with self._interrupt_lock:
            was_over = self._is_over
            self.is_revoked = True
            self._is_over = True
            if self._depth and not was_over:
                with suppress(sqlite3.ProgrammingError):  # the connection is closed
                    self.guard.connection.interrupt()
        if self.guard.lock.acquire(blocking=False):  # or else the guard's next user settles it
            try:
                self.settle()
            finally:
                self.guard.lock.release()

    def must_stop(self) -> bool:
        """Whether SQLite must interrupt the running statement."""
        return self.is_revoked

    def _end(self) -> None:
        """Allow no more use, and no more interrupt."""
        with self._interrupt_lock:
            self._is_over = True

    def settle(self) -> None:
        """With the guard's lock, give the guard back if the call is over."""
        if self._depth or not self._is_over or self.guard.active is not self:
            return
        with self._interrupt_lock:  # an interrupt lasts for as long as any cursor is open
            self.close_cursors()
        self.guard.end_call()

    def close_cursors(self, keep: Iterable[ref[Cursor]] = ()) -> None:
        """End the unfinished statements."""
        for reference in self.cursors.difference(keep):
            self.cursors.discard(reference)
            if (cursor := reference()) is not None:
                cursor.rest = None
                with suppress(sqlite3.ProgrammingError):  # the connection is closed
                    _PLAIN.close(cursor)

    def cursor(self) -> sqlite3.Cursor:
        """Return a new cursor."""
        with self:
            if self.guard.failure is not None:
                raise self.guard.failure
            # Only this method makes a connection drop its references to earlier cursors.
            return self.guard.connection.cursor(partial(Cursor, self))

    def define(self, routine: Routine, target: Callable[..., Any] | None, *, is_pure: bool) -> None:
        """Let the rest of this call use a function, an aggregate or a collation."""
        with self:
            self.guard.functions.define(routine, target, is_pure=is_pure)

    @contextmanager
    def savepoint(self) -> Generator[None]:
        """Undo the SQL of the block if it raises, and close the cursors that it has opened."""
        execute = self.cursor().execute
        execute(f"savepoint {ATOMIC_SAVEPOINT}")
        earlier = self.cursors.copy()
        try:
            yield
        except BaseException:
            with self:
                self.close_cursors(keep=earlier)  # or the rollback would read all their rows
            execute(f"rollback to {ATOMIC_SAVEPOINT}")
            raise
        finally:
            execute(f"release {ATOMIC_SAVEPOINT}")

    @abstractmethod
    def execute(self, cursor: Cursor, sql: str, row: Row) -> None:
        """Run one statement."""

    @abstractmethod
    def execute_many(self, cursor: Cursor, sql: str, rows: Iterable[Any]) -> None:
        """Run one statement for each set of parameters, which are not `bound` yet."""


class Cursor(sqlite3.Cursor):
    """A cursor that passes each step through its call, because any step can fail."""

    # The slot `row_factory` hides that of the base class, which would run with the lock.
    __slots__ = ("_call", "count", "rest", "row_factory")

    def __init__(self, call: Call, connection: sqlite3.Connection) -> None:
        super().__init__(connection)
        self.row_factory = call.row_factory
        self._call = call
        self.count: int | None = None
        """The `rowcount`, if it covers several runs."""

        self.rest: Iterator[Any] | None = None
        """The remaining rows, if they were read ahead."""

        call.cursors.add(ref(self, call.cursors.discard))

    @property
    def connection(self) -> NoReturn:
        with self._call:
            self._call.guard.refuse(
                "a cursor's connection is refused, because it is unchecked: use self.db"
            )

    @property
    def rowcount(self) -> int:
        return super().rowcount if self.count is None else self.count

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._begin(sql)
        self._call.execute(self, sql, bound(sql, parameters))
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        self._begin(sql)
        self._call.execute_many(self, sql, rows)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_in(script):  # the original would commit first
            for _ in self.execute(statement):
                pass
        return self

    def _begin(self, sql: object) -> None:
        if not isinstance(sql, str):
            raise TypeError(f"the SQL must be str, not {type(sql).__name__}")
        self.rest = None
        self.count = None

    def start(self, text: str, row: Row) -> None:
        """Run a statement without any check."""
        super().execute(text, shielded(row) if adapts_plain_types() else row)

    def start_many(self, text: str, rows: Iterable[Row]) -> None:
        """Run a statement for each row, without any check."""
        self.count = execute_rows(self, text, rows)

    def read_ahead(self) -> None:
        """Read the remaining rows into memory, so that the statement ends."""
        if self.rest is not None or not self.description:
            return
        rows: list[Any] = []
        self.rest = iter(rows)
        try:
            self._call.guard.call(rows.extend, iter(super().fetchone, None))
        except sqlite3.Error as error:  # it belongs to whoever reads that far
            rows.append(error)
            self._end_statement()

    def _end_statement(self) -> None:
        """A row that cannot be decoded leaves its statement running."""
        with suppress(sqlite3.Error):  # the cursor is closed
            super().executemany("", ())

    def fetchone(self) -> Any:
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        with self._call:
            if self.rest is None or size < 0:
                rows = self._call.guard.call(super().fetchmany, size)
            else:
                rows = [*map(_row_or_raise, islice(self.rest, size))]
        return self._made(rows)

    def fetchall(self) -> list[Any]:
        with self._call:
            if self.rest is None:
                rows = self._call.guard.call(super().fetchall)
            else:
                rows = [*map(_row_or_raise, self.rest)]
        return self._made(rows)

    def __next__(self) -> Any:
        with self._call:
            if self.rest is None:
                row = self._call.guard.call(super().__next__)
            else:
                row = _row_or_raise(next(self.rest))
        return row if self.row_factory is None else self.row_factory(self, row)

    def _made(self, rows: list[Any]) -> list[Any]:
        factory = self.row_factory
        return rows if factory is None else [factory(self, row) for row in rows]

    def close(self) -> None:
        with suppress(MisuseError), self._call:  # the end of the call has closed it
            self.rest = None
            self._call.cursors.discard(ref(self))
            super().close()


def execute_rows(cursor: sqlite3.Cursor, text: str, rows: Iterable[Row]) -> int:
    """Like `executemany`, which would leave a RETURNING unfinished. Return the `rowcount`."""
    if adapts_plain_types():
        rows = map(shielded, rows)
    if "returning" not in all_names_in(text):
        return _ROWCOUNT(_PLAIN.executemany(cursor, text, rows))
    count = 0
    for row in rows:
        _PLAIN.fetchall(_PLAIN.execute(cursor, text, row))
        count += _ROWCOUNT(cursor)
    return max(count, -1)


def _row_or_raise(row: Any) -> Any:
    if isinstance(row, sqlite3.Error):
        raise row
    return row
