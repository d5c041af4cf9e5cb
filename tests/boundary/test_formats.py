"""The stored forms of records, of their snapshots and backups, and of the entries that switch."""

import asyncio

import pytest

from boundary.bakeries import Bakery
from boundary.kit import Nodes, restored
from boundary.old_classes import Order, Shop, Tally
from boundary.write_fixtures import FIXTURE
from paxos.cli import main
from paxos.objects import connect
from runtime.event_loop import in_event_loop
from support.archives import unpack
from support.command_line import told


@pytest.fixture
def stored(tmp_path):
    unpack(FIXTURE, tmp_path)
    return lambda name: Nodes(tmp_path / name, has_objects=name != "kept")


async def check_bakery(nodes, summary, mail):
    await nodes.start("A", Bakery)
    assert await nodes.ask(Bakery.summary.call()) == summary
    machine = nodes.servers["A"].replica.machine
    assert machine.count_kept_timers() == len(mail) // 2
    assert sorted(machine.objects.calls.values()) == sorted(
        Bakery.discard.call(kind).payload for kind in summary[2]
    )
    async with connect(nodes.cluster) as cluster:
        for kind in mail:
            async with cluster.queue[str]("mail").take() as job:
                assert job == kind


@in_event_loop
async def test_a_snapshot_and_the_records_after_it(stored):
    async with stored("new") as nodes:
        summary = (40_000, "rye 2", {"spelt", "wheat"})
        await check_bakery(nodes, summary, ["rye", "spelt", "oat", "wheat"])


@in_event_loop
async def test_a_backup(stored, tmp_path):
    source = stored("new")
    async with restored(source, source.root / "backup", tmp_path / "restored") as nodes:
        await check_bakery(nodes, (20_000, "rye 1", {"spelt"}), ["rye", "spelt"])


def test_a_directory_with_records_is_backed_up_without_its_class(stored, tmp_path, capsys):
    data_dir = stored("new").root / "A"
    assert main(["backup", "--data-dir", str(data_dir), str(tmp_path / "file"), "--json"]) == 0
    assert told(capsys)["differences"] == []


@in_event_loop
async def test_a_converted_snapshot_and_a_replay_that_must_match_the_seal(stored):
    expected = ({"tea": 5, "jam": 2}, [Order("tea", 2), Order("tea", 9)], [])
    async with stored("converted") as nodes:
        await nodes.start("AC", Shop)
        await nodes.until_converted("AC")
        for name in "AC":
            assert await nodes.ask(Shop.everything.call(), name) == expected


@pytest.mark.parametrize("name", "AB")
@in_event_loop
async def test_a_log_that_keeps_calls(stored, name):
    async with stored("kept") as nodes:
        await nodes.start(name, Tally)
        await asyncio.sleep(1)
        assert nodes.stage(name) == "classic"


@in_event_loop
async def test_a_class_that_was_added_to_a_log_of_objects(stored):
    async with stored("added") as nodes:
        await nodes.start("ABC", Bakery)
        assert await nodes.ask(Bakery.summary.call()) == (2, "rye 0", {"rye"})
