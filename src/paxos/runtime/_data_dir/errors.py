"""The error of a node's data directory, for packages that run a node but use no store."""

from paxos.durable import StorageError

__all__ = ["StorageError"]
