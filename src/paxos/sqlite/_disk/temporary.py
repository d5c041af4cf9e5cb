"""Gives SQLite a place for its temporary files, which large statements and sorts need."""

import os
import sqlite3
from contextlib import closing, suppress
from pathlib import Path


def keep_temporary_files_in(directory: Path) -> None:
    """Choose this directory, unless the operator, the program or another node has chosen one.

    SQLite has one such setting for the whole process. It unlinks each file right after creating
    it, and falls back to its usual directories if this one disappears.
    """
    with closing(sqlite3.Connection(":memory:")) as connection:
        chosen = [path for (path,) in connection.execute("pragma temp_store_directory")]
        chosen.append(os.environ.get("SQLITE_TMPDIR", ""))
        if any(os.access(path, os.W_OK) for path in chosen):
            return
        escaped = str(directory.absolute()).replace("'", "''")
        with suppress(UnicodeEncodeError):  # SQL cannot express this path
            connection.execute(f"pragma temp_store_directory = '{escaped}'")
