"""The real disk on macOS, where fsync does not reach stable storage.

After Apple's fsync(2), data may still be in the drive's cache, so this module uses F_FULLFSYNC. On
a volume that does not support it, the store fails: falling back to fsync would not be durable.
"""

import fcntl

from paxos._legacy.names import compatible
from paxos.durable.disk import PosixDisk

F_FULLFSYNC = 51
"""From <sys/fcntl.h>. Python's own constant exists only on macOS, where type checks do not run."""


@compatible
class MacDisk(PosixDisk):
    """A disk whose syncs also flush the drive's cache."""

    def sync_dir(self, directory: int) -> None:
        """Sync with F_FULLFSYNC, which also works on directories."""
        fcntl.fcntl(directory, F_FULLFSYNC)

    def sync(self, file: int) -> None:
        """Sync with F_FULLFSYNC."""
        fcntl.fcntl(file, F_FULLFSYNC)
