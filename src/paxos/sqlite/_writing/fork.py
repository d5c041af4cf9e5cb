"""The `RowsFork` of `SQLiteStateMachine`: a leader's steps in the open transaction."""

import sqlite3
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from secrets import randbits
from typing import Protocol, override

from paxos._forks import delaying_forks
from paxos.sqlite._writing.migration_recording import MigrationRecording
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.replay import MismatchError
from paxos.sqlite._writing.scripts import ScriptError
from paxos.sqlite._writing.transaction import OpenSteps, WriterStorage
from paxos.state_machine._database.rows import RowsFork, Written
from paxos.state_machine._errors import CommandError, MachineError


class _Writer(Protocol):
    storage: WriterStorage
    transaction: OpenSteps
    is_closed: bool

    def use[R](self, function: Callable[..., R], *arguments: object) -> R: ...
    def adopt(self, fork: Fork) -> None: ...
    def commit(self) -> None: ...


class Fork(RowsFork):
    """It has the connection from `run` to `end`, but lends it between two statements."""

    def __init__(self, writer: _Writer) -> None:
        self.wants_scan = False
        self._writer = writer
        self._storage = writer.storage
        self._transaction = writer.transaction
        self._recording: Recording | None = None
        self._begins_series = True
        self._is_migrating = False

    @override
    def abandon(self) -> None:
        self.is_stale = True
        recording = self._recording
        if recording is not None:
            recording.revoke()

    @override
    def run_series(self, series: Callable[[], None]) -> None:
        try:
            with delaying_forks():
                self._writer.use(self._prepare)
                if not self.is_stale:
                    series()
        except MachineError:
            if not self._writer.is_closed:
                raise
            self.abandon()

    def _prepare(self) -> None:
        self._writer.adopt(self)
        self._begins_series = True
        self._unless_stale(self._transaction.hold, len(self._transaction.steps))

    def _unless_stale[T](self, function: Callable[[T], object], argument: T) -> None:
        """Run SQL whose failure need only cost this fork."""
        try:
            if not self.is_stale:
                function(argument)
        except MismatchError:  # if that step is chosen, it differs again, and then counts
            self.abandon()
        except MachineError:
            if not self.is_stale:
                raise
            # The end of an abandoned thread has reached a callback of SQLite.
            self._storage.guard.failure = None
            self._transaction.is_torn = True

    def _record_with(self, recording: Recording) -> Recording:
        self.wants_scan = False
        self._recording = recording
        if self.is_stale:  # `abandon` may have missed it
            recording.revoke()
        return recording

    @override
    def run(
        self,
        command: Callable[[], bool],
        now: datetime,
        *,
        migrates: bool = False,
        has_checksums: bool = True,
    ) -> Written:
        open_run = partial(self._open_run, has_checksums=has_checksums)
        begin = self._open_migration if migrates else open_run
        self._writer.use(self._unless_stale, begin, now)
        recording = self._recording
        if recording is None:
            return Written()
        try:
            is_undone = recording.run(command)
            recording.check(is_undone=is_undone)
            statements = b"" if is_undone else recording.changes()
        except Exception as error:  # noqa: BLE001 - the caller sorts them out
            return Written(error=error)
        return Written(statements, None, self.wants_scan)

    def _open_run(self, now: datetime, *, has_checksums: bool) -> None:
        self._transaction.open_run(begins_series=self._begins_series)
        self._begins_series = False
        guard = self._storage.guard
        self._record_with(Recording(guard, now, randbits(63), has_checksums=has_checksums))

    def _open_migration(self, now: datetime) -> None:
        if self._reserve_connection():
            self._record_with(MigrationRecording(self._storage.guard, now, randbits(63)))

    def _reserve_connection(self) -> bool:
        """Give a migration a new connection, and return whether it may still run."""
        self._writer.commit()
        if self.is_stale:
            return False
        self._storage.reconnect()
        self._transaction.begin_migration()
        self._is_migrating = True
        return True

    @override
    def migrate(self, first: int, last: int, now: datetime, *, is_new: bool) -> Written:
        return self._writer.use(partial(self._migrate, first, last, now, is_new=is_new))

    def _migrate(self, first: int, last: int, now: datetime, *, is_new: bool) -> Written:
        if not self._reserve_connection():
            return Written()
        recording = self._record_with(Recording(self._storage.guard, now, randbits(63)))
        try:
            self._storage.migrate_with(recording, first, last, is_new=is_new)
        except ScriptError as error:
            return Written(error=CommandError(str(error)))
        except Exception as error:  # noqa: BLE001 - the caller sorts them out
            return Written(error=error)
        return Written(recording.changes())

    @override
    def used_bytes(self) -> int:
        return self._writer.use(lambda: 0 if self.is_stale else self._storage.space().used)

    @override
    def end(self, statements: bytes) -> None:
        if not self.is_stale:  # an abandoned thread must stay away from the next fork's locks
            self._writer.use(self._end, statements)

    def _end(self, statements: bytes) -> None:
        transaction = self._transaction
        end = transaction.end_migration if self._is_migrating else transaction.end_run
        self._recording = None
        self._is_migrating = False
        self._unless_stale(end, statements)

    @contextmanager
    def set_aside(self) -> Generator[None]:
        """Let a block undo the running command, and then restore that."""
        recording = self._recording
        transaction = self._transaction
        if self.is_stale or (recording is not None and transaction.is_lost):
            self.abandon()  # another thread may be only halfway through this
        if recording is None or self.is_stale:
            yield
            return
        is_restoring = False
        try:
            with recording.suspended():
                yield
                is_restoring = True
                transaction.open_run(begins_series=True)
        except MismatchError, sqlite3.Error:
            if not is_restoring:
                raise
            transaction.is_torn = True
            self.abandon()
