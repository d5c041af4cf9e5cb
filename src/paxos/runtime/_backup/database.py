"""Holds the database of a data directory at one commit, while its node keeps writing."""

from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
lazy import sqlite3

from paxos.runtime._backup.format import BackupError
from paxos.state_machine._database.storage import STORAGE_DIR


def database_in(data_dir: Path) -> Path | None:
    """Return the current database, which has the highest number."""
    paths = (data_dir / STORAGE_DIR).glob("state-*.sqlite")
    return max(paths, key=lambda path: (len(path.name), path.name), default=None)


@contextmanager
def pinned(database: Path) -> Generator[Callable[[str], None]]:
    """Yield a function that writes the commit that is now the latest to a new file."""

    def copy_to(path: str) -> None:
        try:
            with closing(sqlite3.Connection(path)) as target:
                source.backup(target)
        except sqlite3.Error as error:
            raise BackupError(f"cannot copy {database} to TMPDIR: {error}") from error

    try:
        source = sqlite3.Connection(f"{database.absolute().as_uri()}?mode=ro", uri=True)
    except sqlite3.Error as error:
        raise BackupError(f"cannot open {database}: {error}") from error
    with closing(source):
        with suppress(sqlite3.Error):  # damage matters only to a copy, which reports it
            source.execute("begin")
            source.execute("pragma schema_version").fetchall()
        yield copy_to
