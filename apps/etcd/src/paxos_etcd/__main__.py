"""`python -m paxos_etcd`."""

import sys

from paxos_etcd.cli import main

sys.exit(main())
