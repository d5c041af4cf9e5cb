"""Frees the space of a large deleted file in steps, so that the disk can save votes in between.

Closing it would free all blocks at once. Where the file system discards them too, a few gigabytes
delay every read and sync of that disk by about an election timeout.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from typing import Final

from paxos._forks import close_descriptor, open_descriptor

STEP_BYTES: Final = 8 << 20


def reopened(handle: int) -> int | None:
    """Open a deleted file again for writing, or return None. Only Linux can do that."""
    with suppress(OSError):
        if sys.platform == "linux":
            return open_descriptor(f"/proc/self/fd/{handle}", os.O_RDWR)
    return None


def has_other_users(handle: int) -> bool | None:
    """Return whether any process has another handle of this file, or None if that is unknown."""
    if sys.platform != "linux":
        return None
    import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

    try:
        fcntl.fcntl(handle, fcntl.F_SETSIG, signal.SIGURG)  # SIGIO would kill the process
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)  # only the sole user gets one
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return True
    except OSError:
        return None
    return False


def free_in_steps(handle: int) -> None:
    """Shrink and close a deleted file that has no other user. Pause as long as each step took."""
    with suppress(OSError):  # closing it frees the rest
        for size in reversed(range(0, os.fstat(handle).st_size, STEP_BYTES)):
            started = time.monotonic()
            os.ftruncate(handle, size)
            os.fsync(handle)  # or a journal would collect the steps, and discard them together
            time.sleep(time.monotonic() - started)
    with suppress(OSError):
        close_descriptor(handle)
