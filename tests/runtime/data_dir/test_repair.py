"""`paxos repair` replaces the state of a stopped node, and keeps a copy of the old one."""

import io
from contextlib import asynccontextmanager

import pytest

from paxos import FaultError, MisuseError
from paxos._engine.divergence.findings import EARLIER_STATE, Span
from paxos._engine.divergence.verdict import NodeHistory, QuorumVerdict
from paxos.runtime import create_backup, create_backup_from_dir, create_store
from paxos.runtime._data_dir.results import RESULTS_FILE
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.runtime._recovery.repair import repair
from paxos.store import open_log_store
from runtime.backup.test_backup import counts_in
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, until_all_are_listed
from support.ledger import corrupt

VERDICT = QuorumVerdict(("C",), ("A", "B"), {"counts": Span(0, 1)})


@asynccontextmanager
async def with_wrong_node(log):
    """Run A and B. C has stopped, with a snapshot that also counts milk."""
    async with log.serving("AB") as servers, log.client() as client:
        async with log.serve("C") as server:
            await until_all_are_listed(servers)
            await client.call(Ledger.add.call("tea"))
            await until(lambda: server.replica.machine.counts)
            corrupt(server.replica.machine, {"tea": 1, "milk": 1})
            await create_backup(log.cluster, io.BytesIO(), node_id="C")
        VerdictFile(log.data_dir("C"), "of C").write(NodeHistory(VERDICT))
        yield client


def counts_of(data_dir, file):
    create_backup_from_dir(data_dir, file, Ledger)
    return counts_in(file)


@in_event_loop
async def test_a_repaired_node_has_the_present_state_of_its_source(log_of_three, tmp_path):
    data_dir = log_of_three.data_dir("C")
    async with with_wrong_node(log_of_three) as client:
        await create_backup(log_of_three.cluster, io.BytesIO(), node_id="A")  # an older snapshot
        await client.call(Ledger.add.call("tea"))
        async with log_of_three.client("A", pinned=True) as source:
            await source.ask(Ledger.count.call("tea"))
        await repair(log_of_three.cluster, data_dir, "A", timeout=30)
    assert counts_of(data_dir, tmp_path / "backup") == {"tea": 2}


@in_event_loop
async def test_a_repair_drops_what_was_recorded_about_the_old_state(log_of_three):
    data_dir = log_of_three.data_dir("C")
    async with with_wrong_node(log_of_three):
        assert (data_dir / RESULTS_FILE).exists()
        await repair(log_of_three.cluster, data_dir, "A", timeout=30)
    assert not (data_dir / RESULTS_FILE).exists()
    assert VerdictFile(data_dir, "of C").read().verdict is None


@in_event_loop
async def test_the_old_state_is_kept_even_after_a_second_repair(log_of_three, tmp_path):
    data_dir = log_of_three.data_dir("C")
    async with with_wrong_node(log_of_three):
        repairs = [await repair(log_of_three.cluster, data_dir, name, timeout=30) for name in "AB"]
    assert [repaired.was_copied for repaired in repairs] == [True, False]
    assert counts_of(data_dir / EARLIER_STATE, tmp_path / "backup") == {"tea": 1, "milk": 1}


@in_event_loop
async def test_the_old_state_is_kept_even_if_nothing_is_recorded_about_it(log_of_three):
    data_dir = log_of_three.data_dir("C")
    async with with_wrong_node(log_of_three):
        (data_dir / RESULTS_FILE).unlink()
        assert (await repair(log_of_three.cluster, data_dir, "A", timeout=30)).was_copied


@in_event_loop
async def test_a_repair_after_a_clean_run_replaces_the_kept_state(log_of_three):
    data_dir = log_of_three.data_dir("C")
    async with with_wrong_node(log_of_three):
        await repair(log_of_three.cluster, data_dir, "A", timeout=30)
        async with log_of_three.serve("C") as server:
            await until(lambda: server.leader)
        assert (await repair(log_of_three.cluster, data_dir, "A", timeout=30)).was_copied


@in_event_loop
async def test_a_node_is_not_repaired_from_itself_or_while_it_runs(log_of_three):
    data_dir = log_of_three.data_dir("C")
    with pytest.raises(MisuseError, match="from another member"):
        await repair(log_of_three.cluster, data_dir, "C", timeout=30)
    with open_log_store(data_dir), pytest.raises(MisuseError, match="stop its node first"):
        await repair(log_of_three.cluster, data_dir, "A", timeout=30)


@in_event_loop
async def test_the_directory_of_another_cluster_with_the_same_names_is_refused(
    log_of_three, tmp_path
):
    create_store(log_of_three.cluster, "C", tmp_path / "other")
    async with with_wrong_node(log_of_three):
        with pytest.raises(MisuseError, match="does not list the node"):
            await repair(log_of_three.cluster, tmp_path / "other", "A", timeout=30)


@in_event_loop
async def test_a_member_that_is_not_recorded_yet_is_told_to_run_first(log_of_three):
    log = log_of_three
    async with log.serving("AB") as servers, log.client() as client:
        await client.call(Ledger.add.call("tea"))
        with pytest.raises(MisuseError, match="run C with a quorum"):
            await repair(log.cluster, log.data_dir("C"), "A", timeout=30)
        async with log.serve("C"):
            await until_all_are_listed(servers)
        assert (await repair(log.cluster, log.data_dir("C"), "A", timeout=30)).node_id == "C"


@in_event_loop
async def test_without_a_quorum_only_a_source_that_is_not_behind_is_used(log_of_three):
    log = log_of_three
    async with log.serving("ABC") as servers:
        await until_all_are_listed(servers)
    async with log.serving("BC"), log.client() as client:
        for _ in range(3):
            await client.call(Ledger.add.call("tea"))
    async with log.serve("A"):
        with pytest.raises(FaultError, match="A is behind"):
            await repair(log.cluster, log.data_dir("C"), "A", timeout=30)
    async with log.serve("B"):
        assert (await repair(log.cluster, log.data_dir("C"), "B", timeout=30)).node_id == "C"
