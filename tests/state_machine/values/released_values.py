"""The types and values of `fixtures/types-0.12.0.json`. Never change one: only add."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence, Set  # noqa: PYI025 - as users write it
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from ipaddress import IPv4Address, IPv4Interface, IPv6Network
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
from msgspec import UNSET, Meta, Struct, UnsetType
from pydantic import BaseModel, JsonValue, RootModel

from paxos.state_machine import StoredAs

Color = Enum("Color", {"RED": "red"})
Size = StrEnum("Size", ["SMALL"])
Level = IntEnum("Level", ["LOW", "HIGH"])
Rights = Flag("Rights", ["READ", "WRITE"])
UserId = NewType("UserId", int)
type Pairs[T] = list[tuple[T, T]]

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
NIGHT = datetime(2030, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=1)))
REPEATED = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass(frozen=True)
class Point:
    y: float
    x: float = 0.0


@dataclass(frozen=True)
class Visit:
    room: str
    at: datetime


@dataclass(frozen=True)
class Renamed:
    __paxos_name__ = "Account"

    balance: Annotated[int, StoredAs("cents")]
    owner: str = ""


@dataclass
class Page[T]:
    items: list[T]


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)


@dataclass
class Backlog:
    waiting: deque[Renamed]
    tags: set[str]


class Seat(NamedTuple):
    row: int
    number: int = 0


class Order(Struct, rename="camel", tag=True, frozen=True):
    item_count: int = 0


class Return(Struct, tag=True, frozen=True):
    reason: str | UnsetType = UNSET


class Span(Struct, array_like=True, tag="span", frozen=True):
    start: int
    end: int


class Sparse(Struct, omit_defaults=True, frozen=True):
    one: int = 1
    two: int = 2


@attrs.frozen
class Part:
    label: str


class Options(TypedDict):
    size: int
    color: NotRequired[str]


class User(BaseModel, frozen=True):
    name: Annotated[str, StoredAs("login")]
    age: int = 0


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Box[T](BaseModel):
    content: T


def boxed(annotation, value):
    return Box[annotation], Box[annotation](content=value)


VALUES = {
    "None": (None, None),
    "bool": (bool, True),
    "int": (int, -(2**63)),
    "float": (float, 1.5),
    "whole float": (float, 2),
    "str": (str, "é"),
    "bytes": (bytes, b"\xff"),
    "bytearray": (bytearray, bytearray(b"a")),
    "Decimal": (Decimal, Decimal("1.50")),
    "UUID": (UUID, UUID(int=7)),
    "date": (date, NOON.date()),
    "time": (time, NIGHT.timetz()),
    "timedelta": (timedelta, timedelta(1, 2, 3)),
    "naive datetime": (datetime, NOON.replace(tzinfo=None)),
    "datetime in UTC": (datetime, NOON),
    "datetime with an offset": (datetime, NIGHT),
    "datetime with a zone": (datetime, REPEATED),
    "enum": (Color, Color.RED),
    "StrEnum": (Size, Size.SMALL),
    "IntEnum": (Level, Level.HIGH),
    "Flag": (Rights, Rights.READ | Rights.WRITE),
    "Literal": (Literal["on", 3, None], 3),  # noqa: PYI061 - it has another name
    "NewType": (UserId, UserId(1)),
    "alias": (Pairs[int], [(1, 2)]),
    "constraint": (Annotated[int, Meta(ge=0)], 1),
    "union": (int | str | None, "a"),
    "Any": (Any, {"b": [1, NOON], "a": None}),
    "optional Any": (Any | None, 1),
    "list": (list[int], [2, 1]),
    "Sequence": (Sequence[int], [2, 1]),
    "tuple": (tuple[str, datetime], ("a", NOON)),
    "tuple with an offset": (tuple[str, datetime], ("a", NIGHT)),
    "empty tuple": (tuple[()], ()),
    "long tuple": (tuple[int, ...], (2, 1)),
    "set": (set[int], {2, 1}),
    "Set": (Set[int], {2, 1}),
    "frozenset": (frozenset[int], frozenset({2, 1})),
    "set of datetimes": (frozenset[datetime], frozenset({NIGHT})),
    "deque": (deque[Point], deque([Point(1.5)])),
    "dict": (dict[str, int], {"b": 1, "a": 2}),
    "Mapping": (Mapping[int, str], {2: "b", 1: "a"}),
    "dict by datetime": (dict[datetime, int], {NIGHT: 1, REPEATED: 2}),
    "dict by dataclass": (dict[Visit, int], {Visit("a", NIGHT): 1}),
    "frozendict": (frozendict[int, bytes], frozendict({1: b"a"})),
    "defaultdict": (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    "Counter": (Counter[Point], Counter({Point(1.5): 2})),
    "OrderedDict": (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    "dataclass": (Point, Point(1.5)),
    "dataclass in UTC": (Visit, Visit("a", NOON)),
    "dataclass with an offset": (Visit, Visit("a", NIGHT)),
    "renamed dataclass": (Renamed, Renamed(5, "ann")),
    "generic dataclass": (Page[Point], Page([Point(1.5)])),
    "recursive dataclass": (Tree, Tree([Tree()])),
    "dataclass with containers": (Backlog, Backlog(deque([Renamed(1)]), {"a"})),
    "NamedTuple": (Seat, Seat(2)),
    "struct": (Order, Order(3)),
    "array struct": (Span, Span(1, 2)),
    "struct without defaults": (Sparse, Sparse(two=3)),
    "union of structs": (Order | Return | None, Return()),
    "attrs": (Part, Part("bolt")),
    "TypedDict": (Options, {"size": 1}),
    "model": (User, User(name="ann")),
    "optional model": (User | None, User(name="ann", age=3)),
    "root model": (RootModel[list[int]], RootModel[list[int]]([1])),
    "model in UTC": boxed(pydantic.AwareDatetime, NOON),
    "model with an offset": boxed(datetime, NIGHT),
    "model with a path": boxed(Path, Path("/a/b")),
    "model with a pure path": boxed(PurePosixPath, PurePosixPath("a")),
    "model with an address": boxed(IPv4Address, IPv4Address("192.0.2.1")),
    "model with an interface": boxed(IPv4Interface, IPv4Interface("192.0.2.1/24")),
    "model with a network": boxed(dict[IPv6Network, int], {IPv6Network("2001:db8::/32"): 1}),
    "model with a zone": boxed(ZoneInfo, ZoneInfo("Europe/Berlin")),
    "model with a URL": boxed(pydantic.HttpUrl, "https://example.com/a"),
    "model with a secret": boxed(pydantic.SecretStr, "hunter2"),
    "model with JSON": boxed(JsonValue, 1.5),
    "model with nested JSON": boxed(JsonValue, {"a": [1, None]}),
    "model with Any": boxed(dict[str, Any], {"a": [1.5]}),
    "model with a union": boxed(Cat | Dog, Dog()),
    "model with a union of texts": boxed(UUID | str, "a"),
    "model with a dataclass": boxed(list[Renamed], [Renamed(1)]),
}
