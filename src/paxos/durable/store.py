"""Crash-safe storage for one small state: the same bytes come back after a crash.

A store is a folder with one file, `state`. `paxos.durable.state_file` defines the format, the
faults that it survives, and its meaning after a crash; `paxos.durable.disk` does the I/O. This
module defines the order of writes:

- Only `init` creates a store, which becomes visible when it is complete.
- `open` never creates one. It distinguishes fresh, sound, corrupt, lost and foreign folders, and
  ends with a write (see `_settle`).
- `save` writes the slot that does not hold the newest state, and returns when that is on stable
  storage. A failure is final: nobody knows what has reached the disk. A second, successful sync
  would prove nothing, because the system may have dropped the data after the first one.

A store knows bytes, not Paxos.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Self

from paxos.durable.disk import Directory, Disk, File, Guard, real_disk
from paxos.durable.errors import (
    CorruptError,
    ForeignError,
    LockedError,
    LostError,
)
from paxos.durable.state_file import (
    BLOCK_BYTES,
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
)
from paxos.errors import MisuseError

STATE_FILE = "state"
UNFINISHED_FILE = "state.new"
"""`init` renames this file when it is complete. `open` ignores it, and another `init` overwrites
it."""


class StoreExistsError(MisuseError):
    """`init` found an existing store, and did not change it."""


class Answer(Enum):
    """The contents of a folder."""

    FRESH = "fresh"  # a store that was never saved to
    SOUND = "sound"  # a store with its newest acknowledged state
    CORRUPT = "corrupt"  # a store whose newest acknowledged state may be lost
    LOST = "lost"  # nothing
    FOREIGN = "foreign"  # something else


@dataclass(frozen=True, slots=True)
class Report:
    """The contents of a folder, before any repair."""

    answer: Answer
    what: str
    """The answer in a sentence."""

    locked: bool = False
    """Whether another process has the store open. Its writes may look like damage."""

    owner: Owner | None = None
    state: bytes | None = None
    """The state, if the answer is fresh or sound."""

    torn: bool = False
    """Whether a write was cut off. It was never acknowledged, and is rolled back."""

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
        row, newest = self.recovery.row, self.recovery.newest
        if newest is None or not row.sound:
            raise CorruptError(self.path, min(self.bad, default=BLOCK_BYTES), row.what)
        if max(self.readings[0].serials | self.readings[1].serials) > MAX_SERIAL_FOUND:
            raise CorruptError(self.path, BLOCK_BYTES, "a serial that no store ever reaches")
        return newest

    @property
    def state(self) -> bytes:
        """The newest acknowledged state."""
        return decode_slot(self.slots[self.newest()])[0]

    def report(self, *, locked: bool) -> Report:
        """Report the contents."""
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
    """End opening with a write; return the newest slot and its serial.

    The bytes that were read may never have reached the disk, so the newest slot is written again:
    the same bytes under the same serial, so that each sector is right, whether or not it is
    reached. (The other slot, if it is whole, was synced before the newest write began.)

    If the other slot is not whole, it gets the same state under a serial above all others in the
    file. Its bad sectors are written first, with their own sync. Otherwise a power cut could leave
    them bad beside good sectors of the new serial, which looks like a damaged acknowledged write.
    """
    newest = content.newest()
    image, other = content.slots[newest], content.readings[1 - newest]
    _write_slot(file, newest, image)
    serial = max(content.readings[newest].serials | other.serials)
    if other.is_whole:
        return newest, serial
    state, saved = decode_slot(image)
    healed = encode_slot(1 - newest, len(image), serial + 1, state, saved=saved)
    start = BLOCK_BYTES + (1 - newest) * len(image)
    for at in other.bad:
        file.write(at, healed[at - start : at - start + SECTOR_BYTES])
    if other.bad:
        file.sync()
    _write_slot(file, 1 - newest, healed)
    return 1 - newest, serial + 1


class Store:
    """An open store: see `open`. Use it as a context manager to close it.

    It belongs to one thread at a time: while a save is under way, all other calls raise
    `MisuseError`.
    """

    def __init__(
        self, folder: Directory, file: File, content: StoreContent, newest: tuple[int, int]
    ) -> None:
        self.owner = content.owner
        """The owner of the store."""

        self.report = content.report(locked=False)
        """The report of `open`."""

        self.capacity = capacity(content.slot_bytes)
        """The largest state in bytes."""

        self._folder = folder
        self._file = file
        self._slot_bytes = content.slot_bytes
        self._slot, self._serial = newest
        self._state = content.state
        self._guard = Guard("store", file.path)

    @property
    def state(self) -> bytes:
        """The newest state on stable storage. Raises `BrokenError` after a failed save."""
        self._guard.require_usable()
        return self._state

    def save(self, state: bytes) -> None:
        """Return when this state is on stable storage.

        Raises `MisuseError` if it is larger than `capacity`; then nothing has happened, and the
        store can still be used. Raises `StorageError` if the disk fails: nobody knows whether the
        state was saved, and all further calls raise `BrokenError`.
        """
        with self._guard.turn():
            slot, serial = 1 - self._slot, self._serial + 1
            image = encode_slot(slot, self._slot_bytes, serial, state, saved=True)
            with self._guard.final:
                _write_slot(self._file, slot, image)
                self._slot, self._serial, self._state = slot, serial, state

    def close(self) -> None:
        """Close the files and release the lock. A second call does nothing."""
        with self._guard.turn(closes=True):
            self._folder.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def init(
    folder: str | Path,
    owner: Owner,
    *,
    initial: bytes,
    slot_bytes: int = BLOCK_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create a store with the state `initial`, and its folder. The folder's parent must exist.

    `slot_bytes` is a multiple of 4,096, at most 1 MiB, and limits the state (`capacity`). `disk` is
    the real one unless given.

    Raises `StoreExistsError` if there is a store, and `MisuseError` for an impossible argument;
    then nothing was changed. Raises `StorageError` if the disk fails: remove the folder, and begin
    again. After a crash, call it again.
    """
    header = encode_header(owner, slot_bytes)
    slots = [encode_slot(slot, slot_bytes, 1 + slot, initial, saved=False) for slot in (0, 1)]
    disk = real_disk() if disk is None else disk
    path = Path(folder).absolute()
    Directory.make(disk, path)
    with Directory(disk, path) as opened:
        _lock(opened)
        if opened.holds(STATE_FILE):
            raise StoreExistsError(f"{path} holds a store: open it, or init another folder")
        file = opened.create(UNFINISHED_FILE)
        file.write(0, header + b"".join(slots))
        file.sync()
        opened.rename(UNFINISHED_FILE, STATE_FILE)
        opened.sync()


def open(  # noqa: A001 - for the call `durable.open`, like `gzip.open`
    folder: str | Path,
    *,
    cluster: str | None = None,
    node_id: str | None = None,
    disk: Disk | None = None,
) -> Store:
    """Open the store in this folder, for this process alone, and recover its state.

    `cluster` and `node_id`, if given, must be those of its owner. `disk` is the real one unless
    given.

    Raises `LostError`, `ForeignError` or `CorruptError` if there is no sound store of this owner,
    `LockedError` if another process has it open, and another `StorageError` if the disk fails.
    Nothing is changed before the whole store is found sound.
    """
    opened = Directory(real_disk() if disk is None else disk, Path(folder))
    with ExitStack() as on_failure:
        on_failure.callback(opened.close)
        store = settled(opened, *locked(opened, cluster, node_id))
        on_failure.pop_all()
    return store


def locked(
    folder: Directory, cluster: str | None, node_id: str | None
) -> tuple[File, StoreContent]:
    """Lock a store, and read it. Changes nothing. Raises the errors of `open`."""
    file = folder.open(STATE_FILE, writable=True)
    _lock(folder)
    content = _read(file)
    _require_owner(content, cluster, node_id)
    content.newest()
    return file, content


def settled(folder: Directory, file: File, content: StoreContent) -> Store:
    """Repair a locked store, and open it. `content` is what was read there."""
    newest = _settle(file, content)
    folder.sync()  # `init` may have been killed between rename and sync
    return Store(folder, file, content, newest)


def inspect(folder: str | Path, *, disk: Disk | None = None) -> Report:
    """Report what the folder holds, and whether it is sound. Changes no byte.

    While it reads, it holds a shared lock if possible, so that an `open` at that moment raises
    `LockedError`. Raises `StorageError` if the disk fails. `disk` is the real one unless given.
    """
    locked = False
    try:
        with Directory(real_disk() if disk is None else disk, Path(folder)) as opened:
            locked = not opened.lock(shared=True)
            return _read(opened.open(STATE_FILE)).report(locked=locked)
    except LostError as error:
        return Report(Answer.LOST, str(error), locked)
    except ForeignError as error:
        return Report(Answer.FOREIGN, str(error), locked)
    except CorruptError as error:
        return Report(Answer.CORRUPT, str(error), locked)


def _lock(folder: Directory) -> None:
    if not folder.lock():
        raise LockedError(folder.path, "another process has this store open")


def _require_owner(content: StoreContent, cluster: str | None, node_id: str | None) -> None:
    found = content.owner
    for what, wanted, owner in (
        ("cluster", cluster, found.cluster),
        ("node", node_id, found.node_id),
    ):
        if wanted is not None and wanted != owner:
            raise ForeignError(content.path, f"it belongs to {what} {owner!r}, not to {wanted!r}")
