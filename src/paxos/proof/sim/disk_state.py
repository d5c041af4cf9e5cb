"""The contents of a disk as an immutable value, and every state that a crash can leave behind.

The fault model:

- A *kill* can occur between any two calls, and between any two sectors of a write. The next process
  reads everything that was written, synced or not. Unsynced data stays unsynced, so a later power
  cut can still lose it.
- After a *power cut*, each unsynced sector, directory entry and file size independently holds any
  of the values it has had since its last sync.
- After a *failed sync*, the unsynced data stays readable but is no longer marked dirty. No later
  sync writes it, although it may already be on the disk. (Linux behaves this way: Rebello et al.,
  *Can Applications Recover from fsync Failures?*, USENIX ATC 2020.)
- *Rot* changes a sector to contents that it never had.

Nothing here is random, unless a `random.Random` is passed in.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property, lru_cache
from itertools import cycle, product
from math import prod
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, TypeAlias

from paxos.errors import MisuseError

SECTOR_BYTES = 512
_ZEROS = bytes(SECTOR_BYTES)


_new_tuple: Callable[..., Cell[Any]] = vars(tuple)["__new__"]
"""Creates a `Cell` without calling its constructor, which is too slow for this hot path."""


class Cell[T](NamedTuple):
    """A unit of storage that changes atomically: a sector, a file size or a directory entry."""

    cached: T
    """The contents that a read returns."""

    on_disk: tuple[T, ...]
    """The possible contents after a power cut, oldest first."""

    dirty: bool = False
    """Whether the next sync will write the cell to the disk."""

    def write(self, content: T) -> Cell[T]:
        """Return the cell with new, unsynced contents."""
        on_disk = self.on_disk if content in self.on_disk else (*self.on_disk, content)
        return _new_tuple(Cell, (content, on_disk, True))

    def sync(self, *, fails: bool = False) -> Cell[T]:
        """Return the cell after a sync. A failed sync only clears the dirty flag."""
        if not self.dirty:
            return self
        return self._replace(dirty=False) if fails else settled(self.cached)

    @property
    def is_settled(self) -> bool:
        """Whether a power cut would leave the cell unchanged."""
        return not self.dirty and len(self.on_disk) == 1 and self.on_disk[0] == self.cached

    def after(self, survivor: Survivor) -> Cell[T]:
        """Return the cell after a power cut in which `survivor` picks the contents."""
        return self if self.is_settled else settled(survivor(self))

    def possible_outcomes(self) -> tuple[Cell[T], ...]:
        """Return every state that the cell can have after a power cut."""
        return (self,) if self.is_settled else tuple(map(settled, self.on_disk))


def settled[T](content: T) -> Cell[T]:
    """Return a cell whose content is durable."""
    return _new_tuple(Cell, (content, (content,), False))


Survivor: TypeAlias = Callable[[Cell[Any]], Any]
"""Chooses which of `cell.on_disk` an unsynced cell holds after a power cut."""


def old[T](cell: Cell[T], /) -> T:
    """Keep the old contents: no unsynced data survives."""
    return cell.on_disk[0]


def new[T](cell: Cell[T], /) -> T:
    """Keep the newest contents: all unsynced data survives."""
    return cell.cached if cell.cached in cell.on_disk else cell.on_disk[-1]


class Mixture:
    """Keep the new contents where the pattern is True, and the old contents elsewhere.

    Cells are visited in a fixed order: directory entries first, then each file's size and sectors.
    The pattern repeats as needed.
    """

    def __init__(self, pattern: Sequence[bool]) -> None:
        self._pattern = cycle(pattern)

    def __call__[T](self, cell: Cell[T], /) -> T:
        return new(cell) if next(self._pattern) else old(cell)


TORN = (True, False)
"""The pattern of a torn write: every other cell gets the new contents, starting with the first."""


class Drawn:
    """Pick the surviving contents of each cell at random."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def __call__[T](self, cell: Cell[T], /) -> T:
        return self._random.choice(cell.on_disk)


# Equal sectors share one cell. Most sectors of a log are free, and a cell for each of them would
# keep the garbage collector busy.
@lru_cache(maxsize=4096)
def _written_sector(sector: Cell[bytes], content: bytes) -> Cell[bytes]:
    return sector.write(content)


@lru_cache(maxsize=4096)
def _synced_sector(sector: Cell[bytes], fails: bool) -> Cell[bytes]:
    return sector.sync(fails=fails)


def _split_into_sectors(content: bytes) -> list[bytes]:
    return [content[at : at + SECTOR_BYTES] for at in range(0, len(content), SECTOR_BYTES)]


class SimulatedFile(NamedTuple):
    """A file: its sectors, the last one padded with zeros, and its size in bytes."""

    sectors: tuple[Cell[bytes], ...] = ()
    size: Cell[int] = settled(0)
    dirty: frozenset[int] = frozenset()
    """The numbers of the dirty sectors, so that a sync need not look at all of them."""

    @property
    def content(self) -> bytes:
        """The contents that a read returns."""
        return b"".join([sector.cached for sector in self.sectors])[: self.size.cached]

    def read(self, offset: int, length: int) -> bytes:
        """Return a slice of `content`, without joining the sectors outside it."""
        end = min(offset + length, self.size.cached)
        first, skipped = divmod(offset, SECTOR_BYTES)
        sectors = self.sectors[first : end // SECTOR_BYTES + 1]
        data = b"".join([sector.cached for sector in sectors])
        return data[skipped : skipped + max(0, end - offset)]

    def write(self, offset: int, data: bytes) -> SimulatedFile:
        """Return the file after an unsynced write at a byte offset, which may extend it."""
        if not data:
            return self
        # Each sector, like the size, is a cell: it has the value that reads see (`cached`), and
        # the values that a power cut could leave. A `settled` cell has nothing unsynced.
        sectors = list(self.sectors)
        end = offset + len(data)
        first, start_in_first = divmod(offset, SECTOR_BYTES)
        last, last_byte = divmod(end - 1, SECTOR_BYTES)
        sectors.extend([settled(_ZEROS)] * (last + 1 - len(sectors)))
        kept_before = sectors[first].cached[:start_in_first]
        kept_after = sectors[last].cached[last_byte + 1 :]
        pieces = _split_into_sectors(kept_before + data + kept_after)
        sectors[first : last + 1] = map(_written_sector, sectors[first : last + 1], pieces)
        size = self.size if end <= self.size.cached else self.size.write(end)
        return SimulatedFile(tuple(sectors), size, self.dirty.union(range(first, last + 1)))

    def truncate(self) -> SimulatedFile:
        """Return the file emptied, but not synced. After a power cut, old data may reappear."""
        sectors = tuple(cell.write(_ZEROS) for cell in self.sectors)
        return SimulatedFile(sectors, self.size.write(0), frozenset(range(len(sectors))))

    def damage(self, offset: int, data: bytes) -> SimulatedFile:
        """Return the file with these bytes overwritten, both on disk and in the cache."""
        rotten = self.write(offset, data)
        sectors = list(self.sectors)
        damaged = range(offset // SECTOR_BYTES, -(-(offset + len(data)) // SECTOR_BYTES))
        for sector in damaged:
            sectors[sector] = settled(rotten.sectors[sector].cached)
        return SimulatedFile(tuple(sectors), self.size, self.dirty.difference(damaged))

    def sync(self, *, fails: bool = False) -> SimulatedFile:
        """Return the file after a sync. A failed sync only clears the dirty flags."""
        sectors = list(self.sectors)
        for number in self.dirty:
            sectors[number] = _synced_sector(sectors[number], fails)
        return SimulatedFile(tuple(sectors), self.size.sync(fails=fails))

    def power_cut(self, survivor: Survivor) -> SimulatedFile:
        """Return the file after a power cut in which `survivor` picks the contents."""
        size = self.size.after(survivor)
        return _with_size([cell.after(survivor) for cell in self.sectors], size)

    def power_cuts(self) -> Iterator[SimulatedFile]:
        """Yield every state that the file can have after a power cut."""
        for size in self.size.possible_outcomes():
            kept = self.sectors[: -(-size.cached // SECTOR_BYTES)]
            for sectors in product(*(cell.possible_outcomes() for cell in kept)):
                yield _with_size(sectors, size)


def _with_size(sectors: Sequence[Cell[bytes]], size: Cell[int]) -> SimulatedFile:
    """Return a file cut to this size. If it grows again, the new bytes are zeros."""
    whole, partial = divmod(size.cached, SECTOR_BYTES)
    kept = tuple(sectors[:whole])
    if partial:
        last = sectors[whole].cached[:partial].ljust(SECTOR_BYTES, b"\0")
        kept += (settled(last),)
    return SimulatedFile(kept, size)


def file_of(content: bytes) -> SimulatedFile:
    """Return a fully synced file with this content."""
    sectors = _split_into_sectors(bytes(content))
    padded = (sector.ljust(SECTOR_BYTES, b"\0") for sector in sectors)
    return SimulatedFile(tuple(map(settled, padded)), settled(len(content)))


DIRECTORY = -1
"""The target of a directory entry that is a subdirectory. For a file, it is the file's number."""

Names: TypeAlias = tuple[tuple[Path, Cell[int | None]], ...]


class _IndexedNames(Names):
    """Directory entries with an index by the text of their paths, which is fast to hash.

    A deleted entry keeps its position, because the result of a power cut depends on the order. A
    long run deletes thousands of files, and the index lets calls skip them.
    """

    @cached_property
    def positions(self) -> dict[str, int]:
        """The position of each entry."""
        return {str(path): position for position, (path, _) in enumerate(self)}

    @cached_property
    def in_use(self) -> frozenset[int]:
        """The positions of the entries that are visible or dirty."""
        return frozenset(position for position, (_, cell) in enumerate(self) if _is_in_use(cell))

    def cell_of(self, path: Path) -> Cell[int | None]:
        """Return the cell of an entry, which has no target if the path was never used."""
        position = self.positions.get(str(path))
        if position is None:
            return settled(None)
        _, cell = self[position]
        return cell

    def with_cell(self, path: Path, cell: Cell[int | None]) -> _IndexedNames:
        """Replace or append an entry, and derive the new index from this one."""
        positions = self.positions
        if str(path) not in positions:
            positions = positions | {str(path): len(self)}
        position = positions[str(path)]
        entries = list(self)
        entries[position : position + 1] = [(path, cell)]
        names = _IndexedNames(entries)
        names.positions = positions
        names.in_use = self.in_use | {position} if _is_in_use(cell) else self.in_use - {position}
        return names

    def entries_in_use(self) -> Names:
        """Return the entries that are visible or dirty, in any order."""
        return tuple([self[position] for position in self.in_use])


def _is_in_use(entry: Cell[int | None]) -> bool:
    return entry.cached is not None or entry.dirty


def _indexed(names: Names) -> _IndexedNames:
    return names if isinstance(names, _IndexedNames) else _IndexedNames(names)


def _reachable(names: Iterable[tuple[Path, Cell[int | None]]]) -> Names:
    """Drop the entries that have no target, or whose parent directory is missing."""
    named = [(path, cell) for path, cell in names if cell.cached is not None]
    there = {path for path, _ in named}
    return _IndexedNames((path, cell) for path, cell in named if there.issuperset(_parents(path)))


@lru_cache(maxsize=1024)
def _parents(path: Path) -> tuple[Path, ...]:
    return tuple(path.parents)  # pathlib is slow


def _without_drive(path: Path) -> Path:
    """Return a path under the disk's only root. On Windows, making a path absolute adds a drive."""
    return path if len(path.anchor) <= 1 else Path("/", *path.parts[1:])


class DiskState(NamedTuple):
    """The contents of a disk and of the operating system's page cache, as an immutable value."""

    files: tuple[SimulatedFile, ...] = ()
    """All files, including unlinked ones, indexed by file number."""

    names: Names = ((Path("/"), settled(DIRECTORY)),)
    """The directory entries. Each target is a file number, `DIRECTORY` or None."""

    def __deepcopy__(self, _: object) -> DiskState:
        return self

    def lookup(self, path: Path) -> int | None:
        """Return the target of a directory entry, or None if there is none."""
        return _indexed(self.names).cell_of(_without_drive(path)).cached

    def point(self, path: Path, target: int | None) -> DiskState:
        """Change the target of a directory entry without syncing."""
        path = _without_drive(path)
        names = _indexed(self.names)
        cell = names.cell_of(path).write(target)
        return DiskState(self.files, names.with_cell(path, cell))

    def sync_names(self, directory: Path, *, fails: bool = False) -> DiskState:
        """Sync the entries of one directory."""
        directory = _without_drive(directory)
        names = _indexed(self.names)
        for path, cell in names.entries_in_use():
            if cell.dirty and path.parent == directory:
                names = names.with_cell(path, cell.sync(fails=fails))
        return DiskState(self.files, names)

    @property
    def is_settled(self) -> bool:
        """Whether a power cut would leave the disk unchanged."""
        return all(cell.is_settled for cell in self._cells())

    @property
    def paths(self) -> tuple[Path, ...]:
        """The paths of all visible files, sorted."""
        there = (path for path, cell in self.names if cell.cached not in {None, DIRECTORY})
        return tuple(sorted(there))

    def names_in(self, directory: Path) -> tuple[str, ...]:
        """Return the visible names in a directory, sorted."""
        directory = _without_drive(directory)
        entries = _indexed(self.names).entries_in_use()
        there = (path for path, cell in entries if cell.cached is not None)
        return tuple(sorted(path.name for path in there if directory in _parents(path)[:1]))

    def content(self, path: Path) -> bytes:
        """Return the contents of a file. Raises `MisuseError` if it does not exist."""
        return self.files[self._number(path)].content

    def with_file(self, number: int, file: SimulatedFile) -> DiskState:
        """Replace the file with this number, or append a new file."""
        files = list(self.files)
        files[number : number + 1] = [file]
        return DiskState(tuple(files), self.names)

    def with_content(self, path: Path, content: bytes) -> DiskState:
        """Replace the contents of an existing file, and sync it."""
        return self.with_file(self._number(path), file_of(content))

    def without(self, path: Path) -> DiskState:
        """Remove a file, or a directory with all its contents."""
        path = _without_drive(path)
        nothing: Cell[int | None] = settled(None)
        names = ((name, nothing if name == path else cell) for name, cell in self.names)
        return self._replace(names=_reachable(names))

    def power_cut(self, survivor: Survivor) -> DiskState:
        """Return the disk after a power cut in which `survivor` picks the contents."""
        names = self.names
        if not all(cell.is_settled for _, cell in names):
            names = _reachable([(path, cell.after(survivor)) for path, cell in names])
        return DiskState(tuple([file.power_cut(survivor) for file in self.files]), names)

    def power_cuts(self, unread: Collection[str] = ()) -> Iterator[DiskState]:
        """Yield every state that the disk can have after a power cut.

        `unread` lists the names of files that are never read. To reduce the number of states, such
        files keep all their sectors.
        """
        for cells in product(*(cell.possible_outcomes() for _, cell in self.names)):
            names = _reachable(zip((path for path, _ in self.names), cells, strict=True))
            read = {cell.cached for path, cell in names if path.name not in unread}
            left = (
                file.power_cuts() if number in read else [file.power_cut(new)]
                for number, file in enumerate(self.files)
            )
            for files in product(*left):
                yield DiskState(files, names)

    def some_power_cuts(self, at_most: int, random: Random) -> Iterator[DiskState]:
        """Yield the possible states after a power cut, or a sample if there are over `at_most`.

        The sample starts with the cases most likely to reveal a bug: none of the unsynced cells
        survives, all do, all but one do, only one does, or a prefix or suffix does. The remaining
        cases are random, and may repeat. A cell is a sector, a directory entry or a file size.
        """
        unsynced_cells = [cell for cell in self._cells() if not cell.is_settled]
        if prod(len(cell.on_disk) for cell in unsynced_cells) <= at_most:
            yield from self.power_cuts()
            return
        count = len(unsynced_cells)
        # A pattern says, for each unsynced cell, whether it survives.
        patterns = [[False] * count, [True] * count]
        indexes = range(count)
        for pivot in indexes:
            all_but_one = [index != pivot for index in indexes]
            only_one = [index == pivot for index in indexes]
            prefix = [index <= pivot for index in indexes]
            suffix = [index >= pivot for index in indexes]
            patterns += [all_but_one, only_one, prefix, suffix]
        for pattern in patterns[:at_most]:
            yield self.power_cut(Mixture(pattern))
        for _ in range(at_most - len(patterns)):
            yield self.power_cut(Drawn(random))

    def flush(self) -> DiskState:
        """Return the state after background writeback, when all readable data is on disk."""
        files = tuple(file_of(file.content) for file in self.files)
        return DiskState(files, tuple((path, settled(cell.cached)) for path, cell in self.names))

    def damage(self, path: Path, offset: int, data: bytes) -> DiskState:
        """Corrupt a file by overwriting bytes at an offset, both on disk and in the cache."""
        number = self._number(path)
        file = self.files[number]
        if not 0 <= offset <= offset + len(data) <= file.size.cached:
            raise MisuseError(f"the damage is outside the {file.size.cached} bytes of {path}")
        return self.with_file(number, file.damage(offset, data))

    def flip(self, path: Path, offset: int, bits: int = 0xFF) -> DiskState:
        """Corrupt a file by flipping bits of one byte."""
        byte = self.content(path)[offset : offset + 1] or b"\0"  # `damage` checks the bounds
        return self.damage(path, offset, bytes([byte[0] ^ bits]))

    def _cells(self) -> Iterator[Cell[int | None] | Cell[int] | Cell[bytes]]:
        yield from (cell for _, cell in self.names)
        for file in self.files:
            yield file.size
            yield from file.sectors

    def _number(self, path: Path) -> int:
        number = self.lookup(path)
        if number is None or number == DIRECTORY:
            raise MisuseError(f"there is no file {path} on this disk")
        return number


def crash_states(moments: Iterable[DiskState], unread: Collection[str] = ()) -> Iterator[DiskState]:
    """Yield each distinct state that can follow a kill or power cut at any of these moments."""
    seen: set[DiskState] = set()
    for moment in moments:
        for state in (moment, *moment.power_cuts(unread)):
            if state not in seen:
                seen.add(state)
                yield state
