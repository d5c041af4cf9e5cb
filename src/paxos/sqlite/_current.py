"""The database of the command or query that runs on this thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.sqlite._database import Database


class _Local(threading.local):
    database: Database | None = None


_local = _Local()


def current() -> Database | None:
    """Return the database of the innermost command or query on this thread, if there is one."""
    return _local.database


def run_as_current[R](database: Database, method: Callable[[], R]) -> R:
    """Run a command or query, during which `current` returns this database."""
    previous = _local.database
    _local.database = database
    try:
        return method()
    finally:
        _local.database = previous
