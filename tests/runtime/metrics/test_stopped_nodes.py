"""The status of a node after it has stopped, which a health check must notice."""

from __future__ import annotations

import asyncio
import gc
import traceback
import weakref
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import pytest

from paxos import FaultError
from paxos.runtime import NodeServer, StoppedError, serve
from paxos.runtime._decision.server import StoppedStatus
from paxos.runtime._server.log_server import StoppedLogStatus
from paxos.service import NO_EFFECTS
from runtime.event_loop import (
    LONGEST_TURN,
    end_of_disk_threads,
    in_event_loop,
    in_real_time,
    turns,
    until,
)
from runtime.log_loopback import Ledger, LogLoopback, put_on_slow_disks
from runtime.loopback import Loopback
from runtime.slow_store import DISK_FAILED, SlowStore, put_on_slow_disk
from variants import first_quick

pytestmark = pytest.mark.usefixtures("long_disk_timeouts")


async def ended(running: Any) -> tuple[Any, BaseException | None]:
    """Run this node in a task of its own until it ends; return it and what ended it."""
    servers: list[Any] = []

    async def run() -> None:
        async with running as server:
            servers.append(server)
            await asyncio.Event().wait()

    task = asyncio.create_task(run())
    await asyncio.wait([task])
    return servers[0], task.exception()


async def failed_log(log: LogLoopback, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node of a log whose disk has failed."""
    disks = put_on_slow_disks(monkeypatch)
    task = asyncio.create_task(ended(log.serve("A")))
    await until(lambda: "A" in disks)
    disks["A"].error = DISK_FAILED
    server, error = await task
    assert error is DISK_FAILED
    return server


@in_event_loop
async def test_a_failed_log_raises_the_cause_of_its_failure(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = await failed_log(log_of_one, monkeypatch)
    with pytest.raises(FaultError) as caught:
        server.status()
    assert caught.value is DISK_FAILED
    with pytest.raises(FaultError):
        _ = server.leads
    with pytest.raises(FaultError):
        await server.removed()
    with pytest.raises(FaultError):
        server.watch(print)


@in_event_loop
async def test_a_health_check_can_be_repeated_indefinitely(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error that is raised again and again would grow."""
    server = await failed_log(log_of_one, monkeypatch)
    lengths = set()
    for _ in range(3):
        with pytest.raises(FaultError) as caught:
            server.status()
        lengths.add(len(traceback.extract_tb(caught.value.__traceback__)))
    assert len(lengths) == 1


@in_event_loop
async def test_a_stopped_log_reports_that_it_was_stopped(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
        server = servers["A"]
        assert server.leads
        applied_below = server.status().applied_below
    assert not server.leads
    status = server.status()
    assert isinstance(status, StoppedLogStatus)
    assert (status.leads, status.leader) == (False, "")
    assert status.applied_below >= applied_below  # the log's clock may have added an entry
    with pytest.raises(StoppedError):
        await server.removed()
    with pytest.raises(StoppedError):
        server.watch(print)


@in_real_time
async def test_a_failed_single_decision_node_raises_the_cause_of_its_failure(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = SlowStore(error=DISK_FAILED)
    disk.go_on.set()
    put_on_slow_disk(monkeypatch, disk)
    server, error = await ended(serve(alone.cluster, alone.data_dir("A")))
    assert error is DISK_FAILED
    for ask in (server.status, server.watch().__enter__):
        with pytest.raises(FaultError) as caught:
            ask()
        assert caught.value is DISK_FAILED


@in_event_loop
async def test_a_stopped_single_decision_node_reports_that_it_was_stopped(alone: Loopback) -> None:
    async with alone.serve("A") as (server,):
        await server.decide(b"a value")
    status = server.status()
    assert isinstance(status, StoppedStatus)
    assert not status.leads
    assert status.chosen is not None
    with pytest.raises(StoppedError), server.watch():
        pass


@pytest.mark.long
@pytest.mark.parametrize("in_a_task", first_quick([True, False]))
@in_real_time
async def test_an_error_seen_by_a_health_check_is_raised_once(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch, in_a_task: bool
) -> None:
    disk = SlowStore(error=DISK_FAILED)
    put_on_slow_disk(monkeypatch, disk)

    async def check(server: NodeServer) -> None:
        disk.go_on.set()
        while True:
            server.status()
            await asyncio.sleep(0)

    async def run() -> None:
        async with serve(alone.cluster, alone.data_dir("A")) as server:
            if not in_a_task:
                await check(server)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(check(server))

    with pytest.raises(FaultError) as caught:
        await run()
    assert caught.value is DISK_FAILED


@pytest.mark.parametrize("seconds", [0, 0.01, 0.3, 3])
@in_event_loop
async def test_a_node_that_failed_leaves_no_timer(log_of_one: LogLoopback, seconds: float) -> None:
    """A timer would keep the node's state in memory until it fires."""
    loop: Any = asyncio.get_running_loop()
    earlier_timers = list(loop._scheduled)
    with suppress(FaultError):
        async with log_of_one.serving("A") as servers, log_of_one.client() as client:
            await client.call(Ledger.add.call("tea"))
            await asyncio.sleep(seconds)
            servers["A"].world.fail(FaultError("rot"))
            await asyncio.Event().wait()
    await asyncio.sleep(2 * LONGEST_TURN)  # for the timers of the virtual network and of `until`
    assert [timer for timer in loop._scheduled if not timer.cancelled()] == earlier_timers


@in_event_loop
async def test_a_stopped_node_performs_no_effect(log_of_one: LogLoopback) -> None:
    """A batch of effects may still be scheduled, and its save would find the store closed."""
    async with log_of_one.serving("A") as servers:
        server = servers["A"]
    with patch.object(server._service, "ready") as ready:
        ready.return_value = NO_EFFECTS
        server.world.feed()
    assert not ready.called


@pytest.mark.long
@in_real_time
async def test_a_node_that_failed_leaves_nothing_in_memory(log_of_one: LogLoopback) -> None:
    """A program may start it again and again, and its state may be large."""

    async def run() -> weakref.ref[Any]:
        with suppress(FaultError):
            async with log_of_one.serving("A") as servers:
                machine = weakref.ref(servers["A"].replica.machine)
                await until(lambda: servers["A"].replica.applied_below)  # which starts more timers
                try:
                    raise FaultError("rot")  # so that the error has a traceback
                except FaultError as error:
                    servers["A"].world.fail(error)
                await asyncio.Event().wait()
        return machine

    machine = await run()
    await end_of_disk_threads()
    await turns(3)
    gc.collect()
    assert machine() is None
