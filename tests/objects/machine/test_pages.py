"""Queries that return pages: each page is bounded, and together they list everything once."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from objects.machine.test_job_machine import FOREVER, JOBS, elapse, fail, with_jobs
from paxos.objects._machine import history, queue_admin, views
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import HeldItem, WaitingItem, checksum_of
from paxos.objects._machine.state import ITEM_BYTES
from paxos.objects._machine.structs import Contender, LockInfo, ObjectInfo, Page, Retry

STOCK = "stock", "dict"
TEXTS = [letter * 1000 for letter in "abcdefg"]
DATA = [text.encode() for text in TEXTS]
THREE_ITEMS = 3500
"""A `page_bytes` with room for three of `TEXTS`."""


def backward(query: Callable[[Any], tuple[Any, list[Any]]]) -> list[list[Any]]:
    """Follow the cursors of a query that starts at the end, and return its pages."""
    end, page = query(None)
    pages = [page]
    while end:
        assert len(pages) < 50
        end, page = query(end)
        pages.append(page)
    return pages


def viewed(objects: Objects, prefix: bytes = b"") -> list[list[tuple[bytes, bytes]]]:
    page = objects.view(*STOCK, 0, 0, prefix)
    pages = [page.entries]
    while page.start:
        assert len(pages) < 50
        page = objects.view(*STOCK, page.number, page.start, prefix)
        pages.append(page.entries)
    return pages


# Each of these stores `TEXTS` in one way, and returns the pages in which a client gets them back.


def object_names(objects: Objects) -> list[list[str]]:
    for text in reversed(TEXTS):
        objects.create(text, "dict")
    return [[info.name for info in page] for page in backward(objects.catalog)]


def object_types(objects: Objects) -> list[list[str]]:
    for text in reversed(TEXTS):
        objects.create(text[0], text)
    return [[info.type for info in page] for page in backward(objects.catalog)]


def lock_names(objects: Objects) -> list[list[str]]:
    for number, text in enumerate(reversed(TEXTS)):
        objects.claim(text, 1, number, "")
    return [[lock.name for lock in page] for page in backward(objects.lock_page)]


def lock_notes(objects: Objects) -> list[list[str]]:
    for number, text in enumerate(reversed(TEXTS)):
        objects.claim(text[0], 1, number, text)
    return [[lock.holders[0].note for lock in page] for page in backward(objects.lock_page)]


def lock_hosts(objects: Objects) -> list[list[str]]:
    for lease, text in enumerate(reversed(TEXTS), start=2):
        objects.open_lease(lease, FOREVER)
        objects.identify(lease, text, 4321)
        objects.claim(text[0], lease, 1, "")
    return [[lock.holders[0].host for lock in page] for page in backward(objects.lock_page)]


def keys(objects: Objects) -> list[list[str]]:
    for data in DATA:
        objects.put(*STOCK, data, b"1")
    return [[key.decode() for key, _ in page] for page in viewed(objects)]


def values(objects: Objects) -> list[list[str]]:
    for data in DATA:
        objects.put(*STOCK, data[:1], data)
    return [[value.decode() for _, value in page] for page in viewed(objects)]


def values_by_key(objects: Objects) -> list[list[str]]:
    for data in DATA:
        objects.put(*STOCK, data[:1], data)
    wanted = [data[:1] for data in DATA]
    pages = [objects.get_many(*STOCK, wanted[start:]) for start in (0, 3, 6)]
    return [[value.decode() for value in page] for page in pages]


def ready_items(objects: Objects) -> list[list[str]]:
    for data in reversed(DATA):
        objects.append(*JOBS, data)
    pages = backward(partial(objects.ready_page, *JOBS))
    return [[job.item.decode() for job in page] for page in pages if page]


def delayed_items(objects: Objects) -> list[list[str]]:
    for data in reversed(DATA):
        objects.append_later(*JOBS, data, 1000)
    pages = backward(partial(objects.delayed_page, *JOBS))
    return [[job.item.decode() for job in page] for page in pages]


LISTINGS = [
    *(object_names, object_types, lock_names, lock_notes, lock_hosts),
    *(keys, values, values_by_key, ready_items, delayed_items),
]


@pytest.mark.parametrize("limit", [("page_items", 3), ("page_bytes", THREE_ITEMS)], ids=str)
@pytest.mark.parametrize("listing", LISTINGS)
def test_pages_are_full_up_to_each_limit(
    listing: Any, limit: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, *limit)
    assert listing(with_jobs()) == [TEXTS[:3], TEXTS[3:6], TEXTS[6:]]


def test_a_long_wait_queue_is_cut_to_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", THREE_ITEMS)
    objects = with_jobs()
    for number, text in enumerate(TEXTS):
        objects.claim("report", 1, number, text)
    _, (lock,) = objects.lock_page(None)
    assert [claim.note for claim in objects.line("report")] == TEXTS[:3]
    assert [claim.note for claim in lock.holders + lock.waiters] == TEXTS[:3]


def test_a_watcher_receives_its_changes_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", THREE_ITEMS)
    objects = with_jobs()
    for data in DATA:
        objects.put(*STOCK, data[:500], data[500:])
    pages = [objects.since(*STOCK, number) for number in (0, 3, 6)]
    assert [[change.number for change in page] for page in pages] == [[1, 2, 3], [4, 5, 6], [7]]


def test_a_cursor_stays_valid_if_the_list_gets_shorter_than_it() -> None:
    objects = with_jobs(b"a")
    assert objects.catalog(9) == (0, [ObjectInfo(*JOBS, 1)])
    assert objects.page(*JOBS, 9, 0) == Page(1, 0, [(bytes(8), b"a")])
    assert objects.ready_page(*JOBS, 9) == (0, [WaitingItem(0, b"a", 0, 0)])


def test_the_list_of_locks_describes_each_contender() -> None:
    objects = with_jobs()
    objects.open_lease(2, FOREVER)
    objects.identify(2, "web-1", 4321)
    objects.claim_as("rwlock", 2, "config", 1, 7, "reader")
    objects.claim_as("rwlock", 1, "config", 2, 8, "writer")
    reader = Contender(1, 7, "reader", token=1, exclusive=False, host=None, pid=None)
    writer = Contender(2, 8, "writer", token=0, exclusive=True, host="web-1", pid=4321)
    assert objects.lock_page(None) == (0, [LockInfo("config", "rwlock", [reader], [writer])])


# The items of queues.


def test_the_pages_of_a_queue_describe_each_item() -> None:
    objects = with_jobs(b"retried later", b"retried", b"running", b"new")
    objects.identify(1, "web-1", 4321)
    fail(objects, Retry(5000))
    fail(objects, Retry())
    token = objects.take(*JOBS, 1, 7)
    objects.attempt(1, 7, Retry())
    elapse(objects, 2000)
    _, ready = objects.ready_page(*JOBS, None)
    _, delayed = objects.delayed_page(*JOBS, None)
    assert [(job.item, job.attempts, job.delay) for job in ready + delayed] == [
        (b"retried", 1, 0),
        (b"new", 0, 0),
        (b"retried later", 1, 3000),
    ]
    running = HeldItem(token, lease=1, number=7, attempts=1, held_for=2000, process=("web-1", 4321))
    assert objects.held_page(*JOBS, None) == (None, [running])


@pytest.mark.parametrize("page_items", [1, 2, 3, 4])
def test_each_held_item_of_a_queue_is_listed_once(
    page_items: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", page_items)
    objects = with_jobs(*[b"a"] * 4)
    objects.append("mail", "queue", b"a")
    objects.take("mail", "queue", 1, 1)
    claims = [(2, 1), (2, 2), (3, 1), (3, 2)]
    for lease in (2, 3):
        objects.open_lease(lease, FOREVER)
    for claim in claims:
        objects.take(*JOBS, *claim)
    pages = backward(partial(objects.held_page, *JOBS))
    assert sorted((held.lease, held.number) for page in pages for held in page) == claims


@pytest.mark.parametrize("order", [(1, 2, 3, 4), (4, 3, 2, 1), (1, 4, 3, 2), (2, 4, 1, 3)], ids=str)
def test_adjacent_cancelled_items_are_skipped_in_one_step(
    order: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 3)
    objects = with_jobs(b"first", *[b"cancelled"] * 4, b"last")
    for number in order:
        assert objects.cancel(*JOBS, False, number, checksum_of(b"cancelled"))
    _, page = objects.ready_page(*JOBS, None)
    assert [job.item for job in page] == [b"last", b"first"]
    assert [objects.pop_first(*JOBS) for _ in range(3)] == [b"first", b"last", None]
    assert objects.gaps == {}


def test_a_page_examines_a_bounded_number_of_delayed_items(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_admin, "MAX_SCANNED", 3)
    assert delayed_items(with_jobs()) == [TEXTS[:3], TEXTS[3:6], TEXTS[6:]]


# Views.


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch) -> Objects:
    """The dict `STOCK` has two pages."""
    monkeypatch.setattr(Objects, "page_items", 2)
    made = with_jobs()
    for key in (b"a", b"b", b"c"):
        made.put(*STOCK, key, b"1")
    return made


def open_view(objects: Objects) -> Page:
    """Read the first page, and then change the dict, so that only the view can give the next."""
    first = objects.view(*STOCK, 0, 0)
    objects.put(*STOCK, b"a", b"2")
    return first


def next_page(objects: Objects, page: Page) -> Page | None:
    return objects.view(*STOCK, page.number, page.start)


def test_the_pages_of_a_view_grow_up_to_a_limit(objects: Objects) -> None:
    for key in range(27):
        objects.put(*STOCK, b"%d" % key, b"1")
    assert [*map(len, viewed(objects, b""))] == [2, 2, 4, 8, 8, 6]


def test_a_view_is_kept_until_its_last_reader_has_finished(objects: Objects) -> None:
    first = objects.view(*STOCK, 0, 0)
    assert objects.view(*STOCK, 0, 0) == first
    objects.delete(*STOCK)
    last = Page(first.number, 0, [(b"c", b"1")])
    assert [next_page(objects, first) for _ in range(3)] == [last, last, None]


def test_another_node_continues_a_copy_only_if_the_object_is_unchanged(objects: Objects) -> None:
    other = with_jobs()
    other.restore([*objects.snapshot()])
    first = objects.view(*STOCK, 0, 0)
    assert next_page(other, first) == next_page(objects, first)
    other.put(*STOCK, b"c", b"2")
    assert next_page(other, first) is None


@pytest.mark.parametrize("limit", [("MAX_VIEWS", 2), ("MAX_ENTRIES", 6)], ids=str)
def test_only_the_least_recently_used_view_makes_room(
    limit: tuple[str, int], objects: Objects, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, *limit)
    monkeypatch.setattr(Objects, "page_items", 1)
    used, unused = open_view(objects), open_view(objects)
    next_page(objects, used)
    newest = open_view(objects)
    is_kept = [next_page(objects, page) is not None for page in (used, unused, newest)]
    assert is_kept == [True, False, True]


def test_only_a_view_that_nobody_reads_is_dropped(
    objects: Objects, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "VIEW_CHANGES", 4)
    monkeypatch.setattr(Objects, "page_items", 1)
    abandoned, read = open_view(objects), open_view(objects)
    for _ in range(12):
        objects.add("hits", "counter", 1)
        assert next_page(objects, read) is not None
    assert next_page(objects, abandoned) is None


def test_entries_without_the_prefix_take_no_room_in_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_bytes", 2 * (ITEM_BYTES + 4))
    objects = with_jobs()
    for key in (b"\xa2a1", b"\xa2b1", b"\xa2a2"):
        objects.put(*STOCK, key, b"1")
    assert viewed(objects, b"a") == [[(b"\xa2a1", b"1"), (b"\xa2a2", b"1")]]
