"""Positions of nodes' disks: they show when a node runs from an older copy of its folder.

A node reports how many batches its disk has synced: first on each connection, and again while it
runs. The others save the highest numbers. A crash loses no synced batch. So a run that began with
fewer batches than are known lacks promises and votes of its node, and is refused.

The run is refused, and not the disk: a copy that somebody starts elsewhere must not shut out the
original. But the refused run hears why. It saves that in its folder, and neither votes nor leads
from there again, even if nobody else knows better. One accuser is enough.

A copy of an idle node knows as much as the original. So a run replaces the known one only with its
first own batch. Then the other one lacks something, and is refused.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from paxos.codec.decision import MAX_NUMBER, UNREADABLE, MalformedError, Number, Wire, decoded
from paxos.codec.log import MAX_MEMBERS
from paxos.errors import FaultError
from paxos.store.jobs import KeepNote

NOTE_INTERVAL = 10.0
"""How many seconds pass until the positions are saved again, with one sync."""

ACCUSATION = "is an older copy, and lacks what it promised since"
"""By these words, a node knows why it is refused. All versions use them."""


class OlderCopyError(FaultError):
    """This node's folder is an older copy: its promises are gone."""

    def __init__(self) -> None:
        super().__init__(
            "runs from an older copy of its folder, so it neither votes nor leads, and its answers "
            "are outdated. Replace it as one that has lost its disk"
        )


class DiskPosition(Wire, frozen=True):
    """How many batches a node has synced."""

    run: Number
    """A random number for each start of the node."""

    began: Number
    """The number of batches when this run began."""

    synced: Number
    """The number of batches now."""


class _Known(DiskPosition, frozen=True):
    """The run that was the last to sync a batch of its own."""

    least: Number = 0
    """How many batches any other run must begin with."""


GONE = _Known(0, MAX_NUMBER, MAX_NUMBER, MAX_NUMBER)
"""Marks a disk that is refused for good: the node's own, or one that an earlier version refused."""

_encode = msgspec.msgpack.Encoder().encode
_positions = msgspec.msgpack.Decoder(DiskPosition)
_notes = msgspec.msgpack.Decoder(dict[tuple[str, str], _Known])


class PeerDisks:
    """The highest position of each node's disk, by node ID and incarnation."""

    def __init__(
        self, note: bytes = b"", own: tuple[str, str] = ("", ""), *, interval: float = NOTE_INTERVAL
    ) -> None:
        """Start with the positions in `note`, or with none if it cannot be read.

        `own` has the ID and the incarnation of this node.
        """
        self._interval = interval
        self._next_note = 0.0
        self._known = dict[tuple[str, str], _Known]()
        with suppress(*UNREADABLE):
            self._known = _notes.decode(note)
        self._own = own
        self.is_outdated = self._known.pop(own, None) is not None
        """Whether this node was told that its own folder is an older copy."""

    def note(self) -> bytes:
        """Encode all positions, to be saved."""
        return _encode(self._known | ({self._own: GONE} if self.is_outdated else {}))

    def due_note(self, now: float) -> KeepNote | None:
        """Return the job that saves all positions, or None if the last one is recent."""
        if now < self._next_note:
            return None
        self._next_note = now + self._interval
        return KeepNote(self.note())

    def check(self, node_id: str, incarnation: str, report: bytes) -> None:
        """Take a node's report. Raise `MalformedError` if its folder is an older copy."""
        position = decoded(_positions.decode, report)
        run, began, synced = position.run, position.began, position.synced
        known = self._known.pop((node_id, incarnation), None) or _Known(run, began, synced, synced)
        is_same_run = run == known.run  # a virtual machine can go back while it runs
        least = max(known.least, known.synced)
        is_older = synced < known.synced if is_same_run else began < least
        if not is_older:
            if is_same_run or synced > began:
                known = _Known(run, began, synced)
            known = replace(known, least=max(least, synced))
        self._known[node_id, incarnation] = known
        if len(self._known) > MAX_MEMBERS:
            del self._known[next(iter(self._known))]  # the one that has been silent for longest
        if is_older:
            raise MalformedError(
                f"the folder of {node_id} {ACCUSATION}. Replace this node as one that has lost its "
                "disk"
            )

    def refused(self, reason: str) -> KeepNote | None:
        """Hear why another node refuses this one.

        If it is for an older copy, return the job that saves this in the node's folder.
        """
        if self.is_outdated or ACCUSATION not in reason:
            return None
        self.is_outdated = True
        return KeepNote(self.note())


def encode_position(run: int, began: int, synced: int) -> bytes:
    """Encode a report on this node's own disk."""
    return _encode(DiskPosition(run, began, synced))
