"""Members compare their whole states at a marker, at any size, and save nothing for it."""

import asyncio
from contextlib import asynccontextmanager
from itertools import chain
from threading import Lock
from weakref import WeakKeyDictionary

import pytest

from divergence.banks import deployment
from divergence.statuses import status
from divergence.tills import PAY, Book, SkimmingBook, SkimmingTill, Till
from paxos._engine.divergence import markers
from paxos._engine.divergence.findings import Reading, Stage
from paxos._engine.divergence.markers import Next, next_for
from paxos._engine.log_service import controls_of
from paxos._engine.storage.snapshot_taking import _Wait
from paxos._wire.rpc import AskToCompare
from paxos.cli._shell.output import FAILED, OK, UNKNOWN
from paxos.cli._status import comparison
from paxos.log import Commands
from paxos.state_machine import Replica, command
from paxos.state_machine._calls.markers import COMPARISON
from paxos.state_machine._inspection.checksums import (
    DATABASE,
    Key,
    checksums_of,
    incomparable_names,
)
from paxos.state_machine._replica.snapshots import CHUNK_BYTES, MAX_COMPARED
from runtime.event_loop import in_event_loop, until

ENLARGE = Till.pad.call(3 * MAX_COMPARED)

LOCKS = WeakKeyDictionary()


class Pausing:
    """Its `snapshot` is a generator that holds a lock, so no two may run at once."""

    snapshot_is_stable = False

    def snapshot(self):
        lock = LOCKS.setdefault(self, Lock())
        assert lock.acquire(blocking=False)
        yield from Till.snapshot(self)
        lock.release()


class PausingTill(Pausing, Till):
    pass


class PausingSkimmingTill(Pausing, SkimmingTill):
    pass


class OneViewTill(Till):
    """Its snapshots are stable, but only one may be open."""

    def snapshot(self):
        lock = LOCKS.setdefault(self, Lock())
        assert lock.acquire(blocking=False)
        return chain(list(super().snapshot()), iter(lock.release, None))


class SilentTill(SkimmingTill):
    def snapshot(self):
        return [str(self.cents).encode()] if self.cents else []


class SilentRightTill(SilentTill):
    pay = Till.pay


class NextPausingTill(PausingTill):
    version = 2


class EditedTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents = self.cents + cents
        return "paid"


class UnreadableTill(Till):
    def snapshot(self):
        raise OSError("out of order")


MACHINES = pytest.mark.parametrize("right", [Till, Book, PausingTill, OneViewTill])
CLASSES = pytest.mark.parametrize(
    ("right", "wrong"),
    [(Till, SkimmingTill), (Book, SkimmingBook), (PausingTill, PausingSkimmingTill)],
    ids=["memory", "sqlite", "not stable"],
)


@asynccontextmanager
async def large(root, machine, of_c=None):
    """A leads, and no sample covers the state."""
    async with deployment(root, "ABC") as nodes:
        await nodes.start("AB", machine)
        await nodes.start("C", of_c or machine)
        await nodes.elect("A")
        await nodes.call(ENLARGE)
        await nodes.settle()
        yield nodes


def reading(nodes, node_id):
    return nodes.servers[node_id]._monitor._markers.reading


def slots_of(nodes):
    return nodes.servers["A"].replica.applied_below


def sampled_parts(page):
    return {key for sample in (page.state, page.stop_state) if sample for key in sample.checksums}


def slow_down_reads(monkeypatch, seconds):
    monkeypatch.setattr(markers, "MIN_PAUSE", seconds * CHUNK_BYTES / (3 * MAX_COMPARED))


def slow_down_waits(server, seconds):
    """A read of a user's `snapshot` waits for the disk thread after each chunk."""
    procedures = controls_of(server._monitor._markers._service).catch_up._procedures
    task_done = procedures.task_done
    delay = seconds * CHUNK_BYTES / (3 * MAX_COMPARED)
    delayed = []

    def delay_once(done):
        if isinstance(done.job, _Wait) and not any(done is each for each in delayed):
            delayed.append(done)
            asyncio.get_running_loop().call_later(delay, server.world.feed, done)
        else:
            task_done(done)

    procedures.task_done = delay_once


@pytest.mark.parametrize(
    ("readings", "expected"),
    [
        ([Reading(5), Reading(5)], Next.MARKER),
        ([Reading(5), Reading(4)], Next.TIME),
        ([Reading(5, 5, Stage.DONE)] * 2, Next.MARKER),
        ([Reading(9, 7, Stage.DONE), Reading(6)], Next.TIME),
        ([Reading(9, 7, Stage.DONE), Reading(7)], Next.MARKER),
        ([Reading(9, 7, Stage.DONE), Reading(9, 7, Stage.RUNNING)], Next.TIME),
        ([Reading(9, 7, Stage.DONE), Reading(9, 7, Stage.FAILED)], Next.NOTHING),
    ],
    ids=["none yet", "one lags", "too old", "one is on its way", "missed", "running", "ended"],
)
def test_the_next_step_of_a_comparison(readings, expected):
    assert next_for(readings, since=5) is expected


def test_a_marker_changes_no_state_and_keeps_its_digest():
    replica = Replica(Till)
    before = checksums_of(replica.machine)
    replica.apply(0, Commands((COMPARISON,)))
    assert checksums_of(replica.machine) == before
    assert replica.digest.hex().startswith("e9428eb6e2cc930abd14f9761df0967b")


@CLASSES
@in_event_loop
async def test_only_a_comparison_finds_a_difference_in_a_large_state(tmp_path, right, wrong):
    async with large(tmp_path, right, wrong) as nodes:
        assert (await status(nodes, compare=True)).code == OK
        await nodes.call(PAY)
        await nodes.settle()
        if right is not Till:  # an attribute before the large one is still sampled
            assert (await status(nodes)).code == OK
        compared = await status(nodes, compare=True)
    assert compared.code == FAILED
    assert "the replicas on (A, B) and C have diverged" in compared.error


@MACHINES
@in_event_loop
async def test_equal_states_compare_equal_under_load(tmp_path, right):
    async def keep_paying():
        while True:
            await nodes.call(PAY, PAY)
            await asyncio.sleep(0.05)

    async with large(tmp_path, right) as nodes:
        load = asyncio.create_task(keep_paying())
        results = await asyncio.gather(status(nodes, compare=True), nodes.call(PAY))
        load.cancel()
        await nodes.settle()
        assert (results[0].code, nodes.errors) == (OK, [])


@MACHINES
@in_event_loop
async def test_a_read_is_no_snapshot_and_no_sample(tmp_path, right):
    async with large(tmp_path, right) as nodes:
        server = nodes.servers["C"]
        record = server._checked_replay._file.read
        parts = sampled_parts(record().page)
        server._monitor.replay.doubtful["bonus"] = "in slot 1"
        await status(nodes, compare=True)
        await nodes.settle()
        assert reading(nodes, "C").stage is Stage.DONE
        assert server.status().snapshot_below == 0
        assert server._monitor.replay.doubtful
        assert sampled_parts(record().page) == parts


@in_event_loop
async def test_a_marker_never_precedes_the_first_entry(tmp_path):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("AB", Till)
        await until(lambda: any(server.leads for server in nodes.servers.values()))
        for server in nodes.servers.values():
            server._service._compare(0)
        await nodes.settle()
        await nodes.start("C", Till)
        await nodes.call(PAY)
        assert nodes.servers["A"].replica.origin is not None


@MACHINES
@pytest.mark.parametrize("way", ["stop", "crash"])
@in_event_loop
async def test_a_node_can_end_during_its_read(tmp_path, right, way):
    async with large(tmp_path, right) as nodes:
        of_c = nodes.servers["C"]._monitor._markers
        step = of_c._step
        has_begun = asyncio.Event()
        of_c._step = lambda read: has_begun.set() if read.size else step(read)
        async with nodes.log.client() as client:
            await client._request(AskToCompare(0), timeout=10)
        await has_begun.wait()
        await getattr(nodes, way)("C")
        await nodes.start("C", right)
        await nodes.settle()
        assert ((await status(nodes, compare=True)).code, nodes.alarms()) == (OK, "")


@MACHINES
@in_event_loop
async def test_a_comparison_works_beside_snapshots(tmp_path, right):
    async with deployment(tmp_path, "ABC", snapshot_entries=1) as nodes:
        await nodes.start("ABC", right)
        await nodes.call(ENLARGE)
        await nodes.settle()
        assert ((await status(nodes, compare=True)).code, nodes.errors) == (OK, [])


def test_a_partial_snapshot_at_the_marker_is_no_part_of_the_state():
    rows = {Key(DATABASE, 0): 1}
    assert not incomparable_names(rows, rows | {Key("the number of commands", 0): 2})


@in_event_loop
async def test_a_member_that_misses_a_marker_gets_another(tmp_path):
    async with large(tmp_path, Till) as nodes:
        observer = nodes.servers["C"]._monitor._observer
        on_marker = observer.on_marker
        observer.on_marker = lambda: setattr(observer, "on_marker", on_marker)
        before = slots_of(nodes)
        assert (await status(nodes, compare=True)).code == OK
        assert slots_of(nodes) == before + 2


@in_event_loop
async def test_slow_reads_of_a_users_snapshot_meet_at_one_marker(tmp_path):
    async with large(tmp_path, OneViewTill) as nodes:
        for server in nodes.servers.values():
            slow_down_waits(server, seconds=20)
        observer = nodes.servers["C"]._monitor._observer
        on_marker = observer.on_marker
        observer.on_marker = lambda: setattr(observer, "on_marker", on_marker)
        assert (await status(nodes, compare=True)).code == OK


@pytest.mark.parametrize("method", ["on_marker", "_step"])
@in_event_loop
async def test_a_comparison_that_stalls_fails(tmp_path, monkeypatch, method):
    slow_down_reads(monkeypatch, seconds=10)
    async with large(tmp_path, Till) as nodes:
        monitor = nodes.servers["C"]._monitor
        owner = monitor._observer if method == "on_marker" else monitor._markers
        setattr(owner, method, lambda *_: None)
        before = slots_of(nodes)
        compared = await status(nodes, compare=True)
        assert slots_of(nodes) <= before + comparison.MAX_MARKERS
    assert compared.code == FAILED
    assert "the comparison has stalled" in compared.error


@in_event_loop
async def test_a_comparison_fails_if_a_member_stops(tmp_path, monkeypatch):
    slow_down_reads(monkeypatch, seconds=100)
    async with large(tmp_path, Till) as nodes:
        comparing = asyncio.create_task(status(nodes, compare=True))
        await until(lambda: reading(nodes, "C").stage is Stage.RUNNING)
        await nodes.stop("C")
        compared = await comparing
    assert compared.code == FAILED
    assert "C stopped answering" in compared.error


@pytest.mark.parametrize(
    ("machine", "of_c", "named"),
    [
        (PausingTill, NextPausingTill, "Till cannot be compared"),
        (Till, UnreadableTill, "the state of C could not be read"),
    ],
)
@in_event_loop
async def test_what_cannot_be_compared_is_named(tmp_path, machine, of_c, named):
    async with large(tmp_path, machine, of_c) as nodes:
        compared = await status(nodes, compare=True)
        plain = await status(nodes)
    assert (compared.code, plain.code) == (UNKNOWN, OK)
    assert named in compared.error


@in_event_loop
async def test_a_snapshot_without_chunks_differs_from_one_with_data(tmp_path):
    async with large(tmp_path, SilentRightTill, SilentTill) as nodes:
        await nodes.call(Till.pay.call(1))
        assert (await status(nodes, compare=True)).code == FAILED


@in_event_loop
async def test_a_single_node_has_nothing_to_compare(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Till)
        await nodes.call(PAY)
        await nodes.restart("A", EditedTill)
        await nodes.settle()
        assert (await status(nodes, compare=True)).code == OK
