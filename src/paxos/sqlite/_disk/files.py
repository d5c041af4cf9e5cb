"""The database files in one directory.

Each copy that a node installs gets the next number, and the highest number is the current one. So
no file is ever replaced while a reader has it open.
"""

import os
import shutil
import sqlite3
import weakref
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from tempfile import mkdtemp
from typing import Final

from paxos.runtime._process.large_files import remove_gradually
from paxos.runtime._recovery.earlier_database import KEEP_FILE, highest_number, number_of
from paxos.runtime._recovery.kept_copies import keep_replaced_database

_UNFINISHED: Final = "unfinished-"

CREATE_COUNTERS: Final = (
    "create table _paxos_counters(id integer primary key autoincrement)",
    "drop table _paxos_counters",
)
"""Creates `sqlite_sequence` in every database. Otherwise a copy would lack it after a DROP."""

_BEGIN_LOAD: Final = """
    pragma journal_mode = off;
    pragma fullfsync = on;
    pragma foreign_keys = off;
    pragma ignore_check_constraints = on;
    pragma trusted_schema = on;
    pragma cache_size = -16384;
    begin;
"""


class Files:
    """A directory that is created on its first use. Without a path, it is temporary."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory

    @property
    def directory(self) -> Path:
        """The directory, which now exists."""
        if self._directory is None:
            self._directory = Path(mkdtemp(prefix="paxos-sqlite-"))
            weakref.finalize(self, _remove_own, self._directory, os.getpid())
        self._directory.mkdir(0o700, exist_ok=True)
        return self._directory

    def current(self) -> Path:
        """Return the path of the current database, which may not exist yet."""
        return current_in(self.directory)

    def new_unfinished(self) -> Path:
        """Return a path at which to build a copy. Earlier attempts and copies are removed."""
        self.remove_unfinished()
        if len(list(self.directory.glob("state-*.sqlite"))) > 1:  # a start has failed
            self.sync(self.current())
        return self.directory / f"{_UNFINISHED}{token_hex(8)}"

    def remove_unfinished(self) -> None:
        """Remove the copies that were never installed."""
        for path in self.directory.glob(f"{_UNFINISHED}*"):
            remove_gradually(path)

    def install(self, unfinished: Path, *deleted: Path) -> None:
        """Make a finished copy the current database, with a higher number than any `deleted`."""
        # Skip the number of an orphaned WAL too, or SQLite would apply that WAL to the copy.
        taken = [*self.directory.glob("state-*"), *deleted]
        highest = max(map(_number_of, taken), default=1)
        unfinished.rename(_path(self.directory, highest + 1))

    def sync_leftover_wal(self, current: Path) -> None:
        """Sync the commits of a killed process, or a power cut would let newer code rerun them."""
        wal = Path(f"{current}-wal")
        if wal.exists():
            sync_file(wal)
            self._sync_names()

    def _sync_names(self) -> None:
        sync_file(self.directory)
        sync_file(self.directory.parent)

    def sync(self, current: Path) -> None:
        """Make the names of the files durable, and remove the databases before `current`."""
        self._sync_names()
        if (self.directory / KEEP_FILE).exists():
            keep_replaced_database(self.directory.parent)
        for path in self.directory.glob("state-*"):
            if _number_of(path) < _number_of(current):
                remove_gradually(path)


def current_in(directory: Path) -> Path:
    """Return the path of the current database in a directory."""
    return _path(directory, highest_number(directory))


def has_unfinished(directory: Path) -> bool:
    """Whether a directory has a copy that is not installed yet."""
    return any(directory.glob(f"{_UNFINISHED}*"))


def _path(directory: Path, number: int) -> Path:
    return directory / f"state-{number}.sqlite"


def _number_of(path: Path) -> int:
    return number_of(path.name)


def _remove_own(directory: Path, process: int) -> None:
    if os.getpid() == process:  # a forked child must leave it to its parent
        shutil.rmtree(directory, ignore_errors=True)


def sync_file(path: Path) -> None:
    """Sync a file or directory. Closing it drops this process's locks, so SQLite must have none."""
    with suppress(FileNotFoundError):
        # Windows syncs only a file that is open for writing.
        descriptor = os.open(path, os.O_RDWR if os.name == "nt" else os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def connect(path: Path, mode: str, timeout: float = 5.0) -> sqlite3.Connection:
    """Open a connection without implicit transactions. `mode` is "ro", "rw" or "rwc".

    The library never calls `sqlite3.connect`, which tracers replace. Their proxies would bypass the
    guard, and the functions of `sqlite3` do not accept them.
    """
    uri = f"{path.absolute().as_uri()}?mode={mode}"
    return sqlite3.Connection(
        uri, timeout=timeout, isolation_level=None, check_same_thread=False, uri=True
    )


def begin_load(connection: sqlite3.Connection) -> None:
    """Prepare a new database for the rows of a copy."""
    connection.executescript(_BEGIN_LOAD)
    for statement in CREATE_COUNTERS:
        connection.execute(statement)


@contextmanager
def building(path: Path) -> Generator[sqlite3.Connection]:
    """Yield a transaction in a new database without a journal. An error removes the file."""
    try:
        with closing(connect(path, "rwc")) as connection:
            begin_load(connection)
            yield connection
            connection.execute("commit")
        sync_file(path)
    except BaseException:
        path.unlink(missing_ok=True)
        raise
