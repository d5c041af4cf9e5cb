"""The replicated state of dicts, counters and queues."""

from __future__ import annotations

import random

import pytest

from paxos.objects._machine.store import ITEM_BYTES, LARGEST
from paxos.objects.machine import Objects
from paxos.objects.reader import applied
from paxos.objects.records import RawChange, Watched
from paxos.state_machine import CommandError

STOCK = "stock", "dict[str, int]"
JOBS = "jobs", "queue[int]"
HITS = "hits", "counter"


def entries(objects: Objects) -> dict[bytes, bytes]:
    return dict(reversed(objects.page(*STOCK, None, 0).entries))


def test_a_different_declared_type_is_rejected() -> None:
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    text = r"^'stock' is a dict\[str, int\], not a counter$"
    with pytest.raises(CommandError, match=text):
        objects.add("stock", "counter", 1)
    with pytest.raises(CommandError, match=text):
        objects.get("stock", "counter", b"")


def test_only_a_write_creates_an_object() -> None:
    objects = Objects()
    assert objects.get(*STOCK, b"bolt") is None
    assert objects.remove(*STOCK, b"bolt") is None
    assert objects.pop_first(*JOBS) is None
    assert not objects.replace(*STOCK, b"bolt", b"1", b"2")
    assert objects.replace(*STOCK, b"bolt", None, None)
    assert objects.objects == {}


def test_a_key_is_replaced_only_if_it_has_the_expected_value() -> None:
    objects = Objects()
    assert objects.replace(*STOCK, b"bolt", None, b"3")
    assert not objects.replace(*STOCK, b"bolt", None, b"4")
    assert objects.replace(*STOCK, b"bolt", b"3", None)
    assert objects.size(*STOCK) == 0


def test_a_deleted_object_may_come_back_with_another_type() -> None:
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    assert objects.delete(*STOCK)
    assert not objects.delete(*STOCK)
    objects.put("stock", "dict[str, str]", b"bolt", b"many")


def test_a_counter_stays_within_64_bits() -> None:
    objects = Objects()
    assert objects.add(*HITS, LARGEST) == LARGEST
    with pytest.raises(CommandError, match="'hits' would exceed 64 bits"):
        objects.add(*HITS, 1)
    assert objects.add(*HITS, -LARGEST) == 0


def test_a_queue_gives_each_item_once_and_in_order() -> None:
    objects = Objects()
    for item in (b"a", b"b", b"c"):
        objects.append(*JOBS, item)
    assert [objects.pop_first(*JOBS) for _ in range(4)] == [b"a", b"b", b"c", None]
    assert objects.size(*JOBS) == 0


def test_pagination_misses_no_surviving_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Others remove early keys between two pages, so that later ones move forward."""
    monkeypatch.setattr(Objects, "page_bytes", 10 * (ITEM_BYTES + 3))
    objects = Objects()
    for number in range(100):
        objects.put(*STOCK, b"%02d" % number, b"x")
    found, start, pages = set[bytes](), None, 0
    while start != 0:
        page = objects.page(*STOCK, start, 0)
        start, pages, found = page.start, pages + 1, found | {key for key, _ in page.entries}
        objects.remove(*STOCK, b"%02d" % pages)
    assert pages == 10
    assert entries(objects).keys() <= found


def test_an_item_may_be_larger_than_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", 1)
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    assert entries(objects) == {b"bolt": b"3"}


def test_a_watcher_receives_each_change_of_its_object_in_order() -> None:
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    objects.add(*HITS, 1)
    objects.remove(*STOCK, b"bolt")
    objects.delete(*STOCK)
    assert objects.since(*STOCK, 0) == [
        RawChange(1, "stock", b"bolt", b"3"),
        RawChange(3, "stock", b"bolt", None),
        RawChange(4, "stock", None, None),
    ]
    assert objects.since(*STOCK, 4) == []


def test_a_gap_is_reported_only_to_a_watcher_that_missed_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_changes", 5)
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    objects.put(*STOCK, b"bolt", b"4")
    for _ in range(9):
        objects.add(*HITS, 1)
    assert objects.since(*STOCK, 1) is None
    assert objects.since(*STOCK, 2) == [], "a quiet object in a busy log"


def test_a_lagging_node_does_not_answer_for_a_later_position() -> None:
    assert Objects().since(*STOCK, 1) is None
    assert Objects().page(*STOCK, None, 1) is None


def test_the_change_history_uses_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "max_change_bytes", 1000)
    objects = Objects()
    for _ in range(20):
        objects.put(*STOCK, b"bolt", bytes(300))
    assert len(objects.changes) == 2
    assert objects.change_bytes == 2 * (ITEM_BYTES + len("stock") + len(b"bolt") + 300)


def change(objects: Objects, draw: random.Random) -> None:
    """Change something at random."""
    key = b"%d" % draw.randrange(5)
    match draw.randrange(7):
        case 0:
            objects.delete(*STOCK)
        case 1 | 2:
            objects.remove(*STOCK, key)
        case 3:
            objects.add(*HITS, 1)
        case _:
            objects.put(*STOCK, key, b"%d" % draw.randrange(3))


@pytest.mark.parametrize("seed", range(20))
def test_a_watcher_can_rebuild_the_object_from_its_changes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also across deletions, after missed changes, and if the node restarts from a snapshot."""
    monkeypatch.setattr(Objects, "max_changes", 6)
    draw, objects = random.Random(seed), Objects()
    known, number, misses = dict[bytes, bytes](), 0, 0
    for _ in range(70):
        for _ in range(draw.randrange(10)):
            change(objects, draw)
        chunks, objects = [*objects.snapshot()], Objects()
        objects.restore(chunks)
        changes = objects.since(*STOCK, number)
        if changes is None:
            known, number, misses = entries(objects), objects.last, misses + 1
        for each in changes or ():
            number = each.number
            applied(each, known)
        assert known == entries(objects)
    assert 0 < misses < 35


def test_one_poll_returns_the_changes_of_many_objects() -> None:
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    objects.add(*HITS, 1)
    objects.append(*JOBS, b"a")
    watched = [Watched(*STOCK, 0), Watched(*HITS, 2), Watched("jobs", "queue[str]", 0)]
    assert objects.news(watched) == {0: objects.since(*STOCK, 0), 2: None}


def test_a_poll_reply_for_many_objects_is_limited_in_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", 100)
    objects, names = Objects(), [(f"hits {number}", "counter") for number in range(5)]
    for name in names:
        objects.add(*name, 1)
    assert objects.news([Watched(*name, 0) for name in names]).keys() == {0}
