"""Nodes with databases in their data directories: restarts, copies, backups and migrations."""

import asyncio
import os
import shutil
import sqlite3
import threading
from contextlib import closing
from dataclasses import replace
from inspect import unwrap
from random import Random

import pytest

from paxos import FaultError, MisuseError
from paxos._engine.divergence import scanner
from paxos._engine.storage import storage_upkeep as _storage_upkeep
from paxos._engine.storage.snapshot_taking import SnapshotTaking
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.log.entries import Member
from paxos.objects import with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import (
    LogClient,
    OverloadedError,
    RefusedError,
    create_backup,
    create_backup_from_dir,
    create_store,
    restore,
    serve_log,
)
from paxos.runtime._capacity.process_memory import MemoryLimit
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._recovery import recover
from paxos.runtime._recovery.repair import repair
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.sqlite import SQLiteStateMachine, export_backup
from paxos.state_machine import CommandError, command
from paxos.store import _archive as archive
from paxos.store import create_log_store
from paxos.store._disk_tasks import AddPiece
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, until, with_threads
from runtime.faulty_network import Faults, FaultyBroker
from runtime.log_loopback import change_members, log_loopback
from sqlite.shop import Orders, PricedOrders, open_shop, runs

pytestmark = pytest.mark.long

SEED = int(os.environ.get("PAXOS_SEED", "0"))


@pytest.fixture(autouse=True)
def short_segments(monkeypatch):
    monkeypatch.setitem(unwrap(create_log_store).__kwdefaults__, "segment_bytes", 1 << 20)


ITEMS = [f"item {number}" for number in range(25)]


def rows_in(path, sql="select item from orders order by id"):
    with closing(sqlite3.connect(path)) as connection:
        return [value for (value,) in connection.execute(sql)]


def snapshot_of(shop, name):
    return shop.nodes[name].server._store.snapshot


@pytest.mark.parametrize("entries", [10, 10_000])
@in_event_loop
async def test_a_clean_restart_runs_no_command_again(tmp_path, entries):
    async with open_shop(tmp_path, snapshot_entries=entries) as shop:
        await shop.place(*ITEMS)
        await shop.commit("ABC")
        await shop.stop("ABC")
        await shop.start("ABC")
        assert [await shop.items(name) for name in "ABC"] == [ITEMS] * 3
    assert set(runs.values()) == {1}


@pytest.mark.parametrize("commits", [False, True])
@in_event_loop
async def test_a_kill_keeps_results_timers_jobs_and_objects_in_step(tmp_path, commits):
    async with open_shop(tmp_path, snapshot_entries=10) as shop:
        await shop.place(*ITEMS[:12])
        for item in ("refused", "bug"):
            with pytest.raises(CommandError):
                await shop.place(item)
        await shop.nodes["A"].call(Orders.remind.call("later", 5))
        await shop.nodes["A"].counter("visits").add(1)
        if commits:
            await shop.commit("AB")
        await shop.kill("ABC")
        await shop.start("ABC")
        await asyncio.sleep(10)
        for name, node in shop.nodes.items():
            assert await shop.items(name) == [*ITEMS[:12], "refused", "later"]
            assert not node.server._monitor.has_findings
        assert len({node.server.replica.state_digest() for node in shop.nodes.values()}) == 1
        assert await shop.nodes["A"].queue[str]("mail").size() == 1
        assert await shop.nodes["A"].counter("visits").get() == 1


@in_event_loop
async def test_regular_snapshots_do_not_copy_the_database(tmp_path):
    async with open_shop(tmp_path, "A", snapshot_entries=10) as shop:
        await shop.place(*["x" * 10_000] * 25)
        assert snapshot_of(shop, "A").size < 2000


@in_event_loop
async def test_a_new_member_gets_a_copy_with_the_same_rowids(tmp_path, monkeypatch):
    monkeypatch.setattr(recover, "KEPT_BESIDE_STORAGE", 1)
    async with open_shop(tmp_path, "AB", joining="C", snapshot_entries=10) as shop:
        await shop.place(*ITEMS)
        await shop.nodes["A"].call(Orders.run.call("delete from orders where id < 20"))
        await trim_logs(shop)
        create_store(shop.cluster, "C", tmp_path / "C")
        await shop.start("C")
        await until(
            lambda: all(shop.nodes[name].server._service.is_connected("C") for name in "AB")
        )
        await until(lambda: shop.nodes["C"].server.replica.applied_below)
        listed = [Member(*member) for member in shop.nodes["A"].server.status().members]
        identity = shop.nodes["C"].server.identity
        newcomer = Member("C", identity.incarnation, str(shop.cluster.addresses["C"]))
        await change_members(shop.nodes["A"].client, [*listed, newcomer])
        assert await shop.nodes["C"].call(Orders.place.call("last")) == 26
        assert await shop.items("C") == [*ITEMS[19:], "last"]
        assert runs[ITEMS[-1]] == 1
        await until(lambda: all(is_partial(snapshot_of(shop, name)) for name in "ABC"))
        await shop.kill("C")
        await shop.start("C")
        assert await shop.items("C") == [*ITEMS[19:], "last"]
        assert shop.database("C").name == "state-2.sqlite"


@in_event_loop
async def test_a_slow_transfer_makes_no_member_copy_its_database_twice(tmp_path, monkeypatch):
    copiers = []
    begin = SnapshotTaking.begin
    work = AsyncioWorld.work

    def record_copy(taking, *args, is_whole):
        if is_whole:
            copiers.append(taking)
        begin(taking, *args, is_whole=is_whole)

    def write_slowly(world, job):
        if isinstance(job, AddPiece):
            asyncio.get_running_loop().call_later(0.5, work, world, job)
        else:
            work(world, job)

    monkeypatch.setattr(recover, "KEPT_BESIDE_STORAGE", 1)
    monkeypatch.setattr(archive, "TIMEOUT", 2.0)
    monkeypatch.setattr(_storage_upkeep, "COPY_LIFETIME", 1.0)
    monkeypatch.setattr(SnapshotTaking, "begin", record_copy)
    monkeypatch.setattr(AsyncioWorld, "work", write_slowly)
    async with open_shop(tmp_path, "AB", joining="C", snapshot_entries=10) as shop:
        await shop.place("x" * 10_000)
        await trim_logs(shop)
        for node in shop.nodes.values():
            node.server._service._catch_up._piece_bytes = 1000
        create_store(shop.cluster, "C", tmp_path / "C")
        await shop.start("C")
        await until(lambda: shop.nodes["C"].server.replica.applied_below)
    assert copiers
    assert len(copiers) == len(set(copiers))


async def trim_logs(shop):
    """Write more than the logs keep, without changing a row."""
    padding = "delete from orders where id < 0 -- " + "x" * 250_000
    while not all(node.server.status().first_kept for node in shop.nodes.values()):
        await shop.nodes["A"].call(Orders.run.call(padding))


def remove(shop):
    shutil.rmtree(shop.root / "C" / "database")


def put_back_older(shop):
    shutil.copy(shop.root / "older.sqlite", shop.database("C"))


def copy_from_peer(shop):
    with (
        closing(sqlite3.connect(shop.database("B"))) as peer,
        closing(sqlite3.connect(shop.database("C"))) as own,
    ):
        peer.backup(own)


def replace_with_unrelated(shop):
    shop.edit("C", "drop table _paxos")


def overwrite(shop):
    shop.database("C").write_bytes(b"not a database" * 1000)


@pytest.mark.parametrize(
    ("accident", "message"),
    [
        (remove, "is missing, or is an older copy"),
        (put_back_older, "is missing, or is an older copy"),
        (copy_from_peer, "belongs to node B"),
        (replace_with_unrelated, "was not created by a node"),
        (overwrite, "file is not a database"),
    ],
)
@with_threads
async def test_a_wrong_database_is_refused_and_its_remedy_works(tmp_path, accident, message):
    async with open_shop(tmp_path, snapshot_entries=10) as shop:
        await shop.place(ITEMS[0])
        await shop.stop("C")
        shutil.copy(shop.database("C"), tmp_path / "older.sqlite")
        await shop.start("C")
        await shop.place(*ITEMS[1:])
        await shop.commit("ABC")
        await shop.until_snapshot("C")
        await shop.until_all_are_listed()
        await shop.stop("C")
        accident(shop)
        with pytest.raises(FaultError, match=f"{message}.*paxos repair"):
            await shop.start("C")
        await repair(shop.cluster, tmp_path / "C", "A", timeout=30)
        await shop.start("C")
        assert await shop.items("C") == ITEMS


@in_event_loop
async def test_a_missing_database_is_rebuilt_while_there_is_no_snapshot(tmp_path):
    async with open_shop(tmp_path, "C") as shop:
        await shop.place(*ITEMS, on="C")
        await shop.stop("C")
        remove(shop)
        await shop.start("C")
        assert await shop.items("C") == ITEMS


@with_threads
async def test_a_backup_restores_and_becomes_a_plain_file(tmp_path):
    (tmp_path / "new").mkdir()
    async with open_shop(tmp_path, "A", snapshot_entries=10) as shop:
        await shop.place(*ITEMS)
        await shop.nodes["A"].counter("visits").add(3)
        await create_backup(shop.cluster, tmp_path / "backup")
        shop.cluster = replace(shop.cluster, name="restored")
        await shop.stop("A")
        shop.root = tmp_path / "new"
        restore(tmp_path / "backup", shop.cluster, "A", shop.root / "A")
        await shop.start("A")
        await shop.place("new")
        await until(lambda: is_partial(snapshot_of(shop, "A")))
        await shop.kill("A")
        await shop.start("A")
        assert await shop.items("A") == [*ITEMS, "new"]
        assert await shop.nodes["A"].counter("visits").get() == 3
    export_backup(tmp_path / "backup", tmp_path / "plain.sqlite")
    assert rows_in(tmp_path / "plain.sqlite") == ITEMS
    tables = rows_in(tmp_path / "plain.sqlite", "select name from sqlite_master order by name")
    assert tables == ["orders", "sqlite_sequence"]
    with pytest.raises(MisuseError, match="exists"):
        export_backup(tmp_path / "backup", tmp_path / "plain.sqlite")


@in_event_loop
async def test_a_restored_database_does_not_count_as_memory(tmp_path, monkeypatch, caplog):
    (tmp_path / "new").mkdir()
    async with open_shop(tmp_path, "A") as shop:
        await shop.place(*[item * 1000 for item in ITEMS])
        await create_backup(shop.cluster, tmp_path / "backup")
        await shop.stop("A")
        shop.cluster = replace(shop.cluster, name="restored")
        shop.root = tmp_path / "new"
        restore(tmp_path / "backup", shop.cluster, "A", shop.root / "A")
        limit = MemoryLimit((tmp_path / "backup").stat().st_size)
        monkeypatch.setattr(recover, "memory_limit", lambda: limit)
        await shop.start("A")
    assert "may not fit into memory" not in caplog.text


@pytest.mark.parametrize("entries", [10, 10_000])
@in_event_loop
async def test_the_tools_read_the_directories_of_killed_nodes(tmp_path, entries):
    async with open_shop(tmp_path, snapshot_entries=entries) as shop:
        await shop.place(*ITEMS)
        await shop.commit("A")
        await shop.kill("ABC")
    assert try_deploy(tmp_path / "A", with_objects(PricedOrders)).difference is None
    directories = [tmp_path / "A", tmp_path / "B"]
    create_backup_from_dir(directories, tmp_path / "backup", with_objects(Orders))
    export_backup(tmp_path / "backup", tmp_path / "plain.sqlite")
    assert rows_in(tmp_path / "plain.sqlite") == ITEMS


@in_event_loop
async def test_a_new_cluster_starts_with_all_migrations(tmp_path):
    async with open_shop(tmp_path, machine=PricedOrders) as shop:
        await shop.place("tea")
        assert await shop.nodes["A"].ask(PricedOrders.total.call()) == 5


@in_event_loop
async def test_a_migration_runs_once_when_its_version_is_activated(tmp_path):
    async with open_shop(tmp_path, "A") as shop:
        await shop.place("tea")
        await shop.stop("A")
        await shop.start("A", PricedOrders)
        with pytest.raises(RefusedError, match="no such column"):
            await shop.nodes["A"].ask(PricedOrders.total.call())
        await shop.nodes["A"].client.activate_version(2)
        await shop.commit("A")
        await shop.kill("A")
        await shop.start("A", PricedOrders)
        assert await shop.nodes["A"].ask(PricedOrders.total.call()) == 5


class UniqueOrders(Orders):
    machine_name = "Orders"
    migrations = (*Orders.migrations, "create unique index items on orders(item)")


@in_event_loop
async def test_a_migration_that_would_fail_is_not_activated(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.place("tea", "tea")
        await shop.stop("ABC")
        trial = try_deploy(tmp_path / "A", with_objects(UniqueOrders))
        assert "UNIQUE" in trial.failed_migration
        await shop.start("ABC", UniqueOrders)
        await shop.commit("ABC")
        with pytest.raises(RefusedError, match=r"migration 2 would fail.*UNIQUE"):
            await shop.nodes["A"].client.activate_version(2)
        await shop.nodes["A"].call(Orders.run.call("delete from orders where id = 2"))
        await shop.nodes["A"].client.activate_version(2)
        with pytest.raises(sqlite3.IntegrityError, match="UNIQUE"):
            await shop.place("tea")


@in_event_loop
async def test_an_added_class_whose_migration_would_fail_is_not_activated(tmp_path):
    class Misspelled(Orders):
        migrations = ("create tabel orders(item)",)

    async with open_shop(tmp_path, "A", EmptyMachine) as shop:
        await shop.nodes["A"].counter("visits").add(1)
        await shop.stop("A")
        await shop.start("A", Misspelled)
        with pytest.raises(RefusedError, match=r"migration 1 would fail.*syntax error"):
            await shop.nodes["A"].client.activate_version(1)
        assert await shop.nodes["A"].counter("visits").add(1) == 2


@in_event_loop
async def test_a_class_can_be_added_to_a_cluster_of_shared_objects(tmp_path):
    async with open_shop(tmp_path, "A", EmptyMachine, snapshot_entries=10) as shop:
        for _ in ITEMS:
            await shop.nodes["A"].counter("visits").add(1)
        await shop.stop("A")
        await shop.start("A", PricedOrders)
        await shop.nodes["A"].client.activate_version(2)
        await shop.place(*ITEMS)
        await shop.kill("A")
        await shop.start("A", PricedOrders)
        assert await shop.nodes["A"].ask(PricedOrders.total.call()) == 5 * len(ITEMS)
        assert await shop.nodes["A"].counter("visits").get() == len(ITEMS)


@in_event_loop
async def test_a_reader_on_another_thread_keeps_its_view_and_blocks_nothing(tmp_path):
    seen = []

    def count():
        seen.append(reader.execute("select count(*) from orders").fetchone()[0])

    async with open_shop(tmp_path, snapshot_entries=10) as shop:
        await shop.place("tea")
        with closing(await shop.nodes["B"].read_local(Orders, Orders.open_reader)) as reader:
            reader.execute("begin")
            count()
            await shop.place(*ITEMS)
            await shop.until_snapshot("B")
            thread = threading.Thread(target=count)
            thread.start()
            thread.join()
            with pytest.raises(sqlite3.OperationalError, match="readonly"):
                reader.execute("delete from orders")
    assert seen == [1, 1]


@in_event_loop
async def test_sqlalchemy_reflects_and_reads_through_a_reader(tmp_path):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    async with open_shop(tmp_path, "A") as shop:
        await shop.place("tea")
        with closing(await shop.nodes["A"].read_local(Orders, Orders.open_reader)) as reader:
            engine = sqlalchemy.create_engine("sqlite://", creator=lambda: reader)
            orders = sqlalchemy.Table("orders", sqlalchemy.MetaData(), autoload_with=engine)
            with engine.connect() as connection:
                assert connection.execute(orders.select()).all() == [(1, "tea")]


@pytest.mark.parametrize("seed", [SEED])
@in_event_loop
async def test_copies_and_backups_cross_a_faulty_message_network(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(recover, "KEPT_BESIDE_STORAGE", 1)
    broker = FaultyBroker(Random(seed), Faults(0.01, 0.01, 0.01))
    async with open_shop(tmp_path, snapshot_entries=10, broker=broker) as shop:
        await shop.place(ITEMS[0])
        await shop.stop("C")
        await shop.place(*ITEMS[1:])
        await trim_logs(shop)
        await shop.start("C")
        await until(lambda: shop.nodes["C"].server.status().snapshot_below)
        assert await shop.items("C") == ITEMS
        assert runs[ITEMS[-1]] == 1
        await create_backup(broker.settings(shop.cluster, "operator"), tmp_path / "backup")
    export_backup(tmp_path / "backup", tmp_path / "plain.sqlite")
    assert rows_in(tmp_path / "plain.sqlite") == ITEMS


LARGE = """
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < 3000)
    insert into orders(item) select printf('%01000d', n) from numbers
"""


@with_threads
async def test_a_backup_waits_for_the_copy_of_another_node_if_its_node_stops(tmp_path, monkeypatch):
    async def stop_after_first_part(client, reader, below, offset, **options):
        if offset and len(shop.nodes) == 3:
            await shop.stop((await client.status()).node_id)
        if offset and "timeout" not in options:
            raise OverloadedError("the copy takes longer than the default timeout")
        return await snapshot_part(client, reader, below, offset, **options)

    snapshot_part = LogClient.snapshot_part
    monkeypatch.setattr(LogClient, "snapshot_part", stop_after_first_part)
    async with open_shop(tmp_path) as shop:
        await shop.nodes["A"].call(Orders.run.call(LARGE))
        await create_backup(shop.cluster, tmp_path / "backup")
        assert len(shop.nodes) == 2
    export_backup(tmp_path / "backup", tmp_path / "plain.sqlite")
    assert len(rows_in(tmp_path / "plain.sqlite")) == 3000


EDIT = "update orders set item = 'edited' where id = 2999"


@pytest.mark.parametrize(
    ("edit", "differs", "is_requested"),
    [("vacuum", False, True), (EDIT, True, True), (EDIT, True, False)],
)
@in_event_loop
async def test_a_scan_compares_rows_and_not_files(
    tmp_path, monkeypatch, edit, differs, is_requested
):
    if not is_requested:
        monkeypatch.setattr(scanner, "MIN_STRIDE", 16)
    async with open_shop(tmp_path, "AB") as shop:
        await shop.nodes["A"].call(Orders.run.call(LARGE))
        await shop.commit("B")
        await shop.stop("B")
        shop.edit("B", edit)
        await shop.start("B")
        await shop.commit("B")
        if is_requested:
            await shop.nodes["A"].call(Orders.compare_rows.call())
        await shop.place(*ITEMS[:16])
        await asyncio.sleep(4)
        monitor = shop.nodes["A"].server._monitor
        assert monitor._comparison._peers["B"].attributes["the database"]
        assert ("the database differ" in str(monitor.divergence)) == differs


@in_event_loop
async def test_a_watch_sees_a_new_row(tmp_path):
    async with open_shop(tmp_path, "A") as shop:
        watch = shop.nodes["A"].watch(Orders.items.call())
        assert await anext(watch) == []
        await shop.place("tea")
        assert await anext(watch) == ["tea"]
        await watch.aclose()


@in_event_loop
async def test_serve_log_runs_the_class_without_shared_objects(tmp_path):
    class Plain(SQLiteStateMachine):
        migrations = ("create table t(x)",)

        @command
        def add(self) -> int:
            return self.db.execute("insert into t values (1)").lastrowid

    with log_loopback(tmp_path, "A") as loopback:
        cluster = replace(loopback.cluster, snapshot_entries=4)
        for start in (0, 10):
            async with serve_log(cluster, tmp_path / "A", Plain), LogClient(cluster) as client:
                numbers = [await client.call(Plain.add.call()) for _ in range(10)]
            assert numbers == list(range(start + 1, start + 11))


def path_of(orders):
    with closing(orders.open_reader()) as reader:
        return reader.execute("select file from pragma_database_list").fetchone()


def test_a_local_cluster_crashes_migrates_and_compares_databases():
    with LocalCluster(Orders, snapshot_entries=5, seed=1) as cluster:
        for item in ITEMS[:8]:
            cluster.call(Orders.place.call(item))
        cluster.call(Orders.remind.call("later", 3600))
        cluster.crash("A", "B", "C")
        cluster.start("A", "B", "C", machine=PricedOrders)
        cluster.activate(2)
        cluster.advance(3601)
        assert cluster.ask(PricedOrders.total.call()) == 5 * 9
        cluster.check_replicas()
        (path,) = cluster.program("B").read_local(Orders, path_of)
        with closing(sqlite3.connect(path)) as connection, connection:
            connection.execute("update orders set item = 'only here' where id = 1")
        with pytest.raises(AssertionError, match="the contents of the database differ"):
            cluster.check_replicas()
