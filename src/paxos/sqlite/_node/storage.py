"""The `Storage` of `SQLiteStateMachine`: one database in WAL mode, and its connections."""

import logging
import sqlite3
import weakref
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from secrets import randbits
from typing import Final, cast

from paxos._forks import delaying_forks
from paxos.runtime._process.resources import lacks_descriptors
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._dbapi.current import current
from paxos.sqlite._disk import index_origin as _index_origin
from paxos.sqlite._disk import rows as _rows
from paxos.sqlite._disk.failures import is_damage, local_error
from paxos.sqlite._disk.file_check import FileCheck
from paxos.sqlite._disk.files import (
    CREATE_COUNTERS,
    Files,
    connect,
    current_in,
    has_unfinished,
    sync_file,
)
from paxos.sqlite._disk.fork_delay import ForkDelay, delaying_forks_in
from paxos.sqlite._disk.own_tables import (
    OWN_SCHEMA,
    RECORDS_FORMAT,
    Header,
    create_own_tables,
    is_intact_and_ahead,
    read_checksums,
    read_header,
)
from paxos.sqlite._disk.rescue import OpenFiles
from paxos.sqlite._disk.sample import sample_of
from paxos.sqlite._disk.settings import settings_for
from paxos.sqlite._disk.temporary import keep_temporary_files_in
from paxos.sqlite._language.lint import warnings_about
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._node.copies import build_copy, dump_uncommitted
from paxos.sqlite._reading.readers import Readers
from paxos.sqlite._writing.migration_recording import MigrationRecording
from paxos.sqlite._writing.migrations import Migrations
from paxos.sqlite._writing.preview import Preview
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.scripts import (
    ScriptError,
    batch_size,
    failed_for_good,
)
from paxos.sqlite._writing.trials import try_on_copy, try_without_rows
from paxos.sqlite._writing.writer import Writer
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._database.scripted import MigrationTrial, ScriptedStorage, lacks_migration
from paxos.state_machine._database.storage import REMEDY, Place, Progress, Space
from paxos.state_machine._errors import CommandError, MachineError, words
from paxos.store._task_results import TaskRefusedError
lazy from paxos._history.sqlite.calls import ClassicCalls
lazy from paxos._history.sqlite.guard import ClassicGuard

log = logging.getLogger("paxos.runtime")

MIN_SQLITE: Final = (3, 31)

LOCK_TIMEOUT: Final = 1.0
"""Seconds to wait for another program's lock, before the node stops."""

SYNC_DESCRIPTORS: Final = 4
"""A sync opens the database, its WAL and its directory. One more is a margin."""

MIGRATION_DESCRIPTORS: Final = 4
"""A migration reopens the database and its WAL, and may need temporary files."""

_DELETED: Final = "a file of the database was deleted, and is not replaced yet"


class SQLiteStorage(ScriptedStorage):
    """A database that is durable if its place is on the local file system, or else temporary."""

    context: Context
    guard: Guard
    readers: Readers

    def __init__(
        self, place: Place | None, migrations: Sequence[str], query_seconds: float
    ) -> None:
        self._may_get_records = place is not None
        """Whether this belongs to a node whose log may carry the first migration."""

        if place is None or place.disk is not None:  # SQLite cannot use a `Disk`
            place = Place(directory="", owner="")
        self.is_durable = bool(place.directory) and place.borrow is None
        self.is_in_use = False
        """Whether a command or query is running."""

        self._place = place
        self._migrations = Migrations(migrations)
        self._query_seconds = query_seconds
        self._files = Files(Path(place.directory) if self.is_durable else None)
        self._path = Path(place.directory)
        self._loaded: Path | None = None
        self._open_files: OpenFiles | None = None
        self._rescued: Path | None = None
        self._has_tables = False
        """Whether a migration is committed."""

        self._preview: Preview | None = None
        self._has_records = False
        self._has_old_calls = False
        """Whether the log has had calls or scripts to run in this process, and no boundary yet."""

        self._classic: ClassicCalls | None = None
        self._has_run_command = False
        self._has_migrated = False
        """Whether the connection may have the settings and temporary tables of a migration."""

        self._last_fit: tuple[int, list[str]] | None = None
        """The version and the definitions that have last passed `why_unfit`."""

        self._file_check = self._new_file_check()
        self._is_open = False
        self._close: Callable[[], object] = lambda: None

    # Opening.

    def _new_file_check(self) -> FileCheck:
        # A cycle would keep the files open until the next garbage collection.
        return FileCheck(partial(SQLiteStorage.open_reader, weakref.proxy(self)))

    def attach(self, machine: object) -> None:
        self.context = Context(machine, self._file_check.request)

    def adapt(self) -> None:
        if self._loaded is not None:
            _index_origin.adapt_indexes(self._loaded)
        elif self.is_durable and not self._is_open:
            with suppress(sqlite3.Error, OSError, UnicodeDecodeError):  # `open` reports it
                _index_origin.adapt_indexes(current_in(Path(self._place.directory)))

    @delaying_forks()
    def open(self) -> Progress:
        if sqlite3.sqlite_version_info < MIN_SQLITE:
            minimum = ".".join(map(str, MIN_SQLITE))
            raise MachineError(
                f"this Python has SQLite {sqlite3.sqlite_version}: use {minimum} or newer"
            )
        try:
            with self._local_errors():
                self._connect()
            progress = self._check_contents()
            if self.is_durable:
                with self._local_errors():
                    self._open_files = OpenFiles(self._path)
        except BaseException:
            self.close()
            raise
        return progress

    def _connect(self) -> None:
        if self._loaded is not None:
            self._files.install(self._loaded)
            self._loaded = None
        self._files.remove_unfinished()
        self._path = self._files.current()
        if self._place.borrow is not None:
            self._place.borrow(str(self._path))
        if self.is_durable:
            keep_temporary_files_in(self._files.directory)
            self._files.sync_leftover_wal(self._path)
        try:
            _index_origin.adapt_indexes(self._path)
            self.readers = Readers(self._path, self.context)
            self._use(self._new_guard())
        except UnicodeDecodeError as error:  # SQLite's error quotes the damaged text
            raise MachineError(f"the schema of {self._path} is damaged. {REMEDY}") from error

    def _use(self, guard: Guard) -> None:
        self.guard = guard
        self._close = weakref.finalize(self, self.guard.close)
        self._is_open = True
        self._classic = ClassicCalls(cast("ClassicGuard", guard)) if self._has_old_calls else None
        self._configure(self.guard)

    def _new_guard(self) -> Guard:
        kind = ClassicGuard if self._has_old_calls else Guard
        return kind(connect(self._path, "rwc", LOCK_TIMEOUT), self._path, self.context)

    def _new_scratch(self) -> Guard:
        """Return a guard of an empty database in one of SQLite's temporary files."""
        return Guard(sqlite3.Connection("", isolation_level=None), self._path, self.context)

    def reconnect(self) -> None:
        """Replace the connection, and so drop its transaction and its settings."""
        if self.guard.failure is not None:
            raise self.guard.failure
        if self.missing_files():  # a new connection would not find the last commit
            self.rescue()
            self.use_rescued()
        else:
            self._replace_guard()

    def _replace_guard(self) -> None:
        close_earlier = self._close
        try:
            self._use(self._new_guard())
        except sqlite3.Error as error:
            self.guard.fail(error)
        finally:
            close_earlier()  # last, because closing the only connection would cause a checkpoint

    def _configure(self, guard: Guard) -> None:
        for setting in settings_for(is_durable=self.is_durable):
            guard.execute(setting)

    def _check_contents(self) -> Progress:
        execute = self.guard.execute
        names = [name for (name,) in execute("select name from sqlite_master")]
        if not names:
            self.begin()
            self._create_own_tables(self.guard)
        elif "_paxos" not in names:
            raise MachineError(f"{self._path} was not created by a node. {REMEDY}")
        header = read_header(execute, self._place.owner, self._path)
        checksums = read_checksums(execute)
        self._check_migrations(checksums, has_records=header.has_records)
        if _rows.STATISTICS.intersection(names):
            _rows.drop_statistics(execute)
            self._replace_guard()  # the query planner would keep its estimates
        self._check_searches()
        if self.guard.schema.searches and not _index_origin.IS_BEFORE_3_44:
            self.begin()  # so that the indexes are marked before the first export
        self._has_tables = bool(checksums)
        return Progress(header.commands, len(checksums))

    def _check_searches(self) -> None:
        """Stop a node whose SQLite lacks FTS5, or else only its own commands would fail."""
        for table in self.guard.schema.searches.values():
            self.guard.execute("select * from pragma_table_xinfo(?)", [table.name])

    def _create_own_tables(self, guard: Guard) -> None:
        header = Header(commands=0, has_records=self.context.has_records)
        create_own_tables(guard.execute, self._place.owner, header)

    @delaying_forks()
    def close(self) -> None:
        self._file_check.close()
        if self._is_open:
            self.readers.close()
        if self._preview is not None:
            self._preview.readers.close()
            self._preview = None
        # A copy replaces this database on the event loop, which a checkpoint would block.
        with suppress(OSError, MemoryError):  # the node may be stopping for lack of resources
            if self._is_open and has_unfinished(self._path.parent):
                self.guard.checkpoints_on_close = False
        if self._open_files is not None:
            self._open_files.close()
            self._open_files = None
        self._close()

    # Records.

    @delaying_forks()
    def new_rows(self, progress: Progress) -> Rows:
        if self.guard.execute("select format from _paxos") != [(RECORDS_FORMAT,)]:
            self.begin()
            self.guard.execute("update _paxos set format = ?", (RECORDS_FORMAT,))
        self.commit(progress, b"")
        self._has_records = True
        if self._has_old_calls:
            self._has_old_calls = False
            self.reconnect()
        self.readers.open_spare()
        return Writer(self, progress)

    def start_empty(self) -> Progress:
        self.close()
        with self._local_errors():
            self._loaded = self._files.new_unfinished()
            self._loaded.touch(0o600)
        self._file_check = self._new_file_check()  # a closed one checks nothing
        self.context.check_file = self._file_check.request
        return self.open()

    def read_committed[R](self, query: Callable[[], R], *, is_limited: bool = True) -> R:
        """Run a query on a connection of its own. Any thread may call this."""
        with delaying_forks():
            return self._present_readers().read(query, self._query_seconds if is_limited else inf)

    @property
    def has_preview(self) -> bool:
        return not self._has_tables and (self._has_records or self._may_get_records)

    def _present_readers(self) -> Readers:
        if not self.has_preview:
            return self.readers
        if self._preview is None:
            with self._local_errors():
                self._preview = Preview(self.context, self.script(1))
        return self._preview.readers

    def abandon_queries(self) -> None:
        """End the running calls of `read_committed`."""
        self.readers.revoke_busy()

    @contextmanager
    def one_read_transaction(self) -> Generator[None]:
        """Let this thread's calls of `read_committed` in the block see the same commit."""
        with delaying_forks(), self.readers.one_transaction():
            yield

    # Migrations.

    def migrate(self, version: int) -> None:
        script = self.script(version)
        classic = None if self._acts_as_leader else self._classic_calls()
        self._has_migrated = True
        try:
            with ForkDelay() as delay, delay.pausing_in(self.guard.connection):
                if classic is None:
                    is_new = not self._has_run_command
                    self.migrate_with(self._new_recording(), version, version, is_new=is_new)
                else:
                    classic.migrate(version, script, self.begin)
        except ScriptError as error:
            raise failed_for_good(version, script, error.cause) from error.cause

    def batch_size(self, scripts: Sequence[str]) -> int:
        return batch_size(scripts)

    def migrate_with(self, recording: Recording, first: int, last: int, *, is_new: bool) -> None:
        """Run and record this code's migrations. Raises `ScriptError`."""
        scripts = self._migrations.scripts(first, last)
        before = self.guard.schema
        if not is_new and self.is_durable:
            log.info(
                "running the migrations to version %d, for which commands wait. To undo them, run "
                "`paxos activate %d --timeout 1`",
                last,
                last,
            )
        recording.migrate(first, scripts, is_new=is_new)
        for warning in warnings_about(before, self.guard.schema):
            log.warning("after a migration, %s", warning)

    def _pending(self, connection: sqlite3.Connection, version: int) -> tuple[int, list[str]]:
        """Return the first version that has not run, and the scripts from there to this one."""
        first = len(read_checksums(connection.execute)) + 1
        return first, self._migrations.scripts(first, version)

    @delaying_forks()
    def why_unfit(self, version: int) -> str:
        if lacks_descriptors(MIGRATION_DESCRIPTORS):  # it would stop the node
            return "too few file descriptors are free: look for a leak, or raise `ulimit -n`"
        try:
            with closing(self._new_scratch()) as scratch:
                if not self._is_open:
                    scripts = self._migrations.scripts(1, version)
                    return try_without_rows(scratch, OWN_SCHEMA, 1, scripts)
                if not self._has_records:
                    return self.guard.inspect(partial(self._why_unfit, scratch, version))
                # Another thread has the connection, and may keep it for long.
                with self._local_errors(), closing(self.open_reader()) as reader:
                    reader.execute("begin")
                    return self._why_unfit(scratch, version, reader)
        except MachineError as error:
            return str(error)

    def _why_unfit(self, scratch: Guard, version: int, connection: sqlite3.Connection) -> str:
        first, scripts = self._pending(connection, version)
        schema = Schema(connection)
        implicit = {"sqlite_sequence", *schema.shadows}
        definitions = [sql for _, name, _, sql in schema.definitions if name not in implicit]
        if self._last_fit == (version, definitions):  # a slow check must not depose each leader
            return ""
        reason = try_without_rows(scratch, [*CREATE_COUNTERS, *definitions], first, scripts)
        self._last_fit = None if reason else (version, definitions)
        return reason

    @delaying_forks()
    def try_migrations(self, version: int) -> MigrationTrial:
        with (
            self._local_errors(),
            closing(self.open_reader()) as reader,
            closing(self._new_scratch()) as guard,
        ):
            first, scripts = self._pending(reader, version)
            if not scripts:
                return MigrationTrial()
            reader.backup(guard.connection)
            self._configure(guard)
            return try_on_copy(guard, first, scripts)

    def script(self, version: int) -> str:
        return self._migrations.script(version)

    def _check_migrations(self, checksums: list[bytes], *, has_records: bool) -> None:
        if len(checksums) > self.context.last_version:
            raise lacks_migration(self.context.last_version + 1)
        self._migrations.check_unedited(checksums, has_records=has_records)

    # Transactions.

    def begin(self) -> None:
        """Begin a transaction, unless one is open."""
        if self._file_check.damage is not None or self.readers.damage is not None:
            self.raise_if_damaged()
        if self._classic is not None:  # they were opened outside of a command or query
            self._classic.guard.close_cursors()
        if self.guard.failure is not None or not self.guard.connection.in_transaction:
            self.guard.begin_transaction()

    @property
    def _acts_as_leader(self) -> bool:
        return self.context.is_plain_instance and not self._has_old_calls

    def _new_recording(self, *, has_checksums: bool = False) -> Recording:
        return Recording(self.guard, self.context.now(), randbits(63), has_checksums=has_checksums)

    def change[R](self, command: Callable[[], R]) -> R:
        with delaying_forks():  # as a decorator, it would cost each command more
            self.readers.finish_direct()
            if self._acts_as_leader:
                return self._change_as_leader(command)
            return self._change_classic(command)

    @delaying_forks()
    def change_tables(self, method: Callable[[], object]) -> None:
        self.context.commit()
        self.reconnect()
        self._has_run_command = True
        try:
            self.is_in_use = True
            MigrationRecording(self.guard, self.context.now(), randbits(63)).run_directly(method)
            self.context.commit()
        finally:
            self.is_in_use = False
            if self.guard.failure is None:
                self.reconnect()

    def _change_as_leader[R](self, command: Callable[[], R]) -> R:
        """Give the command a transaction of its own, because a failure may roll that back."""
        self.begin()
        self.guard.control("savepoint _paxos_command")
        self.is_in_use = True
        self._has_run_command = True
        recording = self._new_recording(has_checksums=True)  # for the effects of their triggers
        is_kept = False
        try:
            try:
                result = recording.run(command)
            except BaseException as error:
                recording.check(is_undone=not isinstance(error, CommandError))
                is_kept = isinstance(error, CommandError)
                raise
            recording.check()
            is_kept = True
            return result
        finally:
            self.is_in_use = False
            if is_kept:
                self.guard.control("release _paxos_command")
                self.context.commit()
            elif self.guard.failure is None:
                self.reconnect()

    def savepoint(self) -> AbstractContextManager[None]:
        return self.running_database()._savepoint()  # pyright: ignore[reportPrivateUsage] - hidden from users

    def running_database(self) -> Database:
        """Return the database of the call that runs on this thread, or else one that can read."""
        database = current()
        if database is not None and database._owner is self.context:  # pyright: ignore[reportPrivateUsage] - as above
            return database
        classic = self._classic
        if classic is not None and (self.is_in_use or self._must_read_on_writer()):
            return classic.database
        return self._present_readers().direct()

    def index_release(self) -> int:
        return _index_origin.RELEASE if self._is_open and self.guard.has_search else 0

    @contextmanager
    def isolated(self) -> Generator[None]:
        with delaying_forks():
            try:
                yield
            finally:
                if self._is_open:
                    self.readers.finish_direct()

    @delaying_forks()
    def read[R](self, query: Callable[[], R]) -> R:
        if self.guard.failure is not None:
            raise self.guard.failure
        self.is_in_use = True
        try:
            if (classic := self._classic) is not None and self._must_read_on_writer():
                return classic.guard.read(query, self._query_seconds)
            return self.read_committed(query)
        finally:
            self.is_in_use = False

    @delaying_forks()
    def commit(self, progress: Progress, receipts: bytes) -> None:
        execute = self.guard.execute
        if self.guard.failure is None and not (receipts or self.guard.connection.in_transaction):
            return
        self.begin()
        if receipts:  # they come twice if the watchdog has interrupted a query's commit
            execute("replace into _paxos_receipts values (?, ?)", (progress.commands, receipts))
        execute("update _paxos set commands = ?", (progress.commands,))
        if not _index_origin.IS_BEFORE_3_44:
            _index_origin.mark(execute, self.guard.schema.searches.values())
        execute("commit")
        self._has_tables = progress.version > 0
        if self._has_migrated:
            self._has_migrated = False
            self.reconnect()

    @delaying_forks()
    def receipts_after(self, commands: int) -> bytes:
        select = "select page from _paxos_receipts where commands > ? order by commands limit 1"
        pages: list[tuple[bytes]] = self.guard.execute(select, (commands,))
        return pages[0][0] if pages else b""

    @delaying_forks()
    def forget_receipts(self, commands: int) -> None:
        self.begin()
        self.guard.execute("delete from _paxos_receipts where commands <= ?", (commands,))

    @delaying_forks()
    def sync(self) -> None:
        if self.missing_files():
            return
        if lacks_descriptors(SYNC_DESCRIPTORS):  # a sync that fails would stop the node
            raise TaskRefusedError("no file descriptor is free for a sync of the database")
        with self._local_errors():
            with closing(connect(self._path, "rw")) as connection:
                connection.execute("pragma synchronous = normal")
                connection.execute("pragma checkpoint_fullfsync = on")
                connection.execute("pragma wal_checkpoint(passive)").fetchall()
            # A reader can hold the checkpoint back, which then syncs nothing.
            sync_file(Path(f"{self._path}-wal"))
            self._files.sync(self._path)
            self._files.remove_unfinished()

    def raise_if_damaged(self) -> None:
        damage = self._file_check.damage or (self.readers.damage if self._is_open else None)
        if damage is not None:
            self.guard.fail(damage)
        failure = self.guard.failure if self._is_open else None
        if failure is not None and is_damage(failure.__cause__ or failure):
            raise failure

    def missing_files(self) -> list[str]:
        open_files = self._open_files
        return [] if open_files is None else open_files.missing()

    @delaying_forks()
    def rescue(self) -> None:
        open_files = self._open_files
        if open_files is None:
            return
        try:
            copy = self._files.new_unfinished()
            open_files.copy_to(copy)
        except (sqlite3.Error, OSError) as error:
            raise TaskRefusedError(f"cannot copy the deleted database: {words(error)}") from error
        self._rescued = copy
        log.warning("this node is replacing files that were deleted from %s", copy.parent)

    @delaying_forks()
    def use_rescued(self) -> None:
        if self._rescued is None or self._open_files is None:
            return
        with self._local_errors(), closing(self._open_files):
            self._files.install(self._rescued, self._path)
            self._rescued = None
            self._path = self._files.current()
            self._replace_guard()
            self.readers.retire()
            self.readers = Readers(self._path, self.context)
            self._open_files = OpenFiles(self._path)

    @delaying_forks()
    def space(self) -> Space:
        if not self._is_open:
            return Space()
        try:
            ((page_bytes,),) = self.guard.execute("pragma page_size")
            ((pages,),) = self.guard.execute("pragma page_count")
            ((free_pages,),) = self.guard.execute("pragma freelist_count")
        except MachineError:  # the next command stops the node
            return Space()
        return Space(used=(pages - free_pages) * page_bytes, allocated=pages * page_bytes)

    # The calls and scripts in the log of an earlier release.

    @delaying_forks()
    def _classic_calls(self) -> ClassicCalls:
        if not self._has_old_calls:
            if self.guard.connection.in_transaction:  # it has only changes of the library
                self.guard.control("commit")
            self._has_old_calls = True
            self.reconnect()
        return cast("ClassicCalls", self._classic)

    def _must_read_on_writer(self) -> bool:
        """Commit for a reader, if that is allowed. Return whether only the writer has the rows."""
        if self.context.is_within_old_call or self.missing_files():
            return True
        self.context.commit()
        return self.guard.connection.in_transaction

    def _change_classic[R](self, command: Callable[[], R]) -> R:
        classic = self._classic_calls()
        self.begin()
        self.is_in_use = True
        try:
            return classic.change(command)
        finally:
            self.is_in_use = False

    def run_scripts(self, first: int, scripts: Sequence[str]) -> str:
        classic = self._classic_calls()
        self._has_migrated = True
        with ForkDelay() as delay, delay.pausing_in(self.guard.connection):
            failure = classic.run_scripts(first, scripts, self.begin)
        if failure and self.is_durable:  # as opposed to a replay by `try-deploy` or `backup`
            log.warning("an activation was refused, because %s", failure)
        return failure

    def has_changed(self) -> bool:
        return self._classic is not None and self._classic.guard.changes > 0

    def why_refused(self, error: BaseException) -> str:
        return "" if self._classic is None else self._classic.why_refused(error)

    # Copies.

    @delaying_forks()
    def open_reader(self) -> sqlite3.Connection:
        """Open a read-only connection to the last commit."""
        if self.missing_files():  # it would use an empty WAL in place of a deleted one
            raise MachineError(_DELETED)
        with self._local_errors():
            return connect(self._loaded or self._path, "ro")

    def export(self) -> Iterator[bytes]:
        chunks = delaying_forks_in(self._export())
        next(chunks)  # this begins its transaction
        return chunks

    def _export(self) -> Generator[bytes]:
        with self._local_errors(), closing(self._open_for_export()) as connection:
            connection.execute("begin")
            checksums = read_checksums(connection.execute)
            yield b""
            yield from _rows.dump(connection, checksums)

    def _open_for_export(self) -> sqlite3.Connection:
        """Without its directory, `rescue` cannot work, and only a backup saves the database."""
        if self._open_files is not None and self.missing_files() and not self._path.parent.exists():
            return self._open_files.temporary_copy()
        return self.open_reader()

    def sample(self) -> Iterator[bytes]:
        return delaying_forks_in(self._sample())

    def _sample(self) -> Generator[bytes]:
        with self._local_errors(), closing(self._open_for_export()) as connection:
            connection.execute("begin")
            yield from sample_of(connection)

    def peek(self) -> Iterator[bytes]:
        return delaying_forks_in(self._peek())

    def _peek(self) -> Generator[bytes]:
        with self._local_errors():
            yield from dump_uncommitted(self.guard)

    def load(self, chunks: Iterable[bytes], progress: Progress) -> None:
        rest = iter(chunks)
        checksums = _rows.decode_migrations(next(rest))
        self._check_migrations(checksums, has_records=self.context.has_records)
        path = self._files.new_unfinished()
        header = Header(progress.commands, self.context.has_records)
        build_copy(path, self._place.owner, header, checksums, rest)
        self._loaded = path

    def keep_if_ahead(self, commands: int) -> None:
        with (
            delaying_forks(),
            suppress(sqlite3.Error, UnicodeDecodeError),  # an error may quote a damaged schema
            closing(connect(self._files.current(), "ro")) as present,
        ):
            if is_intact_and_ahead(present, self._place.owner, commands):
                self._loaded = None  # `open` removes the copy
        self.adapt()

    @contextmanager
    def _local_errors(self) -> Generator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            if is_damage(error) and self._is_open:  # see `raise_if_damaged`
                self.guard.fail(error)
            raise local_error(self._path, error) from error
