"""Reading and watching objects while others change them: the real state, without a network."""

from __future__ import annotations

import asyncio
import random
from itertools import count
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest

from paxos import FaultError, MisuseError
from paxos.objects import Changed, ObjectCluster
from paxos.objects._machine import history, state, views
from paxos.objects._machine.machine import Objects
from paxos.objects._waiting import reader
from paxos.state_machine import Call
from runtime.event_loop import in_event_loop, turns


class Direct(ObjectCluster):
    """Has one copy of the state, which `meanwhile` may change before each read."""

    def __init__(self) -> None:
        client = SimpleNamespace(rng=random.Random(1), check_loop=lambda: None)
        super().__init__(None, client)
        self.state = Objects()
        self.has_views = True
        self.has_polled = asyncio.Event()

    async def change(self, call: Call[Any], holding: None = None, **_: object) -> Any:
        return call.decode(self.state.apply(call.payload))

    async def read(self, call: Call[Any], *, stale: bool = False) -> Any:
        if call.name == "view" and not self.has_views:
            return None
        await self.meanwhile()
        return call.decode(self.state.query(call.payload))

    async def read_when_changed(self, call: Call[Any], known: bytes | None) -> bytes | None:
        self.has_polled.set()
        await self.meanwhile()
        await asyncio.sleep(0)
        answer = self.state.query(call.payload)
        return None if answer == known else answer

    async def meanwhile(self) -> None: ...


class LargePages(Objects):
    """One result has room for all changes of a test."""

    page_bytes: ClassVar[int] = 500_000


@pytest.fixture(params=[True, False], ids=["with views", "views are evicted"])
def cluster(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Direct:
    monkeypatch.setattr(Objects, "page_bytes", 5 * (state.ITEM_BYTES + 2))
    monkeypatch.setattr(Objects, "max_changes", 60)
    monkeypatch.setattr(reader, "BATCH", 4)
    direct = Direct()
    direct.has_views = request.param
    return direct


@pytest.mark.parametrize("seed", range(20))
def test_a_copy_is_consistent(seed: int, cluster: Direct) -> None:
    """A writer increments all keys in turn, and keeps replacing one of them."""
    draw, stock = random.Random(seed), cluster.dict[int, int]("stock")

    async def write() -> None:
        for number in count():
            for key in range(30):
                if key == number:
                    await stock.pop(key)
                await stock.set(key, number)
                yield

    async def run() -> None:
        writing = write()
        for _ in range(40):
            await anext(writing)

        async def meanwhile() -> None:
            for _ in range(draw.randrange(5)):
                await anext(writing)

        cluster.meanwhile = meanwhile
        for _ in range(5):
            copy = await stock.copy()
            numbers = [copy[key] for key in sorted(copy)]
            assert len(numbers) in {29, 30}  # perhaps one is just being replaced
            assert numbers == sorted(numbers, reverse=True)
            assert numbers[0] - numbers[-1] <= 1

    asyncio.run(run())


@in_event_loop
async def test_a_copy_succeeds_under_any_load_unless_its_views_are_evicted(cluster: Direct) -> None:
    stock, rounds = cluster.dict[int, int]("stock"), count()

    async def meanwhile() -> None:
        number = next(rounds)
        for key in range(70):  # more than the history holds
            await stock.set(key, number)

    cluster.meanwhile = meanwhile
    if cluster.has_views:
        assert await stock.copy() == dict.fromkeys(range(70), 0)
        assert not cluster.state._views
    else:
        with pytest.raises(FaultError, match="changes faster than it can be read"):
            await stock.copy()


@in_event_loop
async def test_a_new_watcher_misses_no_change_during_a_long_first_read(cluster: Direct) -> None:
    stock, numbers = cluster.dict[int, int]("stock"), count(1)
    for key in range(60):
        await stock.set(key, 0)

    async def meanwhile() -> None:
        for _ in range(3):
            await stock.set(0, next(numbers))

    cluster.meanwhile, seen = meanwhile, []
    changes = stock.watch()
    while len(seen) < 150:
        change = await anext(changes)
        seen += [change.value] * (change.key == 0)
    assert seen == [*range(seen[0], seen[0] + 150)]
    await changes.aclose()
    await cluster.poller.close()


@in_event_loop
async def test_a_copy_ends_although_the_node_keeps_losing_its_view(cluster: Direct) -> None:
    stock = cluster.dict[int, int]("stock")
    for key in range(30):
        await stock.set(key, 0)

    async def meanwhile() -> None:
        cluster.state._views = views.Views()
        await stock.set(0, 0)

    cluster.meanwhile = meanwhile
    assert await stock.copy() == dict.fromkeys(range(30), 0)


@in_event_loop
async def test_a_copy_that_starts_over_reports_each_error_once(cluster: Direct) -> None:
    stock, reads, errors = cluster.dict[int, int]("stock"), count(), []
    await cluster.change(Objects.put.call("stock", stock.kind, b"\x63", b"\xa1x"))
    for key in range(30):
        await stock.set(key, 0)

    async def meanwhile() -> None:
        if next(reads) == 2:
            cluster.state._views = views.Views()
            await stock.set(0, 0)
            await stock.set(0, 1)

    cluster.meanwhile = meanwhile
    assert len(await stock.copy(on_error=errors.append)) == 30
    assert [error.key for error in errors] == [99]


def test_abandoned_views_take_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_items", 2)
    monkeypatch.setattr(views, "MAX_ENTRIES", 30)
    monkeypatch.setattr(history, "VIEW_CHANGES", 50)
    objects = Objects()
    for number in range(20):
        objects.put("stock", "dict", b"%d" % (number % 10), b"")
        objects.view("stock", "dict", 0, 0)
    assert len(objects._views) == 3
    for _ in range(100):
        objects.add("hits", "counter", 1)
    assert not objects._views


@in_event_loop
async def test_a_long_copy_finishes_while_others_write(cluster: Direct) -> None:
    stock, reads = cluster.dict[int, int]("stock"), count()
    for key in range(30):
        await stock.set(key, 0)

    async def meanwhile() -> None:
        number = next(reads)
        assert number < 100
        await stock.set(0, number)

    cluster.meanwhile = meanwhile
    assert len(await stock.copy()) == 30


@in_event_loop
async def test_a_watcher_that_missed_changes_receives_the_differences(cluster: Direct) -> None:
    """This includes keys that were removed in the meantime."""
    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 3)
    await stock.set("nut", 1)
    heard = stock.watch()
    assert [await anext(heard), await anext(heard)] == [Changed("bolt", 3), Changed("nut", 1)]
    await stock.pop("bolt")
    for number in range(65):
        await stock.set("screw", number)
    assert [await anext(heard), await anext(heard)] == [Changed("bolt", None), Changed("screw", 64)]
    await heard.aclose()


@in_event_loop
async def test_a_watcher_receives_each_key_of_a_deleted_object(cluster: Direct) -> None:
    seen = cluster.set[str]("seen")
    heard = seen.watch()
    await seen.add("a")
    assert await anext(heard) == Changed("a", True)
    await seen.add("b")
    await seen.delete()
    changes = [await anext(heard) for _ in range(3)]
    assert changes == [Changed("b", True), Changed("a", None), Changed("b", None)]
    await heard.aclose()


@in_event_loop
async def test_a_watcher_of_an_empty_object_receives_each_change(cluster: Direct) -> None:
    hits = cluster.counter("hits")
    numbers = hits.watch()
    first = asyncio.ensure_future(anext(numbers))
    await cluster.has_polled.wait()
    for _ in range(3):
        await hits.add()
    assert [await first, await anext(numbers), await anext(numbers)] == [1, 2, 3]
    await numbers.aclose()


@in_event_loop
async def test_all_watchers_of_a_client_share_a_few_polls() -> None:
    cluster = Direct()
    cluster.state = LargePages()
    asked, has_changed = list[int](), asyncio.Event()
    real = cluster.read_when_changed

    async def wait_for_news(call: Call[Any], known: bytes | None) -> bytes | None:
        asked.append(len(call.payload))
        await has_changed.wait()
        return await real(call, known)

    cluster.read_when_changed = wait_for_news
    counters = [cluster.counter(f"hits of {number}") for number in range(300)]
    numbers = [counter.watch() for counter in counters]
    heard = [asyncio.ensure_future(anext(each)) for each in numbers]
    await turns(9)
    assert len(asked) == 1
    for counter in counters[::2]:
        await counter.add(7)
    has_changed.set()
    assert await asyncio.gather(*heard[::2]) == [7] * 150
    assert len(asked) < 9
    for each in heard[1::2]:
        each.cancel()
    await asyncio.gather(*heard, return_exceptions=True)
    await cluster.poller.close()


@in_event_loop
async def test_closing_the_cluster_makes_a_watcher_raise() -> None:
    cluster = Direct()

    async def never(*_: object) -> None:
        await asyncio.Event().wait()

    cluster.read_when_changed = never
    heard = asyncio.ensure_future(anext(cluster.counter("hits").watch()))
    await turns(9)
    await cluster.poller.close()
    with pytest.raises(MisuseError, match="the cluster was closed"):
        await heard


@in_event_loop
async def test_a_watcher_misses_nothing_before_its_first_poll(
    cluster: Direct,
) -> None:
    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 3)
    heard = stock.watch()
    assert await anext(heard) == Changed("bolt", 3)
    await stock.set("nut", 1)
    await stock.pop("bolt")
    assert [await anext(heard), await anext(heard)] == [Changed("nut", 1), Changed("bolt", None)]
    await heard.aclose()
