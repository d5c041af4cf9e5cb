"""What a killed node leaves on its disk about the effect of a call.

The log has the call. Its result is recorded just after the reply, and its effect on the state is
only in a later sample, snapshot or commit. If each node that had the effect is killed before then,
the disks are the same whatever the old code did. So no node can tell an edit that changes the call
from a harmless one, which it must not refuse. It can only report that it could not check it.

The same holds for a call that a node runs after another file has changed its replay. With the
right file again, a checksum of the sales from that time differs, whether or not that call has
changed too.

Nor can a node know that a file differs on its peers' hosts. If their snapshot replaces its state
before any comparison, it has no reason to keep a copy.

What a node has recorded follows from the times in the manual. Its files do not count, or a node
that records nothing would be excused.
"""

from contextlib import contextmanager
from itertools import pairwise
from unittest.mock import patch

from paxos._engine.divergence.observer import Observer
from paxos.state_machine._inspection.logged_calls import calls_in

RESULT_SECONDS = 0.3
"""A node has recorded a result this long after the call."""

COMMIT_SECONDS = 1.3
"""And it has committed its database."""

PAUSE_SECONDS = 3.0
"""It samples a small state in any pause of this length."""


def has_recorded_result(environment, number, now):
    ran_at = environment.times.get(number)
    return ran_at is None or now - ran_at >= RESULT_SECONDS


def has_recorded_price(plan, environment, number, now):
    """Whether a process that has a sale must have saved its effect, or a checksum of that."""
    ran_at = environment.times.get(number)
    if ran_at is None:  # it comes from a snapshot or a database
        return True
    if plan.state == "sqlite":
        return now - ran_at >= COMMIT_SECONDS
    times = [time for time in environment.writes if time >= ran_at]
    longest_pause = max(end - start for start, end in pairwise([*times, now]))
    return plan.size == "small" and longest_pause >= PAUSE_SECONDS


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
