"""Early warnings: each names a remedy, and is logged once."""

import asyncio
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from paxos.runtime._driver import alarms
from paxos.runtime._driver.alarms import MIN_FREE_BYTES, EarlyWarnings, longer_timeout, space_of
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._peers import member_checks
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback, change_members, log_loopback
from runtime.loopback import free_addresses

Said = pytest.LogCaptureFixture


def test_a_slow_disk_is_reported_once_with_a_suggested_window(caplog: Said) -> None:
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for seconds in (2.0, 2.0, 1.5, 1.5):
        warnings.saved_slowly(seconds, now=0.0)
    (only,) = caplog.messages
    assert "took 1.5 s for a save" in only
    assert "window = 3 " in only
    assert "restart all nodes" in only


def test_a_busy_host_is_reported_after_it_stalls_the_node_three_times(
    caplog: Said, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alarms, "thread_time", lambda: 0.0)
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for late in (0.1, 0.2, 0.2):
        warnings.woke(late, now=0.0)
    assert caplog.messages == []
    for late in (0.2, 0.2):
        warnings.woke(late, now=100.0)
    (only,) = caplog.messages
    assert "the host is overloaded" in only
    assert "blocks the event loop" in only


def test_a_stall_that_may_cost_leadership_is_logged_each_time(
    caplog: Said, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level("INFO", "paxos.runtime")
    monkeypatch.setattr(alarms, "thread_time", lambda: 0.0)
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for now in (0.0, 1000.0):
        warnings.woke(12.5, now)
    assert caplog.messages == ["A: this node stalled for 12.5 s"] * 2


def test_a_node_does_not_blame_the_host_for_its_own_cpu_use(
    caplog: Said, monkeypatch: pytest.MonkeyPatch
) -> None:
    times = iter(range(10))
    monkeypatch.setattr(alarms, "thread_time", lambda: float(next(times)))
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for _ in range(5):
        warnings.woke(0.8, now=0.0)
    assert caplog.messages == []


def test_occasional_events_trigger_no_warning(caplog: Said) -> None:
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for day in range(9):
        warnings.saved_slowly(1.0, now=86400.0 * day)
    assert caplog.messages == []


@pytest.mark.parametrize(("seconds", "window"), [(0.31, 0.7), (1.5, 3), (12.3, 25)])
def test_the_suggested_window_covers_two_slow_saves(seconds: float, window: float) -> None:
    assert longer_timeout(seconds) == window


@in_event_loop
async def test_a_logging_failure_does_not_stop_a_node(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A filter of the program may fail outside of a request, for example."""
    seen: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: seen.append(context))

    def fail(*_: object) -> None:
        raise LookupError("request_id")

    for name in ("woke", "saved_slowly"):
        monkeypatch.setattr(EarlyWarnings, name, fail)
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        servers["A"].world._alarms.election_timeout = 0.0  # each save is too slow
        assert [await client.call(Ledger.add.call("tea")) for _ in range(3)] == [1, 2, 3]
        ticks = len(seen)
        await until(lambda: len(seen) > ticks + 3)
        assert servers["A"].leads


class Looks(DiskThread):
    """Stands for a disk on which each look finds other free space. Ends when none is left."""

    def __init__(self, *found: tuple[int, int] | RuntimeError) -> None:
        self.found = list(found)

    async def run_blocking(self, *_: object) -> tuple[int, int]:  # type: ignore[override]  # as an object, so that a test can give it results
        found = self.found.pop(0)
        if isinstance(found, RuntimeError):
            raise found
        return found


def test_a_nearly_full_disk_is_reported_each_time_it_fills_up(
    caplog: Said, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alarms, "CHECK_INTERVAL", 0.0)
    low, between, enough = (
        (80 << 20, MIN_FREE_BYTES),
        (110 << 20, MIN_FREE_BYTES),
        (200 << 20, MIN_FREE_BYTES),
    )
    looks = Looks(enough, low, between, low, enough, low)
    with pytest.raises(IndexError):
        asyncio.run(EarlyWarnings("A", 0.3).watch_space(looks))
    assert ["80 MB are free" in each for each in caplog.messages] == [True, True]


def test_a_temporary_thread_shortage_does_not_stop_monitoring(
    caplog: Said, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error would end the node."""
    monkeypatch.setattr(alarms, "CHECK_INTERVAL", 0.0)
    looks = Looks(RuntimeError("can't start new thread"), (80 << 20, MIN_FREE_BYTES))
    with pytest.raises(IndexError):
        asyncio.run(EarlyWarnings("A", 0.3).watch_space(looks))
    assert len(caplog.messages) == 1


def test_required_free_space_includes_the_current_data_size(tmp_path: Path) -> None:
    (tmp_path / "state").write_bytes(bytes(5000))
    free, wanted = space_of(tmp_path)
    assert wanted == MIN_FREE_BYTES + 5000
    assert 0 < free <= shutil.disk_usage(tmp_path).total


def test_a_missing_data_directory_needs_no_space(tmp_path: Path) -> None:
    assert space_of(tmp_path / "missing") == (0, 0)


def test_no_long_pause_or_save_leads_to_the_advice_of_a_long_election_timeout(caplog, monkeypatch):
    monkeypatch.setattr(alarms, "thread_time", lambda: 0.0)
    warnings = EarlyWarnings("A", election_timeout=0.3)
    for now in (0.0, 50.0, 100.0):
        warnings.woke(40.0, now)
        warnings.saved_slowly(40.0, now)
    assert len(caplog.messages) == 2
    assert "window =" not in caplog.text


@pytest.mark.parametrize("ticks_first", [False, True])
@pytest.mark.parametrize("seconds", [0.7, 40.0])
@in_event_loop
async def test_a_pause_during_a_save_is_not_blamed_on_the_disk(
    log_of_one, caplog, seconds, ticks_first
):
    async with log_of_one.serving("A") as servers:
        world = servers["A"].world
        for _ in range(alarms.TIMES):
            await asyncio.sleep(1)
            world._timer.cancel()
            world._timer_at = world.now() - seconds  # the process has just resumed
            if ticks_first:
                world._tick()
            world.disk.took = seconds
            world._saved(None, None, None)
            if not ticks_first:
                world._tick()
    assert "this node stalled" in caplog.text
    assert "its disk" not in caplog.text


@pytest.mark.parametrize("is_moved", [False, True])
@in_event_loop
async def test_a_node_reports_its_address_only_if_the_current_member_list_has_another(
    tmp_path, caplog, is_moved
):
    with log_loopback(tmp_path, "ABC") as shop, free_addresses(1) as (address,):
        moved = shop.with_cluster(addresses={**shop.cluster.addresses, "C": address})
        async with shop.serving("AB") as servers, shop.client() as client:
            async with shop.serve("C") as server:
                await until(lambda: not server.not_ready_reason())
            if is_moved:
                *others, old = servers["A"].node.log.configurations.newest.members
                await change_members(client, [*others, replace(old, address=str(address))])
            async with moved.serve("C"):
                await asyncio.sleep(3 * member_checks.CHECK_INTERVAL)
    assert caplog.text.count("in the member list, but") == (0 if is_moved else 1)
