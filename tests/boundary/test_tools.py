"""`paxos backup --data-dir` and `paxos status`, on both sides of the boundary."""

import asyncio

import pytest

from boundary.kit import restored
from boundary.old_classes import Shop, Stamps, Tally
from paxos.cli import main
from paxos.runtime import RefusedError, create_backup_from_dir
from paxos.runtime._backup.format import BackupError
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from runtime.event_loop import in_event_loop, with_threads
from support.command_line import told, told_error


def back_up(data_dir, file, *options):
    return main(["backup", "--data-dir", str(data_dir), str(file), "--json", *options])


@in_event_loop
async def test_a_converted_directory_needs_no_class_for_its_backup(old, tmp_path, capsys):
    async with old("shop") as source:
        await source.start("ABC", Shop)
        await source.until_converted("ABC")
        await source.call(Shop.add.call("tea"))
        await source.call(Shop.remind_in.call(1, "eve", "tea"))
        await source.ask(Shop.everything.call(), "A")
    assert back_up(source.root / "A", tmp_path / "backup") == 0
    assert told(capsys)["differences"] == []
    async with restored(source, tmp_path / "backup", tmp_path / "new") as nodes:
        await nodes.start("ABC", Shop)
        await asyncio.sleep(3)
        stock, _, reminders = await nodes.ask(Shop.everything.call())
    assert (stock, reminders) == ({"tea": 6, "jam": 1}, ["eve: tea 6"])


@pytest.mark.parametrize("data", ["shop", "tally"])
def test_a_directory_with_calls_asks_for_the_class(old, data, tmp_path, capsys):
    assert back_up(old(data).root / "A", tmp_path / "backup") != 0
    assert "--with my.py:" in told_error(capsys)


@in_event_loop
async def test_the_copy_has_the_state_from_before_the_conversion(old, tmp_path):
    async with old("alone") as source:
        await source.start("A", Tally)
        await source.call(Tally.add.call("c"))
    create_backup_from_dir(source.root / "A" / CLASSIC_STATE, tmp_path / "backup", Tally)
    async with restored(source, tmp_path / "backup", tmp_path / "new") as nodes:
        await nodes.start("A", Tally)
        assert await nodes.ask(Tally.all.call()) == {"a": 2, "b": 1}


async def with_unsaved_member(nodes):
    """Cross the boundary, although C cannot copy its old state, and so keeps its calls."""
    (nodes.root / "C" / CLASSIC_STATE).write_text("in the way")
    await nodes.start("ABC", Tally)
    await nodes.call(Tally.add.call("c"))
    assert await nodes.ask(Tally.all.call(), "C") == {"a": 2, "b": 1, "c": 1}


@in_event_loop
async def test_a_node_saves_its_conversion_only_once_it_has_a_copy(old):
    async with old("tally") as nodes:
        await with_unsaved_member(nodes)
        await asyncio.sleep(20)
        assert nodes.servers["C"].status().snapshot_below == 0
        (nodes.root / "C" / CLASSIC_STATE).unlink()
        await nodes.until_converted("C")


@in_event_loop
async def test_a_node_reports_no_digest_that_it_has_not_saved(old):
    async with old("tally") as nodes:
        (nodes.root / "B" / CLASSIC_STATE).write_text("in the way")
        await nodes.start("AB", Tally)
        with pytest.raises(RefusedError, match="cannot be saved on B"):
            await nodes.call(Tally.add.call("c"), timeout=20)
        assert await nodes.ask(Tally.all.call()) == {"a": 2, "b": 1}


class MiscountingTally(Tally):
    machine_name = "Tally"

    def __init__(self):
        self.counts["z"] = 9


@in_event_loop
async def test_a_backup_must_match_the_seal_unless_it_salvages(old, tmp_path):
    async with old("tally") as source:
        await with_unsaved_member(source)
    data_dir = source.root / "C"
    file = tmp_path / "backup"
    assert not create_backup_from_dir(data_dir, tmp_path / "good", Tally).is_suspect
    with pytest.raises(BackupError, match=r"another state than a quorum.*--salvage"):
        create_backup_from_dir(data_dir, file, MiscountingTally)
    assert not file.exists()
    assert create_backup_from_dir(data_dir, file, MiscountingTally, salvage=True).is_suspect
    async with restored(source, file, tmp_path / "new") as nodes:
        await nodes.start("ABC", Tally)
        assert (await nodes.ask(Tally.all.call())).items() >= {"a": 2, "b": 1, "c": 1}.items()


async def status(nodes):
    return await asyncio.to_thread(main, ["status", "--cluster", str(nodes.root / "cluster.toml")])


@with_threads
async def test_the_status_says_when_the_class_may_be_edited(old, capsys):
    async with old("tally") as nodes:
        await nodes.start("AB", Tally)
        await nodes.until_converted("AB")
        await status(nodes)
        assert "but C may not have" in capsys.readouterr().out
        await nodes.start("C", Tally)
        await nodes.until_converted("C")
        assert await status(nodes) == 0
        assert "the class may be edited" in capsys.readouterr().out


@with_threads
async def test_the_status_fails_with_the_remedy_if_no_quorum_agrees(old, capsys):
    async with old("stamps", accept_changed_replay=True) as nodes:
        await nodes.start("ABC", Stamps)
        with pytest.raises(RefusedError):
            await nodes.call(Stamps.stamp.call())
        assert await status(nodes) != 0
        assert "no quorum agrees on the state" in capsys.readouterr().err
