"""Crash recovery: rebuilds a `LogState` from the records in the write-ahead log.

A log contains the anchor (the initial members, or a snapshot), the newest promise, votes, and
marks. A mark records that all slots below it are chosen. So these slots are known to be chosen:

| the log has                                        | chosen slots                 |
|----------------------------------------------------|------------------------------|
| neither a mark nor a snapshot                      | none                         |
| a mark, and no snapshot or one that ends before it | all below the mark           |
| a snapshot, and no mark or one within it           | all that the snapshot covers |

For each of these slots from the anchor's `first_kept` on, the newest vote is the chosen one. If a
vote is missing, the log is corrupt. Votes below `first_kept` are ignored. Votes for later slots may
or may not be chosen.

The node's promise is the newest promise in the log, or the highest proposal ID among the votes if
that is higher, because a vote implies a promise. The membership is that of the anchor, with each
later chosen `Change` applied in order.
"""

from array import array
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from paxos.codec._decision import MalformedError
from paxos.codec._log import (
    CHOSEN,
    PROMISE,
    VOTE_OF_CHANGE,
    Encoder,
    decode_promised,
    decode_proposal,
    record_headers,
)
from paxos.durable import CorruptError, Disk, write_ahead_log
from paxos.durable.segments import place_of
from paxos.log.entries import Change, Configurations, Entry
from paxos.log.slots import StoredLogState
from paxos.messages import NO_PROPOSAL, NOTHING_ACCEPTED, NothingAccepted, Proposal
from paxos.store._anchor import Anchor, decode_anchor
from paxos.store._log_store import Found, LogStore, SlotIndex

MAX_SLOTS = 1 << 28
"""The maximum number of slots in a log. A longer log was never trimmed, or is corrupt."""


class Records:
    """Collects the records of a log, batch by batch. `recovered` interprets them."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.ballot = 0
        self.promised = NO_PROPOSAL
        self.marked_below = 0
        """The newest mark: all slots below it are chosen."""

        self.slots = array("Q")
        """The slot of each vote, in the order of writing. `positions` and `lengths` locate the
        votes."""

        self.positions = array("Q")
        self.lengths = array("I")
        self.changes: set[int] = set()
        """The indexes of the votes for membership changes."""

    def replay(self, position: int, batch: bytes) -> None:
        """Collect the records of the next batch. Raises `CorruptError` if they are malformed."""
        try:
            # `number` is a slot in a mark or a vote, and a ballot in a promise.
            for kind, number, start, length in record_headers(batch):
                if kind == CHOSEN:
                    self.marked_below = max(self.marked_below, number)
                elif kind == PROMISE:
                    promised = decode_promised(batch[start : start + length])
                    self.ballot = max(self.ballot, number)
                    self.promised = max(self.promised, promised)
                else:  # a vote
                    if kind == VOTE_OF_CHANGE:
                        self.changes.add(len(self.slots))
                    self.slots.append(number)
                    self.positions.append(position + start)
                    self.lengths.append(length)
        except MalformedError as error:
            raise self.corrupt(position, str(error)) from error

    def corrupt(self, position: int, what: str) -> CorruptError:
        """Return a `CorruptError` with the file and offset of this log position."""
        name, offset = place_of(position)
        return CorruptError(self.data_dir / name, offset, f"invalid record: {what}")


Read: TypeAlias = Callable[[int, int], bytes]
"""Reads from the log, given a position and a length."""


def recovered(records: Records, anchor: Anchor, read: Read) -> Found:
    """Interpret the records of a log with this anchor. Raises `CorruptError`."""
    index = _index_of(records, anchor.first_kept)
    chosen_below = max(records.marked_below, anchor.snapshot_below)
    missing_slot = index.hole(chosen_below)
    if missing_slot is not None:
        position = records.positions[-1] if records.positions else 0
        reason = f"all slots below {chosen_below} are chosen, but slot {missing_slot} has no entry"
        raise records.corrupt(position, reason)

    promised = records.promised
    votes: list[Proposal[Entry[bytes]] | NothingAccepted] = []
    for slot in range(chosen_below, index.end):
        vote = _vote(records, index, slot, read)
        votes.append(vote)
        if vote is not NOTHING_ACCEPTED:
            promised = max(promised, vote.id)  # accepting also promises

    state = StoredLogState(
        ballot=records.ballot,
        promised=promised,
        first=chosen_below,
        votes=tuple(votes),
        chosen_below=chosen_below,
        configurations=_configurations(records, index, anchor, chosen_below, read),
        window=anchor.window,
    )
    return Found(state, anchor, index)


def _index_of(records: Records, first_kept: int) -> SlotIndex:
    highest = max(records.slots, default=0)
    if highest - first_kept > MAX_SLOTS:
        position = records.positions[records.slots.index(highest)]
        raise records.corrupt(position, f"a vote has an impossibly high slot number, {highest}")
    index = SlotIndex(first_kept)
    for slot, position, length in zip(
        records.slots, records.positions, records.lengths, strict=True
    ):
        index.put(slot, position, length)
    return index


def _vote(
    records: Records, index: SlotIndex, slot: int, read: Read
) -> Proposal[Entry[bytes]] | NothingAccepted:
    position, length = index.place(slot)
    if not position:
        return NOTHING_ACCEPTED
    try:
        return decode_proposal(read(position, length))
    except MalformedError as error:
        raise records.corrupt(position, str(error)) from error


def _configurations(
    records: Records, index: SlotIndex, anchor: Anchor, chosen_below: int, read: Read
) -> Configurations:
    """Return the membership from `chosen_below` on: the anchor's, plus chosen changes."""
    configurations = anchor.configurations
    for slot in _slots_of_changes(records, index):
        if anchor.snapshot_below <= slot < chosen_below:
            vote = _vote(records, index, slot, read)
            if vote is NOTHING_ACCEPTED or not isinstance(vote.value, Change):
                position, _ = index.place(slot)
                raise records.corrupt(position, "a membership change is missing from its slot")
            configurations = configurations.having_chosen(slot, vote.value, anchor.window)
    return configurations.from_slot(chosen_below)


def _slots_of_changes(records: Records, index: SlotIndex) -> list[int]:
    """Return the sorted slots whose newest vote is for a membership change."""
    slots: set[int] = set()
    for vote_number in records.changes:
        slot = records.slots[vote_number]
        newest_position, _ = index.place(slot)
        if records.positions[vote_number] == newest_position:
            slots.add(slot)
    return sorted(slots)


def open_log_store(
    data_dir: str | Path,
    *,
    cluster: str | None = None,
    node_id: str | None = None,
    encoder: Encoder | None = None,
    disk: Disk | None = None,
) -> LogStore:
    """Open and lock a node's store, and recover its state.

    Args:
        data_dir: The node's data directory.
        cluster: If given, the store must belong to this cluster.
        node_id: If given, the store must belong to this node.
        encoder: Replaces the default record encoder. It is rarely needed.
        disk: The disk to use instead of the real one.

    Raises:
        CorruptError: The log is damaged, or contains records that no node could have written.
        StorageError: Any other error of `paxos.durable.open`.
    """
    path = Path(data_dir)
    records = Records(path)
    log = write_ahead_log.open(
        path, cluster=cluster, node_id=node_id, replay=records.replay, disk=disk
    )
    try:
        anchor = decode_anchor(path, log.label)
        found = recovered(records, anchor, log.read)
        return LogStore(log, found, Encoder() if encoder is None else encoder)
    except BaseException:
        log.close()
        raise
