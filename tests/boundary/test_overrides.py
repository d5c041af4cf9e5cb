"""The data of a class with a database that overrode `apply` or `snapshot` in release 0.12.0."""

import shutil
from dataclasses import replace

import pytest

from boundary.conftest import write_with_old_release
from boundary.kit import Nodes, restored, run_old_release
from boundary.old_overrides import CopyingNotes, MigratedNotes, Notes
from paxos import FaultError
from paxos.objects import with_objects
from paxos.runtime import create_backup_from_dir
from runtime.event_loop import in_event_loop, until

MEMBERS = dict.fromkeys(["stopped", "before", "after"], "A") | {"lagging": "ABC"}
REMOVED = "no longer overrides `apply`"
WAY_OUT = r"overrode `snapshot`.*0\.12\.0"


@pytest.fixture(scope="module")
def old_notes(tmp_path_factory):
    root = tmp_path_factory.mktemp("notes")
    yield from write_with_old_release(root, MEMBERS, "old_overrides", "0.12.0")


@pytest.fixture
def old(old_notes, tmp_path):
    return lambda name: Nodes(shutil.copytree(old_notes / name, tmp_path / name))


def run_with_old_release(action, nodes):
    result = run_old_release(action, nodes.root, "old_overrides", "0.12.0")
    assert result.returncode == 0, result.stderr


@in_event_loop
async def test_after_a_clean_stop_the_rows_of_a_removed_apply_are_all_there(old):
    async with old("stopped") as nodes:
        for _ in range(2):
            await nodes.start("A", Notes)
            await nodes.until_converted("A")
            assert await nodes.ask(Notes.counts.call()) == (2, 2)
            await nodes.stop("A")


@pytest.mark.long
@in_event_loop
async def test_after_a_kill_a_removed_apply_is_refused_until_the_old_release_has_caught_up(old):
    async with old("killed") as nodes:
        for _ in range(2):
            with pytest.raises(FaultError, match=REMOVED):
                await nodes.start("A", Notes)
        run_with_old_release("catch up", nodes)
        await nodes.start("A", Notes)
        assert await nodes.ask(Notes.counts.call()) == (2, 2)


@in_event_loop
async def test_an_operator_can_accept_that_the_commands_replace_a_removed_apply(old):
    async with old("killed") as nodes:
        nodes.cluster = replace(nodes.cluster, accept_changed_replay=True)
        await nodes.start("A", CopyingNotes)
        await nodes.until_converted("A")
        assert await nodes.ask(Notes.counts.call()) == (2, 2)


@in_event_loop
async def test_a_member_that_lags_stops_at_a_call_for_a_removed_apply_even_after_a_restart(old):
    async with old("lagging") as nodes:
        await nodes.start("C", Notes)
        await nodes.stop("C")
        await nodes.start("ABC", Notes)
        await until(lambda: nodes.errors)
        assert REMOVED in str(nodes.errors["C"])
        assert await nodes.ask(Notes.counts.call(), "A") == (2, 2)


def test_a_backup_that_runs_calls_without_a_removed_apply_is_suspect(old, tmp_path, caplog):
    data_dir = old("killed").root / "A"
    assert create_backup_from_dir(data_dir, tmp_path / "backup", with_objects(Notes)).is_suspect
    assert "the removed `apply`" in caplog.text


@pytest.mark.parametrize("place", ["before", "after"])
@in_event_loop
async def test_a_backup_with_chunks_of_its_class_is_refused_with_the_way_out(old, tmp_path, place):
    source = old(place)
    async with restored(source, source.root / "backup", tmp_path / "refused") as nodes:
        with pytest.raises(FaultError, match=WAY_OUT):
            await nodes.start("A", Notes)


@pytest.mark.long
@pytest.mark.parametrize("place", ["before", "after"])
@in_event_loop
async def test_such_a_backup_opens_once_the_old_release_has_renewed_it(old, tmp_path, place):
    source = old(place)
    run_with_old_release("renew", source)
    async with restored(source, source.root / "new backup", tmp_path / "restored") as nodes:
        await nodes.start("A", MigratedNotes)
        assert await nodes.ask(Notes.counts.call()) == (1, 0)


@pytest.mark.long
@pytest.mark.parametrize("place", ["before", "after"])
@in_event_loop
async def test_a_directory_with_such_chunks_is_refused_and_unchanged(old, place):
    async with old(place) as nodes:
        with pytest.raises(FaultError, match=WAY_OUT):
            await nodes.start("A", Notes)
        run_with_old_release("read", nodes)
