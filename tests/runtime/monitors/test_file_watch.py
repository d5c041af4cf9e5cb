"""A running node replaces the files that a cleanup job has deleted."""

import asyncio
import errno
import os
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from paxos._engine.events import SnapshotWanted
from paxos.durable.write_ahead_log import SEGMENT_BYTES
from paxos.log.entries import NO_OP
from paxos.runtime import (
    UnreachableError,
    create_backup,
)
from paxos.runtime._monitors.file_watch import CHECK_INTERVAL, LAST_CHECK_TIMEOUT, FileWatch
from paxos.sqlite import export_backup
from paxos.state_machine import query
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop, until
from sqlite.shop import Orders, open_shop
from variants import first_quick

LARGE = "x" * 250_000


def remove_files(disk, path):
    try:
        disk.remove_file(path)
    except IsADirectoryError:
        for name in disk.names(path):
            remove_files(disk, path / name)


@pytest.mark.parametrize("end", first_quick(["stop", "crash"]))
@pytest.mark.parametrize("prefix", first_quick(["snapshot", "segment", "state", ""]))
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
                remove_files(disk, Path("/A", name))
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


@pytest.mark.long
@in_event_loop
async def test_a_moved_data_directory_is_reported(log_of_one, caplog):
    path = log_of_one.data_dir("A")
    async with log_of_one.serving("A"):
        moved = path.rename(path.with_name("moved"))
        await until(lambda: "neither votes nor serves" in caplog.text, CHECK_INTERVAL)
        moved.rename(path)


def orders_in(backup):
    export_backup(backup, backup.with_suffix(".sqlite"))
    with closing(sqlite3.connect(backup.with_suffix(".sqlite"))) as database:
        return database.execute("select count(*) from orders").fetchone()[0]


@pytest.mark.parametrize("has_backup", [False, True])
@in_event_loop
async def test_a_database_is_backed_up_after_its_data_directory_is_deleted(tmp_path, has_backup):
    async with open_shop(tmp_path, "A", snapshot_entries=8) as shop:
        await shop.place(*"abcdefghij")
        if has_backup:
            await create_backup(shop.cluster, tmp_path / "old.backup")
        shutil.rmtree(tmp_path / "A")
        await create_backup(shop.cluster, tmp_path / "shop.backup")
        await shop.place("k")
        assert not (tmp_path / "A").exists()
    assert orders_in(tmp_path / "shop.backup") == 10


@asynccontextmanager
async def shop_with_lagging_peer(deleted, root, snapshot_entries=8):
    """Restart C ten orders behind, after the nodes in `deleted` lose their directories."""
    async with open_shop(root, snapshot_entries=snapshot_entries) as shop:
        await shop.place("a")
        await shop.until_all_are_listed()
        await shop.stop("C")
        await shop.place(*"bcdefghijk")
        assert leader_of(shop) == "A"
        for name in deleted:
            shutil.rmtree(root / name)
        await shop.start("C")
        await asyncio.sleep(CHECK_INTERVAL)
        yield shop


def leader_of(shop):
    return shop.nodes["A"].server.status().leader


@pytest.mark.parametrize("snapshot_entries", first_quick([8, 1000]))
@in_event_loop
async def test_a_lagging_peer_stops_no_node_without_a_data_directory(tmp_path, snapshot_entries):
    async with shop_with_lagging_peer("AB", tmp_path, snapshot_entries) as shop:
        await create_backup(shop.cluster, tmp_path / "shop.backup", node_id="A")
        await shop.stop("C")  # it cannot catch up
    assert orders_in(tmp_path / "shop.backup") == 11


@in_event_loop
async def test_a_leader_without_a_data_directory_strands_no_peer(tmp_path):
    async with shop_with_lagging_peer("A", tmp_path) as shop:
        assert len(await shop.items("C")) == 11


@pytest.mark.long
@in_event_loop
async def test_the_advice_from_a_failed_backup_saves_the_last_copy(tmp_path):
    async with shop_with_lagging_peer("AB", tmp_path) as shop:
        await shop.stop("B")
        with pytest.raises(UnreachableError, match="`paxos backup --node NODE FILE`"):
            await create_backup(shop.cluster, tmp_path / "shop.backup")
        await create_backup(shop.cluster, tmp_path / "shop.backup", node_id="A")
        await shop.stop("C")
    assert orders_in(tmp_path / "shop.backup") == 11


@pytest.mark.long
@in_event_loop
async def test_a_report_of_a_difference_needs_no_deleted_entry(tmp_path):
    async with open_shop(tmp_path, "A", snapshot_entries=1000) as shop:
        for _ in range(2 + SEGMENT_BYTES // len(LARGE)):
            await shop.place(LARGE)
        server = shop.nodes["A"].server
        shutil.rmtree(tmp_path / "A")
        assert server._monitor_driver._stored_entry(0) == NO_OP


def delete(shop, name, pattern="*"):
    for path in (shop.root / name / "database").glob(pattern):
        path.unlink()


@pytest.mark.parametrize("end", first_quick(["stop", "kill", "snapshot"]))
@pytest.mark.parametrize("pattern", first_quick(["*.sqlite", "*-wal", "*-shm", "*"]))
@in_event_loop
async def test_a_deleted_database_is_replaced(tmp_path, pattern, end, caplog):
    async with open_shop(tmp_path, "A", snapshot_entries=8) as shop:
        await shop.place(*"abcdefgh")
        await shop.until_snapshot("A")
        for item in "ij":
            await shop.commit("A")
            deleted = shop.database("A")
            delete(shop, "A", pattern)
            await shop.place(item)
            if end == "stop":
                break
            if end == "snapshot":  # it comes before the next check
                shop.nodes["A"].server.world.feed(SnapshotWanted())
            await asyncio.sleep(CHECK_INTERVAL if end == "kill" else 1)
        await shop.place("k")
        items = await shop.items("A")
        await (shop.stop if end == "stop" else shop.kill)("A")
        await shop.start("A")
        assert await shop.items("A") == items
        assert shop.database("A") != deleted
    assert "is replacing files" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EMFILE])
@in_event_loop
async def test_nodes_serve_until_they_can_copy_or_sync_their_databases(tmp_path, number, caplog):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    def open_file(path, *arguments, real=os.open, **options):
        is_of_log = "dir_fd" in options  # a snapshot gets the last descriptor
        return real(path, *arguments, **options) if is_of_log else fail()

    async with open_shop(tmp_path, "AB", snapshot_entries=8) as shop:
        await shop.place("a")
        await shop.commit("AB")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "open", open_file)
            for name in "AB" if number == errno.ENOSPC else "":
                delete(shop, name)
            await shop.place(*"bcdefgh")
            await asyncio.sleep(CHECK_INTERVAL)
            await shop.place("i")
        assert "failed a background job" in caplog.text
        await asyncio.sleep(CHECK_INTERVAL)
        await shop.kill("AB")
        await shop.start("AB")
        assert len(await shop.items("B")) == 9


class DatedOrders(Orders):
    @query
    def dated(self) -> int:
        return len(self.db.execute("select item, date('2020-01-01') from orders").fetchall())


@pytest.mark.long
@pytest.mark.parametrize("pattern", ["*.sqlite", "*-wal", "*-shm", "*"])
@in_event_loop
async def test_a_query_with_dates_opens_no_connection_to_deleted_files(tmp_path, pattern):
    async with open_shop(tmp_path, "A", machine=DatedOrders) as shop:
        await shop.place("a")
        await shop.stop("A")  # with the schema in the WAL, a new connection would fail at once
        await shop.start("A", DatedOrders)
        delete(shop, "A", pattern)
        node = shop.nodes["A"]
        for count in 2, 3:
            await shop.place("b")
            node.server._monitor._observer.commit_storage()
            assert await node.ask(DatedOrders.dated.call()) == count
