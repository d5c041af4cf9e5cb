"""A node's persistent state: votes and promises in a write-ahead log, plus snapshots."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.store._snapshot_info import SnapshotInfo

if TYPE_CHECKING:
    from paxos.durable.snapshot_files import SnapshotReader
    from paxos.store._log_store import LogStore, SnapshotRefusedError, create_log_store
    from paxos.store._recovery import open_log_store
else:  # clients do not need these
    __getattr__ = lazy_exports(__name__, "_log_store", "_recovery")

__all__ = [
    "LogStore",
    "SnapshotInfo",
    "SnapshotReader",
    "SnapshotRefusedError",
    "create_log_store",
    "open_log_store",
]
