"""Every supported type through every method: a value comes back equal, or is refused."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from functools import partial, reduce
from itertools import pairwise, permutations
from math import isnan, nan
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Struct

from objects.clusters.test_cluster import joined
from objects.local import on_local_nodes
from paxos import MisuseError
from paxos.objects import Changed, Dict, Queue, Set, connect
from paxos.objects._machine.machine import Objects
from paxos.objects._values.stored_coder import StoredCoder
from paxos.runtime import RefusedError
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from runtime.event_loop import in_event_loop
from runtime.log_loopback import LogLoopback


@dataclass(frozen=True)
class Mail:
    to: str


@dataclass(frozen=True)
class CopiedMail(Mail):
    copy_to: str


class UrgentMail(Mail):
    pass


class Job(Struct, frozen=True):
    name: str


class TimedJob(Job, frozen=True):
    seconds: int


class Price(Struct, frozen=True):
    amount: Decimal
    is_net: bool
    extra: Any = None


class Tags(Struct, frozen=True):
    names: frozenset[int | str]

    def __post_init__(self) -> None:
        if not self.names.isdisjoint({"forbidden"}):
            raise ValueError("a forbidden tag")


class Seat(NamedTuple):
    row: int


class Options(TypedDict):
    size: int


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Word(StrEnum):
    YES = "yes"


@dataclass
class Growing:
    text: str

    def __post_init__(self) -> None:
        self.text += "!"


@dataclass(eq=False)
class Incomparable:
    numbers: list[float] = field(default_factory=list)


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
EAST = timezone(timedelta(hours=1))

# The declared type, values that must be accepted, and values that must be refused.
SCALARS = [
    (int, [0, -(1 << 63), (1 << 64) - 1, Level.LOW], [1 << 64, 10**5000, 0.5]),
    (float, [0.0, -0.0, 1, 1.0, 0.1, float("inf")], [(1 << 53) + 1]),
    (bool, [True, False], []),
    (str, ["", "\0é", "yes", Word.YES], ["\ud800"]),
    (bytes, [b"", b"\xc1"], []),
    (Decimal, [*map(Decimal, ["10", "10.00", "1E+1", "0", "-0.0", ".5", ".50"])], []),
    (Decimal, [*map(Decimal, ["1E+30", 10**30, "1E+999999", "1." + "0" * 40 + "1", 1])], []),
    (UUID, [UUID(int=7)], []),
    (date, [date.min, date.max], [NOON]),
    (datetime, [NOON, NOON.astimezone(EAST), NOON.replace(tzinfo=None)], []),
    (time, [time(12), time(12, tzinfo=UTC), time(13, tzinfo=EAST), time(0, tzinfo=EAST)], []),
    (timedelta, [timedelta(0), timedelta(microseconds=-1), timedelta.max], []),
    (Color, [Color.RED], []),
    (Literal["a", 1], ["a", 1], ["b"]),
    (int | float | bool, [1, 1.0, True, 0, -0.0, False, 1.5], []),
    (int | Decimal, [2, Decimal("2.0"), Decimal("2.5"), Decimal("2.50")], []),
    (Any, [1, 1.0, True, "1", NOON, b"1"], []),
    (Mail, [Mail("Ada")], [CopiedMail("Ada", "Grace"), UrgentMail("Ada")]),
    (Job, [Job("wash")], [TimedJob("wash", 0)]),
    (Price, [Price(Decimal("1.0"), True, 1), Price(Decimal(1), True, True)], []),
    (Tags, [Tags(frozenset({1, "a"}))], []),
    (Seat, [Seat(1), (1,)], []),
    (
        frozenset[frozenset[int]],
        [frozenset(frozenset({n}) for n in order) for order in permutations(range(0, 40, 8), 5)][
            ::9
        ],
        [],
    ),
]
# As values, these come back in a plain form. As keys, they are refused.
ONLY_VALUES = [
    (Any, [], [(1, 2), Decimal(1), UUID(int=7), date.max, Color.RED]),
    (Any, [], [Mail("Ada"), frozenset({1}), NOON.replace(tzinfo=None)]),
]
UNHASHABLE = [
    (Options, [{"size": 1}], [{"size": 1, "color": "red"}]),
    (dict[str, int], [{"a": 1, "b": 2}, OrderedDict(b=2, a=1), defaultdict(int)], []),
    (dict[Decimal, int], [{Decimal("1.0"): 1}, {Decimal(1): 1}], []),
    (set[Mail], [{Mail("Ada")}], [{CopiedMail("Ada", "Grace")}]),
    (bytearray, [bytearray(b"1")], []),
    (Growing, [], [Growing("a")]),
]


def nested(rows: list[Any], declare: Any, wrap: Any) -> list[Any]:
    return [(declare(kind), [*map(wrap, good)], [*map(wrap, bad)]) for kind, good, bad in rows]


KEYS = SCALARS + nested(SCALARS, lambda kind: tuple[str, kind], lambda it: ("a", it))
VALUES = KEYS + UNHASHABLE
VALUES += nested(SCALARS + UNHASHABLE, lambda kind: dict[int, list[kind]], lambda it: {1: [it]})
KEYS += ONLY_VALUES + nested(ONLY_VALUES, lambda kind: tuple[str, kind], lambda it: ("a", it))


async def check_values(
    local: AsyncLocalCluster, kind: Any, good: list[Any], bad: list[Any]
) -> None:
    values, queue = Dict[str, kind](local, "values"), Queue[kind](local, "queue")
    for value in good:
        await values.set("key", value)
        assert await values.get("key") == value
        assert await values.copy() == {"key": value}
        async with aclosing(values.watch()) as changes:
            assert await anext(changes) == Changed("key", value)
        for old in good:
            assert await values.compare_and_set("key", old, value) == (old == value), (old, value)
            assert await values.compare_and_set("key", old, value, ttl=60) == (old == value), old
        assert await values.pop("key") == value
        await queue.put(value)
        await queue.put(value)
        assert await queue.copy() == [value, value]
        assert await queue.pop() == value
        async with queue.take() as item:
            assert item == value
    for value in bad:
        for write in (
            values.set("key", value),
            values.set("key", value, ephemeral=True),
            values.set("key", value, ttl=60),
            values.compare_and_set("key", None, value),
            values.compare_and_set("key", None, value, ephemeral=True),
            queue.put(value),
        ):
            with pytest.raises(MisuseError):
                await write
    assert await values.size() == await queue.size() == 0
    await values.delete()
    await queue.delete()


async def check_keys(local: AsyncLocalCluster, kind: Any, good: list[Any], bad: list[Any]) -> None:
    keys, items, model = Dict[kind, int](local, "keys"), Set[kind](local, "items"), {}
    for number, key in enumerate(good):
        assert await items.contains(key) == (key in model), key
        assert await items.add(key) == (key not in model), key
        assert await keys.get(key) == model.get(key), key
        assert await keys.compare_and_set(key, model.get(key), -1), key
        await keys.set(key, number, ttl=60)
        assert await keys.ttl(key) == 60, key
        model[key] = number
    for key in bad:
        for write in (items.add(key), keys.set(key, 1), keys.compare_and_set(key, None, 1)):
            with pytest.raises(MisuseError):
                await write
    assert await keys.size() == await items.size() == len(model)
    assert await keys.copy() == model
    assert await items.copy() == {key async for key in keys} == {*model}
    for key in good:
        assert await items.discard(key) == (key in model), key
        assert await keys.pop(key) == model.pop(key, None), key
    await keys.delete()
    await items.delete()


@pytest.mark.long
@pytest.mark.parametrize(("check", "rows"), [(check_values, VALUES), (check_keys, KEYS)])
def test_every_type_works_through_every_method(check: Any, rows: list[Any]) -> None:
    async def main() -> None:
        async with AsyncLocalCluster(nodes="A", seed=1) as local:
            for row in rows:
                await check(local, *row)

    run_in_virtual_time(main())


def test_a_value_either_round_trips_or_is_refused() -> None:
    for kind, good, bad in VALUES:
        coder = StoredCoder[Any](kind)
        assert [coder.decode(coder.encode(value)) for value in good] == good
        for value in bad:
            with pytest.raises(MisuseError):
                coder.encode(value)


def test_keys_have_equal_bytes_exactly_if_they_are_equal() -> None:
    for kind, good, _ in KEYS:
        coder = StoredCoder[Any](kind)
        places = [(key, coder.canonical(coder.encode(key))) for key in good]
        for (one, first), (other, second) in permutations(places, 2):
            assert (first == second) == (one == other), (kind, one, other)


@pytest.mark.long
@pytest.mark.parametrize("kind", [row[0] for row in KEYS if "Any" not in str(row[0])], ids=str)
@settings(max_examples=30, deadline=None, database=None)
@given(data=st.data())
def test_a_random_key_either_round_trips_or_is_refused(kind: Any, data: st.DataObject) -> None:
    st.register_type_strategy(Price, st.builds(Price, st.decimals(), st.booleans(), st.floats()))
    coder, key = StoredCoder[Any](kind), data.draw(st.from_type(kind))
    try:
        place = coder.canonical(coder.encode(key))
    except MisuseError:
        return
    stored = coder.decode(place)
    assert "nan" in repr(key).lower() or stored == key
    assert coder.canonical(coder.encode(stored)) == place


def test_values_without_a_usable_equality_are_accepted() -> None:
    coder = StoredCoder(Incomparable)
    assert isnan(coder.decode(coder.encode(Incomparable([nan]))).numbers[0])
    assert StoredCoder(Decimal).decode(StoredCoder(Decimal).encode(Decimal("sNaN"))).is_snan()
    twice = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert (
        StoredCoder(datetime).decode(StoredCoder(datetime).encode(twice)).timestamp()
        == twice.timestamp()
    )


@pytest.mark.parametrize(
    ("kind", "value", "converted"),
    [
        (tuple[str, int], ["a", 1], ("a", 1)),
        (list[int], (1, 2), [1, 2]),
        (set[int], [2, 1], {1, 2}),
        (UUID, str(UUID(int=7)), UUID(int=7)),
        (str, UUID(int=7), str(UUID(int=7))),
        (Mail, {"to": "Ada"}, Mail("Ada")),
        (Color, "red", Color.RED),
        (Decimal, 0.1, Decimal("0.1")),
        (dict[UUID, int], {str(UUID(int=7)): 1}, {UUID(int=7): 1}),
        (dict[str, int], {Color.RED: 1}, {"red": 1}),
    ],
)
def test_a_lossless_conversion_to_the_declared_type_is_accepted(
    kind: Any, value: Any, converted: Any
) -> None:
    assert StoredCoder(kind).decode(StoredCoder(kind).encode(value)) == converted


@pytest.mark.long
@pytest.mark.parametrize("wrap", [lambda it: [it], lambda it: {"a": it}, lambda it: {1: (it,)}])
@pytest.mark.parametrize("kind", [Any, int])
def test_a_deeply_nested_value_is_refused(kind: Any, wrap: Any) -> None:
    value = reduce(lambda inner, _: wrap(inner), range(100_000), 0)
    with pytest.raises(MisuseError, match="nested too deeply"):
        StoredCoder(kind).encode(value)


@on_local_nodes
async def test_a_key_that_an_earlier_release_stored_stays_reachable(
    local: AsyncLocalCluster,
) -> None:
    prices, key = local.dict[Decimal, int]("prices"), Decimal("2.50")
    await local.change(Objects.put.call("prices", prices.kind, b"\xa42.50", b"\x01"))
    assert await prices.get(key) == 1
    await prices.set(key, 2)
    assert await prices.compare_and_set(key, 2, 3)
    assert await prices.size() == 1
    assert await prices.pop(key) == 3
    assert await prices.size() == 0


@on_local_nodes
async def test_compare_and_set_takes_two_large_values(local: AsyncLocalCluster) -> None:
    rules = local.dict[str, str]("rules")
    await rules.set("a", "a" * 2900)
    assert not await rules.compare_and_set("a", "b" * 2900, "c" * 2900)
    async with local.lock("rules") as held:
        assert await rules.compare_and_set("a", "a" * 2900, "b" * 2900, holding=held)
    assert await rules.get("a") == "b" * 2900


@partial(on_local_nodes, value_bytes=3000)
async def test_compare_and_set_has_the_size_limit_of_set(local: AsyncLocalCluster) -> None:
    rules = local.dict[str, str]("rules")
    async with local.lock("rules") as held:
        for holding in (None, held):
            for size in range(3000, 0, -1):
                with suppress(MisuseError):
                    await rules.set("a", "a" * size, holding=holding)
                    break
            values = ["a" * size, "b" * size, None, "c" * size, "d", "e" * size]
            for old, new in pairwise(values):
                with pytest.raises(MisuseError, match="value_bytes"):
                    await rules.compare_and_set("a", old, "x" * (size + 1), holding=holding)
                assert await rules.compare_and_set("a", old, new, holding=holding)
                assert await rules.get("a") == new


def refuse(_: object) -> None:
    raise KeyError("unknown")


NewJob = make_dataclass("Job", [("by", str)])
OldJob = make_dataclass("Job", [("by", Literal["mail"])])
PickyJob = make_dataclass("Job", [("by", str)], namespace={"__post_init__": refuse})


@partial(on_local_nodes, value_bytes=3000)
async def test_pop_puts_back_an_unreadable_value_of_any_size(local: AsyncLocalCluster) -> None:
    jobs = Dict[str, NewJob](local, "jobs")
    for size in range(3000, 0, -1):
        try:
            await jobs.set("a", NewJob("x" * size))
        except MisuseError:
            continue
        break
    for reader in (OldJob, PickyJob):
        with pytest.raises(MisuseError, match="written with a different definition"):
            await Dict[str, reader](local, "jobs").pop("a")
        assert await jobs.get("a") == NewJob("x" * size)


def test_take_skips_and_logs_unreadable_items(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with AsyncLocalCluster(nodes="A", seed=1) as local:
            new, old = Queue[NewJob](local, "jobs"), Queue[OldJob](local, "jobs")
            for by in ("sms", "mms/sms", "mail"):
                await new.put(NewJob(by))
            async with old.take(timeout=0) as job:
                assert job == OldJob("mail")
            assert sum("`$.by`" in line and "'jobs'" in line for line in caplog.messages) == 2
            began = local.now
            with pytest.raises(TimeoutError):
                await old.take(timeout=3).__aenter__()
            assert 3 <= local.now - began < 4
            assert await new.copy() == [NewJob("sms"), NewJob("mms/sms")]

    run_in_virtual_time(main())


@on_local_nodes
async def test_a_worker_that_skips_items_gets_a_later_one(local: AsyncLocalCluster) -> None:
    new = Queue[NewJob](local, "jobs")

    async def work() -> Any:
        async with Queue[OldJob](local, "jobs").take() as job:
            return job

    await new.put(NewJob("sms"))
    worker = asyncio.create_task(work())
    await asyncio.sleep(2.5)
    await new.put(NewJob("mail"))
    assert await worker == OldJob("mail")


def test_a_waiting_worker_logs_each_unreadable_item_once(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with AsyncLocalCluster(nodes="A", seed=1) as local:
            worker = asyncio.create_task(Queue[OldJob](local, "jobs").take(timeout=8).__aenter__())
            for by in ("sms", "fax"):
                await Queue[NewJob](local, "jobs").put(NewJob(by))
                await asyncio.sleep(3)
            with pytest.raises(TimeoutError):
                await worker

    run_in_virtual_time(main())
    assert sum("<8 bytes>" in line for line in caplog.messages) == 2


@pytest.mark.parametrize("size", [4000, 260_000])
@in_event_loop
async def test_a_value_above_the_nodes_limit_fails_alone(one: LogLoopback, size: int) -> None:
    small_node = joined(one.with_cluster(value_bytes=3000), "A")
    async with small_node, connect(one.cluster, timeout=60) as client:
        pages = client.dict[str, bytes]("pages")
        writes = pages.set("large", bytes(size)), pages.set("small", b"")
        large, small = await asyncio.gather(*writes, return_exceptions=True)
    assert isinstance(large, RefusedError)
    assert small is None
