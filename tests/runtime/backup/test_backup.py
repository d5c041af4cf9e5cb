"""Backups of running clusters and of data directories."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from paxos.runtime import UnreachableError
from paxos.runtime._backup.create import create_backup, create_backup_from_dir
from paxos.runtime._backup.format import BackupChunks, read_backup
from paxos.state_machine._once.switch import Switch
from paxos.state_machine._replica.snapshots import CHUNK_BYTES, PartKind, machine_parts, parts_in
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback, leader_of


def counts_in(file: Path) -> dict[str, int]:
    """What the ledger in a backup has counted."""
    ledger = Ledger()
    Switch(ledger).restore(ledger, machine_parts(BackupChunks(file, read_backup(file).size)))
    return dict(ledger.counts)


@in_event_loop
async def test_a_backup_under_load_contains_all_earlier_acknowledged_writes(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    file, seen = tmp_path / "backup", 0
    async with log_of_three.serving("ABC"), log_of_three.client() as client:

        async def add_forever() -> None:
            nonlocal seen
            while True:
                seen = await client.call(Ledger.add.call("tea"))

        loading = asyncio.create_task(add_forever())
        for _ in range(5):
            before = seen
            written = await create_backup(log_of_three.cluster, file)
            assert written == read_backup(file)
            assert before <= counts_in(file).get("tea", 0) <= seen + 1
        loading.cancel()


@in_event_loop
async def test_online_backup_of_several_chunks_is_complete(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    names = [letter * (CHUNK_BYTES * 3 // 4) for letter in "abc"]
    async with log_of_one.serving("A"), log_of_one.client() as client:
        for name in names:
            await client.call(Ledger.add.call(name))
        written = await create_backup(log_of_one.cluster, tmp_path / "backup")
    assert written.size > 2 * CHUNK_BYTES
    assert counts_in(tmp_path / "backup") == dict.fromkeys(names, 1)


@pytest.mark.parametrize("node_id", [None, "A"])
@in_event_loop
async def test_a_backup_does_not_reuse_an_outdated_snapshot(
    log_of_one: LogLoopback, tmp_path: Path, node_id: str | None
) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        for count in 1, 2:
            await client.call(Ledger.add.call("tea"))
            await create_backup(log_of_one.cluster, tmp_path / "backup", node_id=node_id)
            assert counts_in(tmp_path / "backup") == {"tea": count}


@in_event_loop
async def test_a_backup_has_no_sessions(log_of_one: LogLoopback, tmp_path: Path) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
        written = await create_backup(log_of_one.cluster, tmp_path / "backup")
    parts = parts_in(BackupChunks(tmp_path / "backup", written.size))
    assert {kind for kind, _ in parts} == {PartKind.MACHINE}


@in_event_loop
async def test_a_follower_can_serve_a_backup(log_of_three: LogLoopback, tmp_path: Path) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        await client.call(Ledger.add.call("tea"))
        follower = next(name for name, server in servers.items() if not server.leads)
        written = await create_backup(log_of_three.cluster, tmp_path / "backup", node_id=follower)
        assert (written.node_id, counts_in(tmp_path / "backup")) == (follower, {"tea": 1})


@in_event_loop
async def test_the_data_directory_of_a_running_node_can_be_backed_up(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        leader = leader_of(servers)
        for _ in range(5):
            await client.call(Ledger.add.call("tea"))
            await until(lambda: servers[leader].world.disk._pending == 0)
        found = create_backup_from_dir(log_of_three.data_dir(leader), file, Ledger)
    assert counts_in(file)["tea"] in {4, 5}  # the leader does not wait for everybody
    assert found.undecided


@in_event_loop
async def test_without_a_quorum_a_data_directory_can_still_be_backed_up(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_three.serve("A"):
        with pytest.raises(UnreachableError, match="for each remaining data directory"):
            await create_backup(log_of_three.cluster, tmp_path / "backup", timeout=0.5)
    assert not (tmp_path / "backup").exists()
