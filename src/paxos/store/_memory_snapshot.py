"""A snapshot in memory, so that a node without its data directory can still be backed up."""

from paxos.log.entries import NO_CONFIGURATIONS
from paxos.store._snapshot_info import SnapshotInfo


class MemorySnapshot:
    """Acts as both an `IncomingSnapshot` and a `SnapshotReader`, but is never installed."""

    def __init__(self) -> None:
        self.info = SnapshotInfo(0, NO_CONFIGURATIONS, 0, b"")
        self._data = bytearray()

    @property
    def wanted(self) -> int:
        """The offset of the next chunk."""
        return len(self._data)

    def add(self, offset: int, data: bytes) -> int:
        """Append a chunk if `offset` is the expected one, and return the next expected offset."""
        if offset == self.wanted:
            self._data += data
        return self.wanted

    def give_up(self) -> None:
        """Discard the chunks."""
        self._data.clear()

    def read(self, offset: int, length: int) -> bytes:
        """Read a part of the stream. The result is shorter only at the end of the stream."""
        return bytes(self._data[offset : offset + length])

    def close(self) -> None:
        """Do nothing, since other readers may share this snapshot."""
