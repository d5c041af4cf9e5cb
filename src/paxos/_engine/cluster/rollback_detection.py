"""Detects nodes that run from a stale copy of their data directory. Does no I/O.

A *run* is one start of a node, identified by a random number. Each synced batch of a write-ahead
log was written by one run, and the *lineage* of a data directory says which run wrote which
batches. Two copies of a directory have different lineages once both have been written to, whatever
their lengths.

1. A node reports its lineage at the start of each connection, and again after syncs.
2. A peer records the batches of each run that reports to it. It does not record batches that the
   run merely inherited, because a copy may have written those anywhere.
3. A crash loses no synced batch. So a run that lacks recorded batches has lost promises or votes,
   and the peer refuses it. The record stays, so the original directory is still accepted.
4. A member's refusal is an *accusation*, unless there is evidence that the member is stale itself.
   An accused node saves that it is stale, and never votes or leads from that directory again.

`paxos.proof.verify.rollback` explores this protocol exhaustively.
"""

from contextlib import suppress
from typing import Final, TypeAlias

import msgspec

from paxos._engine.reports.advice import NEEDS_QUORUM
from paxos._history.peer_disks import in_current_form
from paxos._wire.peers import DiskPosition, DiskReport, Lineage
from paxos._wire.protocol import RefusalError, RefusalKind
from paxos.codec._decision import UNREADABLE, MalformedError, Wire
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError
from paxos.log.entries import MAX_MEMBERS
from paxos.messages import MAX_NUMBER, Number
from paxos.store._disk_tasks import SavePeerPositions

SAVE_INTERVAL = 10.0
"""The minimum number of seconds between saves of the records. Each save costs one sync."""

MAX_RUNS: Final = 64
"""The maximum number of runs in a lineage. It keeps a report small: heartbeats wait behind it."""

ANONYMOUS: Final = 0
"""The number of a run that could not save its lineage. Peers do not record its batches."""


class StaleDataError(FaultError):
    """This node's data directory is an old copy that lacks the node's latest promises."""

    def __init__(self) -> None:
        super().__init__(
            "runs from a stale data directory, so it neither votes nor leads, and its reads are "
            f"outdated. Replace it as if it had lost its disk. {NEEDS_QUORUM}"
        )


class _Known(DiskPosition, frozen=True):
    """The newest batches that are recorded for a peer."""

    least: Number = 0
    """Part of the stored format, but ignored, because a copy that never voted could raise it."""


GONE = _Known(0, MAX_NUMBER, MAX_NUMBER, MAX_NUMBER)
"""Marks a disk that is permanently refused, such as this node's own if it is stale."""

_Records: TypeAlias = dict[tuple[str, str], _Known]


class _Saved(Wire, frozen=True):
    """The contents of the file `peer-disks`."""

    records: _Records
    lineage: Lineage


_encode = msgspec.msgpack.Encoder().encode
_saved = msgpack_decoder(_Saved)


class PeerDisks:
    """One node's side of the protocol: its own lineage, and its records of peers."""

    def __init__(
        self, data: bytes = b"", own: tuple[str, str] = ("", ""), *, interval: float = SAVE_INTERVAL
    ) -> None:
        """Load saved peer positions. Unreadable data counts as empty.

        `own` has the ID and the incarnation of this node.
        """
        saved = _Saved(records={}, lineage=())
        with suppress(*UNREADABLE):
            saved = _saved.decode(in_current_form(data))
        self._known = saved.records
        self._lineage = saved.lineage
        self._own = own
        self._interval = interval
        self._position = DiskPosition(ANONYMOUS, began=0, synced=0)
        self.next_save = 0.0
        """When `due_save` returns a task again. Call it then, even if no other report arrives."""

        self.is_member = True
        """Whether this node is a member of the cluster. Update it before `receive`."""

        # `encode` saves an accusation as a record under this node's own key.
        self.is_outdated = self._known.pop(own, None) is not None
        """Whether this node was accused of running from a stale data directory."""

    def start(self, run: int, began: int) -> SavePeerPositions:
        """Start a run in a directory that holds `began` batches.

        Perform the returned task before the first report. If it fails, call `start_failed`.
        """
        self._position = DiskPosition(run, began, began)
        earlier = [span for span in self._lineage_at(began) if span.began < span.synced]
        self._lineage = (*earlier, self._position)[-MAX_RUNS:]
        return SavePeerPositions(self.encode())

    def start_failed(self) -> None:
        """Continue without a run number, because the lineage could not be saved.

        Otherwise the next run could attribute this run's batches to an earlier one.
        """
        self._lineage = (DiskPosition(ANONYMOUS, self._position.began, self._position.began),)

    def report(self, node_id: str, synced: int) -> DiskReport:
        """Describe this directory, with `synced` batches, to a peer."""
        recorded: dict[str, DiskPosition] = {}
        for (peer, incarnation), known in self._known.items():
            if peer == node_id:  # only the one that has reported last
                recorded = {incarnation: DiskPosition(known.run, known.began, known.synced)}
        return DiskReport(self._lineage_at(synced), recorded)

    def check(self, node_id: str, incarnation: str, report: DiskReport, synced: int = 0) -> None:
        """Record a peer's report, or raise `MalformedError` with the reason to refuse the peer.

        `synced` is the number of batches in this node's own directory.
        """
        # Remove and reinsert the record, so that the dict stays ordered by the latest report.
        record = self._known.pop((node_id, incarnation), None)
        if self._is_superseded(record, report.lineage):
            record = None
        is_stale = self._lacks(report.lineage, record)
        if not is_stale:
            record = self._advanced(report.lineage, record)
        if record is not None:
            self._known[node_id, incarnation] = record
        if len(self._known) > MAX_MEMBERS:
            del self._known[next(iter(self._known))]  # the one that has been silent for longest
        if not is_stale:
            return
        own_id, own_incarnation = self._own
        if self._may_accuse(report.recorded.get(own_incarnation), synced):
            raise RefusalError(
                f"the data directory of {node_id} is an older copy, and lacks what it promised "
                f"since. Replace this node as if it had lost its disk. {NEEDS_QUORUM}",
                RefusalKind.STALE_DIRECTORY,
            )
        raise MalformedError(
            f"the data directories of {node_id} and {own_id} have diverged. Stop the "
            "node that runs from a copy"
        )

    def refused(self, kind: RefusalKind) -> SavePeerPositions | None:
        """Handle a peer's refusal. If it says that this node is stale, return a task to save it."""
        if self.is_outdated or kind is not RefusalKind.STALE_DIRECTORY:
            return None
        self.is_outdated = True
        return SavePeerPositions(self.encode())

    def encode(self) -> bytes:
        """Encode the state that must survive a restart."""
        records = self._known | {self._own: GONE} if self.is_outdated else self._known
        return _encode(_Saved(records, self._lineage))

    def due_save(self, now: float) -> SavePeerPositions | None:
        """Return the task that saves the peer positions, or None before `next_save`."""
        if now < self.next_save:
            return None
        self.next_save = now + self._interval
        return SavePeerPositions(self.encode())

    def _lineage_at(self, synced: int) -> Lineage:
        """Return this directory's lineage, in which the current run ends at batch `synced`."""
        runs = [span for span in self._lineage if span.began <= synced]
        if runs:
            last = runs[-1]
            runs[-1] = DiskPosition(last.run, last.began, synced)
        return tuple(runs)

    def _lacks(self, lineage: Lineage, known: DiskPosition | None) -> bool:
        """Whether a lineage lacks the recorded batches, or attributes them to other runs."""
        if known is None or not lineage:
            return False
        if lineage[-1].synced < known.synced:
            return True
        for span in lineage:
            overlaps = max(span.began, known.began) < min(span.synced, known.synced)
            if overlaps and span.run != known.run:
                return True
        return False

    def _is_superseded(self, known: DiskPosition | None, lineage: Lineage) -> bool:
        """Whether a node that is not a member should drop its record for a longer lineage.

        It may have met a copy first, and would accuse the original once it has joined. The members
        soon stop a copy, so the directory that keeps growing is probably the original.
        """
        if self.is_member or known is None or not self._lacks(lineage, known):
            return False
        replacement = self._advanced(lineage, None)
        return replacement is not None and replacement.synced > known.synced

    def _advanced(self, lineage: Lineage, known: _Known | None) -> _Known | None:
        """Return the newest batches of a run that has reported to this node."""
        observed = self._observed_runs(lineage, known)
        for span in reversed(lineage):
            if span.run in observed and span.began < span.synced:
                return _Known(span.run, span.began, span.synced)
        return known

    def _observed_runs(self, lineage: Lineage, known: DiskPosition | None) -> set[int]:
        """Return the runs that are known to belong to this cluster."""
        runs = {lineage[-1].run}
        if known is not None:
            runs.add(known.run)
        return runs - {ANONYMOUS}

    def _may_accuse(self, recorded: DiskPosition | None, synced: int) -> bool:
        """Return whether this is a member, with all that the peer has recorded for it.

        A node that waits to join may have met a copy first, and would accuse the original.
        """
        if self.is_outdated or not self.is_member:
            return False
        return not self._lacks(self._lineage_at(synced), recorded)
