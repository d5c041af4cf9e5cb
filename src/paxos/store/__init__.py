"""A node's persistent state: votes and promises in a write-ahead log, plus snapshots."""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = [
    "paxos.durable.snapshot_files",
    "paxos.store._log_store",
    "paxos.store._recovery",
]

from paxos.durable.snapshot_files import SnapshotReader
from paxos.store._log_store import LogStore, SnapshotRefusedError, create_log_store
from paxos.store._recovery import open_log_store
from paxos.store._snapshot_info import SnapshotInfo

__all__ = [
    "LogStore",
    "SnapshotInfo",
    "SnapshotReader",
    "SnapshotRefusedError",
    "create_log_store",
    "open_log_store",
]
