"""Crash-safe storage for one small state.

A store is a directory with one file, `state`. `paxos.durable.state_file` defines the format, the
fault model and recovery, and `paxos.durable.disk` does the I/O. This module defines the order of
writes:

- Only `init` creates a store, and it does so atomically.
- `open` never creates one. It distinguishes fresh, sound, corrupt, lost and foreign directories,
  and ends with a write (see `_settle`).
- `save` writes the slot that does not hold the newest state, and returns when that is on stable
  storage. A failure is permanent, because it is unknown what reached the disk. A successful retry
  of the sync would prove nothing: the kernel may have dropped the data after the first one.
- A store keeps an earlier format until its first `save`, or until `upgrade_format`.
"""

from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Self

from paxos.durable._restoration import missing_names, restore
from paxos.durable.disk import Directory, Disk, File, Guard, real_disk
from paxos.durable.errors import (
    CorruptError,
    ForeignError,
    LockedError,
    LostError,
)
from paxos.durable.state_file import (
    BLOCK_BYTES,
    FORMAT_VERSION,
    MAX_SERIAL_FOUND,
    MAX_SLOT_BYTES,
    SECTOR_BYTES,
    Owner,
    Recovery,
    SlotReading,
    capacity,
    decode_header,
    decode_slot,
    encode_header,
    encode_slot,
    read_slot,
    recover,
    version_of,
)
from paxos.errors import MisuseError

STATE_FILE = "state"
UNFINISHED_FILE = "state.new"
"""The temporary file that `init` writes and then renames. `open` ignores a leftover one, and `init`
overwrites it.
"""


class StoreExistsError(MisuseError):
    """`init` found an existing store, and did not change it."""


class Answer(Enum):
    """What `inspect` found in a directory."""

    FRESH = "fresh"  # a store that was never saved to
    SOUND = "sound"  # a store with its newest acknowledged state
    CORRUPT = "corrupt"  # a store whose newest acknowledged state may be lost
    LOST = "lost"  # no store
    FOREIGN = "foreign"  # something else


@dataclass(frozen=True, slots=True)
class Report:
    """The contents of a directory, before any repair."""

    answer: Answer
    what: str
    """A one-sentence explanation of `answer`."""

    locked: bool = False
    """Whether another process has the store open. Its writes can look like corruption."""

    owner: Owner | None = None
    state: bytes | None = None
    """The state, if the store is fresh or sound."""

    torn: bool = False
    """Whether the last write was torn. It was never acknowledged, and is rolled back."""

    bad: tuple[int, ...] = ()
    """The offsets of the bad sectors in the file, in bytes."""


@dataclass(frozen=True, slots=True)
class StoreContent:
    """The contents of a state file with a valid header."""

    path: Path
    owner: Owner
    slots: tuple[bytes, bytes]
    readings: tuple[SlotReading, SlotReading]
    recovery: Recovery

    @property
    def slot_bytes(self) -> int:
        """The size of a slot."""
        return len(self.slots[0])

    @property
    def bad(self) -> tuple[int, ...]:
        """The offsets of the bad sectors in the file."""
        return self.readings[0].bad + self.readings[1].bad

    def newest(self) -> int:
        """Return the slot with the newest acknowledged state.

        Raises `CorruptError` if it may be lost.
        """
        row = self.recovery.row
        newest = self.recovery.newest
        if newest is None or not row.sound:
            raise CorruptError(self.path, min(self.bad, default=BLOCK_BYTES), row.what)
        serials = self.readings[0].serials | self.readings[1].serials
        if max(serials) > MAX_SERIAL_FOUND:
            raise CorruptError(self.path, BLOCK_BYTES, "the serial number is impossibly high")
        return newest

    @property
    def state(self) -> bytes:
        """The newest acknowledged state."""
        state, _ = decode_slot(self.slots[self.newest()])
        return state

    @property
    def has_earlier_format(self) -> bool:
        """Whether a whole slot has an earlier format.

        The header is no evidence: after a failed sync, its new version may be only in the cache.
        """
        return any(
            reading.is_whole and version_of(image) < FORMAT_VERSION
            for image, reading in zip(self.slots, self.readings, strict=True)
        )

    def report(self, *, locked: bool) -> Report:
        """Return a report of the contents."""
        try:
            state, saved = decode_slot(self.slots[self.newest()])
        except CorruptError as error:
            return Report(Answer.CORRUPT, str(error), locked, self.owner, bad=self.bad)
        return Report(
            Answer.SOUND if saved else Answer.FRESH,
            self.recovery.row.what,
            locked,
            self.owner,
            state,
            self.recovery.torn,
            self.bad,
        )


def _read(file: File) -> StoreContent:
    """Read a state file. Raises `ForeignError` or `CorruptError` if its header is not valid."""
    data = file.read(BLOCK_BYTES + 2 * MAX_SLOT_BYTES + 1)
    owner, slot_bytes = decode_header(file.path, data)
    middle = BLOCK_BYTES + slot_bytes
    end = middle + slot_bytes
    if len(data) != end:
        raise CorruptError(file.path, min(len(data), end), f"the file should end at byte {end}")
    slots = (data[BLOCK_BYTES:middle], data[middle:])
    readings = (read_slot(slots[0], 0), read_slot(slots[1], 1))
    return StoreContent(file.path, owner, slots, readings, recover(*readings))


def _write_slot(file: File, slot: int, image: bytes) -> None:
    file.write(BLOCK_BYTES + slot * len(image), image)
    file.sync()


def _settle(file: File, content: StoreContent) -> tuple[int, int]:
    """Rewrite the recovered state, and return the newest slot and its serial.

    The bytes that were read may have come from the page cache, so the newest slot is written again.
    It gets the same bytes and serial, so each sector is valid whether or not the write reaches it.
    (If the other slot is complete, it was synced before the newest write started.)

    If the other slot is incomplete, it gets the same state under a serial above all others in the
    file. Its bad sectors are written and synced first. Otherwise a power cut could leave them next
    to good sectors of the new serial, which looks like a corrupted acknowledged write.
    """
    newest = content.newest()
    image = content.slots[newest]
    _write_slot(file, newest, image)

    other = 1 - newest
    other_reading = content.readings[other]
    serial = max(content.readings[newest].serials | other_reading.serials)
    if other_reading.is_whole:
        return newest, serial

    state, saved = decode_slot(image)
    version = version_of(image)
    repaired = encode_slot(other, len(image), serial + 1, state, saved=saved, version=version)
    slot_offset = BLOCK_BYTES + other * len(image)
    for offset in other_reading.bad:
        start = offset - slot_offset
        file.write(offset, repaired[start : start + SECTOR_BYTES])
    if other_reading.bad:
        file.sync()
    _write_slot(file, other, repaired)
    return other, serial + 1


class Store:
    """An open store, returned by `open`. Use it as a context manager to close it.

    It is not thread-safe: during a save, all other calls raise `MisuseError`.
    """

    def __init__(
        self, directory: Directory, file: File, content: StoreContent, newest: tuple[int, int]
    ) -> None:
        self.owner = content.owner
        """The owner of the store."""

        self.report = content.report(locked=False)
        """What `open` found, before any repair."""

        self.capacity = capacity(content.slot_bytes)
        """The maximum size of a state in bytes."""

        self._directory = directory
        self._file = file
        self._slot_bytes = content.slot_bytes
        self._slot, self._serial = newest
        self._state = content.state
        self._has_earlier_format = content.has_earlier_format
        self._guard = Guard("store", file.path)

    @property
    def state(self) -> bytes:
        """The newest state on stable storage. Raises `BrokenError` after a failed save."""
        self._guard.require_usable()
        return self._state

    def save(self, state: bytes) -> None:
        """Save a state, and block until it is on stable storage.

        Raises:
            MisuseError: The state is larger than `capacity`. The store is unchanged and usable.
            StorageError: The disk failed. The state may or may not be saved, and all further calls
                raise `BrokenError`.
        """
        self.upgrade_format()
        with self._guard.turn():
            slot = 1 - self._slot  # the one that does not hold the newest state
            serial = self._serial + 1
            image = encode_slot(slot, self._slot_bytes, serial, state, saved=True)
            with self._guard.final:  # any failure in this block is permanent
                _write_slot(self._file, slot, image)
                self._slot = slot
                self._serial = serial
                self._state = state

    def upgrade_format(self) -> None:
        """Give the store the current format, which releases that lack it refuse to open.

        `save` does this too. A crash leaves the same state in either format, and no space is
        needed. Raises `StorageError`, as `save` does.
        """
        if not self._has_earlier_format:
            return
        with self._guard.turn(), self._guard.final:
            # The header comes first, because an earlier release would take new slots for damage.
            header = encode_header(self.owner, self._slot_bytes)
            self._file.write(0, header[:SECTOR_BYTES])
            self._file.sync()
            # Both slots follow, because a salvage reads them even without a header.
            saved = self.report.answer is Answer.SOUND
            for slot in (1 - self._slot, self._slot):
                self._serial += 1
                image = encode_slot(slot, self._slot_bytes, self._serial, self._state, saved=saved)
                _write_slot(self._file, slot, image)
            self._has_earlier_format = False

    def _restore_file(self) -> None:
        """Write the store's file again, if another program has deleted or replaced it.

        Raises `LostError` if the directory itself is gone. The store then remains usable.
        """
        with self._guard.turn():
            if missing_names(self._directory, [self._file]):
                restore(self._directory, self._file, self._guard)

    def close(self) -> None:
        """Close the files and release the lock. Idempotent."""
        with self._guard.turn(closes=True):
            self._directory.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def init(
    directory: str | Path,
    owner: Owner,
    *,
    initial: bytes,
    slot_bytes: int = BLOCK_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create a store. If this is interrupted by a crash, call it again.

    Args:
        directory: Where to create it. The parent directory must exist.
        owner: The node that the store belongs to.
        initial: The initial state.
        slot_bytes: A multiple of 4,096, at most 1 MiB. It determines `Store.capacity`.
        disk: The disk to use instead of the real one.

    Raises:
        StoreExistsError: The directory already contains a store. Nothing was changed.
        MisuseError: An argument is invalid. Nothing was changed.
        StorageError: The disk failed. Remove the directory, and try again.
    """
    header = encode_header(owner, slot_bytes)
    # Both slots start with the initial state, under the serials 1 and 2.
    slots = [encode_slot(slot, slot_bytes, 1 + slot, initial, saved=False) for slot in (0, 1)]
    disk = real_disk() if disk is None else disk
    path = Path(directory).absolute()
    Directory.make(disk, path)
    with Directory(disk, path) as opened:
        _lock(opened)
        if opened.holds(STATE_FILE):
            raise StoreExistsError(
                f"{path} already holds a store: open it, or use another directory"
            )
        file = opened.create(UNFINISHED_FILE)
        file.write(0, header + b"".join(slots))
        file.sync()
        opened.rename(UNFINISHED_FILE, STATE_FILE)
        opened.sync()


def open(  # noqa: A001 - for the call `durable.open`, like `gzip.open`
    directory: str | Path,
    *,
    cluster: str | None = None,
    node_id: str | None = None,
    disk: Disk | None = None,
) -> Store:
    """Open and lock a store, and recover its state. A store that is not sound is never modified.

    Args:
        directory: The directory of the store.
        cluster: If given, the store must belong to this cluster.
        node_id: If given, the store must belong to this node.
        disk: The disk to use instead of the real one.

    Raises:
        LostError: There is no store.
        ForeignError: The directory contains something else, such as another node's store.
        CorruptError: Acknowledged data may be lost.
        LockedError: Another process has the store open.
        StorageError: The disk failed.
    """
    opened = Directory(real_disk() if disk is None else disk, Path(directory))
    with ExitStack() as on_failure:
        on_failure.callback(opened.close)
        file, content = locked(opened, cluster, node_id)
        store = settled(opened, file, content)
        on_failure.pop_all()
    return store


def locked(
    directory: Directory, cluster: str | None, node_id: str | None
) -> tuple[File, StoreContent]:
    """Lock and read a store without modifying it. Raises the same errors as `open`."""
    file = directory.open(STATE_FILE, writable=True)
    _lock(directory)
    content = _read(file)
    _require_owner(content, cluster, node_id)
    content.newest()  # raises `CorruptError` unless the store is sound
    return file, content


def settled(directory: Directory, file: File, content: StoreContent) -> Store:
    """Repair and open a store that `locked` has read."""
    newest = _settle(file, content)
    directory.sync()  # `init` may have been killed between rename and sync
    return Store(directory, file, content, newest)


def inspect(directory: str | Path, *, disk: Disk | None = None) -> Report:
    """Report what a directory contains and whether it is sound, without modifying it.

    This takes a shared lock if possible, so a concurrent `open` raises `LockedError`.

    Raises:
        StorageError: The disk failed.
    """
    disk = real_disk() if disk is None else disk
    is_locked = False
    try:
        with Directory(disk, Path(directory)) as opened:
            is_locked = not opened.lock(shared=True)
            content = _read(opened.open(STATE_FILE))
            return content.report(locked=is_locked)
    except LostError as error:
        return Report(Answer.LOST, str(error), is_locked)
    except ForeignError as error:
        return Report(Answer.FOREIGN, str(error), is_locked)
    except CorruptError as error:
        return Report(Answer.CORRUPT, str(error), is_locked)


def _lock(directory: Directory) -> None:
    if not directory.lock():
        raise LockedError(directory.path, "another process has this store open")


def _require_owner(content: StoreContent, cluster: str | None, node_id: str | None) -> None:
    owner = content.owner
    if cluster is not None and cluster != owner.cluster:
        raise ForeignError(
            content.path, f"it belongs to cluster {owner.cluster!r}, not to {cluster!r}"
        )
    if node_id is not None and node_id != owner.node_id:
        raise ForeignError(
            content.path, f"it belongs to node {owner.node_id!r}, not to {node_id!r}"
        )


def has_earlier_format(store: Store) -> bool:
    """Whether the release that wrote a store can still open it. A property would be public."""
    return store._has_earlier_format  # pyright: ignore[reportPrivateUsage] - same module
