"""The indexes that are local to a node: they save work, and never hide a change."""

import random
from contextlib import suppress
from itertools import islice, product

import pytest

from objects.commands import random_calls
from paxos.objects._machine import change_index, searches, takers
from paxos.objects._machine.history import has_prefix
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import LockLease, RawChange, Taken, Watched
from support.scale import counting, newest

KEYS = [b"\xa2a1", b"\xa2a2", b"\xa2b1"]


def restored(objects):
    copy = newest()
    copy.restore(list(objects.snapshot()))
    return copy


def write_others(objects, count, names=1):
    for number in range(count):
        objects.put(f"other {number % names}", "dict", b"k", b"v")


def fail_after(objects, call):
    """Apply a command as a part of one that fails, so that it is undone."""

    def run():
        objects.apply(call.payload)
        raise ZeroDivisionError

    with suppress(ZeroDivisionError):
        objects.run_kept(run)


@pytest.mark.parametrize("seed", range(6))
def test_since_returns_every_change_or_reports_a_gap(seed, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    monkeypatch.setattr(change_index, "MAX_NAMES", 2 + seed)
    monkeypatch.setattr(searches, "MAX_SEARCHES", 2 + seed)
    rng, objects, history = random.Random(seed), newest(), {}
    for _ in range(400):
        name = rng.choice("aaaabbcdef")
        put = Objects.put.call(name, "dict", rng.choice(KEYS), b"v")
        call = Objects.delete.call(name, "dict") if rng.random() < 0.3 else put
        if rng.random() < 0.1:
            fail_after(objects, call)
        else:
            objects.apply(call.payload)
        if rng.random() < 0.02:
            objects = restored(objects)
        history.update(objects.changes)
        for _ in range(rng.randrange(4)):
            name, prefix = rng.choice("abcdef"), rng.choice([b"", b"a", b"b", b"c"])
            number = max(0, objects.last - rng.randrange(20))
            later = [history[at] for at in range(number + 1, objects.last + 1)]
            expected = [it for it in later if it.name == name and has_prefix(it.key, prefix)]
            found = objects.since(name, "dict", number, prefix)
            if found is None:
                assert len(later) > 8
            else:
                assert [it for it in found if it.key != b""] == expected
                assert not (expected and found[-1].key == b"")


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("times", [1, 2])
def test_replacing_a_quiet_object_leaves_no_gap(times, is_restored, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    objects = newest()
    objects.put("job", "dict", b"k", b"running")
    write_others(objects, 20)
    objects = restored(objects) if is_restored else objects
    for _ in range(times):
        objects.delete("job", "dict")
        objects.put("job", "dict", b"k", b"queued")
    assert [it.value for it in objects.since("job", "dict", 1)] == [None, b"queued"] * times


def test_other_objects_do_not_wake_the_watcher_of_a_missing_object(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    objects, news = newest(), Objects.news.call([Watched("job", "dict", 0)])
    objects.take_touched()
    write_others(objects, 300)
    assert {*objects.take_touched()}.isdisjoint(objects.topics_of(news.payload))
    assert news.decode(objects.query(news.payload)) == {}


def test_the_watcher_of_a_missing_object_advances_before_the_index_is_trimmed(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    monkeypatch.setattr(change_index, "MAX_NAMES", 20)
    objects = newest()
    write_others(objects, 25, names=25)
    assert objects.news([Watched("job", "dict", 0)]) == {0: [RawChange(25, "job", None, None)]}


def test_a_prefix_watcher_has_no_gap_when_only_other_keys_were_dropped(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    objects = newest()
    objects.put("inbox", "dict", KEYS[0], b"v")
    objects.since("inbox", "dict", 0, b"b")
    write_others(objects, 20)
    objects.put("inbox", "dict", KEYS[2], b"v")
    assert [it.key for it in objects.since("inbox", "dict", 0, b"b")] == [KEYS[2]]


@pytest.mark.parametrize("seed", range(3))
def test_stats_counts_every_item_in_progress(seed):
    rng, objects = random.Random(seed), newest()
    for call in islice(random_calls(objects, rng), 400):
        if rng.random() < 0.1:
            fail_after(objects, call)
        objects.apply(call.payload)
        taken = [it.queue for lease in objects.leases.values() for it in lease.taken.values()]
        queue = rng.choice(["jobs", "mail"])
        assert objects.stats(queue, "queue").in_progress == taken.count(queue)


# Costs, in lines of Python.

CALLS = {
    "since": Objects.since.call("flags", "dict", 0),
    "since, with a prefix": Objects.since.call("inbox", "dict", 0, b"b"),
    "since, of a missing object": Objects.since.call("missing", "dict", 0),
    "news": Objects.news.call([Watched(it, "dict", 0) for it in ("flags", "missing")]),
    "first_in_line": Objects.first_in_line.call("leader"),
    "tokens": Objects.tokens.call(0),
    "token_of": Objects.token_of.call(0, 1),
    "stats": Objects.stats.call("jobs", "queue"),
    "put": Objects.put.call("flags", "dict", KEYS[0], b"v"),
    "append": Objects.append.call("jobs", "queue", b"job"),
    "claim": Objects.claim.call("leader", 0, 9, ""),
    "renew": Objects.renew.call(0, 3, [1, 2]),
    "release": Objects.release.call(0, 1),
    "end_lease": Objects.end_lease.call(0),
    "delete": Objects.delete.call("mine", "dict"),
}


def crowded(clients):
    """Each client waits for a lock and an item, owns a key, and has written to two dicts."""
    objects = newest()
    objects.put("flags", "dict", KEYS[0], b"v")
    for lease in range(clients):
        objects.open_lease(lease, 1000)
        objects.claim("leader", lease, 1, "")
        objects.take("jobs", "queue", lease, 2)
        objects.put_under("online" if lease else "mine", "dict", b"%d" % lease, b"", lease, [])
        objects.put("inbox", "dict", KEYS[0], b"v")
    return objects


def lines_of_calls(clients):
    objects, lines = crowded(clients), {}
    for name, call in CALLS.items():
        if call.kind == "query":
            objects.query(call.payload)  # a watcher has asked before
            objects.put("inbox", "dict", KEYS[0], b"v")
        with counting() as steps:
            if call.kind == "query":
                objects.query(call.payload)
            else:
                objects.run_undone(lambda call=call: objects.apply(call.payload))
        objects.put("inbox", "dict", KEYS[0], b"v")  # rebuilds the index after the undo
        lines[name] = sum(steps)
    return lines


def test_no_call_costs_more_because_of_other_clients_or_objects():
    few, many = lines_of_calls(10), lines_of_calls(300)
    assert {it: (few[it], many[it]) for it in CALLS if many[it] > 1.3 * few[it]} == {}


def test_renumbering_the_changes_wakes_every_long_poll():
    objects = Objects()
    objects.take_touched()
    assert objects.take_touched() == []
    objects.run_kept(lambda: objects.on_new_cluster(1000))
    assert objects.take_touched() is None


@pytest.mark.parametrize(("version", "longest"), [(3, 128), (4, 130)])
def test_the_history_is_trimmed_in_batches_from_version_4(version, longest, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 128)
    objects = Objects()
    objects.active_version = version
    write_others(objects, 128, names=2)
    lengths = set()
    for _ in range(10):
        write_others(objects, 1)
        lengths.add(len(objects.changes))
    assert lengths == set(range(128, longest + 1))


def test_a_batch_of_dropped_changes_leaves_a_gap_for_each_of_its_objects(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 128)
    objects = newest()
    for name in "aba":
        objects.put(name, "dict", b"k", b"v")
    write_others(objects, 128)
    assert [objects.since("a", "dict", number) for number in (2, 3)] == [None, []]
    assert [objects.since("b", "dict", number) for number in (1, 2)] == [None, []]


def test_a_prefix_watcher_advances_once_it_lags_by_half_the_history(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 12)
    objects = newest()
    for _ in range(20):
        objects.put("inbox", "dict", KEYS[0], b"v")
    assert objects.since("inbox", "dict", 14, b"b") == []
    assert objects.since("inbox", "dict", 13, b"b") == [RawChange(20, "inbox", b"", None)]
    assert objects.since("missing", "dict", 13, b"b") == []


def test_a_watcher_of_a_quiet_object_has_no_gap_on_a_restored_node(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    objects = newest()
    objects.put("job", "dict", b"k", b"running")
    write_others(objects, 20)
    objects.put("job", "dict", b"k", b"done")
    assert [it.value for it in restored(objects).since("job", "dict", 1)] == [b"done"]


def add_change(index, name):
    index.extend([change_index.RawChange(index.last + 1, name, b"\xa2ey", None)])


def test_a_change_that_takes_the_number_of_an_undone_one_is_indexed():
    objects = newest()
    objects.put("a", "dict", b"key", b"1")
    objects.run_undone(lambda: objects.delete("a", "dict"))  # which updates the index
    objects.put("b", "dict", b"key", b"1")
    assert [change.number for change in objects.since("b", "dict", 1)] == [2]


def test_the_index_remembers_only_the_latest_searches_for_short_prefixes(monkeypatch):
    monkeypatch.setattr(searches, "MAX_SEARCHES", 2)
    monkeypatch.setattr(searches, "MAX_PREFIX_BYTES", len("inbox") + 1)
    index = change_index.ChangeIndex()
    add_change(index, "inbox")
    for prefix in (b"a", b"b", b"a", b"c", b"dd"):
        index.searches.record("inbox", prefix, 0)
    assert [index.searched("inbox", it, 0) for it in (b"a", b"b", b"c", b"dd")] == [1, 0, 1, 0]


@pytest.mark.parametrize(("second", "covered"), [(2, [0, 4, 4, 4]), (3, [0, 1, 2, 4])])
def test_two_searches_are_merged_only_if_no_match_lies_between_them(second, covered):
    index = change_index.ChangeIndex()
    for number in (1, second):
        add_change(index, "inbox")
        add_change(index, "inbox")
        index.searches.record("inbox", b"e", number)
    assert [index.searched("inbox", b"e", number) for number in range(4)] == covered


@pytest.mark.parametrize("seed", range(4))
def test_a_node_that_is_rarely_asked_answers_like_one_that_is_always_asked(seed, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 4)
    monkeypatch.setattr("paxos.objects._machine.history.TRIM_DIVISOR", 1 + seed)
    rng = random.Random(seed)
    eager = newest()
    lazy = newest()
    for _ in range(20):
        for name in rng.choices("aabc", k=rng.randrange(15)):
            put = Objects.put.call(name, "dict", b"k", b"v")
            call = Objects.delete.call(name, "dict") if rng.random() < 0.1 else put
            lazy.apply(call.payload)
            eager.apply(call.payload)
            eager.since("missing", "dict", 0)
        for name, number in product("abcd", range(max(lazy.last - 12, 0), lazy.last)):
            assert lazy.since(name, "dict", number) == eager.since(name, "dict", number)


def test_the_index_forgets_the_object_whose_changes_were_dropped_first(monkeypatch):
    monkeypatch.setattr(change_index, "MAX_NAMES", 2)
    index = change_index.ChangeIndex()
    for number, name in enumerate("abac", start=1):
        add_change(index, name)
        index.drop_through(name, number)
    assert [index.dropped(name) for name in ("a", "b", "c", "never written")] == [3, 2, 4, 2]


@pytest.mark.parametrize(("names", "lag", "advances"), [(4, 4, True), (3, 4, False), (4, 3, False)])
def test_a_watcher_advances_only_if_it_lags_and_the_index_is_half_full(
    names, lag, advances, monkeypatch
):
    monkeypatch.setattr(change_index, "MAX_NAMES", 6)
    index = change_index.ChangeIndex()
    for number in range(1, 9):
        name = f"other {number % names}"
        add_change(index, name)
        index.drop_through(name, number)
    assert index.should_advance(index.last - lag) is advances


@pytest.mark.parametrize("spare_room", [0, 1000])
def test_stats_counts_items_that_were_taken_between_two_queries(spare_room, monkeypatch):
    monkeypatch.setattr(takers, "SPARE_ROOM", spare_room)
    objects = newest()
    for lease in range(6):
        objects.open_lease(lease, 1000)
        objects.append("jobs", "queue", b"job")
        objects.take("jobs", "queue", lease, 1)
        if lease in {0, 5}:
            assert objects.stats("jobs", "queue").in_progress == lease + 1


def test_an_undone_command_leaves_no_gap_for_the_watcher_of_a_missing_object(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    objects = newest()
    write_others(objects, 20)
    objects.since("missing", "dict", 0)
    fail_after(objects, Objects.put.call("other 0", "dict", b"k", b"v"))
    assert objects.since("missing", "dict", 0) == []


def test_the_work_of_a_write_does_not_grow_with_a_full_history(monkeypatch):
    work = []
    for size in (30, 60):  # in a smaller one, Python shares the integer that counts its bytes
        monkeypatch.setattr(Objects, "max_changes", size)
        objects = newest()
        write_others(objects, size + 1)
        with counting() as steps:
            write_others(objects, 1)
        work.append(sum(steps))
    assert work[1] == work[0]


@pytest.mark.parametrize(("added", "is_collected_again"), [(3, False), (4, True)])
def test_an_index_of_takers_that_outgrows_its_room_is_discarded(
    added, is_collected_again, monkeypatch
):
    """The index is never told of the item of lease 1, so it finds that only by starting over."""
    monkeypatch.setattr(takers, "SPARE_ROOM", 2)
    index, leases = takers.Takers(), {1: LockLease(1000)}
    index.count("jobs", leases)
    for ended in (8, 9):
        index.add("jobs", ended)
    assert index.count("jobs", leases) == 0  # this frees the room of the ended leases
    leases[1].taken[1] = Taken(1, "jobs", b"job")
    for number in range(added):
        index.add(f"queue {number}", 1)
    assert index.count("jobs", leases) == is_collected_again
