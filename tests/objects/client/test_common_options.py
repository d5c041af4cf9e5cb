"""`holding`, `stale`, `ttl` and `timeout` mean the same in every method that takes them."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from functools import partial
from typing import Any

import pytest

from objects.local import logged
from objects.shared_node import first_change, largest_size
from paxos.blocking import (
    CommandError,
    HeldLock,
    MisuseError,
    ObjectCluster,
    QueueStats,
    UnreachableError,
)
from paxos.testing import LocalCluster


def stock(objects: Any) -> Any:
    return objects.dict[str, int]("stock")


def seen(objects: Any) -> Any:
    return objects.set[str]("seen")


def hits(objects: Any) -> Any:
    return objects.counter("hits")


def jobs(objects: Any) -> Any:
    return objects.queue[str]("jobs")


# Fencing.

WRITES = {
    "Dict.set": lambda it: partial(stock(it).set, "a", 1),
    "Dict.compare_and_set": lambda it: partial(stock(it).compare_and_set, "a", None, 1),
    "a swap with a TTL": lambda it: partial(stock(it).compare_and_set, "a", None, 1, ttl=5),
    "a swap to the same value": lambda it: partial(stock(it).compare_and_set, "a", 1, 1),
    "Dict.increment": lambda it: partial(stock(it).increment, "a"),
    "Dict.set_ttl": lambda it: partial(stock(it).set_ttl, "a", 5),
    "Dict.pop": lambda it: partial(stock(it).pop, "a"),
    "Dict.delete": lambda it: stock(it).delete,
    "Set.add": lambda it: partial(seen(it).add, "a"),
    "Set.set_ttl": lambda it: partial(seen(it).set_ttl, "a", 5),
    "Set.discard": lambda it: partial(seen(it).discard, "a"),
    "Counter.add": lambda it: hits(it).add,
    "Counter.set_ttl": lambda it: partial(hits(it).set_ttl, 5),
    "Queue.put": lambda it: partial(jobs(it).put, "a"),
    "Queue.pop": lambda it: jobs(it).pop,
    "Queue.cancel": lambda it: partial(jobs(it).cancel, "ready-1-00000000"),
}


@pytest.mark.parametrize("write", WRITES)
def test_every_write_is_refused_under_a_released_lock(
    node: LocalCluster, released_lock: HeldLock, write: str
) -> None:
    with pytest.raises(CommandError, match="'released' is no longer held"):
        WRITES[write](node)(holding=released_lock)


@pytest.mark.parametrize("write", ["Dict.set", "Dict.compare_and_set"])
def test_a_write_in_a_transaction_cannot_have_its_own_lock(
    node: LocalCluster, released_lock: HeldLock, write: str
) -> None:
    with pytest.raises(MisuseError, match="pass `holding` to `transact`"):
        node.transact(lambda tx: WRITES[write](tx)(holding=released_lock))


@pytest.mark.parametrize("write", ["Dict.set", "Dict.compare_and_set"])
def test_an_ephemeral_write_takes_no_lock_and_no_ttl(
    node: LocalCluster, released_lock: HeldLock, write: str
) -> None:
    for option, value in {"holding": released_lock, "ttl": 5, "keep_ttl": True}.items():
        with pytest.raises(MisuseError, match=f"pass `ephemeral` or `{option}`, but not both"):
            WRITES[write](node)(ephemeral=True, **{option: value})


# Stale reads.

PRICE = Decimal("2.50")
"""A key that takes an extra read, because old data may have it in another form."""

READS = {
    "Dict.get": (lambda it: partial(it.dict[Decimal, int]("prices").get, PRICE), 1),
    "Dict.get_many": (
        lambda it: partial(it.dict[Decimal, int]("prices").get_many, [PRICE]),
        {PRICE: 1},
    ),
    "Dict.copy": (lambda it: it.dict[Decimal, int]("prices").copy, {PRICE: 1}),
    "Dict.size": (lambda it: it.dict[Decimal, int]("prices").size, 1),
    "Set.contains": (lambda it: partial(it.set[Decimal]("offers").contains, PRICE), True),
    "Set.copy": (lambda it: it.set[Decimal]("offers").copy, {PRICE}),
    "Counter.get": (lambda it: hits(it).get, 1),
    "Queue.copy": (lambda it: jobs(it).copy, ["a"]),
    "Queue.stats": (lambda it: jobs(it).stats, QueueStats(1, 0, 0)),
}


@pytest.fixture(scope="module")
def without_quorum() -> Iterator[ObjectCluster]:
    """The program of a node whose only peer has crashed."""
    with LocalCluster(nodes="AB", seed=1) as cluster:
        program = cluster.program("A")
        program.dict[Decimal, int]("prices").set(PRICE, 1)
        program.set[Decimal]("offers").add(PRICE)
        hits(program).add()
        jobs(program).put("a")
        jobs(program).stats()
        cluster.sleep(0.1)
        cluster.crash("B")
        program._inner.timeout = 0.05
        yield program


@pytest.mark.parametrize("name", READS)
def test_every_read_needs_a_quorum_unless_it_may_be_stale(
    without_quorum: ObjectCluster, name: str
) -> None:
    read, expected = READS[name]
    assert read(without_quorum)(stale=True) == expected
    with pytest.raises(UnreachableError):
        read(without_quorum)()


# TTLs.

# Writes that set a TTL only if there is none.
KEEPING = {
    "Dict.set": lambda it, ttl: stock(it).set("a", 1, ttl=ttl, keep_ttl=True),
    "Dict.compare_and_set": lambda it, ttl: stock(it).compare_and_set(
        "a", stock(it).get("a"), ttl, ttl=ttl, keep_ttl=True
    ),
    "Dict.increment": lambda it, ttl: stock(it).increment("a", ttl=ttl),
}


@pytest.mark.parametrize("write", KEEPING)
def test_a_write_that_keeps_a_ttl_sets_only_the_first(node: LocalCluster, write: str) -> None:
    for ttl in (60, 500):
        KEEPING[write](node, ttl)
        assert stock(node).ttl("a") == pytest.approx(60, abs=0.2)


@pytest.mark.parametrize(
    ("open_object", "key", "create"),
    [
        (stock, ["a"], lambda it: it.set("a", 1, ttl=60)),
        (seen, ["a"], lambda it: it.add("a", ttl=60)),
        (hits, [], lambda it: it.add(ttl=60)),
    ],
    ids=["dict", "set", "counter"],
)
def test_set_ttl_replaces_or_clears_the_ttl_of_what_exists(
    node: LocalCluster, open_object: Any, key: list[str], create: Any
) -> None:
    shared = open_object(node)
    assert shared.set_ttl(*key, 500) is False
    create(shared)
    assert shared.ttl(*key) == pytest.approx(60, abs=0.2)
    assert shared.set_ttl(*key, 500) is True
    assert shared.ttl(*key) == pytest.approx(500, abs=0.2)
    assert shared.set_ttl(*key, None) is True
    assert shared.ttl(*key) is None


def test_a_ttl_does_not_count_toward_the_size_of_a_value(node: LocalCluster) -> None:
    pages = node.dict[str, str]("pages")
    size = largest_size(lambda size: pages.set("a", "a" * size))
    pages.set("a", "b" * size, ttl=60)
    assert pages.compare_and_set("a", "b" * size, "c" * size, ttl=60)
    assert pages.compare_and_set("a", "c" * size, "c" * size)
    assert pages.get("a") == "c" * size


def test_a_delay_does_not_count_toward_the_size_of_an_item(node: LocalCluster) -> None:
    size = largest_size(lambda size: jobs(node).put("a" * size))
    jobs(node).put("b" * size, delay=60)
    assert jobs(node).stats() == QueueStats(ready=1, delayed=1, in_progress=0)


# Watches.


@pytest.mark.parametrize("open_object", [stock, seen, hits])
def test_every_watch_ends_after_its_timeout(node: LocalCluster, open_object: Any) -> None:
    start = node.now
    with pytest.raises(TimeoutError):
        first_change(open_object(node), timeout=0.2)
    assert node.now - start == pytest.approx(0.2, abs=0.05)


def test_a_watch_logs_why_it_retries(node: LocalCluster, caplog: pytest.LogCaptureFixture) -> None:
    with node.connect("watcher") as watcher:
        watcher._inner.timeout = 0.1
        node.cut("watcher")
        with pytest.raises(UnreachableError) as unreachable:
            stock(watcher).size()
        with pytest.raises(TimeoutError):
            first_change(stock(watcher), timeout=0.15)
    expected = f"<dict[str, int] 'stock'>: watch failed, retrying: {unreachable.value}"
    assert logged(caplog) == [expected]


def test_a_watch_reports_the_deletion_of_a_counter_as_zero(node: LocalCluster) -> None:
    hits(node).add(3)
    totals = hits(node).watch()
    assert next(totals) == 3
    hits(node).delete()
    assert next(totals) == 0
    totals.close()
