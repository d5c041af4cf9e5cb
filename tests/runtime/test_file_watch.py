"""A running node replaces the files that a cleanup job has deleted."""

import asyncio
from pathlib import Path

import pytest

from paxos.runtime._file_watch import CHECK_INTERVAL, LAST_CHECK_TIMEOUT, FileWatch
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop, until
from sqlite.test_disk_space import Album, open_shop

pytestmark = pytest.mark.long


@pytest.mark.parametrize("end", ["stop", "crash"])
@pytest.mark.parametrize("prefix", ["snapshot", "segment", "state", ""])
@in_event_loop
async def test_a_node_restarts_with_all_its_data(prefix, end, caplog):
    async with AsyncLocalCluster(nodes="A", snapshot_entries=8, value_bytes=100_000) as cluster:
        values = cluster.dict[int, bytes]("values")
        for key in range(8):
            await values.set(key, bytes(80_000))
        await asyncio.sleep(1)
        disk = cluster._disks["A"]
        for name in disk.names(Path("/A")):
            if name.startswith(prefix):
                disk.remove_file(Path("/A", name))
        await values.set(-1, b"")
        if end == "crash":
            await asyncio.sleep(CHECK_INTERVAL)
        await getattr(cluster, end)("A")
        await cluster.start("A")
        assert await values.size() == 9
    assert "is replacing files" in caplog.text


@in_event_loop
async def test_a_stopping_node_waits_for_a_slow_repair(monkeypatch):
    def late(*arguments, real=FileWatch._checked):
        asyncio.get_running_loop().call_later(4 * LAST_CHECK_TIMEOUT, real, *arguments)

    monkeypatch.setattr(FileWatch, "_checked", late)
    async with AsyncLocalCluster(nodes="A", snapshot_entries=8) as cluster:
        for _ in range(8):
            await cluster.counter("calls").add()
        await asyncio.sleep(1)
        cluster._disks["A"].remove_file(Path("/A/snapshot-00000001"))
        await cluster.stop("A")
        await cluster.start("A")
        assert await cluster.counter("calls").add() == 9


@in_event_loop
async def test_a_moved_data_directory_is_reported(log_of_one, caplog):
    path = log_of_one.data_dir("A")
    async with log_of_one.serving("A"):
        moved = path.rename(path.with_name("moved"))
        await until(lambda: "for a restart: its data directory" in caplog.text, CHECK_INTERVAL)
        moved.rename(path)


@in_event_loop
async def test_a_deleted_database_is_reported(tmp_path, caplog):
    async with open_shop(tmp_path, "A", machine=Album) as shop:
        await shop.nodes["A"].call(Album.add.call())
        (path,) = tmp_path.rglob("*.sqlite")
        moved = path.rename(path.with_name("moved"))
        await until(lambda: f"for a restart: {path}" in caplog.text, CHECK_INTERVAL)
        moved.rename(path)
