"""A node of PySyncObj. If it becomes the leader, it writes, and prints its writes per second.

Usage: python benchmarks/pysyncobj_node.py MODE CALLERS SECONDS VALUE OWN_ADDRESS OTHER_ADDRESS ...

MODE is `batched` or `unbatched`.
Each write starts in the callback of the previous one, so no caller waits for a thread.
"""

import logging
import os
import random
import signal
import sys
import time

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict


def write_for(rows: ReplDict, callers: int, seconds: float, value: str) -> float:
    """Return the acknowledged writes per second of these callers."""
    outcomes: list[int] = []

    def write() -> None:
        rows.set(random.randbytes(16).hex(), value, callback=on_reply)

    def on_reply(_result: None, outcome: int) -> None:
        if time.monotonic() < deadline:
            outcomes.append(outcome)
            write()

    rows.set("first", value, sync=True)
    deadline = time.monotonic() + seconds
    for _ in range(callers):
        write()
    time.sleep(seconds)
    return outcomes.count(FAIL_REASON.SUCCESS) / seconds


def main() -> None:
    """Run the node until it is killed."""
    mode, callers, seconds, value, address, *others = sys.argv[1:]
    logging.disable()  # under load, its followers log many truncations, which would slow them
    # With the default periods of 50 and 100 ms, a write mostly waits for them.
    settings = SyncObjConf(
        journalFile=f"journal-{os.getpid()}",
        autoTickPeriod=0.001,
        appendEntriesPeriod=0.002,
        appendEntriesUseBatch=mode == "batched",
    )
    rows = ReplDict()
    node = SyncObj(address, others, settings, consumers=[rows])
    while not node._isLeader():
        time.sleep(0.05)
    rate = write_for(rows, int(callers), float(seconds), value)
    sys.stdout.write(f"{rate}\n")
    sys.stdout.flush()
    signal.pause()


if __name__ == "__main__":
    main()
