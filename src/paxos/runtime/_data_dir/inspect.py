"""Read-only inspection of a log node's data directory."""

import os
from bisect import bisect_right
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from paxos import durable
from paxos._engine.cluster.rollback_detection import PeerDisks, StaleDataError
from paxos.codec._decision import MalformedError
from paxos.codec._log import CHOSEN, PROMISE, RECORD_HEADER_BYTES, decode_proposal, record_headers
from paxos.durable import write_ahead_log
from paxos.durable.errors import CorruptError, ForeignError
from paxos.durable.segment_files import Manifest, is_of_a_log
from paxos.durable.segments import place_of
from paxos.durable.store import STATE_FILE
from paxos.log.entries import Entry
from paxos.log.slots import LogState
from paxos.runtime._data_dir.running import unfinished_call
from paxos.state_machine._replica.tracing import RunningCall
from paxos.store._anchor import Anchor, decode_anchor
from paxos.store._recovery import Records, recovered

_KINDS = {PROMISE: "a promise, ballot", CHOSEN: "a mark, chosen below"}

LAST_ENTRIES: Final = 20
"""How many entries `paxos inspect` asks for."""


class LoggedEntry(NamedTuple):
    """A node's newest vote in a slot."""

    slot: int
    entry: Entry[bytes]
    is_chosen: bool


@dataclass(frozen=True, slots=True)
class LogInspection:
    """The result of `inspect_log`."""

    report: write_ahead_log.LogReport
    anchor: Anchor | None
    """The log's metadata, if it could be read."""

    state: LogState[bytes] | None
    """The state that the node would start with, or None if it cannot start."""

    problem: str | None
    """Why the node could not start, including the file and offset, or None."""

    records: int
    """How many records could be read, in `report.batches` writes."""

    last: str
    """The last record that could be read, and its position."""

    entries: tuple[LoggedEntry, ...] = ()
    """The last entries that could be read."""

    unfinished: RunningCall | None = None
    """The call in which the node died, or which it is running after a crash."""


class _KeptRecords(Records):
    """A `Records` that keeps in memory the batches that `recovered` may read again."""

    def __init__(self, data_dir: Path, last_entries: int) -> None:
        super().__init__(data_dir)
        self.starts: list[int] = []
        self.batches: list[bytes] = []
        self.records = 0
        self.last = "none"
        self._max_last_votes = last_entries
        self._last_votes: dict[int, bytes] = {}
        self._undecided: deque[tuple[int, int]] = deque()
        """The highest slot and the index of each kept batch that has no membership change."""

    def replay(self, position: int, batch: bytes) -> None:
        """Take the next batch, and count its records."""
        earlier_votes = len(self.slots)
        earlier_changes = len(self.changes)
        super().replay(position, batch)
        self.starts.append(position)
        self.batches.append(batch)
        if len(self.changes) == earlier_changes:
            highest_slot = max(self.slots[earlier_votes:], default=0)
            self._undecided.append((highest_slot, len(self.batches) - 1))
        while self._undecided and self._undecided[0][0] < self.marked_below:
            _, index = self._undecided.popleft()
            self.batches[index] = b""  # a log can be larger than the state
        for kind, number, start, length in record_headers(batch):
            if self._max_last_votes and kind not in _KINDS:
                self._last_votes[number] = batch[start : start + length]
            if len(self._last_votes) > self._max_last_votes:
                del self._last_votes[min(self._last_votes)]
            self.records += 1
            name, offset = place_of(position + start - RECORD_HEADER_BYTES)
            label = _KINDS.get(kind, "a vote in slot")
            self.last = f"{label} {number}, at byte {offset} of {name}"

    def last_entries(self, first_kept: int, chosen_below: int) -> tuple[LoggedEntry, ...]:
        """Decode the votes in the highest slots."""
        entries: list[LoggedEntry] = []
        for slot, vote in sorted(self._last_votes.items()):
            if slot >= first_kept:  # a peer's snapshot may have overruled an earlier vote
                with suppress(MalformedError):
                    entry = decode_proposal(vote).value
                    entries.append(LoggedEntry(slot, entry, is_chosen=slot < chosen_below))
        return tuple(entries)

    def read(self, position: int, length: int) -> bytes:
        """Return a part of a batch."""
        index = bisect_right(self.starts, position) - 1
        start = position - self.starts[index]
        return self.batches[index][start : start + length]


def inspect_log(
    data_dir: Path, *, last_entries: int = 0, disk: durable.Disk | None = None
) -> LogInspection | None:
    """Inspect a log node's data directory. Return None if it does not hold a log.

    If the node is running (`report.locked`), the directory may change during the inspection. Raises
    `StorageError` if the disk fails.
    """
    encoded_manifest = durable.inspect(data_dir, disk=disk).state
    if encoded_manifest is None or not is_of_a_log(encoded_manifest):
        return None
    replayed = _KeptRecords(data_dir, last_entries)
    anchor = None
    state = None
    problem = None
    report = write_ahead_log.inspect(data_dir, replay=replayed.replay, disk=disk)
    if report.answer not in {durable.Answer.SOUND, durable.Answer.FRESH}:
        problem = report.what  # a description of what is wrong
    try:
        manifest = Manifest.decode(data_dir, encoded_manifest)
        anchor = decode_anchor(data_dir, manifest.label)
        if problem is None:
            state = recovered(replayed, anchor, replayed.read).state
    except (CorruptError, ForeignError, MalformedError) as fault:
        problem = str(fault)
    owner = report.owner
    if problem is None and owner is not None:
        peer_disks = PeerDisks(report.note, (owner.node_id, owner.incarnation))
        if peer_disks.is_outdated:  # a peer has found that this directory was rolled back
            problem = f"its node {StaleDataError()}"
    first_kept = 0 if anchor is None else anchor.first_kept
    entries = replayed.last_entries(first_kept, 0 if state is None else state.chosen_below)
    unfinished = unfinished_call(data_dir, 0 if anchor is None else anchor.snapshot_below)
    return LogInspection(
        report, anchor, state, problem, replayed.records, replayed.last, entries, unfinished
    )


def holds_log(data_dir: Path) -> bool:
    """Return whether a directory's first start is over. This takes no lock, and never raises."""
    return os.path.exists(data_dir / STATE_FILE)  # noqa: PTH110 - `Path.exists` may raise
