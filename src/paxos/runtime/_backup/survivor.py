"""Reads what can be verified in a data directory, which may be damaged. It never writes.

A voter must refuse such a directory, because it may have lost a promise. A backup needs no
promises, so this reader skips the damage, and keeps track of what that leaves in doubt.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos.codec._log import CHOSEN, PROMISE, decode_proposal, record_headers
from paxos.durable import segments, snapshot_files, state_file
from paxos.durable.disk import Directory, File
from paxos.durable.errors import CorruptError, DiskError, ForeignError, LostError
from paxos.durable.note_file import note_in
from paxos.durable.segment_files import Manifest
from paxos.durable.state_file import BLOCK_BYTES, MAX_SLOT_BYTES, SECTOR_BYTES, Owner
from paxos.durable.store import STATE_FILE
from paxos.errors import MisuseError
from paxos.log.entries import Entry
from paxos.messages import Proposal
from paxos.runtime._backup.format import BackupError
from paxos.state_machine._replica.snapshots import digest_of
from paxos.store._anchor import decode_anchor


@dataclass(frozen=True)
class StoredSnapshot:
    """The chunks of a snapshot file, which can be read more than once."""

    file: File
    size: int

    def __iter__(self) -> Iterator[bytes]:
        return snapshot_files.unchecked_blocks(partial(_read, self.file), self.size)


class Survivor:
    """The snapshot and the votes of one node."""

    def __init__(self, directory: Directory, path: Path) -> None:
        """Read a directory, which must stay open. It is at `path`, or is a copy of that.

        Raises `FaultError` if its manifest is lost.
        """
        self.path = path
        self.damage: list[str] = []
        """What could not be read."""

        self.chosen: set[int] = set()
        """The slots whose vote is known to be the chosen one."""

        self.end = 0
        """The node is known to have reached this slot, even if its entries are lost."""

        self.copy_database: Callable[[str], None] = lambda _path: None
        """Writes the database as it was before the log was read, if the caller has kept that."""

        self.directory = directory
        self._votes: dict[int, bytes] = {}
        self._unmarked: set[int] = set()
        """The slots with a vote since the last damage, for which no mark has followed yet."""

        self._next_serial: int | None = None
        state, is_newest = newest_state(directory)
        self._manifest = Manifest.decode(path, state)
        self.anchor = decode_anchor(path, self._manifest.label)
        self.owner = self._read_owner()
        self.snapshot = self._read_snapshot()
        self._read_segments()
        self._mark(self.anchor.snapshot_below)
        if not is_newest:
            self._distrust_manifest()
        if newest_state(directory) != (state, is_newest):
            raise BackupError(f"{path} changed while it was read: stop its node")
        disks = PeerDisks(note_in(directory), (self.owner.node_id, self.owner.incarnation))
        self.has_all_votes = not (self.damage or disks.is_outdated)

    @property
    def start(self) -> int:
        """The slot after the snapshot, or 0 without an intact one."""
        return 0 if self.snapshot is None else self.anchor.snapshot_below

    def vote(self, slot: int) -> Proposal[Entry[bytes]] | None:
        """Return the newest readable vote in a slot."""
        data = self._votes.get(slot)
        return None if data is None else decode_proposal(data)

    def require_machine(self, name: str) -> None:
        """Raise `MisuseError` if the directory belongs to another state machine."""
        stored = self.anchor.machine
        if stored not in {name, ""}:  # empty if the node has never run
            raise MisuseError(f"{self.path} holds the state of {stored}, not of {name}")

    def entries(self) -> Iterator[Entry[bytes]]:
        """Yield the entries of all readable votes."""
        for slot in sorted(self._votes):
            yield decode_proposal(self._votes[slot]).value

    def _report(self, name: str, what: str) -> None:
        self.damage.append(f"{self.path / name}: {what}")

    def _read_owner(self) -> Owner:
        header = _contents(self.directory, STATE_FILE, BLOCK_BYTES)
        with suppress(CorruptError, ForeignError):
            owner, _ = state_file.decode_header(self.path, header)
            return owner
        self._report(STATE_FILE, "the header is damaged")
        for number in range(self._manifest.first, self._manifest.last + 1):
            header = _contents(self.directory, segments.segment_name(number), SECTOR_BYTES)
            if state_file.is_good(header):
                return segments.owner_in(header)
        raise BackupError(f"every header that names the node of {self.path} is damaged")

    def _read_snapshot(self) -> StoredSnapshot | None:
        expected = self._manifest.snapshot
        if not expected.number:
            return None
        name = snapshot_files.snapshot_name(expected.number)
        with suppress(LostError, DiskError):
            snapshot = StoredSnapshot(self.directory.open(name), expected.size)
            if digest_of(snapshot).value() == expected.digest:
                return snapshot
        self._report(name, "the snapshot is damaged or missing")
        return None

    def _read_segments(self) -> None:
        """Read the listed segments, and the next one, which a lost manifest may have listed."""
        manifest = self._manifest
        lost_tail: tuple[str, int] | None = None
        for number in range(manifest.first, manifest.last + 2):
            name = segments.segment_name(number)
            image = _contents(self.directory, name, manifest.segment_bytes)
            salt = segments.salt_of(manifest.secret, number)
            free = segments.free_sector(manifest.secret, number)
            end, serial = self._read_batches(name, image, salt)
            if serial is not None:
                tail = segments.judge_tail(image, end, serial, salt, free)
                lost_tail = None if tail.row.sound else (name, end)
            elif number <= manifest.last:
                self._skip(name, "the segment is unreadable or missing")
        # In earlier segments, the next serial number shows whether the tail held a batch.
        if lost_tail is not None:
            name, end = lost_tail
            self._skip(name, f"the newest writes are damaged, from byte {end} on")

    def _read_batches(self, name: str, image: bytes, salt: int) -> tuple[int, int | None]:
        """Replay each intact batch. Return the offset and the serial after the last one."""
        end = SECTOR_BYTES
        next_serial = None
        for offset, serial, batch in segments.intact_batches(image, salt):
            if offset != end:
                self._skip(name, f"the writes from byte {end} to {offset} are damaged")
            elif self._next_serial not in (None, serial):
                self._skip(name, "the last writes before this segment are damaged")
            self._replay(batch)
            end = offset + segments.sectors_for(len(batch)) * SECTOR_BYTES
            next_serial = serial + 1
            self._next_serial = next_serial
        return end, next_serial

    def _replay(self, batch: bytes) -> None:
        for kind, slot, start, length in record_headers(batch):
            if kind == CHOSEN:
                self._mark(slot)
            elif kind != PROMISE and slot >= self.anchor.first_kept:
                self._votes[slot] = batch[start : start + length]
                self._unmarked.add(slot)
                self.end = max(self.end, slot + 1)

    def _mark(self, below: int) -> None:
        marked = {slot for slot in self._unmarked if slot < below}
        self.chosen |= marked
        self._unmarked -= marked
        self.end = max(self.end, below)

    def _skip(self, name: str, what: str) -> None:
        """Skip lost writes. They may have replaced any open vote, so no later mark confirms one."""
        self._report(name, what)
        self._unmarked.clear()

    def _distrust_manifest(self) -> None:
        self._report(STATE_FILE, "one copy of the manifest is damaged, perhaps the newer one")
        listed = snapshot_files.snapshot_name(self._manifest.snapshot.number)
        prefix, _, _ = listed.partition("-")
        if any(name.startswith(prefix) and name > listed for name in self.directory.names()):
            # If that snapshot came from a peer, later marks cover votes that were never chosen.
            self.chosen.clear()


def newest_state(directory: Directory) -> tuple[bytes, bool]:
    """Return the newest readable state of a store, and whether no later one can have existed."""
    with closing(directory.open(STATE_FILE)) as file:
        image = _read(file, 0, min(file.size, BLOCK_BYTES + 2 * MAX_SLOT_BYTES))
    try:
        _, slot_bytes = state_file.decode_header(file.path, image)
    except CorruptError, ForeignError:
        if state_file.is_good(image[:BLOCK_BYTES]):  # another format, and no damage
            raise
        slot_bytes = max(1, len(image) // BLOCK_BYTES // 2) * BLOCK_BYTES
    found = state_file.salvage(image[BLOCK_BYTES:], slot_bytes)
    if found is None:
        raise BackupError(
            f"both copies of the manifest in {file.path} are damaged, and nothing can be verified "
            "without it. Use another data directory, or an earlier backup"
        )
    return found


def _contents(directory: Directory, name: str, length: int) -> bytes:
    """Return the start of a file, or zeros if it is lost."""
    with suppress(LostError, DiskError), closing(directory.open(name)) as file:
        return _read(file, 0, length)
    return bytes(length)


def _read(file: File, offset: int, length: int) -> bytes:
    """Read with zeros, which no checksum accepts, in place of missing or unreadable sectors."""
    try:
        available = max(0, min(length, file.size - offset))
        return file.read_at(offset, available).ljust(length, b"\0")
    except DiskError:
        if length <= SECTOR_BYTES:
            return bytes(length)
    half = max(1, length // SECTOR_BYTES // 2) * SECTOR_BYTES
    return _read(file, offset, half) + _read(file, offset + half, length - half)
