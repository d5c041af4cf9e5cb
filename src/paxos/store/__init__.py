"""A node's persistent state: votes and promises in a write-ahead log, plus snapshots."""

from paxos.store.log_store import (
    MANIFEST_BYTES,
    IncomingSnapshot,
    LogStore,
    SnapshotRefusedError,
    create_log_store,
)
from paxos.store.recovery import open_log_store
from paxos.store.snapshot_info import SnapshotInfo

__all__ = [
    "MANIFEST_BYTES",
    "IncomingSnapshot",
    "LogStore",
    "SnapshotInfo",
    "SnapshotRefusedError",
    "create_log_store",
    "open_log_store",
]
