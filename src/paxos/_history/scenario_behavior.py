"""What `behavior=N` selects in a log's scenario. Earlier rows need `scenario_stand_ins`.

A saved scenario names each message and timer, so it replays only on nodes that behave as they did
when it was recorded. If a change to the library alters a run, add a field to `Behavior` and a row
to `BEHAVIORS`. Never change a row that has been released.
"""

from typing import NamedTuple


class Behavior(NamedTuple):
    """Which features of a real server the nodes have. A stand-in replaces each missing one."""

    adaptive: bool = False
    """Timeouts and admission adapt to measured delays. The stand-in is `FixedService`."""

    handshakes: bool = False
    """Nodes learn and check incarnations in the handshake. The stand-in is `LenientGate`."""

    serial_changes: bool = False
    """A membership change waits for all earlier slots. The stand-in is `PipelinesChanges`."""

    fresh_pre_votes: bool = False
    """A pre-vote ignores replies to earlier heartbeats. The stand-in is `CountsStalePreVotes`."""

    objects: int = 5
    """The version of the shared objects, on which the size of a snapshot depends."""

    aligned_snapshots: bool = False
    """A snapshot starts exactly at its slot. Otherwise, it waits for the end of a batch."""

    headroom: bool = False
    """A node that measures a tight disk compacts its log. Otherwise, it lets the disk fill."""

    fills_gaps: bool = False
    """A leader fills gaps in its log without waiting for a write. The stand-in is `LeavesGaps`."""

    level: int = 1
    """The highest format level that the nodes support. The leader logs the switch to it."""


BEHAVIORS = {
    1: Behavior(),
    2: Behavior(
        adaptive=True,
        handshakes=True,
        serial_changes=True,
        fresh_pre_votes=True,
        objects=6,
        aligned_snapshots=True,
    ),
}
BEHAVIORS[3] = BEHAVIORS[2]._replace(objects=7, headroom=True, fills_gaps=True)
BEHAVIORS[4] = BEHAVIORS[3]._replace(objects=8)
BEHAVIORS[5] = BEHAVIORS[4]._replace(objects=9)
BEHAVIORS[6] = BEHAVIORS[5]._replace(objects=10, level=2)

CURRENT_BEHAVIOR = max(BEHAVIORS)
"""The row that has no stand-ins."""

MULTI_PAXOS_BEHAVIOR = 5
"""The default row of `cluster multi-paxos`. Saved scenarios omit it, so it must never change."""

OVERRIDES = ("adaptive", "handshakes", "serial_changes", "fresh_pre_votes")
"""The features that also have an option of their own, because saved scenarios use it."""
