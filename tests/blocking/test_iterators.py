"""Blocking iterators fetch many items in one call to the event loop's thread."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from itertools import islice
from typing import Any

import pytest

from paxos import MisuseError
from paxos.blocking import ClosedError
from paxos.blocking._portal import Portal
from paxos.objects import Changed
from paxos.testing import LocalCluster

COUNT = 40


def fill(cluster: LocalCluster) -> None:
    def write(tx: Any) -> None:
        for number in range(1, COUNT + 1):
            tx.dict[int, int]("dict").set(number, number)
            tx.set[int]("set").add(number)

    cluster.transact(write)


def counter_watch(cluster: LocalCluster) -> Generator[int]:
    hits = cluster.counter("hits")
    hits.add(0)
    values = hits.watch()
    assert next(values) == 0
    for _ in range(COUNT):
        hits.add()
    return values


ITERATORS = {
    "dict": lambda it: iter(it.dict[int, int]("dict")),
    "dict.watch": lambda it: it.dict[int, int]("dict").watch(),
    "set": lambda it: iter(it.set[int]("set")),
    "set.watch": lambda it: it.set[int]("set").watch(timeout=1),
    "counter.watch": counter_watch,
}


@pytest.fixture
def cluster() -> Generator[LocalCluster]:
    with LocalCluster(nodes="A", seed=1) as local:
        fill(local)
        yield local


@pytest.mark.parametrize("name", ITERATORS)
def test_a_batch_of_items_needs_only_one_call(
    cluster: LocalCluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    items, calls, run = ITERATORS[name](cluster), [], Portal.run

    def recorded_run(*args: Any) -> Any:
        calls.append(args)
        return run(*args)

    monkeypatch.setattr(Portal, "run", recorded_run)
    numbers = [getattr(item, "key", item) for item in islice(items, COUNT)]
    assert (numbers, len(calls)) == ([*range(1, COUNT + 1)], 1)


@pytest.mark.parametrize("name", ITERATORS)
def test_closing_the_cluster_discards_buffered_items(cluster: LocalCluster, name: str) -> None:
    items = ITERATORS[name](cluster)
    next(items)
    cluster.close()
    with pytest.raises(ClosedError, match="the cluster is closed"):
        next(items)


def test_the_timeout_counts_only_while_the_watcher_waits(cluster: LocalCluster) -> None:
    changes = cluster.set[int]("set").watch(timeout=1)
    next(changes)
    cluster.sleep(2)
    assert len([*islice(changes, COUNT - 1)]) == COUNT - 1
    started = cluster.now
    with pytest.raises(TimeoutError):
        next(changes)
    assert cluster.now - started == pytest.approx(1)


def test_a_value_that_cannot_be_decoded_is_reported_only_when_it_is_reached(
    cluster: LocalCluster,
) -> None:
    refused = set[int]()

    @dataclass
    class Part:
        size: int

        def __post_init__(self) -> None:
            if self.size in refused:
                raise ValueError("no longer supported")

    parts = cluster.dict[str, Part]("parts")
    parts.set("bolt", Part(1))
    parts.set("nut", Part(2))
    refused.add(2)
    changes = parts.watch()
    assert next(changes) == Changed("bolt", Part(1))
    with pytest.raises(MisuseError, match=r"key 'nut'.*a validator raised ValueError"):
        next(changes)
