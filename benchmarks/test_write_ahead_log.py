"""The speed of the write-ahead log: recovery, and saves compared with bare writes of equal size.

A save persists everything that one `Ready` requires. Here, that is one vote for one slot, and the
`chosen_below` mark.
"""

import itertools
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from paxos.durable import Owner
from paxos.durable.disk import PosixDisk
from paxos.log.entries import Commands, Configuration, Configurations, Member
from paxos.messages import Proposal, ProposalID
from paxos.store import LogStore, create_log_store, open_log_store

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="compares with fdatasync")


def saves(count: int) -> pytest.MarkDecorator:
    """Return the benchmark group for saves of `count` commands."""
    return pytest.mark.benchmark(group=f"log saves, batch size {count}")


SAVES = {"rounds": 3000, "warmup_rounds": 300}


BALLOT = ProposalID(1, "A")
THREE = Configurations.fixed(Configuration.of(Member(name, f"{name}1") for name in "ABC"))
PREALLOCATED = 64 << 20


class Unsynced(PosixDisk):
    """A disk that skips syncs, for setup and for benchmarks that exclude the sync time."""

    def sync(self, file: int) -> None:
        pass


def made(directory: Path, *, synced: bool = True) -> LogStore:
    owner = Owner("benchmark", "A", "first")
    create_log_store(directory, owner, THREE, window=64, secret=bytes(16))
    return open_log_store(directory, disk=None if synced else Unsynced())


def saver(store: LogStore, commands: int) -> Callable[[], None]:
    """Return a function that saves one more slot on each call."""
    state = replace(store.state, ballot=1, promised=BALLOT)
    slots = itertools.count(state.first)
    batch = Commands(tuple([b"%020d" % n + bytes(80) for n in range(commands)]))

    def save() -> None:
        nonlocal state
        slot, vote = next(slots), Proposal(BALLOT, batch)  # new, so no encoding is reused
        state = replace(state, first=slot, votes=(vote,), chosen_below=slot)
        store.save(state)

    return save


def bare(benchmark: Any, directory: Path, size: int) -> None:
    """Measure sequential writes of `size` bytes to a preallocated file, with a sync after each."""
    benchmark.extra_info["is_baseline"] = True
    file = os.open(directory / "bare", os.O_RDWR | os.O_CREAT)
    os.pwrite(file, bytes(PREALLOCATED), 0)
    os.fsync(file)
    offsets = itertools.cycle(range(0, PREALLOCATED - size, size))
    block = bytes(range(256)) * (size // 256)

    def save() -> None:
        os.pwrite(file, block, next(offsets))
        os.fdatasync(file)

    benchmark.pedantic(save, **SAVES)
    os.close(file)


@pytest.mark.long
@saves(1)
def test_bare_write_of_a_sector_and_sync(benchmark: Any, tmp_path: Path) -> None:
    bare(benchmark, tmp_path, 512)


@saves(1)
def test_save_of_a_command(benchmark: Any, tmp_path: Path) -> None:
    benchmark.extra_info["wanted"] = 0.7
    with made(tmp_path / "log") as store:
        benchmark.pedantic(saver(store, 1), **SAVES)


@pytest.mark.long
@saves(64)
def test_bare_write_of_14_sectors_and_sync(benchmark: Any, tmp_path: Path) -> None:
    bare(benchmark, tmp_path, 14 * 512)


@saves(64)
def test_save_of_64_commands(benchmark: Any, tmp_path: Path) -> None:
    benchmark.extra_info["wanted"] = 0.6
    with made(tmp_path / "log") as store:
        benchmark.pedantic(saver(store, 64), **SAVES)


@pytest.mark.benchmark(group="unsynced log saves")
@pytest.mark.parametrize("slots", [1_000, 100_000], ids="after {:,} slots".format)
def test_save(benchmark: Any, tmp_path: Path, slots: int) -> None:
    benchmark.extra_info["is_baseline" if slots == 1_000 else "wanted"] = 0.8
    with made(tmp_path / "log", synced=False) as store:
        save = saver(store, 1)
        for _ in range(slots if benchmark.enabled else 100):
            save()
        benchmark.pedantic(save, **SAVES)


@pytest.mark.benchmark(group="entries recovered", min_rounds=5, warmup=True)
def test_open_a_log_of_100k_entries(benchmark: Any, tmp_path: Path) -> None:
    count = 100_000 if benchmark.enabled else 100
    benchmark.extra_info["count"] = count
    benchmark.extra_info["wanted_rate"] = 100_000
    with made(tmp_path / "log", synced=False) as store:
        save = saver(store, 1)
        for _ in range(count):
            save()

    def open_and_close() -> None:
        with open_log_store(tmp_path / "log") as opened:
            assert opened.chosen_below == count - 1

    benchmark(open_and_close)
