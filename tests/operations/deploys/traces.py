"""What a killed node leaves on its disk about the effect of a call.

The log has the call, and the record of results has its answer. The effect on the state is only in a
later sample, snapshot or commit. If each node that had it is killed before any of those, the disks
are the same whatever that effect was. So no node can tell an edit that changes only the state from
a harmless one, which it must not refuse. It can only report that it could not check the replay.
"""

import sqlite3
from contextlib import closing

from paxos.engine._divergence.record import RecordOwner, decode_record
from paxos.sqlite._files import current_in


def sampled_below_on(node):
    """Return how many slots the newest snapshot or recorded sample covers."""
    server = node.server
    owner = RecordOwner(server.identity.incarnation, server._store.machine)
    file = node.path / "results"
    page = decode_record(file.read_bytes() if file.exists() else b"", owner).page
    samples = [it.applied_below for it in (page.state, page.stop_state) if it and it.checksums]
    return max([server.status().snapshot_below, *samples])


def committed_sales_on(node):
    database = current_in(node.path / "database")
    if not database.exists():
        return set()
    with closing(sqlite3.connect(f"{database.as_uri()}?mode=ro", uri=True)) as connection:
        return {number for (number,) in connection.execute("select number from sold")}
