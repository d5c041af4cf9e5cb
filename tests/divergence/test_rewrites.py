"""New code never rewrites what was acknowledged, and going back to the old code works."""

import asyncio
import os
import shutil
import sqlite3
from contextlib import closing, suppress
from itertools import count
from unittest.mock import Mock, patch

import pytest

from divergence.banks import CLOSE, PUT, Bank, Doubling, Reworded, WithBonus, deployment
from divergence.shops import (
    COMMENT,
    LARGE,
    MIGRATION,
    RANDOM,
    REJECTS_EARLY,
    REWORDED,
    REWRITES,
    SAFE_EDIT,
    SQLITE,
    is_refused,
    renew,
    stored,
    take_snapshots,
)
from divergence.test_replay import drop_unsynced_results, files_in
from paxos._engine.divergence.findings import Span
from paxos._engine.divergence.probation import PROBATION_TIME
from paxos._engine.divergence.rewrites import ChangedReplayError
from paxos._engine.divergence.verdict import is_within
from paxos._engine.log_service import LogService
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.storage import storage_upkeep as _storage_upkeep
from paxos.log.entries import Member
from paxos.runtime import LogClient, RefusedError, UnreachableError, create_store, serve_log
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._monitors import probation_driver
from paxos.runtime._recovery.checked_replay import CheckedReplay
from paxos.runtime._recovery.repair import repair
from paxos.runtime._server import log_server
from paxos.state_machine import CommandError, TypedStateMachine, command
from paxos.state_machine._calls.composite import own_machine
from paxos.state_machine._disk.stored import durable_receipts
from paxos.state_machine._errors import MachineError
from paxos.state_machine._replica.replica import Replica, is_at_rest
from paxos.store._disk_tasks import FinishSnapshot
from paxos.store._task_results import TaskRefusedError
from runtime.event_loop import in_event_loop, until, with_threads


async def check_refusal_and_return(nodes, old, new):
    for _ in range(2):  # as a process manager would
        with pytest.raises(ChangedReplayError, match=r"old code.*#the-replay-rewrites-history"):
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
        with pytest.raises(ChangedReplayError, match="the code of put was edited"):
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
    ("before", "after", "cause"),
    [
        ("pass", "raise CommandError", "succeeded, but now fails"),
        ("raise CommandError", "pass", "failed, but now succeeds"),
    ],
)
@in_event_loop
async def test_a_changed_outcome_is_refused_even_if_the_state_matches(
    tmp_path, shop, before, after, cause
):
    old = shop(("pass", before))
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        with suppress(CommandError):
            await nodes.call(old.make.expire.call())
        with pytest.raises(ChangedReplayError, match=cause):
            await nodes.restart("A", shop(("pass", after)))


def lose_commits(data_dir):
    """Drop what SQLite has not synced, as a power cut may."""
    for file in (data_dir / "database").glob("*.sqlite-*"):
        file.unlink()


@pytest.mark.long
@in_event_loop
async def test_a_database_keeps_rows_whose_results_a_power_cut_has_lost(tmp_path, shop):
    old = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        async with nodes.log.client() as client:
            await client.call(old.make.renew.call("basic"))
            await nodes.kill_all()
        lose_commits(tmp_path / "A")
        drop_unsynced_results(tmp_path / "A")
        await check_refusal_and_return(nodes, old, shop(SQLITE, REWRITES["now crashes"]))


async def kill_after_a_bug(nodes, machine):
    await nodes.start("A", machine)
    async with nodes.log.client() as client:
        await client.call(machine.make.renew.call("basic"))
        with pytest.raises(CommandError, match="KeyError"):
            await client.call(machine.make.renew.call("pro"))
        await nodes.kill_all()
    drop_unsynced_results(nodes.log.data_dir("A"))


@pytest.mark.long
@pytest.mark.parametrize("edit", [SAFE_EDIT, REWRITES["now succeeds"]])
@in_event_loop
async def test_a_database_has_committed_a_bug_that_a_client_has_seen(tmp_path, shop, edit):
    old = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await kill_after_a_bug(nodes, old)
        await nodes.start("A", shop(SQLITE, edit))
        assert await stored(nodes, old) == ["900"]


@pytest.mark.long
@in_event_loop
async def test_the_old_code_clears_an_edit_of_a_bug_that_a_power_cut_has_hidden(tmp_path, shop):
    old = shop(SQLITE)
    new = shop(SQLITE, SAFE_EDIT)
    async with deployment(tmp_path, "A") as nodes:
        await kill_after_a_bug(nodes, old)
        lose_commits(tmp_path / "A")
        with pytest.raises(ChangedReplayError, match=r"ran last, before you deploy again"):
            await run_briefly(nodes, new)
        await run_briefly(nodes, old)
        await nodes.start("A", new)
        assert await stored(nodes, old) == ["900"]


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
@in_event_loop
async def test_many_small_commits_lead_to_a_sync(tmp_path, shop, monkeypatch):
    monkeypatch.setattr(_storage_upkeep, "MAX_EARLY_COMMITS", 3)
    machine = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", machine)
        for _ in range(4):
            await renew(nodes, machine)
            await asyncio.sleep(1)
        assert nodes.servers["A"].status().snapshot_below


@pytest.mark.long
@pytest.mark.parametrize(
    ("both", "edit"),
    [(COMMENT, REWORDED), (RANDOM, COMMENT), (RANDOM, ("pass", "self.store('')"))],
    ids=["reworded", "not deterministic", "edited but not replayed"],
)
@in_event_loop
async def test_any_other_difference_is_only_reported(tmp_path, shop, both, edit):
    old = shop(both)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await nodes.restart("AA", shop(both, edit))
        assert nodes.alarms() == "A"


@in_event_loop
async def test_with_stop_serving_any_changed_state_is_refused(tmp_path, shop):
    machine = shop(RANDOM)
    async with deployment(tmp_path, "A", stop_serving_if_diverged=True) as nodes:
        await nodes.start("A", machine)
        await renew(nodes, machine)
        with pytest.raises(ChangedReplayError, match=r"stop_serving is set.*No command seems"):
            await nodes.restart("A", machine)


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


@in_event_loop
async def test_an_open_harmless_difference_does_not_hide_a_rewrite(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        await nodes.call(CLOSE)
        await nodes.restart("A", Reworded)
        await nodes.call(PUT)
        with pytest.raises(ChangedReplayError):
            await nodes.restart("A", Doubling)


@pytest.mark.long
@pytest.mark.parametrize("edit", ["now crashes", "state"])
@in_event_loop
async def test_a_rewrite_that_a_power_cut_has_hidden_can_be_undone(tmp_path, shop, edit):
    old = shop()
    async with deployment(tmp_path, "A", stop_serving_if_diverged=True) as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await nodes.kill_all()
        drop_unsynced_results(tmp_path / "A")
        await run_briefly(nodes, shop(REWRITES[edit]))
        await run_briefly(nodes, old)
        await nodes.start("A", old)
        assert nodes.errors == []
        assert await stored(nodes, old) == ["900"]


@pytest.mark.long
@in_event_loop
async def test_timers_of_a_renamed_attribute_are_reported_until_acknowledged(tmp_path, shop):
    old = shop()
    new = shop(("timers", "renewals"))
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await take_snapshots(nodes)
        await nodes.restart("AA", new)
        assert sum("timers (removed, but its timers" in line for line in nodes.errors) == 2
        await nodes.acknowledge()
        await nodes.restart("A", new)
        assert nodes.alarms() == ""


@in_event_loop
async def test_a_second_attempt_at_an_edit_is_no_rollback(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        await nodes.restart("A", Doubling)
        await nodes.restart("A", Bank)
        await nodes.call(PUT)
        with pytest.raises(ChangedReplayError, match="make the change in a new version"):
            await nodes.restart("A", Doubling)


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
@pytest.mark.parametrize(("plan", "is_synced"), [("basic", False), ("pro", True)])
@in_event_loop
async def test_a_database_syncs_only_the_record_of_a_crash(tmp_path, shop, plan, is_synced):
    machine = shop(SQLITE)
    synced = set()

    def sync(descriptor):
        synced.add(os.fstat(descriptor).st_ino)

    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", machine)
        await renew(nodes, machine)
        with patch.multiple(os, fsync=sync, fdatasync=sync):
            with suppress(CommandError):
                await nodes.call(machine.make.renew.call(plan))
            await nodes.settle()
        assert ((tmp_path / "A" / "results").stat().st_ino in synced) == is_synced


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
    async with deployment(tmp_path, "A", stop_serving_if_diverged=True) as nodes:
        await nodes.start("A", old)
        await renew(nodes, old)
        await take_snapshots(nodes)
        await nodes.stop()
        (tmp_path / "A" / "results").unlink()  # as after a restore
        await nodes.start("A", shop(("timers", "renewals")))
        assert nodes.alarms() == ""


# With peers.


@pytest.mark.long
@pytest.mark.parametrize(
    ("edit", "leader"), [("now crashes", "A"), ("job", "A"), ("state", "A"), ("now crashes", "C")]
)
@in_event_loop
async def test_a_node_that_ran_new_calls_wrongly_can_go_back(tmp_path, shop, edit, leader):
    """A leader can too, if its clients saw only failures."""
    old = shop(LARGE)
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", old)
        await nodes.restart("C", shop(LARGE, REWRITES[edit]))
        await nodes.elect(leader)
        await renew(nodes, old)
        await nodes.restart("CC", old)
        assert await stored(nodes, old, "C") == ["900"]
        assert sum("the replay has repaired C" in line for line in nodes.warnings) == 1


@pytest.mark.long
@pytest.mark.parametrize("edit", ["now crashes", "now succeeds", "state"])
@in_event_loop
async def test_a_follower_does_not_spread_its_edit(tmp_path, shop, edit):
    old = shop()
    new = shop(REWRITES[edit])
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("AB", old)
        await nodes.start("C", new)
        await nodes.elect("A")
        await renew(nodes, old)
        with pytest.raises(ChangedReplayError):
            await nodes.restart("B", new)


@pytest.mark.long
@in_event_loop
async def test_the_leader_confirms_the_results_that_clients_got(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("A", Doubling)
        await nodes.start("BC", Bank)
        await nodes.elect("A")
        await nodes.call(PUT)
        await nodes.settle()
        await nodes.restart("BC", Doubling)
        await nodes.settle()
        assert nodes.alarms() == ""


@pytest.mark.long
@in_event_loop
async def test_a_peer_confirms_the_last_entry_before_a_kill(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("A", WithBonus)
        await nodes.start("BC", Bank)
        await nodes.elect("A")
        async with nodes.log.client() as client:
            await client.call(WithBonus.bonus.call())
            await nodes.settle()
            await nodes.kill_all("B")
            await nodes.start("B", WithBonus)
            await nodes.settle()
        assert nodes.servers["B"].not_ready_reason() == ""
        assert any("the replay has repaired B" in line for line in nodes.warnings)


@pytest.mark.long
@in_event_loop
async def test_a_node_that_goes_back_votes_but_neither_serves_nor_takes_a_snapshot(tmp_path):
    async with deployment(tmp_path, "ABC", snapshot_entries=10) as nodes:
        await nodes.start("AB", Doubling)
        await nodes.restart("AB", Bank)
        await nodes.elect("A")
        await nodes.call(PUT)
        await nodes.settle()
        restart = asyncio.create_task(nodes.restart("B", Doubling))
        await asyncio.sleep(2)
        await nodes.call(*[PUT] * 12)
        async with LogClient(nodes.log.cluster, node_id="B", pinned=True) as client:
            with pytest.raises(UnreachableError):
                await client.ask(Bank.balances.call(), stale=True, timeout=1)
        with pytest.raises(ChangedReplayError):
            await asyncio.wait_for(restart, stretched(PROBATION_TIME, nodes.log.cluster.timing))
        await nodes.start("B", Bank)
        await nodes.settle()
        assert nodes.balances("B") == {"alice": 65}


@pytest.mark.long
@in_event_loop
async def test_two_waiting_nodes_do_not_outvote_the_correct_one(tmp_path):
    async with deployment(tmp_path, "ABC", stop_serving_if_diverged=True) as nodes:
        await nodes.start("ABC", Bank)
        await nodes.call(PUT)
        await nodes.settle()
        restarts = [nodes.restart(node_id, Doubling) for node_id in "BC"]
        errors = await asyncio.gather(*restarts, return_exceptions=True)
        assert list(map(type, errors)) == [ChangedReplayError] * 2
        assert nodes.errors == []


@pytest.mark.long
@in_event_loop
async def test_going_back_keeps_the_calls_that_wrong_code_ran_on_all_nodes(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", Bank)
        await nodes.restart("ABC", Doubling)
        await nodes.elect("B")
        await nodes.call(PUT)
        await nodes.settle()
        with pytest.raises(ChangedReplayError, match=r"already run new calls\. To keep them"):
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
        await until(lambda: nodes.balances("C"))
        with pytest.raises(ChangedReplayError):
            await nodes.restart("C", Doubling)
        await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=10)
        await nodes.start("C", Doubling)
        assert nodes.balances("C") == {"alice": 5}


@pytest.mark.long
@in_event_loop
async def test_a_peer_also_resolves_a_difference_that_is_only_reported(tmp_path):
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("A", Reworded)
        await nodes.start("B", Bank)
        await nodes.call(CLOSE)
        await nodes.settle()
        await nodes.restart("B", Reworded)
        await nodes.settle()
        assert nodes.alarms() == ""


@pytest.mark.long
@pytest.mark.parametrize("members", ["AB", "ABC"])
@in_event_loop
async def test_restarted_peers_confirm_a_crash_that_was_not_recorded(tmp_path, shop, members):
    old = shop(SQLITE)
    new = shop(SQLITE, SAFE_EDIT)
    async with deployment(tmp_path, members) as nodes:
        await nodes.start(members, old)
        await renew(nodes, old)
        await nodes.settle()
        await nodes.restart(members[1:], new)
        await nodes.elect("B")
        await nodes.settle()
        await nodes.kill_all("A")
        lose_commits(tmp_path / "A")
        drop_unsynced_results(tmp_path / "A")
        await nodes.start("A", new)
        assert await stored(nodes, new) == ["900"]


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


@pytest.mark.long
@in_event_loop
async def test_peers_that_confirm_one_crash_do_not_confirm_a_later_one(tmp_path, shop):
    old = shop(SQLITE)
    new = shop(SQLITE, REWRITES["now crashes"])
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", old)
        await nodes.elect("B")
        async with nodes.log.client() as client:
            with suppress(CommandError):
                await client.call(old.make.renew.call("pro"))
            await nodes.settle()
            await nodes.stop("C")
            await client.call(old.make.renew.call("basic"))
            await nodes.kill_all("A")
            await nodes.stop("B")  # so that it replays both calls at once, and A only the first
        drop_unsynced_results(tmp_path / "B")
        shutil.rmtree(tmp_path / "B" / "database")
        starts = [is_refused(nodes, node_id, new) for node_id in "ABC"]
        assert await asyncio.gather(*starts) == [True, True, False]


@pytest.mark.long
@in_event_loop
async def test_a_reworded_result_does_not_make_an_old_crash_in_its_entry_suspect(tmp_path, shop):
    old = shop(SQLITE)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            calls = [client.call(old.make.renew.call(plan)) for plan in ["basic", "pro"] * 2]
            await asyncio.gather(*calls, return_exceptions=True)
        await nodes.settle()
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        assert not await is_refused(nodes, "A", shop(SQLITE, REWORDED))


@pytest.mark.long
@in_event_loop
async def test_a_follower_does_not_confirm_the_crash_of_a_rejected_call(tmp_path, shop):
    old = shop(SQLITE, REJECTS_EARLY)
    new = shop(SQLITE, REJECTS_EARLY, REWRITES["now crashes"])
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("A", old)
        await nodes.start("B", new)
        await nodes.elect("A")
        await renew(nodes, old)
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        await nodes.start("B", new)
        assert await is_refused(nodes, "A", new)


@pytest.mark.long
@pytest.mark.parametrize(("voters", "absent"), [("AB", "C"), ("ABC", "DE")])
@pytest.mark.parametrize("storage", [(), (SQLITE,)], ids=["recorded", "unrecorded"])
@in_event_loop
async def test_a_node_that_missed_the_last_vote_does_not_confirm_its_replay(
    tmp_path, shop, storage, voters, absent
):
    """It proposes that entry again, and runs it before any peer has reported it as applied."""
    old = shop(*storage)
    new = shop(*storage, REWRITES["now crashes"])
    async with deployment(tmp_path, voters + absent) as nodes:
        await nodes.start(voters + absent, old)
        await nodes.elect("A")
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            await nodes.settle()
            await nodes.stop(absent)
            await client.call(old.make.renew.call("basic"))
            await asyncio.sleep(0.3)  # of virtual time, in which the results are recorded
            await nodes.kill_all()
        if storage:
            lose_commits(tmp_path / "B")
            drop_unsynced_results(tmp_path / "B")
        await nodes.start(absent, new)
        await nodes.settle()
        for _ in range(2):  # as a process manager would
            assert await is_refused(nodes, "B", new)


@pytest.mark.long
@pytest.mark.parametrize("edits", [(), (REWORDED,)], ids=["state", "results too"])
@pytest.mark.parametrize("later_calls", [0, 2])
@in_event_loop
async def test_a_replay_of_an_entry_does_not_replace_the_database_that_ran_it(
    tmp_path, shop, later_calls, edits
):
    """After later calls, a node knows that the entry is chosen, and replays it before it starts."""
    old = shop(SQLITE)
    new = shop(SQLITE, REWRITES["state"], *edits)
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", old)
        await nodes.elect("A")
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            await nodes.settle()
            await nodes.stop("C")
            await client.call(old.make.renew.call("basic"))
            for _ in range(later_calls):
                await nodes.settle()
                await client.call(old.make.expire.call())
            await asyncio.sleep(1.5)  # of virtual time, in which the databases commit
            await nodes.kill_all()
        lose_commits(tmp_path / "B")
        drop_unsynced_results(tmp_path / "B")
        await nodes.start("CB", new)
        await nodes.settle()
        await nodes.start("A", new)
        await nodes.settle()
        await nodes.settle()
        assert await stored(nodes, old) == ["900"]
        assert nodes.alarms() == "ABC"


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


async def lose_a_renewal_on_the_followers(nodes, machine, *, migrates):
    """Simulate a power failure after which only the database of A has the call."""
    await nodes.elect("A")
    await nodes.settle()
    paths = [nodes.log.data_dir(node_id) for node_id in "BC"]
    synced = [shutil.copytree(path / "database", path.with_suffix(".synced")) for path in paths]
    async with nodes.log.client() as client:
        await client.call(machine.make.renew.call("basic"))
        with patch.object(_storage_upkeep.StorageUpkeep, "commit_if_due"):  # delays the sync
            if migrates:
                await client.activate_version(2)
            await nodes.settle()
            await client.call(machine.make.expire.call())
            await nodes.settle()
            await nodes.kill_all()
    for path, database in zip(paths, synced, strict=True):
        shutil.rmtree(path / "database")
        database.rename(path / "database")
        drop_unsynced_results(path)


async def interrupt_the_start(nodes, machine):
    interruption = patch.object(CheckedReplay, "finish", side_effect=InterruptedError)
    with interruption, pytest.raises(InterruptedError):
        await nodes.start("B", machine)


async def open_a_reader_and_die(nodes, machine):
    path = nodes.log.data_dir("B")
    async with serve_log(nodes.log.cluster, path, machine) as server:
        own_machine(server.replica.machine).open_reader().close()
        killed = shutil.copytree(path, path.with_suffix(".killed"))
    shutil.rmtree(path)
    killed.rename(path)


async def run_without_saving_the_run(nodes, machine):
    obstacle = nodes.log.data_dir("B") / "verdict.new"
    obstacle.mkdir()
    await nodes.start("B", machine)
    await nodes.stop("B")
    obstacle.rmdir()


@pytest.mark.long
@pytest.mark.parametrize("migrates", [True, False])
@pytest.mark.parametrize(
    "short_run", [interrupt_the_start, open_a_reader_and_die, run_without_saving_the_run]
)
@in_event_loop
async def test_a_committed_replay_is_not_mistaken_for_a_first_run(
    tmp_path, shop, short_run, migrates
):
    """A migration, a reader and a clean stop each commit the entries before them."""
    old = shop(SQLITE, MIGRATION)
    new = shop(SQLITE, MIGRATION, REWRITES["state"], REWORDED)
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", shop(SQLITE))
        await nodes.call(old.make.expire.call())
        await nodes.restart("ABC", old)
        await lose_a_renewal_on_the_followers(nodes, old, migrates=migrates)
        await short_run(nodes, new)
        await nodes.start("CB", new)
        await nodes.settle()
        await nodes.start("A", new)
        await nodes.settle()
        await nodes.settle()
        assert await stored(nodes, old) == ["900"]
        assert nodes.alarms() == "ABC"


@pytest.mark.long
@in_event_loop
async def test_an_entry_that_two_processes_have_run_is_not_a_first_run(tmp_path, shop):
    old = shop(SQLITE)
    apply_part = Replica.apply_part
    split_slots = []

    def kill_midway(replica, slot, entry, _must_pause, finish):
        is_done = apply_part(replica, slot, entry, lambda: True, finish)
        receipts = durable_receipts(replica.machine)
        if not is_done and receipts.applied == 4:
            receipts.commit_early()
            shutil.copytree(tmp_path / "A", tmp_path / "killed")
            split_slots.append(slot)
        return is_done

    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", old)
        await nodes.settle()
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            with patch.object(Replica, "apply_part", kill_midway):
                await asyncio.gather(*[client.call(old.make.renew.call("basic")) for _ in range(6)])
        await nodes.stop()
        shutil.rmtree(tmp_path / "A")
        (tmp_path / "killed").rename(tmp_path / "A")
        await nodes.start("A", shop(SQLITE, REWRITES["state"]))
        await nodes.settle()
        assert set(await stored(nodes, old)) == {"900", "1200"}
        (slot,) = split_slots
        history = nodes.servers["A"]._monitor.containment.history
        assert not is_within(Span(slot, slot), history.first_runs())


@pytest.mark.long
@in_event_loop
async def test_a_corrected_crash_does_not_excuse_a_new_one(tmp_path, shop):
    buggy = shop(SQLITE, REJECTS_EARLY, REWRITES["now crashes"], ('"free"', '"trial"'))
    fixed = shop(SQLITE, REJECTS_EARLY)
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", buggy)
        await renew(nodes, buggy)
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        await nodes.start("A", fixed)
        await nodes.acknowledge()
        await nodes.call(fixed.make.expire.call())
        await asyncio.sleep(0.3)  # of virtual time, in which the results are recorded
        await nodes.kill_all()
        lose_commits(tmp_path / "A")
        new = shop(SQLITE, REJECTS_EARLY, REWRITES["now crashes"])
        await check_refusal_and_return(nodes, fixed, new)


@pytest.mark.long
@pytest.mark.parametrize(("crashed", "restarted"), [("A", "B"), ("AB", "A")])
@in_event_loop
async def test_a_follower_does_not_spread_its_edit_by_proposing_an_entry_again(
    tmp_path, shop, crashed, restarted
):
    old = shop()
    new = shop(REWRITES["now crashes"])
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("AB", old)
        await nodes.start("C", new)
        await nodes.elect("A")
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            await nodes.settle()
            await client.call(old.make.renew.call("basic"))
            for node_id in crashed:  # `kill_all` would hand over the leadership
                nodes.servers[node_id].world.fail(InterruptedError())
            await nodes.settle()
        for node_id in "AB":
            with suppress(InterruptedError):
                await nodes.stop(node_id)
        for _ in range(2):  # as a process manager would
            assert await is_refused(nodes, restarted, new)


async def serve_with_the_votes_of_a_waiting_node(nodes, old, new, *, code_of_c):
    """B votes while it waits, because it goes back to a class that it has run before."""
    await nodes.start("ABC", new)
    await nodes.restart("ABC", old)
    await nodes.elect("A")
    await nodes.stop("C")
    await renew(nodes, old)
    await nodes.kill_all()
    await nodes.start("C", code_of_c)  # it has no record, and so serves
    refusal = asyncio.create_task(is_refused(nodes, "B", new))
    await nodes.call(*[old.make.expire.call()] * 40)
    assert await refusal


@pytest.mark.long
@pytest.mark.parametrize("before_c", ["", "A", "B", "AB"])
@in_event_loop
async def test_the_votes_of_a_waiting_node_make_no_rewrite_permanent(tmp_path, shop, before_c):
    old = shop()
    new = shop(REWRITES["now crashes"])
    async with deployment(tmp_path, "ABC", snapshot_entries=20) as nodes:
        await serve_with_the_votes_of_a_waiting_node(nodes, old, new, code_of_c=new)
        await nodes.start(before_c, old)
        await nodes.settle()
        await nodes.stop()
        await nodes.start("ABC", old)
        assert [await stored(nodes, old, node_id) for node_id in "ABC"] == [["900"]] * 3


@pytest.mark.long
@in_event_loop
async def test_a_rollback_needs_a_witness_to_replace_a_database_that_caught_up(tmp_path, shop):
    first = shop(SQLITE, REWRITES["state"])
    second = shop(SQLITE)
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", first)
        for node_id in "CBA":
            await nodes.stop(node_id)
            await nodes.call(first.make.expire.call())
            await nodes.start(node_id, second)
            await nodes.settle()
        await nodes.elect("B")
        await nodes.stop("A")
        async with nodes.log.client() as client:
            await client.call(second.make.renew.call("basic"))
            await nodes.start("A", second)
            await nodes.settle()
            await nodes.kill_all()
        for node_id in "BC":
            lose_commits(tmp_path / node_id)
            drop_unsynced_results(tmp_path / node_id)
        await nodes.start("BC", first)
        await nodes.settle()
        await nodes.start("A", first)
        await nodes.settle()
        assert await stored(nodes, first) == ["900"]
        assert nodes.alarms() == "ABC"


@pytest.mark.long
@in_event_loop
async def test_an_earlier_harmless_verdict_does_not_resume_snapshots(tmp_path, shop):
    old = shop(REWORDED)
    new = shop(REWORDED, REWRITES["now crashes"])
    async with deployment(tmp_path, "ABC", snapshot_entries=20) as nodes:
        await nodes.start("AB", shop())
        await nodes.start("C", old)
        await renew(nodes, old)
        await nodes.settle()
        await take_snapshots(nodes)
        before = nodes.servers["C"].status().snapshot_below
        await nodes.stop()
        await serve_with_the_votes_of_a_waiting_node(nodes, old, new, code_of_c=new)
        assert nodes.servers["C"].status().snapshot_below == before


@pytest.mark.long
@in_event_loop
async def test_snapshots_resume_if_only_the_missed_results_differ(tmp_path, shop):
    old = shop(SQLITE)
    new = shop(SQLITE, REWORDED)
    async with deployment(tmp_path, "ABC", snapshot_entries=20) as nodes:
        await nodes.start("ABC", old)
        await nodes.elect("A")
        await nodes.stop("C")
        await renew(nodes, old)
        await nodes.start("C", new)
        await nodes.settle()
        async with nodes.log.client() as client:
            await client.call(old.make.expire.call())
            await asyncio.sleep(0.3)  # of virtual time, in which the results are recorded
            await nodes.kill_all("B")
        await nodes.start("B", new)
        await nodes.settle()
        await nodes.call(*[old.make.expire.call()] * 40)
        await nodes.settle()
        assert nodes.servers["C"].status().snapshot_below


@pytest.mark.long
@pytest.mark.parametrize("returning", "AB")
@in_event_loop
async def test_snapshots_resume_once_a_quorum_has_the_same_results(tmp_path, shop, returning):
    old = shop()
    new = shop(REWRITES["now crashes"])
    async with deployment(tmp_path, "ABC", snapshot_entries=20) as nodes:
        await serve_with_the_votes_of_a_waiting_node(nodes, old, new, code_of_c=old)
        assert not nodes.servers["C"].status().snapshot_below
        await nodes.start(returning, old)
        await nodes.settle()
        assert nodes.servers["C"].status().snapshot_below


@pytest.mark.long
@in_event_loop
async def test_edited_code_serves_no_stale_read_until_its_replay_is_checked(tmp_path):
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", Bank)
        await nodes.call(PUT, PUT)
        await nodes.settle()
        await nodes.kill_all()
        await nodes.start("A", Reworded)
        async with LogClient(nodes.log.cluster, node_id="A", pinned=True) as client:
            with pytest.raises(UnreachableError):
                await client.ask(Bank.balances.call(), stale=True, timeout=1)
            await nodes.start("B", Bank)
            assert await client.ask(Bank.balances.call(), stale=True) == {"alice": 10}


@pytest.mark.long
@in_event_loop
async def test_waiting_nodes_do_not_blame_the_network_for_the_lack_of_a_leader(tmp_path):
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", Bank)
        await nodes.call(PUT)
        await nodes.settle()
        await nodes.stop()
        starts = [nodes.start(node_id, Doubling) for node_id in "AB"]
        errors = await asyncio.gather(*starts, return_exceptions=True)
        assert list(map(type, errors)) == [ChangedReplayError] * 2
        assert "packet loss" not in str(nodes.warnings)


@pytest.mark.long
@in_event_loop
async def test_a_difference_names_only_the_calls_of_the_application(tmp_path, shop):
    old = shop()
    async with deployment(tmp_path, "AB") as nodes:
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
@pytest.mark.parametrize("step", ["AddChunk", "SyncStorage"])
@in_event_loop
async def test_a_snapshot_that_a_probation_interrupts_is_taken_after_it(tmp_path, shop, step):
    old = shop(SQLITE)
    work = AsyncioWorld.work
    delayed = []

    def delay(world, task):
        if type(task).__name__ == step:
            delayed.append((world, task))
        else:
            work(world, task)

    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", old)
        await nodes.elect("A")
        async with nodes.log.client() as client:
            await client.call(old.make.renew.call("basic"))
            await take_snapshots(nodes)  # a restart replaces these at once
            with suppress(CommandError):
                await client.call(old.make.renew.call("pro"))
            await nodes.kill_all("B")
        drop_unsynced_results(tmp_path / "B")
        with patch.object(AsyncioWorld, "work", delay):
            await nodes.start("B", shop(SQLITE, SAFE_EDIT))
            server = nodes.servers["B"]
            await until(lambda: server._monitor.replay.rewrite)
        replayed_below = server.replica.applied_below
        assert server.status().snapshot_below < replayed_below
        work(*delayed.pop())
        await nodes.settle()
        assert server.status().snapshot_below >= replayed_below


@pytest.mark.long
@in_event_loop
async def test_no_snapshot_begins_if_the_entry_that_it_finishes_is_a_rewrite(tmp_path):
    library = Mock()  # no fingerprint shows its change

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


@pytest.mark.long
@pytest.mark.parametrize("has_scripts", [True, False], ids=["in the entry", "in the class"])
@pytest.mark.parametrize("is_confirmed", [True, False])
@in_event_loop
async def test_a_migration_waits_for_the_end_of_a_probation(
    tmp_path, shop, has_scripts, is_confirmed
):
    old = shop(SQLITE, MIGRATION)
    new = shop(SQLITE, MIGRATION, SAFE_EDIT)
    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", shop(SQLITE))
        await nodes.elect("A")
        await renew(nodes, old)
        await nodes.settle()
        await nodes.restart("A", old)
        await nodes.elect("A")
        await nodes.kill_all("B")
        lose_commits(tmp_path / "B")
        drop_unsynced_results(tmp_path / "B")
        if not has_scripts:
            nodes.servers["A"]._service._database._value_bytes = 0
        with patch.object(probation_driver, "confirming_member", return_value=None):
            starting = asyncio.create_task(nodes.start("B", new))
            async with nodes.log.client() as client:
                await client.activate_version(2)
            await asyncio.sleep(1)
            if not is_confirmed:
                with pytest.raises(ChangedReplayError):
                    await starting
                starting = nodes.start("B", old)
        await starting
        assert await stored(nodes, old, "B") == ["900"]
        assert own_machine(nodes.servers["B"].replica.machine).active_version == 2
