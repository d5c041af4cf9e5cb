"""What releases store for a class with a database. Never edit these bytes."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from paxos.objects import join, with_objects
from paxos.runtime import restore
from paxos.runtime._recovery.earlier_database import files_to_keep, request_keeping
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine._inspection.checksums import Key, checksums_of
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
from sqlite.released_log import effects
from sqlite.shop import Orders, PricedOrders, runs
from support.archives import unpack

FIXTURES = Path(__file__).parent / "fixtures"

SNAPSHOT = [
    b"\xa7whole 1\x92\x00\x01",
    b"\x92\xaamigrations\x91\xc4\x10l+oH\xfb\x8f2\xc7,\x0eL\xc2\xee\x91\x00\x85",
    b"\x92\xa3sql\xd9\x36CREATE TABLE orders(id integer primary key, item text)",
    b"\x92\xa3sql\xb9CREATE TABLE kinds(value)",
    b"\x93\xa5table\xa5kinds\x92\xa5rowid\xa5value",
    b"\x92\xa4rows\x95\x92\1\1\x92\2\xcb\x3f\xf8\0\0\0\0\0\0\x92\3\xa1a\x92\4\xc4\1\xff\x92\5\xc0",
]


def unpack_node(directory, release="0.8.0"):
    """Each fixture has a partial snapshot with a timer and a job, and a later order.

    The 0.8.0 fixture also has an acknowledgment. The 0.9.0 one has a migration and a failed timer.
    """
    unpack(FIXTURES / f"node-{release}.tar.xz", directory)
    return directory / "A"


def test_a_whole_snapshot_keeps_its_bytes_and_the_checksum_that_nodes_compare():
    orders = Orders()
    orders.restore(SNAPSHOT)
    values = [value for (value,) in orders.db.execute("select value from kinds")]
    assert values == [1, 1.5, "a", b"\xff", None]
    assert list(orders.snapshot()) == SNAPSHOT
    assert checksums_of(orders) == {Key("the database", schema=0): 2102342864}


@in_event_loop
async def test_a_data_directory_opens_without_running_a_command_again(tmp_path):
    data_dir = unpack_node(tmp_path / "stored")
    runs.clear()
    with log_loopback(tmp_path, "A") as log:
        async with join(log.cluster, "A", data_dir=data_dir, machine=Orders) as cluster:
            assert await cluster.ask(Orders.items.call()) == list("abcdefghi")
            async with cluster.queue[str]("mail").take() as job:
                assert job == "later"
            assert cluster.server.machine.timer_counts().pending == 1
    assert not runs


def test_a_data_directory_replays_with_the_results_in_its_record(tmp_path):
    trial = try_deploy(unpack_node(tmp_path), with_objects(Orders))
    assert trial.has_record
    assert trial.entries == 4
    assert trial.difference is None


@in_event_loop
async def test_a_migrated_data_directory_opens_with_its_timers(tmp_path):
    data_dir = unpack_node(tmp_path / "stored", "0.9.0")
    with log_loopback(tmp_path, "A") as log:
        async with join(log.cluster, "A", data_dir=data_dir, machine=PricedOrders) as cluster:
            assert await cluster.ask(PricedOrders.total.call()) == 10
            machine = cluster.server.machine
            assert machine.timer_counts().pending == 1
            assert [timer.call for timer in machine.objects.list_failed(None)] == [
                "place(item='bug')"
            ]


def test_a_migrated_data_directory_replays_with_the_results_in_its_record(tmp_path):
    trial = try_deploy(unpack_node(tmp_path, "0.9.0"), with_objects(PricedOrders))
    assert trial.has_record
    assert trial.entries > 0
    assert trial.difference is None


def test_the_request_to_keep_a_database_keeps_its_format(tmp_path):
    directory = tmp_path / "database"
    directory.mkdir()
    names = ["state-1.sqlite", "state-1.sqlite-wal"]
    for name in names:
        (directory / name).touch()
    request_keeping(tmp_path)
    assert (directory / "keep").read_bytes().rstrip(b"\0") == (FIXTURES / "keep-1").read_bytes()
    assert files_to_keep(directory) == names


@pytest.mark.parametrize(
    ("backup", "items"),
    [("backup-1", ["tea", "refused"]), ("backup-0.9.0", ["a"]), ("imported-0.9.0", ["tea"])],
)
@in_event_loop
async def test_a_backup_is_restored(tmp_path, backup, items):
    data_dir = tmp_path / "restored"
    with log_loopback(tmp_path, "A") as log:
        renamed = replace(log.cluster, name="shop-2")
        restore(FIXTURES / backup, renamed, "A", data_dir)
        async with join(renamed, "A", data_dir=data_dir, machine=Orders) as cluster:
            assert await cluster.ask(Orders.items.call()) == items


def test_refused_commands_and_a_cascading_migration_keep_their_effects():
    assert effects() == json.loads((FIXTURES / "effects-0.8.0.json").read_text())
