"""Run the examples in README.md and docs/ as tests.

Those on one page build on each other, except behind a comment `clear-namespace`: who copies such an
example copies all of it.
"""

import signal
from collections.abc import Iterator
from inspect import unwrap

import pytest
from sybil import Sybil
from sybil.parsers.markdown import ClearNamespaceParser, PythonCodeBlockParser, SkipParser

from paxos.store import create_log_store

# A shell lets its background jobs ignore Ctrl-C. Tests that interrupt a process would wait forever.
signal.signal(signal.SIGINT, signal.default_int_handler)

pytest_collect_file = Sybil(
    parsers=[ClearNamespaceParser(), PythonCodeBlockParser(), SkipParser()],
    patterns=["README.md", "docs/*.md"],
).pytest()


@pytest.fixture(autouse=True)
def unblocked_signals() -> Iterator[None]:
    """Fail a test that leaves signals blocked. Later tests could not stop their processes."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [])
    yield
    after = signal.pthread_sigmask(signal.SIG_SETMASK, before)
    if after != before:
        pytest.fail(f"the test has changed the blocked signals from {before} to {after}")


@pytest.fixture(autouse=True)
def small_segments(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let new logs reserve 2 MB of disk, not 32: writing those costs more than most tests.

    Long tests keep the true size.
    """
    if request.node.get_closest_marker("long") is None:
        monkeypatch.setitem(unwrap(create_log_store).__kwdefaults__, "segment_bytes", 1 << 20)
