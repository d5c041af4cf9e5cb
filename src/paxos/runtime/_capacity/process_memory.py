"""How much memory this process may use, and how much it does use."""

import mmap
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple
lazy import resource

from paxos._engine.capacity.quota import quota_for
from paxos._forks import delaying_forks

ROOT: Final = Path("/")

RESERVED_ADDRESS_SPACE: Final = 256 << 20
"""About how much address space the libraries and the allocator reserve without using it."""


class Measure(IntEnum):
    """What a limit counts, as a column of `/proc/self/statm`."""

    RESIDENT = 1
    DATA = 5


class MemoryLimit(NamedTuple):
    """A bound on the memory of this process."""

    size: int
    """In bytes, or 0 if it is unknown."""

    measure: Measure = Measure.RESIDENT

    def used(self) -> int:
        """Return the bytes that count toward this limit. Only Linux reports more than 0."""
        pages = _read(ROOT / "proc/self/statm").split()
        return int(pages[self.measure]) * mmap.PAGESIZE if pages else 0


def memory_limit() -> MemoryLimit:
    """Return the tightest of the cgroup's limits, the resource limits, and the host's memory."""
    return min([*cgroup_limits(ROOT), *_system_limits()], default=MemoryLimit(0))


def memory_quota() -> int:
    """Return how many bytes of state a node in this process can hold safely, or 0 if unknown.

    This is the default limit of shared objects. Use it for a quota of your own state machine, but
    never inside a command, because it differs between nodes.
    """
    return quota_for(memory_limit().size)


def cgroup_limits(root: Path) -> Iterator[MemoryLimit]:
    """Yield the limits of this process's cgroup and of its ancestors, in cgroups v1 and v2."""
    for directory in cgroup_directories(root):
        stat = figures_in(directory / "memory.stat")
        yield from map(MemoryLimit, limits_of(directory, stat))


def cgroup_directories(root: Path) -> Iterator[Path]:
    """Yield where this process's memory cgroup and its ancestors may be."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        # A container may see its own group at the top, although the path is that of the host.
        group = PurePosixPath(path.lstrip("/"))
        for directory in (group, *group.parents):
            yield root.joinpath("sys/fs/cgroup", controllers, directory)


def limits_of(directory: Path, stat: Mapping[str, int]) -> list[int]:
    """Return the memory limits of a cgroup, given the figures in its `memory.stat`."""
    names = ["memory.max", "memory.high", "memory.limit_in_bytes"]
    limits = [number_in(directory / name) for name in names]
    # In v1, this includes the ancestors that a container cannot see.
    limits.append(stat.get("hierarchical_memory_limit"))
    return [limit for limit in limits if limit is not None]


def number_in(path: Path) -> int | None:
    """Return the number in a file of the kernel, or None if it is missing or says "max"."""
    text = _read(path)
    return int(text) if text.isdecimal() else None


def figures_in(path: Path) -> dict[str, int]:
    """Parse a file of the kernel whose lines start with a name, and end with a size."""
    figures: dict[str, int] = {}
    for line in _read(path).splitlines():
        match line.split():
            case [name, size, "kB"] if size.isdecimal():
                figures[name.removesuffix(":")] = int(size) << 10
            case [name, *_, size] if size.isdecimal():
                figures[name.removesuffix(":")] = int(size)
            case _:
                pass
    return figures


def _system_limits() -> Iterator[MemoryLimit]:
    if sys.platform == "win32":
        return
    with suppress(ValueError, OSError):
        pages = os.sysconf("SC_PHYS_PAGES")
        if pages > 0:
            yield MemoryLimit(pages * mmap.PAGESIZE)
    data, _ = resource.getrlimit(resource.RLIMIT_DATA)
    if data > 0:  # "unlimited" is negative or huge
        yield MemoryLimit(data, Measure.DATA)
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    if address_space > 0:
        yield MemoryLimit(
            max(address_space - RESERVED_ADDRESS_SPACE, address_space // 2), Measure.DATA
        )


def _read(path: Path) -> str:
    try:
        with delaying_forks(), path.open("rb", buffering=0) as file:
            return os.fsdecode(file.readall()).strip()
    except OSError:
        return ""
