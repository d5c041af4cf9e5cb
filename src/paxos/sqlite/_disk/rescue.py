"""Saves a database whose files another program has deleted."""

import errno
import os
import sqlite3
import weakref
from contextlib import closing
from pathlib import Path

from paxos.sqlite._disk.files import connect, sync_file


class OpenFiles:
    """An idle connection, which can still read a database once its files have lost their names."""

    def __init__(self, database: Path) -> None:
        self._connection = connect(database, "ro")
        weakref.finalize(self, self._connection.close)  # a plain instance is never closed
        try:
            self._connection.execute("pragma user_version").fetchall()  # opens the WAL
            paths = [Path(f"{database}{suffix}") for suffix in ("", "-wal", "-shm")]
            self._opened = {path: path.stat() for path in paths}
        except BaseException:
            self.close()
            raise

    def missing(self) -> list[str]:
        """Return the paths that no longer lead to these files."""
        return [str(path) for path in self._opened if self._is_missing(path)]

    def _is_missing(self, path: Path) -> bool:
        try:  # any new connection replaces a deleted WAL with an empty one
            return not os.path.samestat(path.stat(), self._opened[path])
        except OSError as error:
            return error.errno == errno.ENOENT

    def copy_to(self, path: Path) -> None:
        """Write the last commit to a new file, and sync it. An error removes the file."""
        try:
            with closing(connect(path, "rwc")) as copy:
                copy.execute("pragma journal_mode = off")
                copy.execute("pragma fullfsync = on")
                self._connection.backup(copy)
            sync_file(path)
        except BaseException:
            path.unlink(missing_ok=True)
            raise

    def temporary_copy(self) -> sqlite3.Connection:
        """Copy the last commit to a temporary database, which vanishes when it is closed."""
        copy = sqlite3.Connection("", isolation_level=None, check_same_thread=False)
        try:
            self._connection.backup(copy)
        except BaseException:
            copy.close()
            raise
        return copy

    def close(self) -> None:
        """Close the connection. It is read-only, so this causes no checkpoint."""
        self._connection.close()
