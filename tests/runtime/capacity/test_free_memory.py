"""Reading how much more memory and disk space a process can get."""

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from paxos.durable.store import STATE_FILE
from paxos.runtime._capacity import process_memory
from paxos.runtime._capacity.free_memory import free_pages
from paxos.runtime._capacity.process_memory import cgroup_limits
from paxos.runtime._monitors.headroom_driver import free_space_of

MIB = 1 << 20
UNLIMITED = 9223372036854771712
SWAP = {"proc/meminfo": "MemAvailable: 99 kB\nSwapFree: 1 kB"}
V2 = {
    "proc/self/cgroup": "0::/pod/app",
    "pod/app/memory.max": "1000",
    "pod/app/memory.stat": "anon 300\nfile 690\nshmem 0",
}
V1 = {
    "proc/self/cgroup": "4:memory:/task/app",
    "memory/memory.limit_in_bytes": UNLIMITED,
    "memory/memory.stat": "rss 1\nshmem 1\nhierarchical_memory_limit 1000\ntotal_cache 690\n"
    "total_rss 300\ntotal_shmem 100",
}


def tree(root, files):
    for name, text in files.items():
        path = root / name if name.startswith("proc/") else root / "sys/fs/cgroup" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
    return root


CASES = {
    "nothing is known": ({}, None),
    "the host, with its swap": (SWAP, 100 << 10),
    "the cache of ZFS": (SWAP | {"proc/spl/kstat/zfs/arcstats": "c_min 4 1\nsize 4 8"}, 102407),
    "v2 ignores the page cache": (V2, 700),
    "v2 counts a tmpfs": (V2 | {"pod/app/memory.stat": "anon 300\nfile 690\nshmem 600"}, 100),
    "v2 counts siblings": (V2 | {"pod/memory.max": 2000, "pod/memory.stat": "anon 1900"}, 100),
    "v2 with memory.high": (V2 | {"pod/app/memory.high": 800}, 500),
    "v2 with swap": (V2 | SWAP | {"pod/app/memory.swap.max": "max"}, 1724),
    "v2 without swap": (V2 | SWAP | {"pod/memory.swap.max": 0}, 700),
    "v1 with a hidden parent": (V1, 600),
    "v1 with swap": (V1 | SWAP, 1624),
    "v1 without swappiness": (V1 | SWAP | {"memory/memory.swappiness": 0}, 600),
    "v1 with limited swap": (
        V1
        | SWAP
        | {"memory/memory.stat": V1["memory/memory.stat"] + "\nhierarchical_memsw_limit 1050"},
        650,
    ),
}


@pytest.mark.parametrize(("files", "expected"), CASES.values(), ids=CASES)
def test_the_free_memory_is_that_of_the_tightest_limit(tmp_path, files, expected):
    assert free_pages(tree(tmp_path, files)) == expected


def test_the_limit_of_a_hidden_parent_is_found(tmp_path):
    assert min(cgroup_limits(tree(tmp_path, V1))).size == 1000


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports what counts")
@pytest.mark.parametrize("name", ["RLIMIT_DATA", "RLIMIT_AS"])
def test_what_a_resource_limit_has_left_is_what_can_be_allocated(name):
    program = f"""
import mmap, pathlib, resource
from paxos.runtime._capacity.free_memory import free_addresses
resource.setrlimit(resource.{name}, ({512 * MIB}, {512 * MIB}))
free = free_addresses(pathlib.Path("/"))
mmap.mmap(-1, free - {2 * MIB}, flags=mmap.MAP_PRIVATE).close()
try:
    mmap.mmap(-1, free + {2 * MIB}, flags=mmap.MAP_PRIVATE)
except OSError:
    print("refused")
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "refused\n"


@pytest.mark.skipif(sys.platform == "win32", reason="it has no statvfs")
def test_only_the_disk_that_has_the_files_is_measured(tmp_path):
    assert free_space_of(tmp_path) is None
    (tmp_path / STATE_FILE).touch()
    assert free_space_of(tmp_path) > 0


USERS = {
    "root": (0, "         0          0 4294967295", True),
    "root without user namespaces": (0, None, True),
    "the root of a rootless container": (0, "0 1000 1\n1 100000 65536", False),
    "another user": (1000, "0 0 4294967295", False),
}


@pytest.mark.skipif(sys.platform == "win32", reason="it has no statvfs")
@pytest.mark.parametrize(("user", "id_map", "has_reserve"), USERS.values(), ids=USERS)
def test_reserved_blocks_are_free_only_for_the_root_of_the_host(
    tmp_path, monkeypatch, user, id_map, has_reserve
):
    files = {} if id_map is None else {"proc/self/uid_map": id_map}
    volume = SimpleNamespace(f_blocks=100, f_bfree=8, f_bavail=3, f_frsize=1000, f_files=0)
    monkeypatch.setattr(process_memory, "ROOT", tree(tmp_path, files))
    monkeypatch.setattr(os, "statvfs", lambda _: volume)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert free_space_of(tmp_path) == (8000 if has_reserve else 3000)


@pytest.mark.skipif(sys.platform == "win32", reason="it has no statvfs")
@pytest.mark.parametrize(("inodes", "mebibytes"), [(0, 0), (1, 0), (3, 32), (1000, 100)])
def test_a_lack_of_inodes_limits_the_free_space(tmp_path, monkeypatch, inodes, mebibytes):
    volume = SimpleNamespace(
        f_blocks=100, f_bfree=100, f_bavail=100, f_frsize=1 << 20, f_files=1000, f_favail=inodes
    )
    monkeypatch.setattr(os, "statvfs", lambda _: volume)
    assert free_space_of(tmp_path) == mebibytes << 20
