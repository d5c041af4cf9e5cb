"""The queries, pauses and updates that `ObjectReader` yields to its driver."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest
from msgspec.msgpack import encode

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import size_of
from paxos.objects._machine.structs import Watched
from paxos.objects._waiting import reader
from paxos.objects._waiting.reader import (
    MAX_TRIES,
    RETRY_DELAY,
    MissedError,
    ObjectReader,
    Steps,
    batches,
)
from paxos.state_machine import Call
from support.scale import newest

STOCK = "stock", "dict"
KEYS = [encode(f"a{number}") for number in range(6)]
ENTRIES = dict.fromkeys(KEYS, b"0")
VIEW_TRIES = MAX_TRIES // 2


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch) -> Objects:
    """A dict of three pages and three batches."""
    monkeypatch.setattr(Objects, "page_bytes", 2 * size_of("", KEYS[0], b"0"))
    monkeypatch.setattr(reader, "BATCH", 2)
    objects = newest()
    for key, value in ENTRIES.items():
        objects.put(*STOCK, key, value)
    return objects


class Driver:
    """Answers a reader's queries, and records its steps. Tests replace results by query name."""

    def __init__(self, objects: Objects, **results: Callable[[Call[Any]], Any]) -> None:
        self.objects = objects
        self.results = results
        self.queries: list[str] = []
        self.pauses: list[float] = []
        self.updates: list[tuple[bytes, bytes | None]] = []

    def query(self, call: Call[Any]) -> Any:
        return call.decode(self.objects.query(call.payload))

    def run(self, steps: Steps[Any], result: Any = None) -> Any:
        """Return the reader's result, or its next long poll."""
        for _ in range(200):
            try:
                step = steps.send(result)
            except StopIteration as stop:
                return stop.value
            result = None
            if isinstance(step, Watched):
                return step
            if isinstance(step, Call):
                self.queries.append(step.name)
                result = self.results.get(step.name, self.query)(step)
            elif isinstance(step, list):
                self.updates += step
            else:
                self.pauses.append(step)
        pytest.fail("the reader does not end")


def test_each_full_batch_is_followed_by_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "BATCH", 2)
    assert list(batches(range(5))) == [[0, 1], None, [2, 3], None, [4]]


def test_a_copy_lets_other_tasks_run_between_pages_and_reads_no_changes(objects: Objects) -> None:
    driver = Driver(objects)
    assert driver.run(ObjectReader(*STOCK).copy()) == ENTRIES
    assert (driver.queries, driver.pauses) == (["view"] * 3, [0.0] * 2)


def test_a_watch_collects_changes_after_each_page_and_each_batch(objects: Objects) -> None:
    driver = Driver(objects)
    assert driver.run(ObjectReader(*STOCK).watch()) == Watched(*STOCK, objects.last)
    assert driver.queries == ["view", "since", "view", "since", "view", *["since"] * 3]
    assert driver.updates == list(ENTRIES.items())


def test_a_prefix_watch_ignores_other_keys_that_change_during_its_first_read(
    objects: Objects,
) -> None:
    def since(call: Call[Any]) -> Any:
        objects.put(*STOCK, encode("b"), b"%d" % len(driver.queries))
        return driver.query(call)

    driver = Driver(objects, since=since)
    poll = driver.run(ObjectReader(*STOCK, b"a").watch())
    assert (poll.prefix, driver.updates) == (b"a", list(ENTRIES.items()))


def test_a_watch_stops_collecting_changes_when_its_backlog_is_full(
    objects: Objects, monkeypatch: pytest.MonkeyPatch
) -> None:
    def since(call: Call[Any]) -> Any:
        objects.put(*STOCK, KEYS[0], b"%d" % next(values))
        return driver.query(call)

    monkeypatch.setattr(reader, "MAX_BACKLOG", 2)
    values = count(1)
    driver = Driver(objects, since=since)
    poll = driver.run(ObjectReader(*STOCK).watch())
    assert driver.updates == [*ENTRIES.items(), (KEYS[0], b"1"), (KEYS[0], b"2")]
    assert poll.number == objects.last
    assert set(driver.pauses) == {0.0}


def test_a_watch_alternates_between_views_and_live_pages_until_one_works(objects: Objects) -> None:
    def view(call: Call[Any]) -> Any:
        return driver.query(call) if "page" in driver.queries else None

    driver = Driver(objects, view=view, page=lambda _: None)
    driver.run(ObjectReader(*STOCK).watch())
    assert driver.queries[: MAX_TRIES + 1] == [*["view"] * VIEW_TRIES, *["page"] * 5, "view"]
    assert driver.pauses.count(RETRY_DELAY) == MAX_TRIES
    assert driver.updates == list(ENTRIES.items())


def test_after_a_gap_a_watch_tries_views_again_and_reports_only_differences(
    objects: Objects,
) -> None:
    driver = Driver(objects, view=lambda _: None)
    steps = ObjectReader(*STOCK).watch()
    driver.run(steps)
    objects.remove(*STOCK, KEYS[5])
    objects.put(*STOCK, KEYS[1], b"1")
    driver.updates.clear()
    driver.run(steps, None)  # the node has dropped some changes
    assert driver.updates == [(KEYS[5], None), (KEYS[1], b"1")]
    assert driver.queries.count("view") == 2 * VIEW_TRIES


def test_a_copy_with_a_prefix_never_falls_back_to_live_pages(objects: Objects) -> None:
    """Those would include the other keys."""
    driver = Driver(objects, view=lambda _: None)
    with pytest.raises(MissedError, match="'stock' changes faster than it can be read: try again"):
        driver.run(ObjectReader(*STOCK, b"a").copy())
    assert driver.queries == ["view"] * MAX_TRIES


def test_live_pages_of_an_idle_log_need_no_changes(objects: Objects) -> None:
    driver = Driver(objects, view=lambda _: None)
    entries = driver.run(ObjectReader(*STOCK).copy())
    assert list(entries.items()) == list(ENTRIES.items())
    assert (driver.queries, driver.pauses) == (["view"] * VIEW_TRIES + ["page"] * 3, [0.0] * 3)


def test_live_pages_are_read_once_although_other_objects_change(objects: Objects) -> None:
    def page(call: Call[Any]) -> Any:
        objects.add("hits", "counter", 1)
        return driver.query(call)

    driver = Driver(objects, view=lambda _: None, page=page)
    assert driver.run(ObjectReader(*STOCK).copy()) == ENTRIES
    assert driver.queries.count("page") == 3


def test_changes_between_live_pages_are_applied_in_batches(objects: Objects) -> None:
    def page(call: Call[Any]) -> Any:
        for key in ENTRIES:
            objects.put(*STOCK, key, b"%d" % driver.queries.count("page"))
        return driver.query(call)

    driver = Driver(objects, view=lambda _: None, page=page)
    assert driver.run(ObjectReader(*STOCK).copy()) == dict.fromkeys(ENTRIES, b"3")
    assert driver.pauses == [0.0] * (3 + 6)  # three pages, and twelve changes
