"""The connections on which the queries of one database file run."""

import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.database import Database
from paxos.sqlite._disk.failures import is_damage
from paxos.sqlite._reading.reader import Reader
from paxos.state_machine._errors import MachineError


class _Thread(threading.local):
    shared: list[Reader] | None = None
    """Inside `one_transaction`, the readers that keep theirs open between two queries."""


class Readers:
    """Lends a connection to each query. Any thread may use it."""

    def __init__(self, path: Path, context: Context) -> None:
        self.damage: BaseException | None = None
        """What a query has found."""

        self._path = path
        self._context = context
        self._thread = _Thread()
        self._idle: list[Reader] = []
        self._all: set[Reader] = set()
        self._direct: Reader | None = None
        self._is_closed = False

    def read[R](self, query: Callable[[], R], seconds: float) -> R:
        """Run a query on the last commit, or on that of the first query of `one_transaction`."""
        shared = self._thread.shared
        reader = shared.pop() if shared else self._take()
        is_usable = True
        try:
            return reader.read(query, seconds, keeps_transaction=shared is not None)
        except BaseException as error:
            is_usable = isinstance(error, Exception) and not isinstance(error, MachineError)
            if isinstance(error, MachineError) and error.__cause__ and is_damage(error.__cause__):
                self.damage = error.__cause__
            raise
        finally:
            if not is_usable or self._is_closed:
                self._discard(reader)
            elif shared is None:
                self._idle.append(reader)
            else:
                shared.append(reader)

    @contextmanager
    def one_transaction(self) -> Generator[None]:
        """Let the queries of this thread share a transaction, which costs more than a lookup."""
        shared: list[Reader] = []
        try:
            self._thread.shared = shared
            yield
        finally:
            self._thread.shared = None
            for reader in shared:
                self._end_transaction(reader)

    def _end_transaction(self, reader: Reader) -> None:
        is_usable = False
        try:
            is_usable = reader.end_transaction() and not self._is_closed
        finally:  # an open transaction would let the WAL grow forever
            if is_usable:
                self._idle.append(reader)
            else:
                self._discard(reader)

    def _discard(self, reader: Reader) -> None:
        self._all.discard(reader)
        reader.close()

    def open_spare(self) -> None:
        """Open a connection now, so that queries work even if the files are deleted later."""
        self._idle.append(self._take())

    def _take(self) -> Reader:
        while (reader := self._pop_idle()) is not None:
            if reader in self._all:  # otherwise, it was revoked just as its query ended
                return reader
        self._require_files()
        reader = Reader(self._path, self._context)
        self._all.add(reader)
        return reader

    def _pop_idle(self) -> Reader | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _require_files(self) -> None:
        if self._is_closed:
            raise MachineError(f"{self._path} is closed: its node has stopped, or replaced it")
        if self._context.has_missing_files():  # it would use an empty WAL in place of the old one
            raise MachineError("a file of the database was deleted, and is not replaced yet")

    def direct(self) -> Database:
        """Return a database for the application's own thread, outside of any query."""
        if self._direct is None:
            self._require_files()
            self._direct = Reader(self._path, self._context)
        return self._direct.direct()

    def finish_direct(self) -> None:
        """Let `direct` start afresh: it sees new commits, even if it has open cursors."""
        if self._direct is not None:
            self._direct.finish_direct()

    def revoke_busy(self) -> None:
        """Interrupt the running queries, and close their connections."""
        for reader in self._all.difference(self._idle):
            self._discard(reader)

    def retire(self) -> None:
        """Close the connections, each as soon as its query has ended."""
        self._is_closed = True
        while (reader := self._pop_idle()) is not None:
            reader.close()
        if self._direct is not None:
            self._direct.close()

    def close(self) -> None:
        """Interrupt the queries, and close their connections."""
        self.retire()
        self.revoke_busy()
