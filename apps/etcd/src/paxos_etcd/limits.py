"""The limits of a node."""

from dataclasses import dataclass

OFF_AT_ZERO = frozenset({"keep_revisions", "max_streams", "max_watchers"})
"""The limits for which 0 turns the feature off. For any other, 0 selects the default."""


@dataclass(frozen=True)
class Limits:
    """What a node allows."""

    quota_bytes: int = 256 << 20
    keep_revisions: int = 10_000
    max_request_bytes: int = 1536 << 10
    max_connections: int = 1000
    max_streams: int = 1000
    max_watchers: int = 10_000
    max_txn_ops: int = 128
    """Along one path of nested transactions, as in etcd."""

    keep_seconds: float = 0
    """If not 0, older revisions are compacted."""

    @property
    def compacts(self) -> bool:
        """Whether the leader compacts the history, instead of leaving that to clients."""
        return bool(self.keep_revisions or self.keep_seconds)
