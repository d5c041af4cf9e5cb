"""Crash-safe storage for bytes, independent of Paxos."""

from paxos.durable.disk import Disk
from paxos.durable.errors import (
    BrokenError,
    CorruptError,
    DeniedError,
    DiskError,
    ForeignError,
    FullError,
    LockedError,
    LostError,
    ReadOnlyError,
    StorageError,
    UnsupportedError,
)
from paxos.durable.state_file import Owner
from paxos.durable.store import (
    STATE_FILE,
    UNFINISHED_FILE,
    Answer,
    Report,
    Store,
    StoreExistsError,
    init,
    inspect,
    open,
)

__all__ = [
    "STATE_FILE",
    "UNFINISHED_FILE",
    "Answer",
    "BrokenError",
    "CorruptError",
    "DeniedError",
    "Disk",
    "DiskError",
    "ForeignError",
    "FullError",
    "LockedError",
    "LostError",
    "Owner",
    "ReadOnlyError",
    "Report",
    "StorageError",
    "Store",
    "StoreExistsError",
    "UnsupportedError",
    "init",
    "inspect",
    "open",
]
