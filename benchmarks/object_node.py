"""A node with shared objects and a custom state machine.

Usage: python benchmarks/object_node.py DATA_DIR CLUSTER_FILE
"""

import asyncio
import signal
import sys
from pathlib import Path

from paxos.objects import join
from paxos.state_machine._classes.key_values import KeyValues


async def main(data_dir: Path, cluster_file: Path) -> None:
    """Run the node until SIGTERM."""
    ended = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
    async with join(cluster_file, data_dir.name, machine=KeyValues, data_dir=data_dir):
        await ended.wait()


if __name__ == "__main__":
    asyncio.run(main(*map(Path, sys.argv[1:])))
