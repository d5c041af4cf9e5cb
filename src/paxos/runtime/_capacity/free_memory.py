"""How much more memory this process can get. Only Linux reports it.

The sources are the kernel's `admin-guide/cgroup-v2`, `admin-guide/cgroup-v1/memory` and
`filesystems/proc`, and getrlimit(2). What the kernel can reclaim or swap out is not used memory.
"""

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
lazy import resource

from paxos.runtime._capacity.process_memory import (
    cgroup_directories,
    figures_in,
    limits_of,
    number_in,
)


def resident_bytes(root: Path) -> int:
    """Return the memory of this process that only swapping could free, or 0."""
    status = figures_in(root / "proc/self/status")
    return status.get("RssAnon", 0) + status.get("VmSwap", 0)


def free_pages(root: Path) -> int | None:
    """Return the bytes that the host and the cgroups have left, or None if that is unknown."""
    host = figures_in(root / "proc/meminfo")
    swap = host.get("SwapFree", 0)
    free = list(_free_in_cgroups(root, swap))
    if "MemAvailable" in host:
        free.append(host["MemAvailable"] + swap + _zfs_cache(root))
    return min(free, default=None)


def free_addresses(root: Path) -> int | None:
    """Return the bytes that `ulimit -d` and `ulimit -v` have left, or None without a limit."""
    if sys.platform == "win32":
        return None
    free: list[int] = []
    for kind, counted in [(resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")]:
        limit, _ = resource.getrlimit(kind)
        if limit > 0:  # "unlimited" is negative or huge
            status = figures_in(root / "proc/self/status")
            if counted in status:
                free.append(limit - status[counted])
    return min(free, default=None)


def _free_in_cgroups(root: Path, host_swap: int) -> Iterator[int]:
    """Yield what is left in each limited group. Its usage includes the other processes in it."""
    stats = {group: figures_in(group / "memory.stat") for group in cgroup_directories(root)}
    swap = host_swap
    if host_swap:
        for directory, stat in stats.items():
            swap = min(swap, _swap_left(directory, stat, host_swap))
    for directory, stat in stats.items():
        limits = limits_of(directory, stat)
        if limits:
            anonymous = stat.get("anon", stat.get("total_rss"))
            # Files in a tmpfs are listed as page cache, but cannot be dropped.
            shared = stat.get("total_shmem", stat.get("shmem", 0))
            if anonymous is not None:
                yield min(limits) - anonymous - shared + swap


def _swap_left(directory: Path, stat: Mapping[str, int], unlimited: int) -> int:
    """Return how much more a group may swap out."""
    limit = number_in(directory / "memory.swap.max")
    if limit is not None:
        return max(limit - (number_in(directory / "memory.swap.current") or 0), 0)
    if number_in(directory / "memory.swappiness") == 0:  # in v1, this forbids swapping
        return 0
    if "hierarchical_memsw_limit" in stat:  # v1 limits the sum of memory and swap
        limit = stat["hierarchical_memsw_limit"] - stat.get("hierarchical_memory_limit", 0)
        is_limited = stat["hierarchical_memsw_limit"] < 1 << 62
        if is_limited:
            return max(limit - stat.get("total_swap", 0), 0)
    return unlimited


def _zfs_cache(root: Path) -> int:
    """Return the cache that ZFS gives up on demand, which `MemAvailable` omits."""
    cache = figures_in(root / "proc/spl/kstat/zfs/arcstats")
    return max(cache.get("size", 0) - cache.get("c_min", 0), 0)
