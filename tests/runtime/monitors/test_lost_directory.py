"""A node whose data directory is gone makes no more promises."""

import asyncio
import shutil

import pytest

from paxos import FaultError
from paxos.runtime import create_backup, read_backup
from paxos.runtime._monitors.file_watch import CHECK_INTERVAL
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import leader_of
from support.ledger import Ledger


async def move_away(log, servers, node):
    moved = log.data_dir(node).rename(log.root / f"moved-{node}")
    await until(lambda: "data directory is gone" in (servers[node].not_ready_reason() or ""))
    return moved


@in_event_loop
async def test_a_leader_without_its_directory_leaves_the_work_to_the_others(log_of_three):
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        leader = leader_of(servers)
        await move_away(log_of_three, servers, leader)
        await client.call(Ledger.add.call("tea"), timeout=10)
        await until(lambda: leader_of(servers) not in {leader, None}, timeout=2)


@in_event_loop
async def test_no_write_is_acknowledged_until_the_same_files_are_back(log_of_one):
    path = log_of_one.data_dir("A")
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        moved = await move_away(log_of_one, servers, "A")
        shutil.copytree(moved, path)
        await asyncio.sleep(2 * CHECK_INTERVAL)
        with pytest.raises(FaultError):
            await client.call(Ledger.add.call("tea"), timeout=2)
        shutil.rmtree(path)
        moved.rename(path)
        await client.call(Ledger.add.call("tea"), timeout=4 * CHECK_INTERVAL)
        await until(lambda: not servers["A"].not_ready_reason(), timeout=1)


@in_event_loop
async def test_a_backup_needs_no_quorum_once_all_directories_are_gone(log_of_three, tmp_path):
    async with log_of_three.serving("ABC") as servers:
        async with log_of_three.client() as client:
            await client.call(Ledger.add.call("tea"), timeout=10)
        leader = leader_of(servers)
        for node in "ABC":
            shutil.rmtree(log_of_three.data_dir(node))
        await until(lambda: all(server.not_ready_reason() for server in servers.values()))
        await asyncio.sleep(CHECK_INTERVAL)
        await create_backup(log_of_three.cluster, tmp_path / "backup", node_id=leader)
        applied_below = servers[leader].status().applied_below
    assert read_backup(tmp_path / "backup").chosen_below == applied_below
    assert not any(log_of_three.data_dir(node).exists() for node in "ABC")


@in_event_loop
async def test_a_segment_that_an_older_copy_replaces_is_written_again(log_of_one, tmp_path):
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        segment = min(log_of_one.data_dir("A").glob("segment*"))
        older = shutil.copy(segment, tmp_path / "older")
        await client.call(Ledger.add.call("tea"), timeout=10)
        older.replace(segment)
        await asyncio.sleep(2 * CHECK_INTERVAL)
    async with log_of_one.serving("A") as servers:
        await until(lambda: not servers["A"].not_ready_reason())
        assert servers["A"].machine.counts == {"tea": 1}
