"""A replay that differs is refused, and going back to the old code works."""

import asyncio
import shutil
import sqlite3
from contextlib import closing, suppress
from itertools import count
from unittest.mock import Mock, patch

import pytest

from divergence.banks import PUT, Bank, Doubling, deployment
from divergence.shops import (
    COMMENT,
    LARGE,
    RANDOM,
    REJECTS_EARLY,
    REWORDED,
    REWRITES,
    SQLITE,
    renew,
    stored,
    take_snapshots,
)
from divergence.test_replay import drop_unsynced_results, files_in
from paxos._engine.divergence.replay import ChangedReplayError
from paxos._engine.log_service import LogService
from paxos._engine.storage import storage_upkeep as _storage_upkeep
from paxos.log.entries import Member
from paxos.runtime import LogClient, RefusedError, create_store
from paxos.runtime._recovery.repair import repair
from paxos.runtime._server import log_server
from paxos.state_machine import CommandError, TypedStateMachine, command
from paxos.state_machine._errors import MachineError
from paxos.state_machine._replica.replica import is_at_rest
from paxos.store._disk_tasks import FinishSnapshot
from paxos.store._task_results import TaskRefusedError
from runtime.event_loop import in_event_loop, until, with_threads


async def check_refusal_and_return(nodes, old, new):
    for _ in range(2):  # as a process manager would
        with pytest.raises(ChangedReplayError, match=r"old code.*#a-replay-differs"):
            await run_briefly(nodes, new)
    await nodes.start("A", old)
    assert await stored(nodes, old) == ["900"]
    assert nodes.alarms() == ""


async def run_briefly(nodes, machine):
    await nodes.start("A", machine)
    await asyncio.sleep(3)
    await nodes.stop("A")


@in_event_loop
async def test_a_refused_start_changes_no_file(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        await nodes.call(PUT)
        await nodes.stop()
        before = files_in(tmp_path)
        with pytest.raises(ChangedReplayError, match="the contents of cents differ"):
            await nodes.start("A", Doubling)
        assert files_in(tmp_path) == before


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill", "stop when large"])
@pytest.mark.parametrize("edit", REWRITES)
@in_event_loop
async def test_a_rewrite_in_memory_is_refused(tmp_path, shop, edit, end):
    size = [LARGE] if end == "stop when large" else []
    old = shop(*size)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await asyncio.sleep(3 if edit == "state" else 0)
        await (nodes.kill_all() if end == "kill" else nodes.stop())
        await check_refusal_and_return(nodes, old, shop(*size, REWRITES[edit]))


@pytest.mark.long
@pytest.mark.parametrize("edit", REWRITES)
@in_event_loop
async def test_a_database_commits_no_rewrite(tmp_path, shop, edit):
    old = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await asyncio.sleep(3)
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        await check_refusal_and_return(nodes, old, shop(SQLITE, REWRITES[edit]))


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("pass", "raise CommandError"),
        ("raise CommandError", "pass"),
    ],
)
@in_event_loop
async def test_a_changed_outcome_is_refused_even_if_the_state_matches(
    tmp_path, shop, before, after
):
    old = shop(("pass", before))
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        with suppress(CommandError):
            await nodes.call(old.make.expire.call())
        with pytest.raises(ChangedReplayError, match="the results differ"):
            await nodes.restart("A", shop(("pass", after)))


def lose_commits(data_dir):
    """Drop what SQLite has not synced, as a power cut may."""
    for file in (data_dir / "database").glob("*.sqlite-*"):
        file.unlink()


@pytest.mark.long
@pytest.mark.parametrize("storage", [[], [SQLITE]])
@in_event_loop
async def test_a_call_that_has_no_result_yet_may_be_rejected(tmp_path, shop, storage):
    old = shop(*storage)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await nodes.call(old.make.renew.call("basic"))
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        drop_unsynced_results(tmp_path / "A")
        await nodes.start("A", shop(*storage, ("self.store(", "raise CommandError(")))
        assert await stored(nodes, old) == []


@pytest.mark.long
@in_event_loop
async def test_a_large_database_commits_when_it_is_idle(tmp_path, shop):
    old = shop(SQLITE, LARGE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await nodes.settle()
        await renew(nodes, old)
        await asyncio.sleep(1)
        await nodes.kill_all()
        await nodes.start("A", shop(SQLITE, LARGE, REWRITES["state"]))
        assert await stored(nodes, old) == ["900"]


@pytest.mark.long
@pytest.mark.parametrize("edit", ["now succeeds", "job", "state"])
@in_event_loop
async def test_an_acknowledged_rewrite_needs_the_setting_no_longer(tmp_path, shop, edit):
    old = shop(LARGE)
    new = shop(LARGE, REWRITES[edit])
    async with deployment(tmp_path, "A", accept_changed_replay=True) as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await nodes.restart("A", new)
        assert nodes.alarms() == "A"
        await nodes.acknowledge()
        await asyncio.sleep(0.3)
        await nodes.kill_all()
        nodes.configure(accept_changed_replay=False)
        await nodes.start("A", new)
        assert nodes.alarms() == ""


@pytest.mark.long
@in_event_loop
async def test_timers_of_a_renamed_attribute_are_reported_until_acknowledged(tmp_path, shop):
    old = shop()
    new = shop(("timers", "renewals"))
    async with deployment(tmp_path, "A", accept_changed_replay=True) as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await take_snapshots(nodes)
        await nodes.restart("AA", new)
        assert sum("timers (removed, but its timers" in line for line in nodes.errors) == 2
        await nodes.acknowledge()
        await nodes.restart("A", new)
        assert nodes.alarms() == ""


@pytest.mark.long
@pytest.mark.parametrize("size", [[], [LARGE]], ids=["small", "large"])
@in_event_loop
async def test_a_stop_during_a_snapshot_records_the_state(tmp_path, shop, size):
    old = shop(*size)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        nodes.servers["A"].replica.snapshot()
        await nodes.stop()
        await check_refusal_and_return(nodes, old, shop(*size, REWRITES["state"]))


@pytest.mark.long
@in_event_loop
async def test_a_stop_within_an_entry_records_the_state(tmp_path):
    async with deployment(tmp_path, "A") as nodes, nodes.log.client() as client:
        with patch.object(log_server, "running_clock", lambda: count().__next__):  # all is slow
            await nodes.start("A", Bank)
        await client.call(PUT)
        calls = asyncio.gather(*[client.call(PUT) for _ in range(50)])
        replica = nodes.servers["A"].replica
        while is_at_rest(replica):  # noqa: ASYNC110 - no virtual time passes within an entry
            await asyncio.sleep(0)
        await nodes.stop()
        with pytest.raises(ChangedReplayError):
            await nodes.start("A", Doubling)
        await nodes.start("A", Bank)
        await calls


@pytest.mark.long
@in_event_loop
async def test_the_first_outbox_of_a_class_gets_no_jobs_from_old_calls(tmp_path, shop):
    uses = "charges:", "timers:", "self.charges", "self.timers"
    old = shop(*[(use, "#") for use in uses])
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await nodes.kill_all()
        await check_refusal_and_return(nodes, old, shop())


@pytest.mark.long
@in_event_loop
async def test_a_node_that_never_had_an_attribute_accepts_its_timers(tmp_path, shop):
    old = shop()
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await take_snapshots(nodes)
        await nodes.stop()
        (tmp_path / "A" / "results").unlink()  # as after a restore
        await nodes.start("A", shop(("timers", "renewals")))
        assert nodes.alarms() == ""


@pytest.mark.parametrize(
    ("both", "edit"), [(COMMENT, REWORDED), (RANDOM, COMMENT)], ids=["reworded", "random"]
)
@in_event_loop
async def test_a_difference_that_may_be_harmless_needs_the_setting_too(tmp_path, shop, both, edit):
    old = shop(both)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        with pytest.raises(ChangedReplayError):
            await nodes.restart("A", shop(both, edit))
        nodes.configure(accept_changed_replay=True)
        await nodes.start("A", shop(both, edit))
        assert nodes.alarms() == "A"


# With peers.


@in_event_loop
async def test_no_peer_can_excuse_a_replay(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("AB", Bank)
        await nodes.start("C", Doubling)
        await nodes.elect("A")
        await nodes.call(PUT)
        await nodes.settle()
        with pytest.raises(ChangedReplayError):
            await nodes.restart("C", Bank)


@in_event_loop
async def test_a_killed_node_without_a_quorum_serves_stale_reads_and_backups(tmp_path):
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", Bank)
        await nodes.call(PUT, PUT)
        await nodes.settle()
        await nodes.kill_all()
        await nodes.start("A", Bank)
        assert nodes.servers["A"]._monitor.replay.is_replaying
        await take_snapshots(nodes)
        async with LogClient(nodes.log.cluster, node_id="A", pinned=True) as client:
            assert await client.ask(Bank.balances.call(), stale=True) == nodes.balances("A")


@pytest.mark.long
@in_event_loop
async def test_going_back_keeps_the_calls_that_wrong_code_ran_on_all_nodes(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", Bank)
        await nodes.restart("ABC", Doubling)
        await nodes.elect("B")
        await nodes.call(PUT)
        await nodes.settle()
        with pytest.raises(ChangedReplayError):
            await nodes.restart("A", Bank)
        await nodes.start("A", Doubling)
        await take_snapshots(nodes)
        await nodes.restart("ABC", Bank)
        await nodes.call(PUT)
        await nodes.settle()
        assert [nodes.balances(node_id) for node_id in "ABC"] == [{"alice": 15}] * 3


@pytest.mark.long
@with_threads
async def test_a_repair_ends_the_refusal(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", Bank)
        await nodes.call(PUT)
        await nodes.settle()
        with pytest.raises(ChangedReplayError):
            await nodes.restart("C", Doubling)
        await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=10)
        await nodes.start("C", Doubling)
        assert nodes.balances("C") == {"alice": 5}


@pytest.mark.long
@in_event_loop
async def test_a_database_keeps_the_rows_of_a_rejected_call_that_now_crashes(tmp_path, shop):
    old = shop(SQLITE, REJECTS_EARLY)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await nodes.kill_all()
        new = shop(SQLITE, REJECTS_EARLY, REWRITES["now crashes"])
        await check_refusal_and_return(nodes, old, new)


async def renew_after_a_backup(nodes, machine):
    await nodes.start("A", machine)
    await nodes.call(machine.make.expire.call())
    await take_snapshots(nodes)
    await nodes.call(machine.make.renew.call("basic"))
    await asyncio.sleep(1.5)  # of virtual time, in which the database commits
    assert not _storage_upkeep.is_partial(nodes.servers["A"]._store.snapshot)


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill"])
@in_event_loop
async def test_a_deploy_just_after_a_backup_runs_no_command_again(tmp_path, shop, end):
    old = shop(SQLITE, LARGE)
    async with deployment(tmp_path, "A") as nodes:
        await renew_after_a_backup(nodes, old)
        await (nodes.stop() if end == "stop" else nodes.kill_all())
        await nodes.start("A", shop(SQLITE, LARGE, REWRITES["state"]))
        assert await stored(nodes, old) == ["900"]


@pytest.mark.long
@in_event_loop
async def test_a_failed_second_backup_runs_no_command_again(tmp_path, shop):
    old = shop(SQLITE, LARGE)
    async with deployment(tmp_path, "A") as nodes:
        await renew_after_a_backup(nodes, old)
        refusal = patch.object(FinishSnapshot, "__call__", side_effect=TaskRefusedError)
        with refusal, pytest.raises(RefusedError):
            await take_snapshots(nodes)
        await nodes.restart("A", shop(SQLITE, LARGE, REWRITES["state"]))
        assert await stored(nodes, old) == ["900"]


def overwrite_a_table(data_dir):
    (file,) = (data_dir / "database").glob("*.sqlite")
    with closing(sqlite3.connect(file)) as database:
        ((page,),) = database.execute("select rootpage from sqlite_master where name = 'rows'")
        ((size,),) = database.execute("pragma page_size")
    with file.open("r+b") as stream:
        stream.seek((page - 1) * size)
        stream.write(bytes(size))


def garble_the_schema(data_dir):
    (file,) = (data_dir / "database").glob("*.sqlite")
    with closing(sqlite3.connect(file)) as database:
        database.execute("pragma wal_checkpoint(truncate)")
    file.write_bytes(file.read_bytes().replace(b"TABLE rows", b"T\xc1BLE rows"))


@pytest.mark.long
@in_event_loop
async def test_a_schema_that_is_not_utf_8_is_reported_as_damage(tmp_path, shop):
    machine = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", machine)
        await nodes.call(machine.make.expire.call())
        await nodes.stop()
        garble_the_schema(tmp_path / "A")
        with pytest.raises(MachineError, match=r"the schema of .* is damaged"):
            await nodes.start("A", machine)


def delete_database(data_dir):
    shutil.rmtree(data_dir / "database")


def overwrite_database(data_dir):
    for file in (data_dir / "database").glob("state-*"):
        file.write_bytes(b"garbage" * 1000)


@pytest.mark.long
@pytest.mark.parametrize(
    "damage",
    [lose_commits, delete_database, overwrite_database, overwrite_a_table, garble_the_schema],
)
@in_event_loop
async def test_the_copy_of_a_backup_replaces_a_damaged_database(tmp_path, shop, damage):
    machine = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await renew_after_a_backup(nodes, machine)
        await nodes.kill_all()
        damage(tmp_path / "A")
        await nodes.start("A", machine)
        assert await stored(nodes, machine) == ["900"]


@pytest.mark.long
@in_event_loop
async def test_a_difference_names_only_the_calls_of_the_application(tmp_path, shop):
    old = shop()
    async with deployment(tmp_path, "AB", accept_changed_replay=True) as nodes:
        await nodes.start("AB", old)
        await nodes.settle()
        await nodes.call(old.make.renew.call("basic"))
        await nodes.settle()
        await nodes.restart("B", shop(REWORDED))
        await nodes.settle()
        findings = nodes.servers["B"]._monitor.findings()
        assert findings.replay.commands == findings.divergence.difference.commands == ("renew",)


@pytest.mark.long
@in_event_loop
async def test_a_single_node_that_is_not_deterministic_can_grow_as_its_refusal_says(tmp_path, shop):
    async def add_empty_node():
        create_store(nodes.log.cluster, "B", tmp_path / "B")
        await nodes.start("B", machine)
        await nodes.settle()
        members = [Member(*fields) for fields in nodes.servers["A"].status().members]
        newcomer = Member("B", "", str(nodes.log.cluster.addresses["B"]))
        async with nodes.log.client() as client:
            await client.change_members([*members, newcomer])

    machine = shop(RANDOM)
    async with deployment(tmp_path, "A", joining="B") as nodes:
        await nodes.start("A", machine)
        await renew(nodes, machine)
        with pytest.raises(RefusedError, match="back up each member"):
            await add_empty_node()
        await nodes.stop("B")
        shutil.rmtree(tmp_path / "B")
        await take_snapshots(nodes)
        await add_empty_node()


@pytest.mark.long
@in_event_loop
async def test_no_snapshot_begins_if_the_entry_that_it_finishes_is_a_rewrite(tmp_path):
    library = Mock()

    class Sums(TypedStateMachine):
        runs_on_every_node = True
        total: int = 0

        @command
        def add(self) -> None:
            library()
            self.total += 1

    async with deployment(tmp_path, "AB") as nodes, nodes.log.client() as client:
        await nodes.start("AB", Sums)
        await nodes.elect("A")
        await asyncio.gather(*[client.call(Sums.add.call()) for _ in range(20)])
        await until(lambda: nodes.servers["B"].replica.machine.total == 20)
        await asyncio.sleep(0.01)  # B records the results, but not that the entry is chosen
        await nodes.kill_all("B")
        library.side_effect = KeyError

        def tick(service, real=LogService._tick):
            if not is_at_rest(service.replica):
                service._schedule.hurry()
            real(service)

        with (
            patch.object(log_server, "running_clock", lambda: count().__next__),  # all is slow
            patch.object(LogService, "_tick", tick),
        ):
            await nodes.start("B", Sums)
            await nodes.settle()
        with pytest.raises(ChangedReplayError):
            await nodes.stop("B")
        library.side_effect = None
        await nodes.start("B", Sums)
        await nodes.settle()
        assert nodes.servers["B"].replica.machine.total == 20
