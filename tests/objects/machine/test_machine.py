"""The replicated state of dicts, counters and queues."""

from __future__ import annotations

import random

import pytest

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ITEM_BYTES, LARGEST, ObjectState
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._waiting.reader import applied
from paxos.state_machine import CommandError
from paxos.state_machine._classic.heaps import uses_heapq
from support.scale import newest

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


OTHER_ARGUMENTS = {
    "put": (b"bolt", b"1"),
    "replace": (b"bolt", None, b"1"),
    "swap": (b"bolt", b"", b"1"),
    "remove": (b"bolt",),
    "delete": (),
    "create": (),
    "get_many": ([],),
    "size": (),
    "view": (0, 0),
    "page": (None, 0),
    "since": (0,),
    "put_under": (b"bolt", b"1", 1, []),
    "put_again": (b"bolt", b"1", 1, [2], False),
    "put_for": (b"bolt", b"", 1000),
    "put_keeping": (b"bolt", b"1", 1000),
    "swap_for": (b"bolt", None, b"1", 1000),
    "swap_under": (b"bolt", None, b"1", 1),
    "swap_keeping": (b"bolt", None, b"1", 1000),
    "add_for": (1, 1000),
    "increment": (b"bolt", 1, 0, 0),
    "set_ttl": (b"bolt", 1000),
    "time_left": (b"bolt",),
    "lifetimes": ([],),
    "append": (b"a",),
    "append_later": (b"a", 1000),
    "append_attempted": (b"a", 1, 1000),
    "pop_first": (),
    "first_item": (),
    "move_to_end": (b"",),
    "delete_if_empty": (),
    "take": (1, 1),
    "cancel": (False, 0, b""),
    "move": ("target", 1),
    "stats": (),
    "ready_page": (None,),
    "delayed_page": (None,),
    "held_page": (None,),
}
"""The methods that take a name and a type, and their other arguments."""


def test_every_command_and_query_checks_the_declared_type() -> None:
    objects = newest()
    objects.open_lease(1, 1000)
    objects.put(*STOCK, b"bolt", b"3")
    before = [*objects.snapshot()]
    for method, arguments in OTHER_ARGUMENTS.items():
        with pytest.raises(CommandError, match=r"^'stock' is a dict\[str, int\], not a set$"):
            getattr(objects, method)("stock", "set", *arguments)
    assert [*objects.snapshot()] == before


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
    assert objects.add(*HITS, -LARGEST) == -LARGEST
    with pytest.raises(CommandError, match="'hits' would exceed 64 bits"):
        objects.add(*HITS, -1)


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


def test_a_watcher_with_the_wrong_type_must_read_again_even_if_it_is_up_to_date() -> None:
    objects = Objects()
    objects.append(*JOBS, b"a")
    assert objects.news([Watched("jobs", "queue[str]", 1), Watched(*JOBS, 1)]) == {0: None}


def test_a_poll_reply_for_many_objects_is_limited_in_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", 100)
    objects, names = Objects(), [(f"hits {number}", "counter") for number in range(5)]
    for name in names:
        objects.add(*name, 1)
    assert objects.news([Watched(*name, 0) for name in names]).keys() == {0}


def test_changes_that_fit_exactly_are_kept_and_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    two_changes = 2 * (ITEM_BYTES + 3)
    monkeypatch.setattr(Objects, "max_change_bytes", two_changes)
    monkeypatch.setattr(Objects, "page_bytes", two_changes)
    objects = Objects()
    for name in "abc":
        objects.put(name, "dict", b"k", b"v")
    assert objects.news([Watched(name, "dict", 0) for name in "abc"]) == {
        0: None,
        1: [RawChange(2, "b", b"k", b"v")],
        2: [RawChange(3, "c", b"k", b"v")],
    }


def test_a_transaction_with_an_invalid_write_changes_nothing() -> None:
    objects = newest()
    writes = [Objects.put.call(*STOCK, b"bolt", b"3"), Objects.add.call("stock", "counter", 1)]
    payloads = [write.payload for write in writes]
    with pytest.raises(ValueError, match="contains an invalid write: 'stock' is a dict"):
        objects.run_kept(lambda: objects.transact({}, payloads))
    assert objects.objects == {}


def test_a_transaction_conflicts_if_an_object_that_it_read_has_another_type_now() -> None:
    objects = Objects()
    objects.add("stock", "counter", 1)
    assert objects.transact({"stock": ("dict", {b"bolt": None})}, []) is False
    with pytest.raises(CommandError, match="'stock' is a counter, not a dict"):
        objects.transact({"stock": ("dict", {})}, [])


def test_a_restore_reuses_no_number_and_makes_every_watcher_read_again() -> None:
    objects = Objects()
    objects.put(*STOCK, b"bolt", b"3")
    objects.on_new_cluster(1000)
    assert (objects.changes, objects.change_bytes) == ({}, 0)
    assert objects.news([Watched(*STOCK, 1), Watched(*STOCK, 1000)]) == {0: None}
    objects.put(*STOCK, b"bolt", b"4")
    assert objects.since(*STOCK, 1000) == [RawChange(1001, "stock", b"bolt", b"4")]
    assert objects.since(*STOCK, 999) is None
    objects.on_new_cluster(5)
    objects.open_lease(1, 1000)
    assert (objects.last, objects.claim("report", 1, 1, "")) == (1001, 1001)


def test_a_restore_returns_taken_items_in_their_old_order() -> None:
    objects = newest()
    for lease in (1, 2):
        objects.open_lease(lease, 1000)
    for number, (item, lease) in enumerate([(b"a", 2), (b"b", 1), (b"c", 2)]):
        objects.append(*JOBS, item)
        objects.take(*JOBS, lease, number)
    objects.on_new_cluster(1000)
    assert [objects.pop_first(*JOBS) for _ in range(4)] == [b"a", b"b", b"c", None]


def test_each_long_poll_names_what_it_depends_on() -> None:
    objects = Objects()
    for call, topics in [
        (Objects.tokens.call(7), [7]),
        (Objects.line.call("report"), ["report"]),
        (Objects.first_in_line.call("report"), ["report"]),
        (Objects.news.call([Watched(*STOCK, 0), Watched(*HITS, 0)]), ["stock", "hits"]),
        (Objects.ready_queues.call([JOBS]), ["jobs"]),
        (Objects.size.call(*STOCK), None),
    ]:
        assert objects.topics_of(call.payload) == topics


def test_deleting_a_dict_keeps_the_ephemeral_keys_of_other_dicts() -> None:
    objects = newest()
    for lease, name in [(1, "deleted"), (2, "kept")]:
        objects.open_lease(lease, 1000)
        for key in (b"a", b"b"):
            objects.put_under(name, "dict", key, b"1", lease, [])
    objects.delete("deleted", "dict")
    objects.end_lease(1)
    assert objects.size("kept", "dict") == 2
    objects.end_lease(2)
    assert objects.size("kept", "dict") == 0


def test_no_command_uses_heapq_as_the_class_declares() -> None:
    assert not any(uses_heapq(Objects, command.function) for command in Objects._commands)


def test_each_method_is_implemented_once():
    subjects = [cls for cls in Objects.__mro__ if cls.__module__.startswith("paxos.objects.")]
    homes = {}
    for subject in subjects:
        for name, member in vars(subject).items():
            is_method = callable(member) or isinstance(member, property)
            if is_method and name not in subject.__abstractmethods__ and name[:2] != "__":
                assert homes.setdefault(name, subject) is subject, name
    assert "_delete" in homes


def test_one_class_decides_the_layout_of_a_snapshot():
    own_fields = [name for name in ObjectState.__annotations__ if name in vars(Objects())]
    assert own_fields == [*Objects._attributes]
