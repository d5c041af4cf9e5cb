"""Reading a prefix scans no other keys, and a write wakes no watchers of other prefixes."""

import random

import pytest
from msgspec.msgpack import encode

from objects.machine.test_change_index import fail_after, restored
from paxos.objects._machine import history, searches, sorted_keys
from paxos.objects._machine.history import has_prefix
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Watched
from support.scale import newest

PREFIXES = [b"a", b"ab", b"\xff", b"a\xff", b"b\0", b"c"]


def random_key(rng):
    return encode(bytes(rng.choices(b"ab\0\xff", k=rng.choice([0, 1, 2, 3, 3, 300]))))


def change_something(objects, rng):
    name = rng.choice("xxxy")
    call = Objects.put.call(name, "dict", random_key(rng), b"%d" % rng.randrange(9))
    if rng.random() < 0.3:
        call = Objects.remove.call(name, "dict", random_key(rng))
    elif rng.random() < 0.005:
        call = Objects.delete.call(name, "dict")
    if rng.random() < 0.01:
        fail_after(objects, call)
    else:
        objects.apply(call.payload)


def pages(objects, name, prefix):
    page = objects.view(name, "dict", 0, 0, prefix)
    yield page
    while page.start:
        page = objects.view(name, "dict", page.number, page.start, prefix)
        yield page


@pytest.mark.parametrize("seed", range(8))
def test_a_prefix_has_its_entries_in_insertion_order_through_any_changes(seed, monkeypatch):
    monkeypatch.setattr(Objects, "page_items", 3)
    monkeypatch.setattr(Objects, "max_changes", 8)
    monkeypatch.setattr(history, "MAX_MATCHES", 10)
    monkeypatch.setattr(sorted_keys, "MAX_KEYS", 20 * seed)
    rng, objects = random.Random(seed), newest()
    for _ in range(300):
        for _ in range(rng.choice([0, 1, 20])):
            change_something(objects, rng)
        if rng.random() < 0.02:
            objects = restored(objects)
        name, prefix = rng.choice("xxxy"), rng.choice(PREFIXES)
        entries = objects.objects[name].entries.items() if name in objects.objects else ()
        expected = [entry for entry in entries if has_prefix(entry[0], prefix)]
        found = []
        for page in pages(objects, name, prefix):
            found += page.entries
            change_something(objects, rng)
        assert found == expected


def test_after_the_first_read_a_prefix_takes_one_page_however_many_writes_follow():
    objects = newest()
    for user in range(5000):
        objects.put("visits", "dict", encode(f"{user}/"), b"1")
    assert len([*pages(objects, "visits", b"7/")]) == 5
    for user in range(5000, 15_000):
        objects.put("visits", "dict", encode(f"{user}/"), b"1")
    (page,) = pages(objects, "visits", b"9999/")
    assert page.entries == [(encode("9999/"), b"1")]


def subscribe(objects, watched):
    """Start a poll as a node does. Return its topics, or None if it has a result already."""
    query = Objects.news.call([watched]).payload
    return None if objects.news([watched]) else {*objects.topics_of(query)}


def test_a_write_touches_only_the_watchers_of_its_prefixes():
    objects = newest()
    objects.put("inbox", "dict", encode(""), b"1")
    prefixes = [b"1", b"1/", b"12/", b"2/"]
    topics = [subscribe(objects, Watched("inbox", "dict", 1, prefix)) for prefix in prefixes]
    objects.take_touched()
    objects.put("inbox", "dict", encode("1/unread"), b"1")
    touched = objects.take_touched()
    assert [not each.isdisjoint(touched) for each in topics] == [True, True, False, False]


@pytest.mark.parametrize("seed", range(8))
def test_a_watcher_that_is_rerun_only_for_its_topic_misses_no_change(seed, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 8)
    monkeypatch.setattr(searches, "MAX_SEARCHES", 2 + seed)
    rng, objects = random.Random(seed), newest()
    numbers, topics = dict.fromkeys(PREFIXES, 0), {}
    for _ in range(1000):
        for prefix in [each for each in PREFIXES if each not in topics]:
            while not (found := subscribe(objects, Watched("x", "dict", numbers[prefix], prefix))):
                numbers[prefix] = objects.last
            topics[prefix] = found
        before = objects.last
        change_something(objects, rng)
        touched = objects.take_touched()
        change = objects.changes[objects.last] if objects.last > before else None
        for prefix in PREFIXES:
            if touched is None or not topics[prefix].isdisjoint(touched):
                del topics[prefix]
            else:
                assert not (change and change.name == "x" and has_prefix(change.key, prefix))


def test_a_sleeping_watcher_has_no_gap_after_other_keys_have_filled_the_history():
    objects = newest()
    objects.put("inbox", "dict", encode("a"), b"1")
    subscribe(objects, Watched("inbox", "dict", 1, b"b"))
    for _ in range(2 * Objects.max_changes):
        objects.put("inbox", "dict", encode("a"), b"1")
    objects.put("inbox", "dict", encode("b"), b"1")
    assert [change.key for change in objects.since("inbox", "dict", 1, b"b")] == [encode("b")]
