"""Run the examples in README.md and docs/ as tests.

The examples on one page build on each other. One that follows a `clear-namespace` comment must run
on its own, so that a reader can copy it.
"""

import ctypes
import gc
import platform
import signal
from collections.abc import Generator, Iterator
from contextlib import suppress
from inspect import unwrap
from pathlib import Path

import pytest
from sybil import Sybil
from sybil.parsers.markdown import ClearNamespaceParser, PythonCodeBlockParser, SkipParser

from paxos.store import create_log_store

pytest_plugins = ["support.seeds"]

# A shell lets its background jobs ignore Ctrl-C. Tests that interrupt a process would wait forever.
signal.signal(signal.SIGINT, signal.default_int_handler)

# With the default of 700 allocations, the garbage collector takes an eighth of the tests' CPU time.
gc.set_threshold(50_000)

# Each start of a node reads whole segments. Reusing those buffers saves 97% of the page faults.
if platform.libc_ver()[0] == "glibc":
    M_TRIM_THRESHOLD = -1
    M_MMAP_THRESHOLD = -3
    ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 256 << 20)
    ctypes.CDLL(None).mallopt(M_MMAP_THRESHOLD, 32 << 20)

pytest_collect_file = Sybil(
    parsers=[ClearNamespaceParser(), PythonCodeBlockParser(), SkipParser()],
    patterns=["README.md", "docs/*/*.md"],
).pytest()

LARGE_FILE_BYTES = 100_000


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker that the fixture `small_segments` reads."""
    config.addinivalue_line("markers", "small_segments: a long test that writes little to its logs")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from scanning thousands of collected tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True, scope="module")
def frozen_heap() -> None:
    """Keep the garbage collector from scanning the reports and caches of earlier modules."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def unblocked_signals() -> Iterator[None]:
    """Fail a test that leaves signals blocked. Later tests could not stop their processes."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [])
    yield
    after = signal.pthread_sigmask(signal.SIG_SETMASK, before)
    if after != before:
        pytest.fail(f"the test has changed the blocked signals from {before} to {after}")


@pytest.fixture
def tmp_path(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    """Delete the large files of a test that has passed. The long tests would leave 35 GB.

    With `tmp_path_retention_policy`, the next test would get the same path, and stale imports.
    """
    failures = request.session.testsfailed
    yield tmp_path
    if request.session.testsfailed > failures:
        return
    with suppress(OSError):  # some tests make read-only directories
        for path in tmp_path.rglob("*"):
            if path.lstat().st_size >= LARGE_FILE_BYTES:
                path.unlink()


@pytest.fixture(autouse=True)
def small_segments(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let new logs reserve 2 MB of disk, not 32: writing those costs more than most tests.

    Long tests keep the true size, unless they have the marker `small_segments`.
    """
    markers = {marker.name for marker in request.node.iter_markers()}
    if "small_segments" in markers or "long" not in markers:
        monkeypatch.setitem(unwrap(create_log_store).__kwdefaults__, "segment_bytes", 1 << 20)
