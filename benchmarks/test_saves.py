"""Durable saves per second, compared with a bare loop that overwrites and syncs the same size."""

import itertools
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from paxos import durable

SLOT_BYTES = 4096
SAVES = {"rounds": 3000, "warmup_rounds": 300}

pytestmark = [
    pytest.mark.benchmark(group="state file saves"),
    pytest.mark.skipif(sys.platform != "linux", reason="compares with fdatasync"),
]


def test_bare_overwrite_and_sync(benchmark: Any, tmp_path: Path) -> None:
    """Alternate between two preallocated blocks, as a durable store does."""
    benchmark.extra_info["is_baseline"] = True
    file = os.open(tmp_path / "bare", os.O_RDWR | os.O_CREAT)
    os.pwrite(file, bytes(2 * SLOT_BYTES), 0)
    os.fsync(file)
    offsets = itertools.cycle((0, SLOT_BYTES))
    block = bytes(range(256)) * (SLOT_BYTES // 256)

    def save() -> None:
        os.pwrite(file, block, next(offsets))
        os.fdatasync(file)

    benchmark.pedantic(save, **SAVES)
    os.close(file)


def test_durable_save(benchmark: Any, tmp_path: Path) -> None:
    benchmark.extra_info["wanted"] = 0.8
    owner = durable.Owner("benchmark", "A", "first")
    durable.init(tmp_path / "store", owner, initial=b"", slot_bytes=SLOT_BYTES)
    numbers = itertools.count()
    with durable.open(tmp_path / "store") as store:
        benchmark.pedantic(lambda: store.save(b"%020d" % next(numbers) + bytes(180)), **SAVES)
