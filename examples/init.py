"""Create a data directory for each new node, named after the node.

    python init.py 7001 7002 7003

Do this only once per node. A node that has lost its data directory has forgotten its promises, and
must not rejoin under its old name.
"""

import sys
from secrets import token_hex

from paxos import DurableState, PaxosError, codec, durable

names = sys.argv[1:] or sys.exit(__doc__)
for name in names:
    owner = durable.Owner("example", name, incarnation=token_hex(8))
    try:
        durable.init(name, owner, initial=codec.encode_state(DurableState()))
    except PaxosError as error:
        sys.exit(f"{error}")
