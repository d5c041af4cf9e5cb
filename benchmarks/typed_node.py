"""A node that serves a `TypedStateMachine` with one dict, under the defaults of `serve_log`.

Usage: python benchmarks/typed_node.py --cluster FILE --node ID DIR
"""

import argparse
import asyncio

import uvloop

from paxos.runtime import read_cluster_file, serve_log
from paxos.state_machine import TypedStateMachine, command


class Rows(TypedStateMachine):
    """The counterpart of PySyncObj's `ReplDict`."""

    rows: dict[str, str]

    @command
    def put(self, key: str, value: str) -> None:
        """Store a value."""
        self.rows[key] = value


async def main() -> None:
    """Run the node until it is killed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cluster", required=True)
    parser.add_argument("--node", required=True)
    parser.add_argument("data_dir")
    options = parser.parse_args()
    cluster = read_cluster_file(options.cluster)
    async with serve_log(cluster, options.data_dir, Rows, node_id=options.node):
        await asyncio.Event().wait()


if __name__ == "__main__":
    uvloop.run(main())
