"""Imitates what differs on Windows. `make test-windows` runs the real interpreter."""

import asyncio
import os
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos.proof._shell import shell_command
from paxos.testing import LocalCluster, run_in_virtual_time


def test_a_local_cluster_needs_neither_one_root_nor_the_functions_of_unix(monkeypatch):
    absolute = Path.absolute
    # The second root of POSIX, //, stands in for a drive.
    monkeypatch.setattr(Path, "absolute", lambda path: Path("//", *absolute(path).parts[1:]))
    for name in ("sysconf", "statvfs", "geteuid", "pread", "pwrite", "fdatasync"):
        monkeypatch.delattr(os, name, raising=False)
    monkeypatch.setattr(sys, "platform", "win32")
    with LocalCluster() as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("tea", 3)
        cluster.crash("A", "B", "C")
        cluster.start("A", "B", "C")
        assert stock.get("tea") == 3


def test_virtual_timers_ignore_the_resolution_of_the_real_clock(monkeypatch):
    async def sleep():
        await asyncio.gather(asyncio.sleep(0.001), asyncio.sleep(0.002))
        return asyncio.get_running_loop().time()

    monkeypatch.setattr(time, "get_clock_info", lambda _: SimpleNamespace(resolution=1 / 64))
    assert run_in_virtual_time(sleep()) == pytest.approx(0.002)


@pytest.mark.parametrize(
    ("platform", "command"),
    [("win32", r'a\b.py:C "a b" "a&b"'), ("linux", r"'a\b.py:C' 'a b' 'a&b'")],
)
def test_a_suggested_command_is_quoted_for_its_platform(platform, command):
    assert shell_command([r"a\b.py:C", "a b", "a&b"], platform) == command
