"""A call that scans a view has the outcome that it has with a real container."""

# ruff: noqa: S102 - each test passes the body of its command as text

import random
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum

import pytest
from msgspec import Struct
from pydantic import BaseModel

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._evaluation.composites import CompositeShape
from state_machine.evaluation.tree_kit import Leader

SIZE = 90
KEPT = []


class Color(Enum):
    RED = 1


class Size(Enum):
    SMALL = 1


@dataclass(frozen=True)
class Price:
    cents: int = 1


class Line(Struct):
    count: int = 1


class Note(BaseModel):
    text: str = ""


@dataclass
class Order:
    number: int
    weight: float = 0.0
    color: Color = Color.RED
    price: Price = field(default_factory=Price)
    note: Note = field(default_factory=Note)
    lines: list[Line] = field(default_factory=lambda: [Line(), Line()])
    tags: set[str] = field(default_factory=lambda: {"new"})
    steps: dict[str, list[int]] = field(default_factory=lambda: {"a": [1]})


@dataclass
class Gift(Order):
    pass


class Shop(TypedStateMachine):
    by_number: dict[int, Order]
    in_order: list[Order]
    prices: dict[int, Price]
    numbers: dict[int, int]
    queues: dict[int, deque[int]]
    spare: list[Line]

    def execute(self, name, code):
        orders = getattr(self, name)
        scan = orders.values if isinstance(orders, dict) else orders.__iter__
        names = {**globals(), "self": self, "orders": orders, "scan": scan, "r": None}
        try:
            exec(code, names)
            return repr(names["r"])
        finally:
            names.clear()  # or the variables would count as kept

    @command
    def run(self, name: str, code: str) -> str:
        return self.execute(name, code)

    @command(atomic=True)
    def undone(self, name: str, code: str) -> None:
        self.execute(name, code)
        raise CommandError

    def attempt(self, name, code):
        with suppress(CommandError):
            self.undone(name, code)

    @query
    def ask(self, name: str, code: str) -> str:
        return self.execute(name, code)


def shop(name, leaf_bytes=512):
    leader = Leader(Shop, leaf_bytes)
    item = {"prices": "Price(n)", "numbers": "n", "queues": "deque([n])"}.get(name, "Order(n)")
    loop = f"for n in range({SIZE})"
    value = f"[{item} {loop}]" if name == "in_order" else f"{{n: {item} {loop}}}"
    leader.call(Shop.run.call(name, f"self.{name} = {value}"))
    return leader


def outcome(leader, name, code):
    try:
        result = leader.call(Shop.run.call(name, code))
    except MisuseError:
        result = "refused"
    return result, leader.state()


each_container = pytest.mark.parametrize("name", ["by_number", "in_order"])

CHANGES = [
    "a.number += 1",
    "a.weight = -0.0",
    "object.__setattr__(a.price, 'cents', 2)",
    "a.note.text = 'x'",
    "a.lines[1].count = 2",
    "a.lines.pop(); b.lines[0].count = 2",
    "a.lines.append(b.lines.pop())",
    "a.lines[0], b.lines[0] = b.lines[0], Line(2)",
    "a.tags.clear(); a.tags.add('old')",
    "a.steps['a'][0] = 2",
    "a.steps['b'] = a.steps.pop('a')",
    "orders[30], orders[40] = b, a",
    "orders[30] = Order(-1); a.number = -2",
    "del orders[30]; a.number = -2",
    "orders.clear(); a.number = -2",
]
MISTAKES = [
    "a.extra = 1",
    "object.__setattr__(a.price, 'extra', 1)",
    "del a.number",
    "a.__class__ = Gift",
    "a.color = Size.SMALL",
    "orders[0] = a",
    "a.lines = b.lines",
    "a.__dict__ = vars(b)",
    "a.steps['b'] = b.steps['a']",
    "self.spare = a.lines",
    "self.spare.append(b.lines[1])",
]
PICK = "a, b = [each for each in scan() if each.number in (30, 40)]\n"


@each_container
@pytest.mark.parametrize("code", CHANGES)
def test_a_change_to_a_scanned_record_is_saved(name, code):
    expected = outcome(shop(name, 1 << 20), name, PICK + code)
    assert outcome(shop(name), name, PICK + code) == expected
    assert expected[0] != "refused"


@each_container
@pytest.mark.parametrize("code", MISTAKES)
def test_a_mistake_with_a_scanned_record_is_refused(name, code):
    with pytest.raises(MisuseError):
        shop(name).call(Shop.run.call(name, PICK + code))


def test_a_new_maxlen_of_a_scanned_deque_is_saved():
    leader = shop("queues", 64)
    leader.call(Shop.run.call("queues", "list(scan())[30].__init__([30], 5)"))
    assert leader.ask(Shop.ask.call("queues", "r = orders[30].maxlen")) == "5"


@each_container
@pytest.mark.parametrize(
    ("kept", "change"),
    [("a", "number = 0"), ("a.lines[1]", "count = 0"), ("vars(a)", "get('lines').pop()")],
)
def test_a_change_to_what_an_earlier_scan_has_kept_is_refused(name, kept, change):
    leader = shop(name)
    leader.call(Shop.run.call(name, f"{PICK}KEPT[:] = [{kept}]"))
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        leader.call(Shop.run.call(name, f"KEPT[0].{change}"))


@each_container
def test_a_command_inspects_only_the_scanned_records_that_it_has_touched(name, monkeypatch):
    leader = shop(name)
    inspected = []
    monkeypatch.setattr(CompositeShape, "inspect", lambda _, value, __: inspected.append(value))
    leader.call(Shop.run.call(name, f"{PICK}r = orders[7].number; a.lines.pop()"))
    assert [order.number for order in inspected] == [30]


@pytest.mark.parametrize("name", ["by_number", "in_order", "prices"])
def test_each_read_in_a_query_gives_the_same_record(name):
    code = (
        "early = orders[50]; first = list(scan()); second = list(scan())\n"
        "r = early is first[50], all(it is second[n] is orders[n] for n, it in enumerate(first))"
    )
    leader = shop(name)
    assert {leader.ask(Shop.ask.call(name, code)) for _ in range(2)} == {"(True, True)"}


def random_step(chance, name):
    """Each leaves the keys or indexes as they are."""
    one, other = chance.sample(range(SIZE), 2)
    new = "len(log)" if name == "numbers" else "Order(len(log))"
    read = "it" if name == "numbers" else "it.number"
    pairs = "enumerate(orders)" if name == "in_order" else "orders.items()"
    backward = "reversed(orders)" if name == "in_order" else "reversed(scan())"
    change = f"orders[n] = {new}" if name == "numbers" else "it.number += 1"
    inner = f"log = []; n = {other}; it = orders[n]; {change}"
    body = chance.choice(
        [
            "pass",
            f"if n == {one}: break",
            f"if n % 7 == {one % 7}: {change}",
            f"if n > {one}: orders[n] = {new}",
            f"if n == {one}: orders[{other}] = {new}",
            f"if n == {one}: self.attempt({name!r}, {inner!r})",
        ]
    )
    body = f"\n log.append({read})\n {body}"
    return chance.choice(
        [
            f"for n, it in {pairs}:{body}",
            f"for n, it in zip(reversed(range({SIZE})), {backward}):{body}",
            f"n = {one}; it = orders[n]; {change}",
            f"orders[{one}], orders[{other}] = orders[{other}], orders[{one}]",
        ]
    )


@pytest.mark.parametrize("name", ["by_number", "in_order", "numbers"])
def test_random_loops_and_assignments(name):
    seed = random.randrange(1 << 32)
    chance = random.Random(seed)
    real, viewed = shop(name, 1 << 20), shop(name, 0 if name == "numbers" else 512)
    for _ in range(12):
        code = "\n".join(["r = log = []", *(random_step(chance, name) for _ in range(4))])
        call = Shop.run.call(name, code)
        assert viewed.call(call) == real.call(call), seed
    assert viewed.state() == real.state(), seed
