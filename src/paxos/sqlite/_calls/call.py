"""One command's or query's use of a connection, which another thread can end at any time."""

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
from paxos.sqlite._calls.functions import Routine
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._calls.journal import Journal
from paxos.sqlite._disk.owned_connection import Role, call_if_free
from paxos.sqlite._language.rules import ATOMIC_SAVEPOINT
from paxos.sqlite._language.sql import all_names_in, statements_in, without_lead
from paxos.sqlite._steps.changes import Row
from paxos.sqlite._steps.parameters import adapts_plain_types, bound, shielded
from paxos.state_machine._evaluation.limits import free_frames

type RowFactory = Callable[[sqlite3.Cursor, Any], object] | None

_ENDED: Final = (
    "this command or query has ended, so its database and cursors cannot be used: read the rows "
    "before it returns, and use `self.db` again in the next one"
)

_ABANDONED: Final = "this command or query was abandoned, so it cannot use the database any more"

_PLAIN: Final = sqlite3.Cursor

_ROWCOUNT: Final[Callable[[sqlite3.Cursor], int]] = vars(_PLAIN)["rowcount"].__get__


class DatabaseCall(ABC):
    """It holds the guard's lock during each `use` of the connection, and never in between."""

    role: Role

    def __init__(self, guard: Guard) -> None:
        self.guard = guard
        self.row_factory: RowFactory = None
        self.cursors: set[ref[CallCursor]] = set()
        """The cursors that are still in use. A `WeakSet` is several times slower."""

        self.journal = Journal()
        self.is_revoked = False
        self._is_over = False
        self._depth = 0
        self._last_error: BaseException | None = None
        """What has ended a revoked call. Its frames may hold open cursors of the library."""

        self._interrupt_lock = _thread.RLock()
        """Keeps `revoke` from interrupting a statement of the next call."""

    def use[R](self, function: Callable[..., R], *arguments: object) -> R:
        """Call a function that uses the connection, and that does not wait for the user's code.

        This is no context manager, because an abandoned thread can get an exception at any line.
        """
        was_over = self._is_over
        if not was_over:  # or else the lock may be busy for long
            with self.guard.lock:
                depth = self._depth
                try:
                    self._depth = depth + 1
                    if not self._is_over:
                        return function(*arguments)
                except BaseException as error:
                    if self.is_revoked:
                        self._last_error = error
                    raise
                finally:
                    self._depth = depth
                    if self._is_over:
                        self.settle()
        self.raise_ended()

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
        call_if_free(self.guard.lock, self.settle)  # or else the guard's next user settles it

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
            if self._last_error is not None:
                free_frames(self._last_error)
                self._last_error = None
        self.guard.end_call()

    def close_cursors(self, keep: Iterable[ref[CallCursor]] = ()) -> None:
        """End the unfinished statements."""
        for reference in self.cursors.difference(keep):
            if (cursor := reference()) is not None:
                cursor.rest = None
                with suppress(sqlite3.ProgrammingError):  # the connection is closed
                    _PLAIN.close(cursor)
            self.cursors.discard(reference)  # last, because an exception can come at any line

    def cursor(self) -> sqlite3.Cursor:
        """Return a new cursor."""
        return self.use(self._new_cursor)

    def _new_cursor(self) -> CallCursor:
        if self.guard.failure is not None:
            self.guard.raise_hidden()
        # Only this method makes a connection drop its references to earlier cursors.
        return self.guard.connection.cursor(partial(CallCursor, self))

    def define(self, routine: Routine, target: Callable[..., Any] | None) -> None:
        """Let the rest of this call use a function, an aggregate or a collation."""
        self.use(self.guard.functions.define, routine, target)

    @contextmanager
    def savepoint(self) -> Generator[None]:
        """Undo the SQL of the block if it raises, and close the cursors that it has opened."""
        execute = self.cursor().execute
        execute(f"savepoint {ATOMIC_SAVEPOINT}")
        earlier = self.cursors.copy()
        try:
            yield
        except BaseException:
            if not self.is_revoked:  # otherwise, the whole call is undone
                self.use(self.close_cursors, earlier)  # or the rollback would read all their rows
                execute(f"rollback to {ATOMIC_SAVEPOINT}")
            raise
        finally:
            if not self.is_revoked:
                execute(f"release {ATOMIC_SAVEPOINT}")

    @abstractmethod
    def execute(self, cursor: CallCursor, sql: str, row: Row) -> None:
        """Run one statement, inside of `use`."""

    @abstractmethod
    def execute_many(self, cursor: CallCursor, sql: str, rows: Iterable[Any]) -> None:
        """Run one statement for each set of parameters, which are not `bound` yet."""


class CallCursor(sqlite3.Cursor):
    """A cursor that passes each step through its call, because any step can fail."""

    # The slot `row_factory` hides that of the base class, which would run with the lock.
    __slots__ = ("_call", "count", "rest", "row_factory")

    def __init__(self, call: DatabaseCall, connection: sqlite3.Connection) -> None:
        super().__init__(connection)
        self.row_factory = call.row_factory
        self._call = call
        self.count: int | None = None
        """The `rowcount`, if it covers several runs."""

        self.rest: Iterator[Any] | None = None
        """The remaining rows, if they were read ahead."""

        call.cursors.add(ref(self, call.cursors.discard))

    @property
    def connection(self) -> Any:
        reason = "a cursor's connection is refused, because it is unchecked: use self.db"
        return self._call.use(self._call.guard.refuse, reason)

    @property
    def rowcount(self) -> int:
        return super().rowcount if self.count is None else self.count

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        call = self._call
        call.use(call.execute, self, _checked(sql), bound(sql, parameters))
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        self._call.execute_many(self, _checked(sql), rows)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_in(script):  # the original would commit first
            for _ in self.execute(statement):
                pass
        return self

    def start(self, text: str, row: Row) -> None:
        """Run a statement without any check."""
        self.rest = self.count = None
        super().execute(text, shielded(row) if adapts_plain_types() else row)

    def start_many(self, text: str, rows: Iterable[Row]) -> None:
        """Run a statement for each row, without any check."""
        self.rest = self.count = None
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
        return self._made(
            self._call.use(self._fetch_many, self.arraysize if size is None else size)
        )

    def _fetch_many(self, size: int) -> list[Any]:
        if self.rest is None or size < 0:
            return self._call.guard.call(super().fetchmany, size)
        return [*map(_row_or_raise, islice(self.rest, size))]

    def fetchall(self) -> list[Any]:
        return self._made(self._call.use(self._fetch_all))

    def _fetch_all(self) -> list[Any]:
        if self.rest is None:
            return self._call.guard.call(super().fetchall)
        return [*map(_row_or_raise, self.rest)]

    def __next__(self) -> Any:
        row = self._call.use(self._fetch_next)
        return row if self.row_factory is None else self.row_factory(self, row)

    def _fetch_next(self) -> Any:
        if self.rest is None:
            return self._call.guard.call(super().__next__)
        return _row_or_raise(next(self.rest))

    def _made(self, rows: list[Any]) -> list[Any]:
        factory = self.row_factory
        return rows if factory is None else [factory(self, row) for row in rows]

    def close(self) -> None:
        with suppress(MisuseError):  # the end of the call has closed it
            self._call.use(self._close)

    def _close(self) -> None:
        self.rest = None
        super().close()
        self._call.cursors.discard(ref(self))


def _checked(sql: object) -> str:
    if not isinstance(sql, str):
        raise TypeError(f"the SQL must be str, not {type(sql).__name__}")
    return without_lead(sql)  # the rules look at the first few tokens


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
