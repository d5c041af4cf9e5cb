"""A node with shared objects, a command that computes for 2 ms, and optionally a slow disk.

Usage: python benchmarks/overload_node.py [--disk BYTES_PER_SECOND] --cluster FILE --node ID DIR
"""

import argparse
import asyncio
import logging
import time
from pathlib import Path

import uvloop

from paxos.durable.disk import Disk, PosixDisk, real_disk
from paxos.objects import with_objects
from paxos.runtime import read_cluster_file, serve_log
from paxos.state_machine import TypedStateMachine, command

COMPUTE_SECONDS = 0.002


class Computer(TypedStateMachine):
    """A state machine whose only command is expensive."""

    commands: int = 0

    @command
    def compute(self) -> None:
        """Use 2 ms of CPU time. The result does not depend on the clock."""
        end = time.thread_time() + COMPUTE_SECONDS
        while time.thread_time() < end:
            sum(range(1000))
        self.commands += 1


class SlowDisk(PosixDisk):
    """A disk with limited throughput. As with a page cache, the sync waits, not the write."""

    def __init__(self, bytes_per_second: float) -> None:
        super().__init__()
        self._rate = bytes_per_second
        self._unsynced: dict[int, int] = {}

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        written = super().write_at(file, offset, data)
        self._unsynced[file] = self._unsynced.get(file, 0) + written
        return written

    def sync(self, file: int) -> None:
        end = time.monotonic() + self._unsynced.pop(file, 0) / self._rate
        super().sync(file)
        time.sleep(max(0.0, end - time.monotonic()))


async def serve(cluster_file: Path, node: str, data_dir: Path, disk: Disk) -> None:
    """Run the node until it is killed."""
    cluster = read_cluster_file(cluster_file)
    machine = with_objects(Computer)
    async with serve_log(cluster, data_dir, machine, node_id=node, disk=disk):
        await asyncio.Event().wait()


def main() -> None:
    """Parse the arguments, which are those of `paxos node`, and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--disk", type=float)
    parser.add_argument("--cluster", type=Path, required=True)
    parser.add_argument("--node", required=True)
    parser.add_argument("data_dir", type=Path)
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    disk = real_disk() if options.disk is None else SlowDisk(options.disk)
    uvloop.run(serve(options.cluster, options.node, options.data_dir, disk))


if __name__ == "__main__":
    main()
