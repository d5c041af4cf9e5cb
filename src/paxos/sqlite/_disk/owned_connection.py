"""A connection as the library uses it: any error of its own SQL makes it unusable."""

import _thread
import ctypes
import os
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, NoReturn

from paxos._forks import delaying_forks
from paxos.sqlite._disk.failures import local_error
from paxos.sqlite._disk.files import connect
from paxos.state_machine._errors import MachineError

type Parameters = Sequence[Any] | Mapping[str, Any]

CLOSE_SECONDS: Final = 2.0
"""How long `close` waits for a statement that it has interrupted."""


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


def call_if_free(lock: _thread.RLock, function: Callable[[], object], timeout: float = 0) -> None:
    """Call a function with a lock, unless another thread keeps that for too long.

    An abandoned thread can get an exception just as `acquire` returns, so that is inside `try`.
    """
    try:
        if lock.acquire(timeout=timeout):
            function()
    finally:
        try:  # noqa: SIM105 - the exception could also come inside `suppress`
            lock.release()
        except RuntimeError:  # another thread has it
            pass


class OwnedConnection:
    """Runs the library's statements, and closes the connection."""

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        self.connection = connection
        self.role = READER
        self.lock = _thread.RLock()
        """Held during each use by a `DatabaseCall`. gevent does not patch this kind."""

        self.failure: MachineError | None = None
        """An error that may be specific to this node. The connection stays unusable."""

        self.is_closed = False
        self.checkpoints_on_close = True
        self._own_cursor = connection.cursor()
        self._path = path
        self._process = os.getpid()

    def settle(self) -> None:
        """Raise `failure`, or make sure that the library can use the connection."""
        if self.failure is not None:
            raise self.failure

    def control(self, *statements: str) -> None:
        """Like `execute`, for statements without rows. They share a cursor, which is faster."""
        self.settle()
        role = self.role
        self.role = LIBRARY
        try:
            for statement in statements:
                self._own_cursor.execute(statement)
        except (sqlite3.Error, MemoryError) as error:
            with suppress(sqlite3.Error):
                self._own_cursor.close()  # or its statement would keep the lock after `close`
                self._own_cursor = self.connection.cursor()
            self.fail(error)
        finally:
            self.role = role

    def execute(self, sql: str, parameters: Parameters = ()) -> list[Any]:
        """Run a statement of the library, and return its rows. Any error stops the node."""
        return self.use(lambda connection: connection.execute(sql, parameters).fetchall())

    def use[R](self, function: Callable[[sqlite3.Connection], R]) -> R:
        """Like `execute`, for a function that runs statements."""
        self.settle()
        role = self.role
        self.role = LIBRARY
        try:
            return function(self.connection)
        except (sqlite3.Error, MemoryError) as error:
            self.fail(error)
        finally:
            self.role = role

    def fail(self, error: BaseException) -> NoReturn:
        """Make the connection unusable."""
        self.failure = self.failure or local_error(self._path, error)
        raise self.failure

    @delaying_forks()
    def close(self) -> None:
        """Close the connection from any thread, unless this is a forked child."""
        if os.getpid() != self._process:
            # Even the garbage collector must not close it: its rollback would change the index of
            # the WAL, which the parent shares.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(self))
            return
        if self.failure is None:
            self.is_closed = True
            self.failure = MachineError(
                f"the database {self._path} is closed: its node has stopped, or installed a "
                "snapshot"
            )
        self._interrupt_user()
        call_if_free(self.lock, self._close, CLOSE_SECONDS)  # an SQL function may hang

    def _interrupt_user(self) -> None:
        """Make the holder of the lock give it up."""

    def _close(self) -> None:
        if not self.checkpoints_on_close:
            # SQLite checkpoints when its last connection closes, unless that one is read-only.
            with suppress(sqlite3.Error), closing(connect(self._path, "ro", timeout=0)) as reader:
                reader.execute("pragma user_version").fetchall()  # opens the WAL
                self.connection.close()
        self.connection.close()  # does nothing if it is already closed
