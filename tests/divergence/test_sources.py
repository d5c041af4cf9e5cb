"""Advice names only nodes that still have the first run of the differing slots."""

import re
import shutil
from contextlib import asynccontextmanager
from itertools import product
from unittest.mock import patch

import pytest

from divergence.banks import deployment
from divergence.shops import take_snapshots
from divergence.statuses import status
from divergence.test_markers import ENLARGE
from divergence.tills import PAY, WORLD, Book, DatedBook, DatedTill, SkimmingBook, Till, total
from paxos._engine.divergence.comparison import DigestReport
from paxos._engine.divergence.findings import (
    Advice,
    Difference,
    Divergence,
    Overwritten,
    Span,
    describe_overwritten,
    describe_replay,
    describe_unchecked,
)
from paxos._engine.divergence.verdict import NodeHistory
from paxos.runtime._driver.disk_thread import on_the_loop
from paxos.runtime._recovery.checked_replay import CheckedReplay
from paxos.runtime._recovery.repair import repair
from runtime.event_loop import in_event_loop


@asynccontextmanager
async def led_by_a(root, machine, *, is_large):
    WORLD["day"] = 0
    async with deployment(root, "ABC") as nodes:
        await nodes.start("ABC", machine)
        await nodes.elect("A")
        if is_large:
            await nodes.call(ENLARGE)
        await nodes.settle()
        yield nodes


async def offered(nodes):
    await nodes.settle()
    error = (await status(nodes, compare=True)).error
    assert "have diverged" in error
    return re.findall(r"--from ([A-C])\b", error), error


async def restart(nodes, node_id, machine):
    await nodes.call(PAY)
    await nodes.settle()
    await nodes.stop(node_id)
    if machine is DatedBook:  # or else it would replay nothing
        for path in nodes.log.data_dir(node_id).glob("database/state-*"):
            path.unlink()


async def kill(nodes, node_id, machine):
    await nodes.call(PAY)
    await nodes.crash(node_id)
    if machine is DatedBook:
        for path in nodes.log.data_dir(node_id).glob("database/state-*"):
            path.unlink()


async def lag(nodes, node_id, _machine):
    await nodes.stop(node_id)
    await nodes.call(PAY)
    await nodes.settle()


async def lag_and_restart(nodes, node_id, machine):
    """The second process only loads a snapshot."""
    await lag(nodes, node_id, machine)
    WORLD["day"] = 1
    await nodes.start(node_id, machine)
    await nodes.settle()
    await take_snapshots(nodes, node_id)
    await nodes.stop(node_id)


@pytest.mark.parametrize("is_large", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("node_id", "AC")
@pytest.mark.parametrize("event", [restart, kill, lag, lag_and_restart])
@pytest.mark.parametrize("machine", [DatedTill, DatedBook])
@in_event_loop
async def test_a_node_that_runs_a_call_a_day_late_is_not_offered(
    tmp_path, machine, event, node_id, is_large
):
    async with led_by_a(tmp_path, machine, is_large=is_large) as nodes:
        await event(nodes, node_id, machine)
        await nodes.settle()
        WORLD["day"] = 1
        await nodes.start(node_id, machine)
        sources, error = await offered(nodes)
        assert [total(nodes, source) for source in sources] == [5], error


@in_event_loop
async def test_a_node_whose_replay_was_equal_is_offered(tmp_path):
    async with led_by_a(tmp_path, DatedTill, is_large=True) as nodes:
        await nodes.call(PAY)
        await nodes.settle()
        await nodes.stop()
        await nodes.start("A", DatedTill)
        WORLD["day"] = 1
        await nodes.start("BC", DatedTill)
        sources, _ = await offered(nodes)
    assert sources == ["A"]


@in_event_loop
async def test_two_equal_nodes_that_have_missed_different_calls_are_a_source(tmp_path):
    async with led_by_a(tmp_path, DatedBook, is_large=True) as nodes:
        for node_id in "BC":
            await lag(nodes, node_id, DatedBook)
            await nodes.start(node_id, DatedBook)
            await nodes.settle()
        await restart(nodes, "A", DatedBook)
        WORLD["day"] = 1
        await nodes.start("A", DatedBook)
        sources, _ = await offered(nodes)
    assert sources == ["B"]


@in_event_loop
async def test_a_node_that_is_late_for_a_second_difference_is_not_offered(tmp_path):
    async with led_by_a(tmp_path, DatedTill, is_large=False) as nodes:
        for event, node_id in (restart, "C"), (lag, "B"):
            WORLD["day"] = 0
            await event(nodes, node_id, DatedTill)
            WORLD["day"] = 1 + 2 * (node_id == "B")
            await take_snapshots(nodes, "A")
            await nodes.start(node_id, DatedTill)
            await nodes.settle()
        sources, _ = await offered(nodes)
    assert sources == ["A"]


@in_event_loop
async def test_a_stopped_node_is_not_offered_for_a_slot_that_it_lacks(tmp_path):
    async with led_by_a(tmp_path, DatedTill, is_large=False) as nodes:
        await nodes.stop("C")
        await restart(nodes, "B", DatedTill)
        WORLD["day"] = 1
        await nodes.start("B", DatedTill)
        sources, _ = await offered(nodes)
    assert sources == ["A"]


@pytest.mark.parametrize("has_snapshot", [False, True])
@in_event_loop
async def test_status_names_the_calls_that_going_back_may_have_changed(tmp_path, has_snapshot):
    WORLD["day"] = 0
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", DatedTill)
        await nodes.call(PAY)
        if has_snapshot:
            await take_snapshots(nodes, "A")
        for day in 1, 0:
            await nodes.call(PAY)
            WORLD["day"] = day
            await nodes.restart("A", DatedTill)
        await nodes.settle()
        report = await status(nodes)
    assert not report.error
    assert "may have answered them while its state differed" in report.printed


def test_equaling_peers_whose_replays_differ_does_not_make_a_late_node_a_source(bench):
    WORLD["day"] = 0
    bench.start("ABC", DatedTill)
    bench.wait()
    bench["C"].stop()
    bench.call(PAY)
    bench.wait()
    WORLD["day"] = 1
    late = bench.start("ABC", DatedTill)
    bench.wait()
    late.catch_up()
    bench.wait()
    assert late.containment.late.span == Span(0, 0)


def test_the_snapshot_of_an_earlier_release_counts_as_late(bench):
    node = bench.start("C", Till)
    bench.call(PAY, PAY)
    node.take_snapshot()
    node.stop()
    node.history = NodeHistory()
    node.start(Till)
    assert node.containment.late.span == Span(0, 1)


@in_event_loop
async def test_without_a_source_the_groups_are_named(tmp_path):
    async with led_by_a(tmp_path, DatedTill, is_large=False) as nodes:
        await nodes.call(PAY)
        await nodes.settle()
        for node_id in "ABC":
            WORLD["day"] += 1
            await nodes.restart(node_id, DatedTill)
        sources, error = await offered(nodes)
    assert not sources
    assert "the replicas on A, B and C have diverged" in error
    assert "No node is known to have the original results" in error
    assert "`paxos repair DATA_DIR --from MEMBER`" in error
    assert "old code" not in error


@in_event_loop
async def test_a_repaired_node_is_offered_only_once_all_have_been_equal(tmp_path):
    async with led_by_a(tmp_path, DatedTill, is_large=False) as nodes:
        await restart(nodes, "A", DatedTill)
        await repair(nodes.log.cluster, nodes.log.data_dir("A"), "B", timeout=30)
        await nodes.stop("C")
        WORLD["day"] = 1
        await nodes.start("AC", DatedTill)
        first, _ = await offered(nodes)
        await nodes.stop("C")
        await repair(nodes.log.cluster, nodes.log.data_dir("C"), "B", timeout=30)
        await nodes.start("C", DatedTill)
        await nodes.settle()
        await restart(nodes, "C", DatedTill)
        WORLD["day"] = 2
        await nodes.start("C", DatedTill)
        second, _ = await offered(nodes)
    assert (first, second) == (["B"], ["A"])


@in_event_loop
async def test_a_choice_begins_with_the_quorum_and_names_who_has_answered(tmp_path):
    async with led_by_a(tmp_path, Book, is_large=True) as nodes:
        await nodes.restart("A", SkimmingBook)
        await nodes.elect("A")
        await nodes.settle()
        await nodes.call(PAY)
        sources, error = await offered(nodes)
    assert sources == ["B", "A"]
    assert "A may have answered calls since then" in error


@in_event_loop
async def test_a_former_leader_that_has_missed_calls_is_still_named_for_its_answers(tmp_path):
    async with led_by_a(tmp_path, Book, is_large=True) as nodes:
        await nodes.restart("BC", SkimmingBook)
        await nodes.elect("A")
        await nodes.settle()
        await nodes.call(PAY)
        await lag(nodes, "A", Book)
        await nodes.start("A", SkimmingBook)
        _, error = await offered(nodes)
    assert re.search(r"\bA\b[^.]* may have answered calls since then", error)


@pytest.mark.parametrize(("log_end", "late"), [(5, None), (3, Span(3, 4))])
def test_only_slots_without_a_vote_count_as_missed(bench, log_end, late):
    slots = bench.start("C", Till).containment.late
    slots.on_handshake("A", log_end)
    slots.on_report("A", DigestReport(1, {5: bytes(8)}, {}, (), None), applied_below=3)
    assert slots.span == late


MANY = tuple("abcdef")
IN_STATE = Difference(1000, 1000, in_results=True, commands=MANY, attributes=MANY)
IN_RESULTS = Difference(1000, 2000, in_results=True, commands=("pay",))


def all_messages():
    groups = ("A",), ("B", "C")
    yield describe_unchecked("A", Difference(1000, 2000), runs_old_code=True)
    for difference, is_old in product([IN_STATE, IN_RESULTS], [False, True]):
        yield describe_replay("A", difference, runs_old_code=is_old)
        yield describe_unchecked("A", difference, runs_old_code=is_old)
        yield describe_overwritten("A", Overwritten(difference, 2001, is_possible_only=is_old))
        yield str(Divergence(*groups, difference, ("A",)))
        for sources, at_stake in product([(), ("B",), ("B", "A")], [(), ("A",)]):
            yield str(Divergence(*groups, difference, ("A",), Advice(groups, sources, at_stake)))


@pytest.mark.parametrize("count", range(2, 6))
def test_advice_for_five_members_is_short_and_names_each_source(count):
    groups = ("A", "C", "D", "E"), ("B",)
    advice = Advice(groups, tuple("ABCDE"[:count]), at_stake=())
    message = f"C: {Divergence(*groups, IN_RESULTS, advice=advice)}"
    assert len(message.split()) <= 60, message
    assert re.findall(r"\b[A-E]\b", str(advice).partition(". ")[0]) == list(advice.sources)


@pytest.mark.parametrize("message", sorted(set(all_messages())), ids=lambda text: str(len(text)))
def test_a_message_is_short_and_links_to_the_manual(message):
    assert len(message.split()) <= 60, message
    assert re.search(r"See docs/\S+\.md#\S+$", message)


@pytest.mark.parametrize("sources", [(), ("B",), ("B", "A")])
def test_advice_warns_even_if_nobody_remembers_an_answer(sources):
    assert "gives up calls" in str(Advice((("A",), ("B", "C")), sources, at_stake=()))


@pytest.mark.parametrize("describe", [describe_replay, describe_unchecked])
def test_a_node_with_the_old_code_is_not_told_to_go_back(describe):
    assert "old code" not in describe("A", IN_STATE, runs_old_code=True)


@in_event_loop
async def test_a_rebuild_is_late_even_if_it_is_interrupted_after_a_commit(tmp_path):
    def commit_and_die(replay):
        on_the_loop(replay.observer.commit_storage)  # as a replayed migration does
        raise InterruptedError

    async with deployment(tmp_path, "AB") as nodes:
        await nodes.start("AB", Book)
        await nodes.elect("A")
        await nodes.call(PAY)
        paid = nodes.servers["A"].replica.applied_below - 1
        await nodes.settle()
        await nodes.stop()
        shutil.rmtree(tmp_path / "A" / "database")
        (tmp_path / "A" / "results").unlink()
        with patch.object(CheckedReplay, "finish", commit_and_die), pytest.raises(InterruptedError):
            await nodes.start("A", Book)
        await nodes.start("A", Book)
        assert nodes.servers["A"]._monitor.containment.late.span.overlaps(Span(paid, paid))
