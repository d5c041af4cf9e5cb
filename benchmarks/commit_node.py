"""A node whose state machine keeps values in a dict, like the baseline in `bare.py`.

Usage: python benchmarks/commit_node.py DATA_DIR CLUSTER_FILE

It syncs on the event loop, like `paxos node`.
"""

import asyncio
import cProfile
import os
import signal
import sys
from collections.abc import Iterable
from itertools import islice
from pathlib import Path

import uvloop
from bare import KEY_BYTES

from paxos.runtime import read_cluster_file, serve_log
from paxos.runtime._driver.disk_thread import InlineDisk
from paxos.state_machine import StateMachine

ITEMS_A_CHUNK = 1000


class Values(StateMachine):
    """Maps 16-byte keys to their latest values."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def apply(self, command: bytes) -> bytes:
        self.values[command[:KEY_BYTES]] = command[KEY_BYTES:]
        return b""

    def query(self, query: bytes) -> bytes:
        return self.values[query]

    def snapshot(self) -> Iterable[bytes]:
        items = iter(self.values.items())
        while chunk := list(islice(items, ITEMS_A_CHUNK)):
            yield b"".join(
                part for key, value in chunk for part in (key, len(value).to_bytes(4), value)
            )

    def restore(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            at = 0
            while at < len(chunk):
                key, size = chunk[at : at + KEY_BYTES], chunk[at + KEY_BYTES : at + KEY_BYTES + 4]
                at += KEY_BYTES + 4 + int.from_bytes(size)
                self.values[key] = chunk[at - int.from_bytes(size) : at]


async def main(data_dir: Path, cluster_file: Path) -> None:
    """Run the node until SIGTERM."""
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with serve_log(read_cluster_file(cluster_file), data_dir, Values, worker=InlineDisk):
        await stop.wait()


if __name__ == "__main__":
    data_dir, cluster_file = sys.argv[1:]
    running = main(Path(data_dir), Path(cluster_file))
    if "PROFILE" in os.environ:  # write one pstats file per node
        cProfile.run("uvloop.run(running)", f"{os.environ['PROFILE']}-{Path(data_dir).name}")
    else:
        uvloop.run(running)
