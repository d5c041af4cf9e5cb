"""Crash-safe storage for bytes, independent of Paxos."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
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

if TYPE_CHECKING:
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
else:  # clients do not need these
    __getattr__ = lazy_exports(__name__, "store")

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
