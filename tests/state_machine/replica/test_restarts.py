"""A restart makes no difference: what a command leaves is what a snapshot would restore."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from functools import cached_property
from math import nan
from typing import Annotated, Any, Generic, NamedTuple, TypeAlias, TypedDict, TypeVar
from zoneinfo import ZoneInfo

import pytest
from msgspec import Meta, Struct

from paxos.errors import MisuseError
from paxos.proof.sim.log.key_value import KeyValueAsk, KeyValueMachine, encode_ask
from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import apply_next, plain, restarted

BERLIN = datetime(2024, 5, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
T = TypeVar("T")


class Colour(Enum):
    RED = "red"


class Owner(Struct):
    tags: list[str] = []


class Job(Struct):
    """Its fields can be set."""

    tags: list[str] = []
    due: datetime | None = None
    colour: Colour = Colour.RED
    cost: float = 0.0
    owner: Owner | None = None
    notes: Annotated[list[str], Meta(max_length=2)] = []


class Report(Struct, frozen=True):
    tags: list[str]


class Row(NamedTuple):
    tags: list[str]


@dataclass
class Record:
    tags: list[str] = field(default_factory=list)


class Entry(TypedDict):
    tags: list[str]


class Box(Struct, Generic[T]):
    value: T


class Span(Struct):
    first: int = 0
    last: int = 9

    def __post_init__(self) -> None:
        if self.first > self.last:
            raise ValueError("it ends before it begins")


@dataclass
class Cart:
    prices: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.sum = sum(self.prices)

    @cached_property
    def most(self) -> float:
        return max(self.prices, default=0.0)


class Line(Struct):
    """Computes one of its fields, and nothing else."""

    price: int = 2
    count: int = 1
    total: int = 0

    def __post_init__(self) -> None:
        wrong: list[str] = []
        if self.count < 0:
            wrong.append("count")
        if wrong:
            raise ValueError(f"too small: {wrong}")
        self.total = self.price * self.count


class Order(Struct):
    """Computes nothing from its list."""

    name: str = " tea "
    lines: list[str] = []

    def __post_init__(self) -> None:
        self.name = self.name.strip()


class Sorted(Struct):
    """Computes its list from itself."""

    names: list[str] = []

    def __post_init__(self) -> None:
        self.names = sorted(self.names)


class Counted(Struct):
    """Computes a field in several steps."""

    names: list[str] = []
    count: int = 0

    def __post_init__(self) -> None:
        self.count = self.size

    @property
    def size(self) -> int:
        return len(self.names)


class Passed(Struct):
    """Has somebody else compute a field."""

    names: list[str] = []
    count: int = 0

    def __post_init__(self) -> None:
        self.count = count_of(self)


def count_of(it: Passed) -> int:
    return len(it.names)


@dataclass
class Weight:
    """Computes an attribute that is no field."""

    grams: int = 1000

    def __post_init__(self) -> None:
        self.kilos = self.grams // 1000


class Jobs(TypedStateMachine):
    jobs: dict[str, Job]
    top: Job = Job()
    reports: list[Report]
    rows: dict[str, Row]
    pairs: dict[str, tuple[int, list[str]]]
    records: dict[str, Record]
    entries: dict[str, Entry]
    either: dict[str, Owner | list[str] | str]
    boxes: dict[str, Box[list[str]]]
    spans: dict[str, Span]
    raw: dict[str, bytearray]
    carts: dict[str, Cart]
    lines: dict[str, Line]
    weights: dict[str, Weight]
    orders: dict[str, Order]
    sorted: dict[str, Sorted]
    passed: dict[str, Passed]
    counted: dict[str, Counted]
    least: float = 0.0
    most: float = 0.0

    def __init__(self) -> None:
        for name in ("a", "b"):
            self.jobs[name] = Job(owner=Owner())
            self.reports.append(Report([]))
            self.rows[name] = Row([])
            self.pairs[name] = (1, [])
            self.records[name] = Record()
            self.entries[name] = {"tags": []}
            self.either[name] = Owner()
            self.boxes[name] = Box([])
            self.spans[name] = Span()
            self.raw[name] = bytearray()
            self.carts[name] = Cart()
            self.lines[name] = Line()
            self.weights[name] = Weight()
            self.orders[name] = Order()
            self.sorted[name] = Sorted(["b"])
            self.passed[name] = Passed()
            self.counted[name] = Counted()

    @command
    def take(self, case: str, step: int) -> str:
        """Take a step of this case, and show what it gives."""
        return repr(CASES[case][step](self))


def share(one: Any, other: Any) -> None:
    """Put the list of one into the other, too."""
    other.tags = one.tags


def add(tags: Any) -> None:
    tags.append("x")


Step: TypeAlias = Callable[[Jobs], object]

CASES: dict[str, tuple[Step, Step]] = {
    "a list in two structs": (
        lambda it: share(it.jobs["a"], it.jobs["b"]),
        lambda it: [add(it.jobs["a"].tags), it.jobs["b"]],
    ),
    "a struct in two places": (
        lambda it: it.jobs.update(b=it.jobs["a"]),
        lambda it: [add(it.jobs["a"].tags), it.jobs["b"]],
    ),
    "a struct that is an attribute, too": (
        lambda it: setattr(it, "top", it.jobs["a"]),
        lambda it: [add(it.top.tags), it.jobs["a"]],
    ),
    "a struct in two structs": (
        lambda it: setattr(it.jobs["a"], "owner", it.jobs["b"].owner),
        lambda it: [share(Owner(["x"]), it.jobs["a"].owner), it.jobs["b"]],
    ),
    "a list in two frozen structs": (
        lambda it: it.reports.append(Report(it.reports[0].tags)),
        lambda it: [add(it.reports[-1].tags), it.reports[0]],
    ),
    "a list in two named tuples": (
        lambda it: it.rows.update(b=Row(it.rows["a"].tags)),
        lambda it: [add(it.rows["a"].tags), it.rows["b"]],
    ),
    "a list in two tuples": (
        lambda it: it.pairs.update(b=(2, it.pairs["a"][1])),
        lambda it: [add(it.pairs["a"][1]), it.pairs["b"]],
    ),
    "a list in two dataclasses": (
        lambda it: share(it.records["a"], it.records["b"]),
        lambda it: [add(it.records["a"].tags), it.records["b"]],
    ),
    "a list in two typed dicts": (
        lambda it: it.entries["a"].update(tags=it.entries["b"]["tags"]),
        lambda it: [add(it.entries["a"]["tags"]), it.entries["b"]],
    ),
    "a list in a union of types": (
        lambda it: share(it.jobs["a"], it.either["a"]),
        lambda it: [add(it.jobs["a"].tags), it.either["a"]],
    ),
    "a list in two generic structs": (
        lambda it: setattr(it.boxes["a"], "value", it.boxes["b"].value),
        lambda it: [add(it.boxes["a"].value), it.boxes["b"]],
    ),
    "a buffer in two places": (
        lambda it: it.raw.update(b=it.raw["a"]),
        lambda it: [it.raw["a"].extend(b"x"), it.raw["b"]],
    ),
    "a time zone": (
        lambda it: setattr(it.jobs["a"], "due", BERLIN),
        lambda it: it.jobs["a"],
    ),
    "text in the place of an enum": (
        lambda it: setattr(it.jobs["a"], "colour", "red"),
        lambda it: it.jobs["a"],
    ),
    "a tuple in the place of a list": (
        lambda it: setattr(it.jobs["a"], "tags", ("x",)),
        lambda it: it.jobs["a"],
    ),
    "an integer in the place of a float": (
        lambda it: setattr(it.jobs["a"], "cost", 1),
        lambda it: it.jobs["a"],
    ),
    "what a record computes when it is made": (
        lambda it: it.carts["a"].prices.append(2.5),
        lambda it: it.carts["a"].sum,
    ),
    "a field that a record computes": (
        lambda it: setattr(it.lines["a"], "count", 3),
        lambda it: it.lines["a"].total,
    ),
    "an attribute that a record computes": (
        lambda it: setattr(it.weights["a"], "grams", 3000),
        lambda it: it.weights["a"].kilos,
    ),
    "a list that a record sorts": (
        lambda it: it.sorted["a"].names.append("a"),
        lambda it: it.sorted["a"],
    ),
    "a field that a function computes from a list": (
        lambda it: it.passed["a"].names.append("a"),
        lambda it: it.passed["a"],
    ),
    "a field that a property computes from a list": (
        lambda it: it.counted["a"].names.append("a"),
        lambda it: it.counted["a"],
    ),
    "a list beside a field that a record computes": (
        lambda it: [it.orders["a"].lines.append("a"), setattr(it.orders["a"], "name", " milk")],
        lambda it: it.orders["a"],
    ),
    "what a record computes once": (
        lambda it: [it.carts["a"].most, it.carts["a"].prices.append(2.5)],
        lambda it: it.carts["a"].most,
    ),
    "a number that is none, in two attributes": (
        lambda it: vars(it).update(dict.fromkeys(("least", "most"), nan)),
        lambda it: [it.least] == [it.most],
    ),
    "a field that the class does not declare": (
        lambda it: setattr(it.records["a"], "extra", 1),
        lambda it: vars(it.records["a"]),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_a_node_that_has_restarted_gives_the_same_answer(case: str) -> None:
    one = Replica(Jobs)
    (first,) = apply_next(one, plain(Jobs.take.call(case, 0).payload))
    assert first.verdict is Verdict.ANSWERED
    other = restarted(one)
    then = plain(Jobs.take.call(case, 1).payload)
    assert apply_next(one, then) == apply_next(other, then)
    assert one.state_digest() == other.state_digest()


def test_a_restarted_untyped_machine_matches_the_others() -> None:
    one = Replica(KeyValueMachine)
    apply_next(one, plain(encode_ask(KeyValueAsk("put", "a", "tea"))))
    other = restarted(one)
    refused = plain(encode_ask(KeyValueAsk("cas", "a", "milk", "coffee")))
    assert apply_next(one, refused) == apply_next(other, refused)
    assert one.state_digest() == other.state_digest()


@pytest.mark.parametrize("case", CASES)
def test_a_snapshot_is_unaffected_by_later_commands(case: str) -> None:
    replica = Replica(Jobs)
    before, taking = list(replica.snapshot()), replica.snapshot()
    for step in (0, 1):
        apply_next(replica, plain(Jobs.take.call(case, step).payload))
    assert list(taking) == before


REFUSED: dict[str, tuple[Step, str]] = {
    "a value of another type": (
        lambda it: setattr(it.jobs["a"], "cost", "much"),
        r"Job\.cost cannot hold 'much': Expected `float`",
    ),
    "a field that was deleted": (
        lambda it: delattr(it.jobs["a"], "cost"),
        r"Job\.cost was deleted: set it to a value instead",
    ),
    "too many items": (
        lambda it: it.jobs["a"].notes.extend("abc"),
        r"Job\.notes has 3 items, not 0 to 2",
    ),
    "fields that contradict each other": (
        lambda it: setattr(it.spans["a"], "first", 10),
        r"Span cannot hold Span\(first=10, last=9\): it ends before it begins",
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_field_cannot_be_set_to_an_unserializable_value(case: str) -> None:
    """Otherwise no node could take a snapshot any more, or start from one."""
    step, words = REFUSED[case]

    class Careless(Jobs):
        @command
        def change(self) -> None:
            step(self)

    replica = Replica(Careless)
    before = replica.state_digest()
    with pytest.raises(MisuseError, match=words):
        replica.machine.change()
    apply_next(replica, plain(Careless.change.call().payload))
    assert replica.state_digest() == before


def test_a_field_that_a_record_computes_is_undone_with_the_others() -> None:
    class Careless(Jobs):
        @command
        def order(self, count: int) -> None:
            self.lines["a"].count = count
            self.jobs["a"].cost = "much"  # type: ignore[assignment]  # so that it fails

    machine = Replica(Careless).machine
    with pytest.raises(MisuseError, match=r"Job\.cost cannot hold"):
        machine.order(5)
    assert machine.lines["a"] == Line()


def test_an_object_outside_the_state_may_hold_anything() -> None:
    class Scribbling(Jobs):
        @command
        def scribble(self) -> int:
            job = self.jobs.pop("a")
            job.cost = job.tags = object()  # type: ignore[assignment]  # that is the point
            return len(self.jobs)

    assert Replica(Scribbling).machine.scribble() == 1
