"""What a killed node leaves on its disk about the effect of a call.

The log has the call. Its result is recorded just after the reply, and its effect on the state is
only in a later sample, snapshot or commit. If each node that had the effect is killed before then,
the disks are the same whatever the old code did. So no node can tell an edit that changes the call
from a harmless one, which it must not refuse. It can only report that it could not check it.
"""

import sqlite3
from contextlib import closing, contextmanager
from unittest.mock import patch

from paxos.engine._divergence.observer import Observer
from paxos.engine._divergence.record import RecordOwner, decode_record
from paxos.sqlite._files import current_in
from paxos.state_machine._logged_calls import calls_in


def covered_on(node):
    """Return how many slots the recorded results cover, and how many the recorded states do."""
    server = node.server
    owner = RecordOwner(server.identity.incarnation, server._store.machine)
    file = node.path / "results"
    page = decode_record(file.read_bytes() if file.exists() else b"", owner).page
    samples = [it.applied_below for it in (page.state, page.stop_state) if it and it.checksums]
    sampled_below = max([server.status().snapshot_below, *samples])
    return max(sampled_below, max(page.results, default=-1) + 1), sampled_below


@contextmanager
def recording_slots():
    """Yield a dict that gets the first slot of each call, by its payload."""
    slots = {}
    on_entry = Observer.on_entry

    def record(observer, slot, entry, outcomes):
        for payload in calls_in(entry).values():
            slots.setdefault(payload, slot)
        on_entry(observer, slot, entry, outcomes)

    with patch.object(Observer, "on_entry", record):
        yield slots


def committed_sales_on(node):
    database = current_in(node.path / "database")
    if not database.exists():
        return set()
    with closing(sqlite3.connect(f"{database.as_uri()}?mode=ro", uri=True)) as connection:
        return {number for (number,) in connection.execute("select number from sold")}
