"""Shared fixtures for the runtime tests."""

from __future__ import annotations

import threading
from collections.abc import Generator
from pathlib import Path

import pytest

from paxos import Quorums
from paxos.runtime._driver import disk_thread, loop, watchdog
from paxos.runtime._sockets import listen
from runtime.event_loop import EARLIER_THREADS, TOO_LONG
from runtime.log_loopback import LogLoopback, log_loopback
from runtime.loopback import Loopback, loopback


@pytest.fixture(autouse=True)
def silence_is_no_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep connections that never greet, so that only what a test is about can end them."""
    monkeypatch.setattr(listen, "HANDSHAKE_TIMEOUT", 1000.0)


@pytest.fixture(autouse=True)
def earlier_threads_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the threads that other tests have leaked, and the warnings of their watchdogs."""

    def is_of_this_test(_: object) -> bool:
        current = threading.current_thread()
        return current.name != "paxos disk" or current not in EARLIER_THREADS

    EARLIER_THREADS.clear()
    EARLIER_THREADS.update(threading.enumerate())
    monkeypatch.setattr(watchdog.log, "filters", [*watchdog.log.filters, is_of_this_test])


@pytest.fixture
def long_disk_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stall of the host from looking like a hung disk thread."""
    monkeypatch.setattr(loop, "DISK_TIMEOUT", TOO_LONG)
    monkeypatch.setattr(disk_thread, "TIMEOUT", TOO_LONG)


@pytest.fixture
def alone(tmp_path: Path) -> Generator[Loopback]:
    """A cluster of one node, A."""
    with loopback(tmp_path, "A") as made:
        yield made


@pytest.fixture
def pair(tmp_path: Path) -> Generator[Loopback]:
    """A cluster of A and B, which need each other."""
    with loopback(tmp_path, "AB") as made:
        yield made


@pytest.fixture
def three(tmp_path: Path) -> Generator[Loopback]:
    """A cluster of A, B and C."""
    with loopback(tmp_path, "ABC") as made:
        yield made


@pytest.fixture
def alone_with_b(tmp_path: Path) -> Generator[Loopback]:
    """A decides alone; B may speak to it, but has no vote."""
    with loopback(tmp_path, "AB") as made:
        yield made.with_cluster(quorums=Quorums.majority("A"))


@pytest.fixture
def log_of_three(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of A, B and C."""
    with log_loopback(tmp_path, "ABC") as made:
        yield made


@pytest.fixture
def log_of_one(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of A alone."""
    with log_loopback(tmp_path, "A") as made:
        yield made


@pytest.fixture
def log_with_d(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of A, B and C, which D joins later."""
    with log_loopback(tmp_path, "ABC", joining="D") as made:
        yield made
