"""The metadata of a snapshot, and how much log is worth keeping after it."""

from paxos.immutable import Immutable
from paxos.log.entries import Configurations

MIN_LOG_BYTES = 16 << 20
"""The minimum of `max_log_bytes`, even if the state is tiny."""


class SnapshotInfo(Immutable):
    """A snapshot's metadata."""

    chosen_below: int
    """The snapshot contains the effects of all slots below this one."""

    configurations: Configurations
    """The membership from slot `chosen_below` on."""

    size: int
    """The length of its stream in bytes."""

    digest: bytes
    """The BLAKE2b digest of the stream, 32 bytes."""

    description: bytes = b""
    """Additional data from the code that took the snapshot."""


def max_log_bytes(snapshot: SnapshotInfo | None) -> int:
    """Return how many bytes of log to keep. Beyond that, sending the snapshot is cheaper."""
    return max(MIN_LOG_BYTES, 0 if snapshot is None else snapshot.size)
