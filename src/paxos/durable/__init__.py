"""Crash-safe storage for bytes, independent of Paxos."""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = ["paxos.durable.store"]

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
from paxos.durable.store import Answer, Report, Store, init, inspect, open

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
