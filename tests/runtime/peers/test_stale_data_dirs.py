"""Peers detect a node with a stale data directory, and that node stops voting."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.peers import DiskPosition, DiskReport
from paxos.durable.write_ahead_log import inspect
from paxos.runtime import UnreachableError, create_store
from runtime.event_loop import in_event_loop, turns, until
from runtime.log_loopback import Ledger, LogLoopback
from runtime.loopback import free_addresses


def copy_of(made: LogLoopback, node_id: str) -> Path:
    return Path(shutil.copytree(made.data_dir(node_id), made.root / f"copy of {node_id}"))


def put_back(made: LogLoopback, copy: Path, node_id: str) -> None:
    shutil.rmtree(made.data_dir(node_id))
    copy.rename(made.data_dir(node_id))


async def add(made: LogLoopback, node_ids: str, name: str) -> None:
    """Run these nodes once, until all have applied this command."""
    async with made.serving(node_ids) as servers, made.client() as client:
        await client.call(Ledger.add.call(name))
        below = max(server.status().chosen_below for server in servers.values())
        await until(lambda: all(s.status().applied_below >= below for s in servers.values()))


@pytest.mark.long
@in_event_loop
async def test_a_majority_with_stale_data_directories_serves_nothing_outdated(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    made = log_of_three
    await add(made, "ABC", "tea")
    copies = {node_id: copy_of(made, node_id) for node_id in "AB"}
    for _ in range(2):
        await add(made, "ABC", "tea")
    for node_id, copy in copies.items():
        put_back(made, copy, node_id)
    async with AsyncExitStack() as running:
        c, a, b = [await running.enter_async_context(made.serve(name)) for name in "CAB"]
        await until(lambda: a._service.is_outdated and b._service.is_outdated)
        assert "A runs from a stale data directory, so it neither votes" in caplog.text
        await until(lambda: not any(server.leads for server in (a, b, c)))
        assert a.status().leader == ""
        async with made.client("A", pinned=True) as client:
            assert await client.ask(Ledger.count.call("tea"), stale=True) == 1
            with pytest.raises(UnreachableError):
                await client.ask(Ledger.count.call("tea"), timeout=0.5)
            with pytest.raises(UnreachableError):  # and no watcher hears "no news" forever
                await client.ask_when_changed(Ledger.count.call("tea").payload, b"\1", timeout=0.5)
    async with AsyncExitStack() as running:  # C, which knew better, is gone
        a, b = [await running.enter_async_context(made.serve(name)) for name in "AB"]
        await asyncio.sleep(0)
        assert a._service.is_outdated
        assert b._service.is_outdated


@pytest.mark.long
@in_event_loop
async def test_copies_that_are_started_elsewhere_leave_the_originals_in_service(
    log_of_three: LogLoopback,
) -> None:
    made = log_of_three
    async with made.serving("ABC") as servers, made.client() as client:
        await client.call(Ledger.add.call("tea"))
        copies = {node_id: copy_of(made, node_id) for node_id in "AB"}
        await client.call(Ledger.add.call("tea"))
        known = servers["C"]._service._disks._known
        await until(lambda: all(known[name, f"of {name}"].synced > 2 for name in "AB"))
        with free_addresses(2) as addresses:
            for (name, copy), address in zip(copies.items(), addresses, strict=True):
                elsewhere = replace(made.cluster, binds={name: address})
                drill = replace(made, cluster=elsewhere, root=copy)
                async with drill.serve("") as started:
                    await until(lambda started=started: started._service.is_outdated)
        assert await client.call(Ledger.add.call("tea")) == 3
        assert not any(server._service.is_outdated for server in servers.values())


@pytest.mark.long
@in_event_loop
async def test_copies_that_grew_elsewhere_leave_the_originals_in_service(
    log_of_three: LogLoopback,
) -> None:
    made = log_of_three
    await add(made, "ABC", "tea")
    lab = replace(made, root=made.root / "lab")
    for node_id in "AB":
        shutil.copytree(made.data_dir(node_id), lab.data_dir(node_id))
    for _ in range(3):
        await add(lab, "AB", "test")
    await add(made, "ABC", "tea")
    async with made.serve("C"), lab.serve("A") as copy:
        await until(lambda: copy._service.is_outdated)
    async with made.serving("AC"), made.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 3


@in_event_loop
async def test_records_are_saved_although_no_further_report_arrives(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serve("A") as a:
        peer = LogPeerHandshake("", "C", "of C", "", "A", a._peer_gate.settings, 1)
        a._peer_gate.disks.next_save = a.world.now() + 0.05  # as after a recent save
        a._peer_gate._compare_disks(peer, DiskReport((DiskPosition(1, 1, 100),)))
        await until(lambda: b"of C" in (inspect(log_of_three.data_dir("A")).note))


@in_event_loop
async def test_a_node_refused_by_its_leader_reports_no_leader(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    """Its vote does not count, and a health check must see that."""
    made = log_of_three
    await add(made, "ABC", "tea")
    shutil.rmtree(made.data_dir("C"))
    create_store(made.cluster, "C", made.data_dir("C"), new_incarnation=lambda: "another disk")
    async with made.serving("AB") as servers, made.serve("C") as c:
        await until(lambda: "C has lost its disk" in caplog.text)
        for _ in range(100):  # meanwhile, the leader keeps dialing it
            assert c.status().leader == ""
            await turns(10)
        assert {server.status().leader for server in servers.values()} <= {"A", "B"}


@pytest.mark.long
@in_event_loop
async def test_all_nodes_can_restart_from_copies_taken_while_stopped(
    log_of_three: LogLoopback,
) -> None:
    made = log_of_three
    await add(made, "ABC", "tea")
    copies = {node_id: copy_of(made, node_id) for node_id in "ABC"}
    await add(made, "ABC", "tea")
    for node_id, copy in copies.items():
        put_back(made, copy, node_id)
    async with made.serving("ABC") as servers, made.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 2
        await until(lambda: len({server.status().digest for server in servers.values()}) == 1)
        assert not any(server._service.is_outdated for server in servers.values())
