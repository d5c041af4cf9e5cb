"""A stand-in for what Linux tells a node about its memory and its disk. Nothing really runs out."""

import os
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import patch

from paxos.runtime._capacity import allocator, process_memory
from paxos.runtime._monitors import headroom_driver
from paxos.state_machine._database.storage import STORAGE_DIR

AMPLE_BYTES = 1 << 40
BLOCK_BYTES = 512

RESIDENT_BYTES = 100 << 20
SHARED_BYTES = 10 << 20
CACHED_BYTES = 30 << 20


@dataclass
class Resources:
    disk_bytes: int = AMPLE_BYTES
    """The size of the volume, including the node's own files."""

    free_inodes: int = 1 << 20
    memory_files: dict = field(default_factory=dict)


def host_with(free, free_swap=0):
    return {
        "/proc/meminfo": f"MemFree: 0 kB\nMemAvailable: {free >> 10} kB\n"
        f"SwapFree: {free_swap >> 10} kB",
        "/proc/self/status": f"RssAnon: {RESIDENT_BYTES >> 10} kB",
    }


def swapping_host_with(free):
    return host_with(free // 2, free_swap=free // 2)


def cgroup_with(free):
    """The limit is that of a parent group, which may not swap."""
    group = "/sys/fs/cgroup/pod"
    return host_with(AMPLE_BYTES, free_swap=AMPLE_BYTES) | {
        "/proc/self/cgroup": "0::/pod/node",
        f"{group}/node/memory.max": "max",
        f"{group}/memory.max": str(RESIDENT_BYTES + SHARED_BYTES + free),
        f"{group}/memory.swap.max": "0",
        f"{group}/memory.stat": f"anon {RESIDENT_BYTES}\nshmem {SHARED_BYTES}\nfile {CACHED_BYTES}",
    }


def old_cgroup_with(free):
    group = "/sys/fs/cgroup/memory"
    return host_with(AMPLE_BYTES) | {
        "/proc/self/cgroup": "3:cpu:/\n4:memory:/",
        f"{group}/memory.limit_in_bytes": str(RESIDENT_BYTES + SHARED_BYTES + free),
        f"{group}/memory.stat": f"total_rss {RESIDENT_BYTES}\ntotal_shmem {SHARED_BYTES}",
    }


MEMORY_LIMITS = (host_with, swapping_host_with, cgroup_with, old_cgroup_with)
"""Each returns the kernel's files for a process that can get this many more bytes."""


def used_bytes(path):
    """Return the size of the files that grow with the log or the state."""
    patterns = ["segment*", "snapshot*", f"{STORAGE_DIR}/*"]
    return sum(file.stat().st_size for pattern in patterns for file in path.glob(pattern))


@contextmanager
def reporting_resources(site):
    """Let each node measure its `resources`, and nothing of the real host."""
    real_statvfs = os.statvfs
    real_measure_disk = headroom_driver._measure_disk

    def measure_disk(path):
        node = site.current_node()
        return real_measure_disk(node.path if node else path)  # a virtual disk thread hides it

    def statvfs(path):
        node = site.current_node()
        if node is None:
            return real_statvfs(path)
        size = node.resources.disk_bytes
        free = size if size == AMPLE_BYTES else max(size - used_bytes(node.path), 0)
        return SimpleNamespace(
            f_frsize=BLOCK_BYTES,
            f_bsize=8 * BLOCK_BYTES,
            f_blocks=2 * AMPLE_BYTES // BLOCK_BYTES,
            f_bfree=(free + AMPLE_BYTES) // BLOCK_BYTES,  # with the blocks that only root may use
            f_bavail=free // BLOCK_BYTES,
            f_files=1 << 30,
            f_favail=node.resources.free_inodes,
        )

    def read(path):
        node = site.current_node()
        return node.resources.memory_files.get(str(path), "") if node else ""

    with (
        patch.object(os, "statvfs", statvfs),
        patch.object(headroom_driver, "_measure_disk", measure_disk),
        patch.object(process_memory, "_read", read),
        patch.object(allocator, "release_free_memory", lambda: None),
        patch.object(headroom_driver, "free_addresses", lambda _: None),
        patch.object(headroom_driver, "_may_use_reserved_blocks", lambda: False),
    ):
        yield
