"""Re-exports `StorageError` for packages that run a node but may not import the storage layer."""

from paxos.durable import StorageError

__all__ = ["StorageError"]
