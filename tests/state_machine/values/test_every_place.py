"""Wherever a value crosses the library, it comes out equal and with its class, or is refused."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import partial
from ipaddress import IPv4Address, IPv6Network
from itertools import count
from pathlib import Path, PurePosixPath
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, TypedDict, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pytest
from msgspec import Meta, Struct, defstruct, json, msgpack, structs
from pydantic import BaseModel, JsonValue, SecretStr, create_model

from paxos import MisuseError
from paxos.cli._shell.values import parse_json
from paxos.state_machine import StoredAs
from paxos.state_machine._types.descriptions import CompositeType, MappingType, UnionType, describe
from paxos.state_machine._types.layouts import name_of
from paxos.state_machine._types.writing import _member_for
from state_machine.values import places
from support.seeds import SEED

Color = Enum("Color", {"RED": "a", "BLUE": "b"})
Grade = Enum("Grade", {"GOOD": "a"})
BERLIN = ZoneInfo("Europe/Berlin")
NUMBERS = count()


@dataclass(frozen=True)
class Payment:
    cents: int


@dataclass(frozen=True)
class Refund(Payment):
    order: int = 7


@dataclass
class Charge:
    cents: int

    def __post_init__(self):
        self.cents += 30


class Rule(BaseModel):
    pattern: re.Pattern[str]


class Login(BaseModel):
    password: SecretStr


class Order(BaseModel):
    extras: dict[str, Any]


class Due(BaseModel):
    at: date | datetime


KEYS = {
    int: [0, -1, 2**63],
    str: ["", "a", "é", "2030-01-02"],
    bytes: [b"", b"\xff"],
    bool: [True, False],
    float: [0.5, -1e300],
    Decimal: [Decimal("2.50"), Decimal("0.1"), Decimal("0.12345678901234567890123")],
    UUID: [UUID(int=1)],
    date: [date(2030, 1, 2)],
    time: [time(1, 2), time(3, tzinfo=timezone(timedelta(minutes=90)))],
    timedelta: [timedelta(1, 2, 3)],
    datetime: [
        datetime.fromisoformat("2030-03-01T00:30"),
        datetime(2030, 3, 1, tzinfo=UTC),
        datetime(2030, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=1))),
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN),
    ],
    Color: [*Color],
    Literal["on", "off"]: ["on", "off"],
    Annotated[int, Meta(ge=0, le=9)]: [0, 9],
    Path: [Path("/a/b")],
    PurePosixPath: [PurePosixPath("a")],
    IPv4Address: [IPv4Address("192.0.2.1")],
    IPv6Network: [IPv6Network("2001:db8::/32")],
    ZoneInfo: [BERLIN],
    Payment: [Payment(5)],
}
"""Types with hashable values, all of which each place must accept."""

LEAVES = KEYS | {type(None): [None], JsonValue: [None, 1.5, {"a": [1, "b", None]}]}

NIGHT = KEYS[datetime][2]

MOMENTS = {datetime: KEYS[datetime]} | {
    datetime | other: [NIGHT, *KEYS[other]] for other in (time, timedelta, UUID, int)
}
MOMENTS[date | datetime] = MOMENTS[datetime | date] = [NIGHT]
"""What a model must keep with its offset."""

MODEL_KEYS = {key: KEYS[key] for key in (int, str, bytes, UUID, Color, Path, IPv4Address)}

TRAPS = [
    (time, time(1, tzinfo=timezone(timedelta(seconds=30)))),
    (Due, Due(at=NIGHT.replace(minute=0))),
    (Payment, Refund(5)),
    (Charge, Charge(100)),
    (Color, Grade.GOOD),
    (Color | Grade, Grade.GOOD),
    (float, 2**53 + 1),
    (int, 2**64),
    (Rule, Rule(pattern=re.compile("spam", re.IGNORECASE))),
    (Login, Login(password="hunter2")),  # noqa: S106 - an example
    (JsonValue, {"fee": Decimal("1.10")}),
    (dict[datetime, int], {KEYS[datetime][-1]: 1, KEYS[datetime][-1].astimezone(UTC): 2}),
    (Order, Order(extras={"fee": Decimal("1.10")})),
]
"""Values that an encoding can lose. Each place either keeps or refuses them."""


class Drawer:
    """Draws a type, and a function that returns a new value of it each time."""

    def __init__(self, seed, traps=()):
        self.random = Random(seed)
        self.traps = list(traps)

    def leaf(self, choices):
        annotation = self.random.choice(list(choices))
        return annotation, lambda: self.random.choice(choices[annotation])

    def draw(self, depth):
        if depth == 0 and self.traps:
            annotation, value = self.random.choice(self.traps)
            return annotation, lambda: value
        if depth == 0:
            return self.leaf(LEAVES)
        kinds = [self.sequence, self.unordered, self.mapping, self.pair, self.union, self.composite]
        return self.random.choice(kinds)(partial(self.draw, self.random.randrange(depth)))

    def several(self, make):
        return [make() for _ in range(self.random.choice([0, 1, 2, 40]))]

    def sequence(self, inner):
        cls = self.random.choice([list, deque, tuple])
        item, make = inner()
        return tuple[item, ...] if cls is tuple else cls[item], lambda: cls(self.several(make))

    def unordered(self, _inner):
        cls = self.random.choice([set, frozenset])
        item, make = self.leaf(KEYS)
        return cls[item], lambda: cls(self.several(make))

    def mapping(self, inner):
        cls = self.random.choice([dict, frozendict, OrderedDict, defaultdict, Counter])
        key, make_key = self.leaf(KEYS)
        if cls is Counter:
            return Counter[key], lambda: Counter(self.several(make_key))
        item, make = inner()
        build = partial(defaultdict, None) if cls is defaultdict else cls
        return cls[key, item], lambda: build(self.several(lambda: (make_key(), make())))

    def pair(self, inner):
        (one, make_one), (other, make_other) = inner(), inner()
        return tuple[one, other], lambda: (make_one(), make_other())

    def union(self, inner):
        members = [self.composite(inner, is_dict=False), self.composite(inner, is_dict=False)]
        members.append(self.leaf(KEYS))
        self.random.shuffle(members)
        annotation = Union[tuple(annotation for annotation, _ in members)]  # noqa: UP007 - a tuple
        makers = [make for _, make in members]
        return annotation, lambda: self.random.choice(makers)()  # noqa: PLW0108 - a new choice

    def composite(self, inner, *, is_dict=True):
        definers = [
            make_dataclass,
            NamedTuple,
            partial(defstruct, rename="upper"),
            partial(defstruct, array_like=True, tag=True),
            lambda name, it: attrs.make_class(name, {key: attrs.field(type=t) for key, t in it}),
            define_model,
        ]
        if is_dict:
            definers.append(lambda name, declared: TypedDict(name, dict(declared)))
        define = self.random.choice(definers)
        if define is define_model:  # Pydantic decides what it can hold
            inner = self.model_field
        (one, make_one), (other, make_other) = inner(), inner()
        declared = [("b", one), ("a", Annotated[other, StoredAs("c")])]
        cls = define(f"Class{next(NUMBERS)}", declared)
        return cls, lambda: cls(b=make_one(), a=make_other())

    def model_field(self):
        leaf = partial(self.leaf, self.random.choice([LEAVES, MOMENTS]))
        if self.random.random() < 0.5:
            return leaf()
        return self.random.choice([self.sequence, self.pair, self.plain_mapping])(leaf)

    def plain_mapping(self, inner):
        (key, make_key), (item, make) = self.leaf(MODEL_KEYS), inner()
        return dict[key, item], lambda: dict(self.several(lambda: (make_key(), make())))


def define_model(name, declared):
    return create_model(name, __config__={"arbitrary_types_allowed": True}, **dict(declared))


def contents(value, *, is_key=False):
    """Return something that is equal only for equal values of the same classes and offsets."""
    cls = type(value)
    if isinstance(value, dict | frozendict):
        entries = [(contents(key, is_key=True), contents(item)) for key, item in value.items()]
        return cls, entries if cls is OrderedDict else sorted(entries, key=repr)
    if isinstance(value, set | frozenset):
        return cls, sorted((contents(item, is_key=True) for item in value), key=repr)
    if isinstance(value, list | tuple | deque):
        return cls, [contents(item) for item in value]
    if isinstance(value, datetime) and value.tzinfo:
        return cls, value.astimezone(UTC), None if is_key else value.utcoffset()
    if isinstance(value, Struct):
        return cls, contents(structs.astuple(value))
    if attrs.has(cls):
        return cls, contents(attrs.astuple(value, recurse=False))
    if is_dataclass(value):
        return cls, [contents(getattr(value, field.name)) for field in fields(value)]
    return cls, contents(dict(value)) if isinstance(value, BaseModel) else value


class NoJsonError(Exception):
    """JSON has no form for a key."""


def as_json(value, declared):
    """Write a value as a user would type it, with no quotes around a Decimal."""
    member = _member_for(value, declared)
    if isinstance(declared, UnionType) and declared.labels:
        return f'{{"{name_of(declared.labels[member])}": {as_json(value, member)}}}'
    if isinstance(member, CompositeType):
        get = dict.get if member.cls is dict else getattr
        fields = [(it.declared, it.type) for it in member.fields]
        parts = {it.encoded_name: as_json(get(value, it.name), part) for it, part in fields}
        tag = [f'"{member.composite.tag[1]}"'] if member.composite.tag else []
        if member.composite.is_positional:
            return f"[{', '.join([*tag, *parts.values()])}]"
        return "{" + ", ".join(f'"{name}": {text}' for name, text in parts.items()) + "}"
    if isinstance(member, MappingType):
        if member.parts[0].cls in (bool, Payment):
            raise NoJsonError
        keys = [as_json(key, member.parts[0]).strip('"') for key in value]
        items = [as_json(item, member.item) for item in value.values()]
        return "{" + ", ".join(map('"{}": {}'.format, keys, items)) + "}"
    if member.parts:
        return f"[{', '.join(as_json(it, member.part_at(at)) for at, it in enumerate(value))}]"
    return json.Encoder(enc_hook=str, decimal_format="number").encode(value).decode()


def place_of(place, annotation, random):
    return (
        place(annotation, random.choice([0, 512])) if place is places.State else place(annotation)
    )


PLACES = [
    places.ObjectValue,
    places.State,
    places.Argument,
    places.Timer,
    places.Result,
    places.Job,
]


@pytest.mark.parametrize("seed", range(6 * SEED, 6 * SEED + 6))
def test_a_value_of_any_type_comes_out_as_it_went_in(seed):
    drawer = Drawer(seed)
    for _ in range(10):
        annotation, make = drawer.draw(3)
        value = make()
        for place in [*PLACES, places.ErrorAttribute]:
            found = place_of(place, annotation, drawer.random)
            try:
                data = found.write(value)
            except places.RefusedError:  # an error has room for only 1 KiB
                continue
            except MisuseError as error:
                if re.search(r"two places of|is stored in both|cluster allows|limit", str(error)):
                    continue
                raise
            assert contents(found.read(data)) == contents(value), (place, annotation)


@pytest.mark.parametrize("seed", range(4 * SEED, 4 * SEED + 4))
def test_a_value_that_is_typed_as_json_keeps_its_contents(seed):
    drawer = Drawer(seed)
    for _ in range(40):
        annotation, make = drawer.draw(3)
        value = make()
        with suppress(NoJsonError):
            text = as_json(value, describe(annotation))
            parsed = parse_json("VALUE", text, annotation, "it")
            assert contents(parsed) == contents(value), (annotation, text)


@pytest.mark.parametrize("seed", range(4 * SEED, 4 * SEED + 4))
def test_a_value_that_an_encoding_can_lose_is_kept_or_refused(seed):
    drawer = Drawer(seed, TRAPS)
    for trap in TRAPS:
        drawer.traps = [trap]
        annotation, make = drawer.draw(drawer.random.randrange(3))
        value = make()
        for place in [*PLACES, places.ErrorAttribute]:
            if place is places.ObjectValue and trap[0] is Order:
                continue  # the manual allows the plain form here
            if place is places.ErrorAttribute and trap[0] in (float, JsonValue):
                continue  # built-in values describe themselves
            found = place_of(place, annotation, drawer.random)
            try:
                data = found.write(value)
            except MisuseError, places.RefusedError:
                continue
            assert contents(found.read(data)) == contents(value), (place, annotation)


@pytest.mark.parametrize("place", PLACES)
def test_a_string_that_an_enum_of_its_union_would_take_is_kept_or_refused(place):
    found = place(Color | str)
    assert found.read(found.write("c")) == "c"
    with pytest.raises(MisuseError):
        found.write("a")


@pytest.mark.parametrize("place", PLACES)
def test_a_time_whose_offset_would_be_rounded_is_refused(place):
    with pytest.raises(MisuseError, match="a different time"):
        place(time).write(time(1, tzinfo=timezone(timedelta(seconds=30))))


@pytest.mark.parametrize("place", [places.Argument, places.Result])
@pytest.mark.parametrize(
    ("item", "good", "bad"),
    [
        (Annotated[int, Meta(ge=0)], 1, -1),
        (Annotated[str, Meta(pattern="a")] | None, "a", "b"),
        (Annotated[list[int], Meta(max_length=1)], [1], [1, 2]),
    ],
)
def test_one_item_of_a_long_list_that_fails_its_constraint_is_refused(place, item, good, bad):
    record = defstruct("Record", [("item", item)])
    with pytest.raises(MisuseError):
        place(list[record]).write([record(good)] * 500 + [record(bad)])


@dataclass
class Link:
    rest: Link | None


def test_an_argument_that_is_too_deep_for_the_quick_check_gets_the_slow_one():
    chain = None
    for _ in range(300):
        chain = Link(chain)
    assert places.Argument(Link).write(chain)


def test_a_value_without_its_label_is_told_the_labels():
    with pytest.raises(MisuseError, match="only key is one of Path, str"):
        places.ObjectValue(Path | str).coder.decode(msgpack.encode("/a"))
