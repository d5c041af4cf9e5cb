"""A node whose data directory is gone makes no more promises."""

import asyncio
import shutil
from contextlib import suppress
from dataclasses import replace

import pytest

from paxos import FaultError
from paxos.durable import StorageError
from paxos.proof import SimulatedDisk
from paxos.runtime import RefusedError, create_backup, read_backup, serve_log, status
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


@in_event_loop
async def test_a_write_after_an_exact_copy_was_put_back_is_kept(log_of_one, tmp_path):
    path = log_of_one.data_dir("A")
    async with log_of_one.serving("A"), log_of_one.client() as client:
        for file in shutil.copytree(path, tmp_path / "copy").iterdir():
            file.replace(path / file.name)
        await asyncio.sleep(2 * CHECK_INTERVAL)
        await client.call(Ledger.add.call("tea"), timeout=10)
        shutil.copytree(path, tmp_path / "crashed" / "A")
    async with replace(log_of_one, root=tmp_path / "crashed").serving("A") as servers:
        await until(lambda: not servers["A"].not_ready_reason())
        assert servers["A"].machine.counts == {"tea": 1}


@pytest.mark.long
@pytest.mark.parametrize("returns", [False, True])
@in_event_loop
async def test_a_node_that_needs_a_new_segment_stays_up(log_of_one, tmp_path, returns):
    path = log_of_one.data_dir("A")
    write = Ledger.add.call("x" * 200_000)
    async with log_of_one.serving("A"), log_of_one.client() as client:
        await client.call(write, timeout=10)
        moved = path.rename(tmp_path / "moved")
        acknowledged = 1
        with suppress(FaultError):
            while True:
                acknowledged = await client.call(write, timeout=2)
        if returns:
            moved.rename(path)
            assert await client.call(write, timeout=4 * CHECK_INTERVAL) > acknowledged
        else:
            backup = await create_backup(log_of_one.cluster, tmp_path / "backup", node_id="A")
            assert backup.chosen_below >= acknowledged


@in_event_loop
async def test_a_node_of_a_single_decision_votes_only_with_its_directory(alone, tmp_path):
    async with alone.serve("A") as (server,):
        moved = alone.data_dir("A").rename(tmp_path / "moved")
        deciding = asyncio.create_task(server.decide(b"tea"))
        await asyncio.sleep(2 * CHECK_INTERVAL)
        assert not deciding.done()
        with pytest.raises(RefusedError, match="deleted or moved"):
            await status(alone.cluster, "A")
        moved.rename(alone.data_dir("A"))
        assert (await deciding).value == b"tea"


@pytest.mark.parametrize("path", ["link", "../A", "shared/A"])
@in_event_loop
async def test_a_node_outlives_the_release_that_led_to_its_data(log_of_one, path, monkeypatch):
    release = log_of_one.root / "release"
    release.mkdir()
    (release / "link").symlink_to("../A")
    (release / "shared").symlink_to("..")
    monkeypatch.chdir(release)
    async with serve_log(log_of_one.cluster, path, Ledger), log_of_one.client() as client:
        shutil.rmtree(release)
        await asyncio.sleep(2 * CHECK_INTERVAL)
        assert await client.call(Ledger.add.call("tea"), timeout=10) == 1


@in_event_loop
async def test_a_link_to_a_missing_directory_starts_no_empty_node(log_of_one, tmp_path):
    (tmp_path / "link").symlink_to("missing")
    with pytest.raises(StorageError):
        await serve_log(log_of_one.cluster, tmp_path / "link", Ledger, node_id="A").__aenter__()
    assert not (tmp_path / "missing").exists()


@in_event_loop
async def test_a_link_on_this_host_moves_no_directory_of_another_disk(log_of_one, tmp_path):
    disk = SimulatedDisk()
    link = tmp_path / "link"
    link.symlink_to("A")
    for parent in reversed(link.parents[:-1]):
        disk.make_dir(parent)
    async with serve_log(log_of_one.cluster, link, Ledger, node_id="A", disk=disk):
        assert disk.names(tmp_path) == ("link",)
