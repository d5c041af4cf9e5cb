"""Asks a storage to keep its present database when a copy replaces it, instead of deleting it."""

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.runtime._data_dir.small_files import read_small_file, write_small_file
from paxos.state_machine._database.storage import STORAGE_DIR

EARLIER_DATABASE: Final = "earlier-database.sqlite"
"""The kept database, in the data directory."""

KEEP_FILE: Final = "keep"
"""The request, beside the storage's files. It lists their names, one on each line."""

VERSION: Final = 1

_NAME: Final = re.compile(r"state-(\d+)\.sqlite")


def request_keeping(data_dir: Path) -> None:
    """Make the request if there is a database. Raises `OSError` or `StorageError`."""
    directory = data_dir / STORAGE_DIR
    names = sorted(_sizes_in(directory))
    if names:
        write_small_file(None, directory / KEEP_FILE, VERSION, "\n".join(names).encode())


def replaced_database(data_dir: Path) -> Path | None:
    """Return the database to keep, if a later one has replaced it. It may already be moved."""
    directory = data_dir / STORAGE_DIR
    if not (directory / KEEP_FILE).exists():
        return None
    requested = max(map(number_of, files_to_keep(directory)), default=0)
    current = highest_number(directory)
    return directory / f"state-{requested}.sqlite" if requested < current else None


def highest_number(directory: Path) -> int:
    """Return the number of the newest database in the directory, or 1 if it has none."""
    return max((number_of(path.name) for path in directory.glob("state-*.sqlite")), default=1)


def number_of(name: str) -> int:
    """Return the number of a database, or of its WAL."""
    found = _NAME.match(name)
    return int(found[1]) if found else 0


def _sizes_in(directory: Path) -> dict[str, int]:
    sizes: dict[str, int] = {}
    for path in directory.glob("state-*"):
        with suppress(FileNotFoundError):  # a sync has just removed a superseded database
            sizes[path.name] = path.stat().st_size
    return sizes


def files_to_keep(directory: Path) -> list[str]:
    """Return the files that a storage's directory had at the time of the request, if any."""
    return read_small_file(None, directory / KEEP_FILE, VERSION).decode().splitlines()
