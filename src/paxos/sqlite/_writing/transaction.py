"""The open transaction of a database that follows records.

SQLite cannot commit a part of a transaction. So before steps that are not chosen, the leader sets a
savepoint, a *mark*. Before a commit, it rolls back to one, and later runs those steps again.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Protocol

from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._steps.changes import is_migration
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.replay import MismatchError, replay
from paxos.state_machine._database.rows import step_mark
from paxos.state_machine._database.storage import Progress, Space

log = logging.getLogger("paxos.runtime")


class WriterStorage(Protocol):
    """What `SQLiteStorage` does for its writer."""

    @property
    def guard(self) -> Guard: ...
    def begin(self) -> None: ...
    def commit(self, progress: Progress, receipts: bytes) -> None: ...
    def reconnect(self) -> None: ...
    def migrate_with(
        self, recording: Recording, first: int, last: int, *, is_new: bool
    ) -> None: ...
    def space(self) -> Space: ...
    def export(self) -> Iterator[bytes]: ...
    def forget_receipts(self, commands: int) -> None: ...
    def read_committed[R](self, query: Callable[[], R], *, is_limited: bool) -> R: ...
    def abandon_queries(self) -> None: ...
    def one_read_transaction(self) -> AbstractContextManager[None]: ...
    def savepoint(self) -> AbstractContextManager[None]: ...
    def open_reader(self) -> sqlite3.Connection: ...
    def missing_files(self) -> list[str]: ...
    def rescue(self) -> None: ...
    def use_rescued(self) -> None: ...
    def sync(self) -> None: ...
    def close(self) -> None: ...


class OpenSteps:
    """The steps since the last commit. The connection holds the first few of them."""

    def __init__(self, storage: WriterStorage) -> None:
        self.steps: list[bytes] = []
        self.chosen = 0
        """How many of the first `steps` are chosen."""

        self.accepted = 0
        """How many of the first `steps` may write other rows than on their leader."""

        self.held = 0
        """How many of the first `steps` the connection holds."""

        self.marks: list[int] = []
        """How many it held at each mark."""

        self.has_open_run = False
        """Whether it also holds the changes of a command that has not ended."""

        self.is_torn = False
        """Whether it is unknown what it holds."""

        self._storage = storage
        self._has_warned = False

    @property
    def is_lost(self) -> bool:
        """Whether only a new connection can hold the steps."""
        if self._storage.guard.connection.in_transaction:
            return self.is_torn
        return self.is_torn or bool(self.held or self.marks)

    def hold(self, count: int) -> None:
        """Undo or run steps, until the connection holds this many. Raises `MismatchError`."""
        if self.is_lost:
            self._start_over()
        elif self.held > count or self.has_open_run:
            self._roll_back(count)
        while self.held < count:
            self._run(self.steps[self.held])

    def drop_unchosen(self) -> None:
        """Forget the steps that are not chosen."""
        if self.held > self.chosen or self.has_open_run or self.is_lost:
            self.hold(self.chosen)
        del self.steps[self.chosen :]

    def commit(self, progress: Progress) -> None:
        """Commit the chosen steps, and only those."""
        self.hold(self.chosen)
        self._storage.commit(progress, step_mark(self.steps[self.chosen - 1]))
        has_migrated = is_migration(self.steps[self.chosen - 1])
        del self.steps[: self.chosen]
        self.chosen = 0
        self.accepted = 0
        self.held = 0
        self.marks.clear()
        if has_migrated:
            self._storage.reconnect()

    def open_run(self, *, begins_series: bool) -> None:
        """Prepare for a command that follows all steps."""
        self.hold(len(self.steps))
        if begins_series or not self.marks:
            self._mark()
        self.has_open_run = True
        self._storage.guard.control("savepoint _paxos_command")

    def end_run(self, statements: bytes) -> None:
        """Make the command the next step, or undo it if it has no statements."""
        if self.is_lost:
            self._start_over()
        elif statements:
            self._storage.guard.control("release _paxos_command")
            self.held += 1
        else:
            self._storage.guard.control("rollback to _paxos_command", "release _paxos_command")
        self.has_open_run = False
        if statements:
            self.steps.append(statements)

    def begin_migration(self) -> None:
        """Leave a new connection to a migration, which begins a transaction of its own."""
        self.marks.clear()
        self.is_torn = True

    def end_migration(self, statements: bytes) -> None:
        """Make the migration the only step, or undo it if it has no statements."""
        if statements:
            self.steps.append(statements)
            self.held = 1
            self.is_torn = False
        else:
            self._start_over()

    def _run(self, statements: bytes) -> None:
        if is_migration(statements):  # it is the only step, and begins its own transaction
            self._start_over()
        elif self.held == self.chosen:
            self._mark()
        else:
            self._storage.begin()
        self.is_torn = True
        replay(self._storage.guard, statements, self._on_difference)
        self.held += 1
        self.is_torn = False

    def _on_difference(self, error: MismatchError) -> None:
        if self.held >= self.accepted:
            raise error
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "this node keeps rows that differ from those that clients have seen, because of "
                "accept_changed_replay. The first difference: %s",
                error,
            )

    def _mark(self) -> None:
        self._storage.begin()
        if self.marks and self.held <= self.chosen:
            self._storage.guard.control("release _paxos_0")
            self.marks.clear()
        self._storage.guard.control(f"savepoint _paxos_{len(self.marks)}")
        self.marks.append(self.held)

    def _roll_back(self, count: int) -> None:
        """Hold at most this many steps."""
        usable = [held for held in self.marks if held <= count]
        if not usable:  # a migration has none
            self._start_over()
            return
        self._storage.guard.control(f"rollback to _paxos_{len(usable) - 1}")
        self.marks = usable
        self.held = usable[-1]
        self.has_open_run = False

    def _start_over(self) -> None:
        self._storage.reconnect()
        self.held = 0
        self.marks.clear()
        self.has_open_run = False
        self.is_torn = False
