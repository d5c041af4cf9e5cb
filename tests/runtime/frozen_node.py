"""Runs `paxos` with syncs that hang while the file DATA_DIR.frozen exists.

The disk always counts as fast, however busy the host is. DATA_DIR is the last argument.
"""

import sys
import threading
import time
from pathlib import Path

from paxos.cli import main
from paxos.durable.disk import PosixDisk
from paxos.runtime._driver import disk_thread, watchdog

FROZEN, real_sync = Path(f"{sys.argv[-1]}.frozen"), PosixDisk.sync


def sync(*arguments):
    """Hang only on the event loop, which is the case under test."""
    is_on_loop = threading.current_thread() is threading.main_thread()
    while is_on_loop and FROZEN.exists():
        time.sleep(0.01)
    return real_sync(*arguments)


if __name__ == "__main__":
    PosixDisk.sync = sync
    disk_thread.QUICK, disk_thread.SLOW, disk_thread.SAMPLE = 0.5, 0.5, 5
    watchdog.CHECK_INTERVAL = 0.5
    sys.exit(main())
