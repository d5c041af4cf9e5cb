"""The `Rows` of `SQLiteStateMachine`: one connection that writes, shared by a node's threads."""

import _thread
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from threading import Thread
from typing import Final, NamedTuple, override

from paxos._forks import delaying_forks
from paxos.runtime._process.native_threads import is_patched, unpatched
from paxos.sqlite._steps.changes import is_migration
from paxos.sqlite._writing.fork import Fork
from paxos.sqlite._writing.replay import MismatchError
from paxos.sqlite._writing.transaction import OpenSteps, WriterStorage
from paxos.state_machine._database.rows import Rows, RowsFork
from paxos.state_machine._database.storage import Progress
from paxos.state_machine._errors import MachineError
from paxos.store._task_results import TaskRefusedError

COMMIT_STEPS: Final = 2048
COMMIT_BYTES: Final = 1 << 20
COMMIT_MARKS: Final = 64
"""A commit is due at any of these. Each mark slows down all later writes."""

BRIEF: Final = 0.05
"""Seconds for which the event loop waits for a commit."""

STUCK: Final = 5.0
"""Seconds after which an interrupted statement counts as stuck."""

_CLOSED: Final = "the database is closed: its node has stopped, or installed a snapshot"


class _Step(NamedTuple):
    statements: bytes
    progress: Progress
    accepts_differences: bool


class _Export:
    """Waits in the queue, to begin after the steps before it."""

    chunks: Iterator[bytes] | None = None
    error: MachineError | None = None


class Writer(Rows):
    """The event loop only appends to its queue. All else happens under its lock."""

    release = sqlite3.sqlite_version

    def __init__(self, storage: WriterStorage, progress: Progress) -> None:
        """The storage has committed this progress."""
        self.storage = storage
        self.transaction = OpenSteps(storage)
        self.space = storage.space()
        self._present_fork: Fork | None = None
        """The owner of the steps that are not chosen."""

        self._lock = _thread.RLock()  # gevent does not patch this kind
        self._queue = deque[_Step | _Export]()
        self._appended = progress.commands
        self._progress = progress
        """That of the last step which has left the queue."""

        self._committed = progress.commands
        self._appended_bytes = 0
        self._taken_bytes = 0
        self._committed_bytes = 0
        self._exports = deque[_Export]()
        self._has_receipts_to_forget = False
        self._failure: MachineError | None = None
        self._committing: _thread.LockType = unpatched("allocate_lock")()
        """Held while the thread of `commit_briefly` runs."""

    # The event loop.

    @override
    def append(self, statements: bytes, version: int) -> None:
        if not self.is_following:
            return
        self._appended += 1
        self._appended_bytes += len(statements)
        progress = Progress(self._appended, version)
        self._queue.append(_Step(statements, progress, self.accepts_differences))
        if not self.is_deferred:
            self.catch_up()

    @property
    @override
    def uncommitted(self) -> int:
        if not self.is_following:
            return 0
        fork = self._present_fork
        must_undo = fork is not None and fork.is_stale
        return self._appended - self._committed + len(self._exports) + must_undo

    @property
    @override
    def queued_bytes(self) -> int:
        return self._appended_bytes - self._taken_bytes if self.is_following else 0

    @property
    @override
    def is_export_late(self) -> bool:
        return bool(self._exports) and self.is_following

    @override
    def export(self) -> Iterator[bytes]:
        if not self.is_deferred:
            self.commit()
        if not self.uncommitted:
            self._require_following()
            return self.storage.export()
        export = _Export()
        self._exports.append(export)
        self._queue.append(export)
        return self._chunks_of(export)

    def _chunks_of(self, export: _Export) -> Iterator[bytes]:
        if export.chunks is None:
            self.commit()
            self._require_following()
        if export.error is not None:
            raise export.error
        yield from export.chunks or ()

    def _require_following(self, error: type[Exception] = MachineError) -> None:
        if self.mismatch:
            raise error(f"the database differs from the leader's: {self.mismatch}")
        if self.is_closed:
            raise error(_CLOSED)

    @override
    def commit_briefly(self) -> None:
        if not self.is_deferred:
            self.commit()
        elif self.uncommitted and self._committing.acquire(blocking=False):
            try:
                self._start_commit()
            except RuntimeError:  # no thread can start, so the rows wait for their regular commit
                self._committing.release()
            if self._committing.acquire(timeout=BRIEF):
                self._committing.release()

    def _start_commit(self) -> None:
        if is_patched():  # `threading` would start a greenlet, which shares the loop's thread
            unpatched("start_new_thread")(self._commit_quietly, ())
        else:
            Thread(target=self._commit_quietly, name="paxos commit", daemon=True).start()

    def _commit_quietly(self) -> None:
        try:
            with suppress(MachineError):  # the next job raises it again
                self.commit()
        finally:
            self._committing.release()

    @override
    def fork(self) -> RowsFork:
        return Fork(self)

    @override
    def forget_receipts(self) -> None:
        self._has_receipts_to_forget = True

    @override
    def close(self) -> None:
        self.is_closed = True
        self._failure = self._failure or MachineError(_CLOSED)
        if self._present_fork is not None:
            self._present_fork.abandon()
        while not self._lock.acquire(timeout=BRIEF):
            with suppress(sqlite3.ProgrammingError):  # it was replaced just now
                self.storage.guard.connection.interrupt()
        try:
            lock = self.storage.guard.lock
            if lock.acquire(timeout=STUCK):  # otherwise, closing it would block too
                lock.release()
                self.storage.close()
        finally:
            self._lock.release()

    # Other threads.

    def use[R](self, function: Callable[..., R], *arguments: object) -> R:
        """Call a function that needs the connection, even between the statements of a command."""
        with self._lock:
            lock = self.storage.guard.lock
            try:
                if not lock.acquire(blocking=False) or self._failure is not None:
                    self._wait_for(lock)
                return function(*arguments)
            except MachineError as error:
                self._failure = self._failure or error
                raise
            except TaskRefusedError:  # it has changed nothing
                raise
            except BaseException:  # such as the end of an abandoned thread
                self.transaction.is_torn = True
                raise
            finally:
                try:  # noqa: SIM105 - see `call_if_free`
                    lock.release()
                except RuntimeError:
                    pass

    def _wait_for(self, lock: _thread.RLock) -> None:
        """Acquire the lock. Only a function of the application can ignore an interrupt."""
        stale_seconds = 0.0
        while self._failure is None:
            if lock.acquire(timeout=BRIEF):
                return
            if self._present_fork is not None and self._present_fork.is_stale:
                stale_seconds += BRIEF
            if stale_seconds > STUCK:
                self._failure = MachineError(
                    "an SQL function of the application has run out of time, and still blocks "
                    "the database: give its I/O a timeout, and restart the node"
                )
        raise self._failure

    @override
    def catch_up(self) -> None:
        with delaying_forks():
            self.use(self._take_queued)

    @override
    def commit(self) -> None:
        if not self.uncommitted:
            return
        try:
            with delaying_forks():
                self.use(partial(self._take_queued, must_commit=True))
        except MachineError:
            if not self.is_closed:  # which has interrupted it
                raise

    def _take_queued(self, *, must_commit: bool = False) -> None:
        """Run the queued steps, and commit if that is due."""
        if self.mismatch:
            return
        try:
            for _ in range(len(self._queue)):  # the event loop may keep appending
                self._require_following()
                self._take(self._queue[0])
                self._queue.popleft()
            if self._present_fork is not None and self._present_fork.is_stale:
                self._drop_fork()
            if must_commit or self._is_commit_due:
                self._commit()
        except MismatchError as error:
            self.mismatch = str(error)
            self._queue.clear()
            self.storage.reconnect()
        except BaseException as error:
            self._failure = self._failure or _stopped_by(error)
            raise

    def _take(self, item: _Step | _Export) -> None:
        if isinstance(item, _Export):
            self._commit()
            try:
                item.chunks = self.storage.export()
            except MachineError as error:  # as for a lack of file descriptors
                item.error = error
            self._exports.popleft()
            return
        transaction = self.transaction
        migrates = is_migration(item.statements)
        if transaction.steps[transaction.chosen : transaction.chosen + 1] != [item.statements]:
            self._drop_fork()
            if migrates:
                self._commit()
            transaction.steps.append(item.statements)
        transaction.chosen += 1
        if item.accepts_differences:
            transaction.accepted = transaction.chosen
        self._progress = item.progress
        if transaction.held < transaction.chosen:
            transaction.hold(transaction.chosen)
        self._taken_bytes += len(item.statements)
        if migrates or self._is_commit_due:
            self._commit()

    def adopt(self, fork: Fork) -> None:
        """Within `use`, let a fork continue from the chosen steps, unless it is stale."""
        self._take_queued()
        if self.mismatch:
            fork.abandon()
        if not fork.is_stale and self._present_fork is not fork:
            self._drop_fork()
            self._present_fork = fork

    def _drop_fork(self) -> None:
        """Undo all that is not chosen."""
        if self._present_fork is not None:
            self._present_fork.abandon()
            self._present_fork = None
            self.transaction.drop_unchosen()

    @property
    def _is_commit_due(self) -> bool:
        transaction = self.transaction
        if transaction.chosen >= COMMIT_STEPS or len(transaction.marks) >= COMMIT_MARKS:
            return True
        return self._taken_bytes - self._committed_bytes >= COMMIT_BYTES

    def _commit(self) -> None:
        transaction = self.transaction
        if not transaction.chosen:
            return
        fork = self._present_fork
        with nullcontext() if fork is None else fork.set_aside():
            transaction.hold(transaction.chosen)
            if self._has_receipts_to_forget:
                self._has_receipts_to_forget = False
                self.storage.forget_receipts(self._progress.commands)
            transaction.commit(self._progress)
            self.space = self.storage.space()
            self._committed = self._progress.commands
            self._committed_bytes = self._taken_bytes

    @override
    def sync(self) -> None:
        self.commit()
        self._require_following(TaskRefusedError)  # the log must keep the steps that the rows lack
        if self.storage.missing_files():
            with delaying_forks():
                self.use(self._replace_files)
        self.storage.sync()
        if self.storage.missing_files():
            raise TaskRefusedError("the copy of the database was deleted too")

    def _replace_files(self) -> None:
        self._drop_fork()
        self.commit()
        self.storage.rescue()
        self.storage.use_rescued()
        self.transaction.marks.clear()  # the new connection has no transaction

    @override
    def read[R](self, query: Callable[[], R], *, is_limited: bool = True) -> R:
        self._require_following()
        return self.storage.read_committed(query, is_limited=is_limited)

    @override
    def abandon_queries(self) -> None:
        self.storage.abandon_queries()

    @override
    def one_read_transaction(self) -> AbstractContextManager[None]:
        return self.storage.one_read_transaction()

    @override
    def savepoint(self) -> AbstractContextManager[None]:
        return self.storage.savepoint()

    @override
    def request_scan(self) -> None:
        if self._present_fork is not None:
            self._present_fork.wants_scan = True

    @override
    def open_reader(self) -> sqlite3.Connection:
        return self.storage.open_reader()


def _stopped_by(error: BaseException) -> MachineError:
    if isinstance(error, MachineError):
        return error
    return MachineError(f"the database was interrupted by {type(error).__name__}: restart the node")
