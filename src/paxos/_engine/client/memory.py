"""What a client has seen chosen, so that it notices a cluster that has lost it. No I/O.

Nodes that all restart from old copies of their data directories agree with each other, and keep
their cluster ID. Only a client can tell. So it remembers the newest position that a node has
reported, and has each new node confirm that position before it sends any command or read.

A node that has not reached the position may only lag. It is asked again after a linearizable read,
which shows everything that was ever chosen.
"""

from typing import Final

from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import (
    AppliedBelow,
    AskAppliedBelow,
    Identified,
    Identify,
    LogCall,
    LogReply,
    Position,
    Recall,
    Recalled,
)
from paxos.state_machine._levels import LEVEL_2

START: Final = Position(0, b"")


class RollbackError(Exception):
    """The cluster lacks entries that this client has seen."""


class Memory:
    """The newest position that one client has seen. A `Caller` has each new node confirm it."""

    def __init__(self) -> None:
        self.position = START
        self._unconfirmed: Position | None = None
        """What the questions are about. Stale reads do not wait for them, and move `position`."""

    def saw(self, position: Position) -> None:
        """Record a position that a node has reported."""
        self.position = max(self.position, position)

    def first_question(self, last_node: NodeInfo) -> LogCall | None:
        """Return what a new node must answer before it gets other calls, or None."""
        if self.position == START:
            return None
        if self._unconfirmed is None:
            self._unconfirmed = self.position
        if last_node.active_level < LEVEL_2:  # this node may not know `Recall`
            return Identify(0, "")
        return Recall(0, self._unconfirmed.applied_below)

    def next_question(self, reply: LogReply) -> LogCall | None:
        """Like `first_question`, after the reply to the last one. Raises `RollbackError`."""
        seen = self._unconfirmed or START
        match reply:
            case Identified(_, node) if node.level >= LEVEL_2:
                return Recall(0, seen.applied_below)
            case Recalled(_, position) if position.applied_below < seen.applied_below:
                return AskAppliedBelow(0)
            case Recalled(_, position, digest):
                if digest and digest != seen.digest:
                    raise _rolled_back(f"has other entries below slot {seen.applied_below}")
                self.saw(position)
            case AppliedBelow(_, slot) if slot < seen.applied_below:
                raise _rolled_back(f"ends at slot {slot}, but had reached {seen.applied_below}")
            case AppliedBelow():
                return Recall(0, seen.applied_below)
            case _:  # the node is too old to tell, or it declines the other calls too
                pass
        self._unconfirmed = None
        return None


def _rolled_back(finding: str) -> RollbackError:
    return RollbackError(
        f"the cluster has lost writes that this client has seen: its log {finding}. Its nodes "
        "were started from old copies of their data directories. Stop all nodes, and use the "
        "original directories, or restore a backup. Then restart this client"
    )
