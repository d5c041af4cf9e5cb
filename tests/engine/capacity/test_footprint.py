"""What a state needs in memory and on disk, and the bounds of a node's buffers."""

import pytest

from paxos import Envelope, Identity, Proposal, ProposalID
from paxos._engine.capacity.footprint import Footprint, Free, disk_room, memory_room
from paxos._engine.capacity.headroom import DISK, MEMORY, Headroom, headroom_in, report_of
from paxos._engine.capacity.quota import quota_for
from paxos._engine.replication.deferred import MAX_DEFERRED_BYTES, DeferredMessages
from paxos.log import Limits
from paxos.log.entries import NO_CONFIGURATIONS, Commands
from paxos.log.messages import AcceptIn, Decisions
from paxos.objects._machine.machine import Objects
from paxos.objects._node.memory import usage_of
from paxos.state_machine._calls.combined import Usage
from paxos.state_machine._database.storage import Space
from paxos.store._snapshot_info import SnapshotInfo

MIB = 1 << 20
GIB = 1 << 30
UNKNOWN = Free(None, None, 0, 0, None, 0, 16 * MIB)


def snapshot_of(size):
    return SnapshotInfo(1, NO_CONFIGURATIONS, size, b"")


def footprint_of(data, snapshot=None, log_bytes=0, history=0, marked=False):
    footprint = Footprint(has_marked_commands=marked)
    footprint.load(Usage(data, history, loaded=data), snapshot, 0)
    footprint.observe(Usage(data, history), snapshot, log_bytes, is_taking=False)
    return footprint


@pytest.mark.parametrize("memory", [256 * MIB, GIB, 64 * GIB])
def test_a_node_that_has_its_memory_to_itself_reaches_the_default_limit(memory):
    state = quota_for(memory)
    assert memory_room(memory - 64 * MIB - state, state, is_alone=False) > 0


@pytest.mark.parametrize("state", [MIB, 10 * MIB, 100 * MIB, GIB])
@pytest.mark.parametrize("available", [200 * MIB, 10 * GIB])
def test_a_state_that_grows_by_its_room_still_fits(state, available):
    growth = max(memory_room(available, state, is_alone=False), 0)
    assert not growth or memory_room(available - growth, state + growth, is_alone=False) >= 0
    growth = max(disk_room(available, state, 16 * MIB), 0)
    assert not growth or disk_room(available, state + growth, 16 * MIB) >= 0


def test_a_tight_disk_is_compacted_once_per_segment_if_the_snapshot_fits():
    footprint = footprint_of(9 * MIB, snapshot_of(9 * MIB), log_bytes=16 * MIB)
    claims = [footprint.claim_compaction(space * MIB, 16 * MIB) for space in (8, 10, 10)]
    assert claims == [False, True, False]


def test_a_tight_disk_is_compacted_whenever_a_journal_has_grown_by_a_segment():
    footprint = footprint_of(0, snapshot_of(MIB))
    sizes = [40, 55, 56, 60, 20, 35, 36]
    claimed = [size for size in sizes if footprint.claim_compaction(9 * MIB, 16 * MIB, size * MIB)]
    assert claimed == [40, 56, 36]


@pytest.mark.parametrize(("journal", "room"), [(0, 12), (64, 12), (94, 2)])
def test_a_journal_takes_no_room_unless_it_exceeds_its_usual_size(journal, room):
    footprint = footprint_of(0, marked=True)
    footprint.storage = Space(used=10 * MIB, allocated=40 * MIB)
    files = (40 + journal) * MIB
    free = UNKNOWN._replace(disk=200 * MIB - files, storage_files=files)
    assert footprint.headroom(free, is_alone=False).room[DISK] == room * MIB


def test_a_large_disk_that_is_nearly_full_has_room():
    footprint = footprint_of(100 * MIB, snapshot_of(100 * MIB))
    assert not footprint.headroom(UNKNOWN._replace(disk=3 * GIB), is_alone=False).low


def test_small_keys_count_on_disk_with_their_stored_size():
    footprint = footprint_of(100 * MIB, snapshot := snapshot_of(10 * MIB))
    footprint.observe(Usage(120 * MIB, 0), snapshot, 2 * MIB, is_taking=False)
    assert footprint.stored == 14 * MIB
    footprint.observe(Usage(50 * MIB, 0), snapshot, 3 * MIB, is_taking=False)
    assert footprint.stored == 5 * MIB


def test_a_machine_on_disk_needs_no_second_copy_in_memory():
    footprint = footprint_of(0, snapshot_of(10 * GIB), marked=True)
    free = UNKNOWN._replace(pages=200 * MIB, resident=50 * MIB)
    assert footprint.headroom(free, is_alone=False).room[MEMORY] > 0


@pytest.mark.parametrize(
    ("resident", "has_room"),
    [(150, True), (50, False), (250, False)],
    ids=["kept", "returned and taken by others", "used by the application"],
)
def test_memory_that_the_objects_have_released_counts_while_the_process_has_it(resident, has_room):
    footprint = footprint_of(100 * MIB)
    footprint.headroom(UNKNOWN._replace(pages=0, resident=150 * MIB), is_alone=False)
    footprint.observe(Usage(10 * MIB, 0), None, 0, is_taking=False)
    free = UNKNOWN._replace(pages=0, resident=resident * MIB)
    assert (footprint.headroom(free, is_alone=False).room[MEMORY] > 0) == has_room


def test_a_draining_backlog_causes_a_snapshot_each_time_it_halves():
    footprint = footprint_of(256 * MIB)
    claimed = []
    for size in range(255, -1, -1):
        footprint.observe(Usage(size * MIB, 0), None, 0, is_taking=False)
        if footprint.claim_shrinkage():
            claimed.append(size)
    assert claimed == [128, 64, 32, 16, 0]


def test_a_backlog_that_drained_before_a_restart_causes_a_snapshot():
    footprint = Footprint(has_marked_commands=False)
    usage = Usage(0, 0, loaded=100 * MIB)
    footprint.load(usage, snapshot := snapshot_of(100 * MIB), 0)
    footprint.observe(usage, snapshot, 0, is_taking=False)
    assert footprint.claim_shrinkage()


def test_the_snapshots_of_a_node_that_stays_short_back_off():
    footprint = footprint_of(0, snapshot_of(9 * MIB), log_bytes=1, marked=True)
    short = Headroom(0, 9 * MIB, {DISK: -1})
    times = [now for now in range(200) if footprint.claim_recount(short, UNKNOWN, now)]
    assert times == [0, 2, 6, 14, 30, 62, 122, 182]


@pytest.mark.parametrize(("space", "attempts"), [(5 * MIB, [0]), (50 * MIB, [0, 2, 6, 14])])
def test_failed_recounts_back_off_and_do_not_keep_filling_the_disk(space, attempts):
    footprint = footprint_of(0, log_bytes=9 * MIB, marked=True)
    free = UNKNOWN._replace(disk=space)
    times = []
    for now in range(20):
        footprint.observe(Usage(0, 0), None, 9 * MIB, is_taking=False)
        report = footprint.headroom(free, is_alone=False)
        if footprint.claim_recount(report, free, now):
            times.append(now)
    assert times == attempts


@pytest.mark.parametrize("resource", [DISK, MEMORY])
@pytest.mark.parametrize(("log_bytes", "is_due"), [(0, False), (1, True)])
def test_a_short_node_notices_that_an_unmarked_class_has_shrunk(resource, log_bytes, is_due):
    footprint = footprint_of(9 * MIB, snapshot_of(500 * MIB), log_bytes)
    short = Headroom(9 * MIB, 9 * MIB, {resource: -1})
    assert footprint.claim_recount(short, UNKNOWN, now=0) == is_due


@pytest.mark.parametrize("measured", [None, Headroom(1, 2, {MEMORY: 5})])
def test_a_report_carries_the_whole_headroom(measured):
    headroom = Headroom(1, 3, {DISK: -1}, measured)
    assert headroom_in(report_of(headroom)) == headroom


@pytest.mark.parametrize("kind", ["accepts", "decisions"])
def test_deferred_messages_are_bounded_in_bytes(kind):
    proposal = Proposal(ProposalID(1, "B"), Commands((bytes(MIB),)))
    deferred = DeferredMessages(256, Limits())
    for slot in range(100):
        message = AcceptIn(slot, proposal) if kind == "accepts" else Decisions(slot, (proposal,), 0)
        deferred.append(Envelope(Identity("shop", "B", "first"), "A", message))
    kept = [deferred.popleft().message.slot for _ in range(len(deferred.envelopes))]
    assert kept == list(range(101 - MAX_DEFERRED_BYTES // MIB, 100))


@pytest.mark.parametrize("keys", [1, 20], ids=["overwrites", "new keys"])
@pytest.mark.parametrize("before_snapshot", [0, 10, 20])
def test_a_restart_counts_the_history_that_its_replay_adds(keys, before_snapshot):
    puts = [
        Objects.put.call("d", "dict", bytes([number % keys]), bytes([number]) * 20_000).payload
        for number in range(20)
    ]
    earlier = Objects()
    for put in puts[:before_snapshot]:
        earlier.apply(put)
    chunks = list(earlier.snapshot())
    restarted = Objects()
    restarted.restore(chunks)
    replayed = puts[before_snapshot:]
    for put in replayed:
        restarted.apply(put)
    snapshot = snapshot_of(sum(map(len, chunks)))
    footprint = Footprint(has_marked_commands=False)
    footprint.load(usage_of(restarted), snapshot, 0)
    footprint.observe(usage_of(restarted), snapshot, sum(map(len, replayed)), is_taking=False)
    assert footprint.stored == pytest.approx(sum(map(len, restarted.snapshot())), rel=0.02)
