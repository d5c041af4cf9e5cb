"""The disk side of a log's node: saves its states, and does its jobs between two saves."""

from __future__ import annotations

from dataclasses import dataclass

from paxos.durable.errors import FullError
from paxos.durable.snapshot_files import SnapshotReader
from paxos.errors import FaultError
from paxos.log.slots import LogState
from paxos.store.jobs import Chunks, Entries, Job, JobRefusedError, JobResult, SnapshotInfo
from paxos.store.log_store import IncomingSnapshot, LogStore, SnapshotRefusedError

KEPT_FOR_THE_SLOW = 1000
"""How many entries stay in the log although a snapshot holds them, for nodes that missed only a
few."""

PAGE_BYTES = 1 << 20
"""How many bytes of entries are sent at once to a node that has missed them."""

TIMEOUT = 30.0
"""How many seconds a snapshot is kept for a node that does not ask for its next piece."""

MAX_LENT = 64
"""How many snapshots are kept for other nodes at once. Each is an open file, and one new node may
ask under many names."""


@dataclass
class _Lent:
    """A snapshot that another node is fetching. It stays readable if a newer one replaces it."""

    info: SnapshotInfo
    reader: SnapshotReader
    wanted_at: float


class Archive:
    """The store of one node, with its snapshots: written, fetched and lent ones."""

    def __init__(
        self, store: LogStore, *, kept: int = KEPT_FOR_THE_SLOW, page_bytes: int = PAGE_BYTES
    ) -> None:
        """Take over an open store.

        `kept` entries, or fewer if they are large, stay in the log although a snapshot holds them.
        A page has `page_bytes`.
        """
        self.store = store
        self._kept = kept
        self._page_bytes = page_bytes
        self._lent: dict[str, _Lent] = {}
        self.writing: IncomingSnapshot | None = None
        """This node's own next snapshot."""

        self.fetching: IncomingSnapshot | None = None
        """Another node's snapshot."""

    def stored_chunks(self, chunk_bytes: int) -> Chunks | None:
        """Open the newest snapshot, if there is one. The caller closes it."""
        reader = self.store.open_snapshot()
        return None if reader is None else Chunks(reader, chunk_bytes)

    def perform(self, work: LogState[bytes] | Job) -> JobResult:
        """Save a state, or do a job.

        Raises `JobRefusedError` for a job that the node can do without, and otherwise errors that
        must stop the node.
        """
        if isinstance(work, LogState):
            self.store.save(work)
            return None
        try:
            return work(self)
        except (FullError, SnapshotRefusedError) as error:
            raise JobRefusedError(str(error)) from error

    def close(self, state: LogState[bytes] | None = None) -> None:
        """Close all lent snapshots, and then the store (see `LogStore.close`)."""
        try:
            for recipient in tuple(self._lent):
                self._take_back(recipient)
        finally:
            self.store.close(state)

    def finish(self, snapshot: IncomingSnapshot, state: LogState[bytes], now: float) -> None:
        """Save a state, install this node's own snapshot of it, and trim the log."""
        self.store.save(state)
        self.store.install(snapshot)
        self.writing = None
        self.trim(now)

    def entries_for(self, recipient: str, slot: int, now: float) -> Entries | SnapshotInfo:
        """Read entries, or lend the newest snapshot.

        A node that has fetched a snapshot needs many pages of entries after it. The snapshot counts
        as lent until the rest is in the tail that `trim` keeps anyway; otherwise these entries
        would be dropped before the node asks for them.
        """
        store = self.store
        if slot >= store.first_kept:
            if recipient in self._lent:
                end = store.chosen_below
                if end - slot <= store.tail(end, self._kept):
                    self._take_back(recipient)
            return Entries(slot, store.entries(slot, self._page_bytes), store.chosen_below)
        lent = self._lent.get(recipient)
        if lent is None or lent.info.chosen_below <= slot or _is_idle(lent, now):
            lent = self._lend(recipient, slot, now)
        return lent.info

    def read_snapshot(
        self, reader: str, below: int, offset: int, size: int, now: float
    ) -> tuple[SnapshotInfo, bytes] | None:
        """Read from the snapshot that is lent to this reader, and lend it the newest one before.

        Return None if that lacks slots below `below`.
        """
        lent = self._lent.get(reader)
        if lent is None or lent.info.chosen_below < below:
            newest = self.store.snapshot
            if newest is None or newest.chosen_below < below:
                return None
            lent = self._lend(reader, below, now)
        lent.wanted_at = now
        return lent.info, lent.reader.read(offset, size)

    def lent_to(self, recipient: str, chosen_below: int, now: float) -> SnapshotReader | None:
        """Return the snapshot that this node is fetching, if it is still lent."""
        lent = self._lent.get(recipient)
        if lent is None or lent.info.chosen_below != chosen_below:
            return None  # a newer one is offered when the node asks for entries again
        lent.wanted_at = now
        return lent.reader

    def _lend(self, recipient: str, slot: int, now: float) -> _Lent:
        self._take_back(recipient)
        if len(self._lent) >= MAX_LENT:
            self._take_back(min(self._lent, key=lambda name: self._lent[name].wanted_at))
        info, reader = self.store.snapshot, self.store.open_snapshot()
        if info is None or reader is None:
            raise FaultError(f"slot {slot} is neither in the log nor in a snapshot")
        lent = self._lent[recipient] = _Lent(info, reader, now)
        return lent

    def trim(self, now: float) -> None:
        """Drop entries that the snapshot holds, except a tail and those that nodes need soon."""
        for recipient, lent in tuple(self._lent.items()):
            if _is_idle(lent, now):
                self._take_back(recipient)
        snapshot = self.store.snapshot
        newest = 0 if snapshot is None else snapshot.chosen_below
        lent_below = [newest - each.info.chosen_below for each in self._lent.values()]
        self.store.trim(max(self.store.tail(newest, self._kept), *lent_below, 0))

    def _take_back(self, recipient: str) -> None:
        lent = self._lent.pop(recipient, None)
        if lent is not None:
            lent.reader.close()


def _is_idle(lent: _Lent, now: float) -> bool:
    return now > lent.wanted_at + TIMEOUT
