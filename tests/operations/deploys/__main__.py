"""Runs a sweep. Its code is elsewhere, because a worker process cannot import this module."""

import sys

from operations.deploys.sweep import main

if __name__ == "__main__":
    sys.exit(main())
