"""What a node does costs no more with many objects, and leaves nothing to the cycle collector."""

import gc
import random
import weakref
from contextlib import suppress

import pytest
from msgspec.msgpack import encode

from paxos._engine.divergence.sampler import Sampler
from paxos.objects._machine import listing
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ObjectState
from paxos.objects._node import combined
from paxos.state_machine import Replica
from paxos.state_machine._classes.application import tracker_of
from paxos.state_machine._classic import chunking
from support.scale import newest


def with_objects(count):
    objects = newest()
    for number in range(count):
        objects.add_for(f"hits/{number}", "counter", 1, 60_000)
        objects.append(f"jobs/{number}", "queue[int]", encode(1))
    return objects


def tracked_containers():
    gc.collect()
    gc.collect()  # the first one may have found tuples that it need not track
    return len(gc.get_objects())


def test_the_collector_visits_no_object_even_during_a_snapshot_or_after_a_restore():
    with_objects(1)  # the first machine fills caches
    before = tracked_containers()
    objects = with_objects(500)
    chunks = objects.snapshot()
    for number in range(500):
        objects.add(f"hits/{number}", "counter", 1)
    during = tracked_containers()
    restored = newest()
    restored.restore(chunks)
    assert max(during, tracked_containers()) - before < 250


def test_a_state_is_freed_although_an_undo_has_left_a_cycle():
    objects = with_objects(600)
    with suppress(ValueError):
        objects.transact({}, [Objects.delete.call("hits/1", "counter").payload, b"invalid"])
    assert tracker_of(objects).journal.disordered
    journal = weakref.ref(tracker_of(objects).journal)
    del objects
    gc.collect()
    assert journal() is None


@pytest.mark.parametrize("seed", range(3))
def test_copying_small_objects_together_does_not_change_a_snapshot(seed, monkeypatch):
    for name, limit in {
        "ITEMS_PER_PART": 8,
        "NESTED_ITEMS_PER_PART": 60,
        "PART_BYTES": 900,
    }.items():
        monkeypatch.setattr(chunking, name, limit)
    rng = random.Random(seed)
    objects = newest()

    def write():
        name = str(rng.randrange(100))
        for _ in range(rng.choice([1, 1, 1, 1, 1, 20])):
            objects.put(name, "dict", b"%d" % rng.randrange(70), bytes(rng.choice([1, 1, 1, 99])))
        if rng.random() < 0.2:
            objects.delete(name, "dict")

    for _ in range(150):
        write()
    with monkeypatch.context() as patch:
        patch.setattr(chunking, "_is_flat", lambda _: False)
        expected = list(objects.snapshot())
    found = []
    for chunk in objects.snapshot():
        found.append(chunk)
        write()
    assert found == expected


@pytest.fixture
def small_pages(monkeypatch):
    monkeypatch.setattr(listing, "MAX_SKIPPED", 6)
    monkeypatch.setattr(Objects, "page_items", 3)


@pytest.mark.usefixtures("small_pages")
def test_only_the_first_pages_of_a_list_skip_names(monkeypatch):
    objects = with_objects(50)
    ends = []

    def names_before(machine, end, named, real=ObjectState._names_before):
        ends.append(end)
        return real(machine, end, named)

    monkeypatch.setattr(ObjectState, "_names_before", names_before)
    cursor, _ = objects.catalog(None)
    while cursor:
        cursor, _ = objects.catalog(cursor)
    assert ends == [100, 97, 94]
    assert objects._views.names == {}


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(10))
def test_readers_miss_no_object_that_stays_while_others_come_and_go(seed):
    rng = random.Random(seed)
    nodes = [newest(), newest()]
    readers = []
    finished = 0
    for step in range(400):
        name = str(rng.randrange(60))
        is_deleted = step > 60 and rng.random() < 0.3
        for node in nodes:
            (node.delete if is_deleted else node.create)(name, "dict")
        for reader in readers if is_deleted else ():
            reader["missing"].discard(name)
        if len(readers) < 3:
            readers.append({"cursor": None, "missing": set(nodes[0].objects)})
        reader = rng.choice(readers)
        reader["cursor"], page = rng.choice(nodes).catalog(reader["cursor"])
        reader["missing"] -= {info.name for info in page}
        if reader["cursor"] == 0:
            assert reader["missing"] == set()
            readers.remove(reader)
            finished += 1
    assert finished > 10


def test_the_names_of_queues_follow_deletions_undos_and_restores():
    objects = with_objects(3)
    objects.delete("jobs/0", "queue[int]")
    writes = [Objects.delete.call("jobs/2", "queue[int]"), Objects.create.call("new", "queue[int]")]
    with suppress(ValueError):
        objects.transact({}, [*(write.payload for write in writes), b"invalid"])
    restored = newest()
    restored.restore(objects.snapshot())
    assert list(objects.sizes.queues) == list(restored.sizes.queues) == ["jobs/1", "jobs/2"]


def test_a_sample_for_the_status_does_not_start_to_read_many_small_objects(monkeypatch):
    replica = Replica(combined.with_objects())
    replica.machine.active_version = replica.machine.version
    sampler = Sampler(replica, clock=lambda: 0.0)
    for number in range(200):
        replica.machine.objects.add(f"hits/{number}", "counter", 1)
    snapshots = []
    monkeypatch.setattr(Objects, "snapshot", lambda _: snapshots.append(1) or iter([b"x"]))
    sampler.take(max_bytes=50_000)  # their snapshot has about half as many
    assert snapshots == []
    sampler.take(max_bytes=100_000)
    assert snapshots == [1]
