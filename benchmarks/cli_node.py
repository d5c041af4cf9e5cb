"""`paxos node`, with the arguments that the benchmarks pass to every kind of node.

Usage: python benchmarks/cli_node.py DATA_DIR CLUSTER_FILE
"""

import logging
import sys

from paxos.cli import main

if __name__ == "__main__":
    data_dir, cluster_file = sys.argv[1:]
    logging.disable(logging.INFO)
    sys.exit(main(["node", "--cluster", cluster_file, data_dir]))
