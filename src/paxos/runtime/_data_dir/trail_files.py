"""Stores the trail in the directory `history`, for as long as the log has its entries.

Each file is written once. It has a CRC-32, and then a zlib stream of an array of sealed blocks. Its
name has its first slot, and the one after its last. No node needs these files in order to run.
"""

import logging
import re
import zlib
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Final

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.durable.disk import Directory, Disk
from paxos.durable.errors import NoHandleError, StorageError
from paxos.state_machine._once.trail import SealedBlock

HISTORY_DIR: Final = "history"

FILE_BYTES: Final = 1 << 20
"""A file is due after this many bytes of blocks, and before each snapshot."""

MAX_UNSAVED: Final = 8192
"""How many blocks wait in memory, during a replay or while the disk refuses them."""

_MIN_BLOCK_BYTES: Final = 4 * FILE_BYTES // MAX_UNSAVED
"""A reader seals tiny blocks. Each counts as this much, so that they are saved in time."""

_NAME: Final = re.compile(r"trail-([0-9]{20})-([0-9]{20})")
_UNFINISHED: Final = "trail.new"
_CRC_BYTES: Final = 4

log = logging.getLogger("paxos.runtime")


class TrailFiles:
    """`add` belongs to the event loop. The other methods block, and belong to the disk thread."""

    def __init__(self, disk: Disk, data_dir: Path, incarnation: str) -> None:
        """A file from a directory with another incarnation counts as damaged."""
        self.on_full: Callable[[], None] | None = None
        """Called when `save` is due."""

        self._disk = disk
        self._path = data_dir.absolute() / HISTORY_DIR
        self._seed = zlib.crc32(incarnation.encode())
        self._unsaved = deque[SealedBlock](maxlen=MAX_UNSAVED)
        self._added_bytes = 0
        self._has_warned = False
        self._last_read: tuple[range, list[SealedBlock]] = (range(0), [])
        self._files: list[range] = []
        with suppress(StorageError), Directory(disk, self._path) as directory:
            matches = filter(None, map(_NAME.fullmatch, directory.names()))
            self._files = [range(int(match[1]), int(match[2])) for match in matches]

    @property
    def saved_below(self) -> int:
        """The slot after the last one that a file has."""
        return self._files[-1].stop if self._files else 0

    def add(self, block: SealedBlock) -> None:
        """Keep a block in memory, until the next `save`."""
        self._unsaved.append(block)
        self._added_bytes += max(len(block.data), _MIN_BLOCK_BYTES)
        if self._added_bytes >= FILE_BYTES and self.on_full is not None:
            self._added_bytes = 0
            self.on_full()

    def save(self, first_kept: int) -> None:
        """Write the blocks, and drop all that is before this slot. A failure is only logged."""
        if not self._unsaved:
            return
        try:
            Directory.make(self._disk, self._path)
            with Directory(self._disk, self._path) as directory:
                while self._files and self._files[0].stop <= first_kept:
                    directory.discard(_name_of(self._files.pop(0)))
                try:
                    for blocks in _in_files(self._unsaved.copy()):
                        self._write(directory, blocks)
                finally:
                    directory.discard(_UNFINISHED)  # it may have taken the disk's last space
        except StorageError as error:
            self._drop_unsaved_below(first_kept)
            if not self._has_warned:
                log.warning("cannot save what entries have done, for `paxos history`: %s", error)
            self._has_warned = True

    def _write(self, directory: Directory, blocks: list[SealedBlock]) -> None:
        slots = range(blocks[0].first, blocks[-1].end)
        data = zlib.compress(msgpack.encode(blocks), zlib.Z_BEST_SPEED)
        file = directory.create(_UNFINISHED)
        file.write(0, zlib.crc32(data, self._seed).to_bytes(_CRC_BYTES) + data)
        file.sync()
        file.close()
        directory.rename(_UNFINISHED, _name_of(slots))
        directory.sync()
        # A replay may cut its blocks elsewhere, so that this file includes earlier ones.
        while self._files and self._files[-1].start >= slots.start:
            directory.discard(_name_of(self._files.pop()))
        self._files.append(slots)
        self._drop_unsaved_below(slots.stop)

    def _drop_unsaved_below(self, slot: int) -> None:
        while self._unsaved and self._unsaved[0].end <= slot:
            self._unsaved.popleft()

    def block_of(self, slot: int) -> SealedBlock | None:
        """Return the block that has this slot, if there is one. Raises `NoHandleError`."""
        slots = _last_from(self._files, slot, attrgetter("start"))
        is_saved = slots is not None and slot in slots
        blocks = self._read(slots) if slots and is_saved else self._unsaved.copy()
        block = _last_from(blocks, slot, attrgetter("first"))
        return block if block is not None and slot < block.end else None

    def _read(self, slots: range) -> list[SealedBlock]:
        if self._last_read[0] != slots:
            self._last_read = slots, self._decoded(self._contents_of(slots))
        return self._last_read[1]

    def _contents_of(self, slots: range) -> bytes:
        try:
            with Directory(self._disk, self._path) as directory:
                file = directory.open(_name_of(slots))
                return file.read(file.size)
        except NoHandleError:  # the file is intact, so the reader must try again
            raise
        except StorageError:
            return b""

    def _decoded(self, contents: bytes) -> list[SealedBlock]:
        data = contents[_CRC_BYTES:]
        if zlib.crc32(data, self._seed).to_bytes(_CRC_BYTES) == contents[:_CRC_BYTES]:
            with suppress(zlib.error, *UNREADABLE):
                blocks: list[SealedBlock]
                blocks = msgpack_decoder(list[SealedBlock]).decode(zlib.decompress(data))
                return blocks
        return []


def _name_of(slots: range) -> str:
    return f"trail-{slots.start:020}-{slots.stop:020}"


def _last_from[T](items: list[T] | deque[T], slot: int, start_of: Callable[[T], int]) -> T | None:
    """Return the last of these sorted items that starts at this slot or before."""
    count = bisect_right(items, slot, key=start_of)
    return items[count - 1] if count else None


def _in_files(blocks: Iterable[SealedBlock]) -> Iterator[list[SealedBlock]]:
    """Group blocks, so that reading a file takes a limited time even after a long replay."""
    group: list[SealedBlock] = []
    size = 0
    for block in blocks:
        if size >= 2 * FILE_BYTES:
            yield group
            group = []
            size = 0
        group.append(block)
        size += len(block.data)
    yield group
