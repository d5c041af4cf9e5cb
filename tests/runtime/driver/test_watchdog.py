"""The watchdog logs where an event loop is blocked."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

from paxos.runtime._driver import watchdog
from paxos.runtime._driver.disk_thread import DiskThread
from runtime.event_loop import TIMEOUT, in_real_time, turns, until


@pytest.mark.long
@in_real_time
async def test_a_blocked_event_loop_is_reported_with_its_location(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(watchdog, "CHECK_INTERVAL", 0.001)
    records = caplog.records
    disk = DiskThread(lambda: None, Path("/disk/A"))
    while not records:
        pass
    await disk.close(TIMEOUT)
    said = caplog.messages[0]
    assert said.startswith("event loop of /disk/A blocked for")
    assert f" in test_a_blocked_event_loop_is_reported_with_its_location ({__file__}, line " in said


@in_real_time
async def test_a_logging_failure_does_not_stop_the_disk_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    looked, ended = threading.Event(), asyncio.Event()

    def fail(_: object) -> None:
        looked.set()
        raise LookupError("request_id")

    monkeypatch.setattr(watchdog, "CHECK_INTERVAL", 0.001)
    monkeypatch.setattr(watchdog.Watchdog, "check", fail)
    disk = DiskThread(lambda: None, Path("/disk/A"))
    await until(looked.is_set)
    disk.perform(lambda: None, lambda *_: ended.set())
    await ended.wait()
    await disk.close(TIMEOUT)


@in_real_time
async def test_an_idle_loop_is_not_reported_as_blocked(caplog: pytest.LogCaptureFixture) -> None:
    watch = watchdog.Watchdog(Path("/disk/A"))
    for _ in range(3):
        watch.check()
        await turns(2)
    assert not caplog.messages
