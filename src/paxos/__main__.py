"""Runs the `paxos` command as `python -m paxos`."""

import sys

from paxos.cli import main

if __name__ == "__main__":
    sys.exit(main())
