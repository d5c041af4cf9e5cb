"""Crash-safe storage for bytes, independent of Paxos."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.durable.disk import Disk
from paxos.durable.errors import (
    BrokenError,
    CorruptError,
    FullError,
    LockedError,
    LostError,
    StorageError,
)
from paxos.durable.state_file import Owner

if TYPE_CHECKING:
    from paxos.durable.store import Answer, Report, Store, init, inspect, open
else:  # clients do not need these
    __getattr__ = lazy_exports(__name__, "store")

__all__ = [
    "Answer",
    "BrokenError",
    "CorruptError",
    "Disk",
    "FullError",
    "LockedError",
    "LostError",
    "Owner",
    "Report",
    "StorageError",
    "Store",
    "init",
    "inspect",
    "open",
]
