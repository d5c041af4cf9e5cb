"""`paxos state` shows each type as JSON, and a correction does what the same assignment would."""

import json
import tracemalloc
from collections import Counter, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Flag, IntEnum
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import pydantic
import pytest
from msgspec import Meta, Struct, msgpack

from paxos import PaxosError
from paxos.state_machine import CommandError, StoredAs, TypedStateMachine, command
from paxos.state_machine._operator import calls
from paxos.state_machine._operator.finding import find, top_of
from paxos.state_machine._operator.listing import PAGE_LENGTH, pages_of
from paxos.state_machine._operator.running import run_correction
from state_machine.evaluation.tree_kit import CONTEXT, Leader, plain_python, state_of

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@dataclass
class Order:
    item: str
    count: Annotated[int, Meta(ge=1)] = 1
    status: Literal["new", "paid"] = "new"
    tags: list[str] = field(default_factory=list)
    note: Annotated[str | None, StoredAs("comment")] = None


@dataclass(frozen=True)
class Seat:
    row: int
    letter: str


@dataclass
class Ticket:
    title: str
    priority: int = 3


@dataclass
class Line:
    price: int
    double: int = 0

    def __post_init__(self):
        if self.price < 0:
            raise ValueError("a negative price")
        self.double = 2 * self.price


@dataclass
class Folder:
    files: dict[str, int]
    folders: list[Folder]


class Point(NamedTuple):
    x: int
    y: float = 0.0


class Cat(Struct, tag=True):
    born: bytes


class Dog(Struct, tag=True):
    born: date


class Packed(Struct, tag=True, array_like=True):
    size: int


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


class Right(Flag):
    READ = 1
    WRITE = 2


class Options(TypedDict):
    color: str
    depth: NotRequired[int]


class User(pydantic.BaseModel, frozen=True):
    age: int = pydantic.Field(ge=0)


@attrs.define
class Tank:
    level: int = attrs.field(validator=attrs.validators.le(100))


class Everything(TypedStateMachine):
    orders: dict[int, Order]
    names: dict[str, str]
    mixed: dict[int | str, bool]
    seats: dict[Seat, Seat]
    pairs: dict[tuple[str, int], Point]
    days: dict[datetime, timedelta]
    prices: dict[Decimal, Decimal]
    owners: dict[UUID, User | None]
    members: set[int]
    recent: deque[float]
    counts: Counter[str]
    pets: list[Cat | Dog]
    packed: list[Packed]
    lines: list[Line]
    tanks: list[Tank]
    short: Annotated[list[int], Meta(min_length=1)] = [1]  # noqa: RUF012 - an initial value
    top: Folder = Folder({}, [])
    options: Options = {"color": "red"}  # noqa: RUF012 - an initial value
    size: Size = Size.SMALL
    rights: Right = Right.READ
    tickets: dict[int, Ticket]
    choice: Seat | Line | None = None
    due: datetime | None = None
    fixed: frozendict[str, int] = frozendict()
    free: dict[str, pydantic.JsonValue]

    @command
    def fill(self) -> None:
        self.orders = {1: Order("tea", tags=["a", "b"]), 2: Order("milk")}
        self.names = {"1": "one", '"q"': "quoted"}
        self.mixed = {1: True, "1": False}
        self.seats = {Seat(1, "a"): Seat(2, "b")}
        self.pairs = {("a", 1): Point(1, 2.5)}
        self.days = {NOON: timedelta(seconds=90)}
        self.prices = {Decimal("1.50"): Decimal("0.10")}
        self.owners = {UUID(int=1): User(age=3), UUID(int=2): None}
        self.members = {1, 2}
        self.recent = deque([0.5, float("inf")], maxlen=3)
        self.counts = Counter("aab")
        self.pets = [Cat(b"\xff"), Dog(date(2020, 2, 2))]
        self.packed = [Packed(5)]
        self.lines = [Line(2)]
        self.tanks = [Tank(50)]
        self.choice = Line(1)
        self.free = {"a": {"b": [1, None]}}
        self.top = Folder({"a": 1}, [Folder({}, [Folder({"deep": 2}, [])])])


USER = str(UUID(int=1))

SHOWN = {
    "orders 2": {"item": "milk", "count": 1, "status": "new", "tags": [], "comment": None},
    "orders 1 tags -1": "b",
    "names": {"1": "one", '"q"': "quoted"},
    "names 1": "one",
    "mixed": {"1": True, '"1"': False},
    'mixed "1"': False,
    "seats": {'{"row": 1, "letter": "a"}': {"row": 2, "letter": "b"}},
    'seats {"letter":"a","row":1} row': 2,
    "pairs": {'["a", 1]': {"x": 1, "y": 2.5}},
    "days": {"2030-01-01T12:00:00Z": "PT90S"},
    "days 2030-01-01T13:00:00+01:00": "PT90S",
    "prices 1.50": "0.10",
    "owners": {USER: {"age": 3}, str(UUID(int=2)): None},
    "members": [1, 2],
    "members 2": True,
    "recent": [0.5, "inf"],
    "recent 0": 0.5,
    "pets": [{"type": "Cat", "born": "/w=="}, {"type": "Dog", "born": "2020-02-02"}],
    "packed": [{"$tag": "Packed", "size": 5}],
    "top folders 0 folders 0 files deep": 2,
    "size": 1,
    "choice": {"Line": {"price": 1, "double": 2}},
    "free a b": [1, None],
}


@pytest.fixture(params=[512, 0], ids=["leaves", "branches"])
def leader(request):
    leader = Leader(Everything, request.param)
    leader.call(Everything.fill.call())
    return leader


def show(leader, path):
    return json.loads("".join(pages_of(leader.tree.root, path.split())))


def correct(leader, path, value=None, *, is_all=False, suffix=""):
    name = calls.DELETE if value is None else calls.SET
    payload = calls.encode_call(name + suffix, calls.Edit(path.split(), value or "", is_all))
    evaluation = run_correction(leader.evaluator, leader.tree.root, payload, CONTEXT)
    leader.changes = leader.tree.apply(evaluation.changes)
    if evaluation.error:
        raise evaluation.error
    return msgpack.decode(evaluation.result, type=calls.Edited)


def test_each_type_has_its_json_form(leader):
    assert {path: show(leader, path) for path in SHOWN} == SHOWN


def test_what_is_shown_can_be_set_again(leader):
    before = leader.state()
    for name in before.keys() - {"recent"}:  # JSON lacks its `maxlen`
        correct(leader, name, json.dumps(show(leader, name)), is_all=True)
    assert leader.state() == before


def test_the_attributes_are_listed_with_their_types_and_lengths(leader):
    listed = {each["name"]: (each["type"], each["items"]) for each in show(leader, "")}
    assert listed["orders"] == ("dict[int, record]", 2)
    assert listed["owners"] == ("dict[UUID, record | None]", 2)
    assert listed["members"] == ("set[int]", 2)
    assert listed["recent"] == ("list[float]", 2)
    assert listed["top"] == ("record", None)


CORRECTIONS = [
    ("orders 1 status", "paid", "orders[1].status = 'paid'"),
    ("orders 1 comment", "hello there", "orders[1].note = 'hello there'"),
    ("orders 1 tags 0", None, "del orders[1].tags[0]"),
    ("orders 9", '{"item": "new"}', "orders[9] = Order('new')"),
    ("orders 1", None, "del orders[1]"),
    ("names 2", '"2"', "names['2'] = '2'"),
    ('mixed "1"', None, "del mixed['1']"),
    ('seats {"row":1,"letter":"a"} row', "7", "seats[Seat(1, 'a')] = Seat(7, 'b')"),
    ('pairs ["a",1] y', "3", "pairs['a', 1] = Point(1, 3.0)"),
    ('pairs ["b",2]', "[4]", "pairs['b', 2] = Point(4)"),
    ("days 2030-01-01T12:00:00Z", "PT1S", "days[NOON] = timedelta(seconds=1)"),
    ("prices 1.50", "19.990", "prices[Decimal('1.50')] = Decimal('19.990')"),
    (f"owners {USER} age", "4", "owners[UUID(int=1)] = User(age=4)"),
    (f"owners {USER}", "null", "owners[UUID(int=1)] = None"),
    ("members 3", "true", "members.add(3)"),
    ("members 1", None, "members.remove(1)"),
    ("recent 0", "-inf", "recent[0] = -float('inf')"),
    ("recent -1", None, "recent.pop()"),
    ("counts a", "5", "counts['a'] = 5"),
    ("pets 0 born", "AA==", r"pets[0].born = b'\0'"),
    ("pets 0", '{"born": "2021-01-01", "type": "Dog"}', "pets[0] = Dog(date(2021, 1, 1))"),
    ("packed 0 size", "6", "packed[0].size = 6"),
    ("lines 0 price", "5", "lines[0] = Line(5)"),
    ("top folders 0 files new", "3", "top.folders[0].files['new'] = 3"),
    ("options depth", "2", "options['depth'] = 2"),
    ("size", "2", "size = Size.LARGE"),
    ("rights", "3", "rights = Right.READ | Right.WRITE"),
    ("choice Line price", "3", "choice = Line(3)"),
    ("choice", '{"Seat": {"row": 1, "letter": "a"}}', "choice = Seat(1, 'a')"),
    ("due", "2030-03-01T00:30:00+01:00", "due = datetime.fromisoformat('2030-03-01T00:30+01')"),
    ("fixed a", "1", "fixed = frozendict(a=1)"),
    ("free a 1", '{"c": 1.5}', "free['a']['1'] = {'c': 1.5}"),
]


@pytest.mark.parametrize(("path", "value", "statement"), CORRECTIONS)
def test_a_correction_does_what_python_does(leader, path, value, statement):
    plain = plain_python(Everything)
    plain.fill()
    exec(statement, globals(), vars(plain))  # noqa: S102 - the table above
    correct(leader, path, value)
    assert leader.state() == state_of(plain, leader.blueprint.hints)


REFUSALS = [
    ("", "1", "needs a path"),
    ("order 1", "1", "choose from orders, names"),
    ("orders one", "1", "keys of orders are of the type int"),
    ("orders 9 status", "paid", r"orders\[9\] does not exist"),
    ("orders 9", None, "does not exist"),
    ("orders 1 staus", "paid", "choose from item, count"),
    ("orders 1 status", "pad", "the class refuses"),
    ("orders 1 count", "0", "the class refuses"),
    ("orders 1 count", "1.5", "holds int"),
    ("orders 1 count", "9" * 30, "holds int"),
    ("orders 1 item", "null", "holds str"),
    ("orders 1 item", "", "not valid JSON"),
    ("orders 1 item", None, "the class refuses"),
    ("orders 1 item x", "1", "has no parts"),
    ("orders 1 comment", "None", "not valid JSON"),
    ("orders 1", '{"item": "tea", "cuont": 2}', "no field 'cuont'"),
    ("orders 1", '{"item": "tea"', "not valid JSON"),
    ("orders 1 tags 2", "c", "has 2 items"),
    ("orders 1 tags", None, "add --all"),
    ("orders", "{}", "add --all"),
    ("orders", None, "is an attribute"),
    ('pairs ["a",1] x', None, "fixed length"),
    ("prices 1.5", "1", "under another name"),
    (f"owners {USER} age", "-1", "greater than or equal to 0"),
    ("members 3", "false", "is a set"),
    ("pets 0 type", "Dog", "not a declared field"),
    ("lines 0 price", "-1", "a negative price"),
    ("lines 0 double", "5", "computed from"),
    ("tanks 0 level", "101", "must be <= 100"),
    ("short 0", None, "1"),
    ("size", "3", "the class refuses"),
]


@pytest.mark.parametrize(("path", "value", "reason"), REFUSALS, ids=lambda it: f"{it!s:.30}")
def test_a_mistake_is_refused_and_changes_nothing(leader, path, value, reason):
    with pytest.raises(PaxosError, match=reason):
        correct(leader, path, value)
    assert not leader.changes


def test_the_old_and_the_new_value_are_reported(leader):
    assert correct(leader, "orders 1 count", "2") == calls.Edited("orders[1].count", "1", "2")
    assert correct(leader, "counts z", "1") == calls.Edited('counts["z"]', None, "1")
    assert correct(leader, "orders 1 tags 0") == calls.Edited("orders[1].tags[0]", '"a"', None)


def test_an_omitted_field_is_stored_with_its_default(leader):
    """Otherwise, an edit of the default would change the record."""
    correct(leader, "tickets 1", '{"title": "a"}')
    assert show(leader, "tickets 1") == {"title": "a", "priority": 3}


def test_a_dry_run_reports_the_same_and_changes_nothing(leader):
    report = correct(leader, "orders 1 count", "2", suffix=calls.DRY_RUN)
    assert not leader.changes
    assert correct(leader, "orders 1 count", "2") == report


@dataclass
class Small:
    price: int


@dataclass
class Larger:
    price: int
    color: str = "red"

    def __post_init__(self):
        if self.price < 0:
            raise ValueError("a negative price")


def shop_of(record):
    class Shop(TypedStateMachine):
        items: dict[int, record]

        @command
        def put(self, keys: list[int], price: int) -> None:
            self.items.update({key: record(price) for key in keys})

    return Shop


@pytest.fixture
def releases():
    """Two releases on one state, whose 100 records the first has written."""
    old = Leader(shop_of(Small))
    old.call(old.blueprint.cls.put.call(list(range(100)), -1))
    return old, Leader(shop_of(Larger), tree=old.tree)


def test_a_record_that_the_class_cannot_read_can_be_corrected(releases):
    _, new = releases
    correct(new, "items 1 price", "5")
    assert new.read(lambda shop: shop.items[1]) == Larger(5)


def test_a_record_that_lacks_a_new_field_shows_its_default(releases):
    _, new = releases
    correct(new, "items 1 price", "5")
    assert show(new, "items 2") == {"price": -1, "color": "red"}


def test_a_field_that_the_leader_lacks_is_kept(releases):
    old, new = releases
    correct(new, "items 1", '{"price": 5, "color": "blue"}')
    correct(old, "items 1 price", "6")
    assert show(new, "items 1") == {"price": 6, "color": "blue"}


def test_a_correction_in_a_large_container_changes_only_its_record(releases):
    old, _ = releases
    correct(old, "items 1 price", "5")
    ((_, path, _),) = old.changes
    assert top_of(old.tree.root).outline.follow(path)[0] == "items[1]"


def test_a_large_record_is_deleted_only_with_all(leader):
    files = dict.fromkeys(map(str, range(5000)), 1)
    correct(leader, "top folders 0", json.dumps({"files": files, "folders": []}))
    with pytest.raises(CommandError, match="add --all"):
        correct(leader, "top folders 0")
    correct(leader, "top folders 0", is_all=True)
    assert show(leader, "top folders") == []


@pytest.mark.parametrize(
    "use",
    [
        lambda leader: show(leader, ""),
        lambda leader: show(leader, "items 1"),
        lambda leader: next(pages_of(leader.tree.root, ["items"])),
        lambda leader: correct(leader, "items 1 price", "5"),
    ],
    ids=["listing", "one record", "a page", "a correction"],
)
def test_the_memory_does_not_grow_with_the_container(use):
    def peak_with(count):
        leader = Leader(shop_of(Small))
        leader.call(leader.blueprint.cls.put.call([1], 1))
        leader.tree.root[msgpack.encode("items")] = dict.fromkeys(
            map(msgpack.encode, range(count)), msgpack.encode(Small(1))
        )
        use(leader)
        tracemalloc.start()
        try:
            use(leader)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_with(50_000) < peak_with(2000) + 10_000


@pytest.mark.parametrize("length", [PAGE_LENGTH - 2, 3 * PAGE_LENGTH])
def test_only_the_last_page_is_short(leader, length):
    correct(leader, "names 1", "x" * length)
    *full, last = pages_of(leader.tree.root, ["names", "1"])
    assert {len(page) for page in full} == {PAGE_LENGTH}
    assert len(last) == (length + 2) % PAGE_LENGTH


def test_a_missing_member_is_an_error(leader):
    assert find(top_of(leader.tree.root), ["members", "3"]).node is None
    with pytest.raises(CommandError, match=r"members\[3\] does not exist"):
        show(leader, "members 3")
