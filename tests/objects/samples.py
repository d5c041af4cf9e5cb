"""Types and values that programs store, and containers to put them in. None uses the library."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum
from functools import cache
from ipaddress import IPv4Address
from math import nan
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import attrs
from msgspec import Struct, defstruct
from pydantic import (
    AfterValidator,
    BaseModel,
    Field,
    HttpUrl,
    Json,
    PlainSerializer,
    RootModel,
    SecretStr,
    create_model,
    model_serializer,
)
from typing_extensions import TypedDict

Color = Enum("Color", {"RED": "red"})
Shade = Enum("Shade", {"DARK": "dark"}, type=str)
Size = StrEnum("Size", ["SMALL"])
Level = IntEnum("Level", ["LOW", "HIGH"])
Rights = IntFlag("Rights", ["READ", "WRITE", "RUN"])


class Html(str):
    __slots__ = ()


class Mean(float):
    pass


class Moment(datetime):
    pass


class Duration(timedelta):
    pass


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0.0


class Seat(NamedTuple):
    row: int
    number: int = 0


class Order(Struct, rename="camel", tag=True, frozen=True):
    item_count: int = 0


class Span(Struct, array_like=True, frozen=True):
    start: int
    end: int


@attrs.frozen
class Part:
    label: str


class Options(TypedDict):
    x: int


class User(BaseModel, frozen=True):
    user_id: int = Field(alias="userId")


class Money(BaseModel):
    cents: int

    @model_serializer
    def as_text(self):
        return f"${self.cents / 100}"


Letter = create_model("Letter", due=Annotated[date, PlainSerializer(lambda day: f"{day:%d.%m.%Y}")])
Tags = create_model("Tags", tags=Annotated[list[str], PlainSerializer(",".join)])
Payload = create_model("Payload", body=Json[list[int]])
Login = create_model("Login", pin=SecretStr)
Hidden = create_model("Hidden", pin=(str | None, Field(None, exclude=True)))
Filled = create_model("Filled", note=(Annotated[str | None, AfterValidator(lambda _: "-")], None))

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
TOKYO = timezone(timedelta(hours=9))

SAMPLES = {
    int: [0, 2, 2**53 + 1],
    bool: [True],
    float: [2.0, 0.1, -0.0, nan, Mean(1.5)],
    Decimal: [*map(Decimal, ["1", "2", "1.50", "0.1"])],
    str: ["é", "2", "red", "2030-01-02", str(UUID(int=7)), Html("<p>")],
    bytes: [b"\xff", b"red"],
    bytearray: [bytearray(b"a")],
    type(None): [None],
    UUID: [UUID(int=7)],
    datetime: [
        NOON,
        NOON.astimezone(TOKYO),
        NOON.replace(tzinfo=None),
        Moment(2030, 1, 2, tzinfo=TOKYO),
    ],
    date: [NOON.date()],
    time: [time(1, 2), time(1, 2, tzinfo=TOKYO)],
    timedelta: [timedelta(seconds=2), Duration(hours=1)],
    Color: [Color.RED],
    Shade: [Shade.DARK],
    Size: [Size.SMALL],
    Level: [Level.HIGH],
    Rights: [Rights.READ | Rights.RUN],
    Literal["on", 3]: ["on", 3],
    list[int]: [[], [2, 1]],
    tuple[int, ...]: [(2, 1)],
    set[int]: [{2, 1}],
    frozenset[int]: [frozenset({2, 1})],
    deque[int]: [deque([2, 1])],
    dict[str, int]: [{"x": 1}, defaultdict(int, x=1), OrderedDict(y=2, x=1), Counter("xx")],
    dict[int, str]: [{2: "b", 1: "a"}],
    dict[timedelta, int]: [{Duration(hours=1): 1, Duration(minutes=30): 2}],
    PurePosixPath: [PurePosixPath("/a")],
    IPv4Address: [IPv4Address("192.0.2.1")],
    HttpUrl: [HttpUrl("https://example.com/a")],
    Point: [Point(1, 2.5)],
    Seat: [Seat(2, 1)],
    Order: [Order(3)],
    Span: [Span(1, 2)],
    Part: [Part("bolt")],
    Options: [Options(x=2)],
    User: [User(userId=7)],
    RootModel[list[int]]: [RootModel[list[int]]([1])],
    Money: [Money(cents=250)],
    Letter: [Letter(due=NOON.date())],
    Tags: [Tags(tags=["a", "b"])],
    Payload: [Payload(body="[1]")],
    Login: [Login(pin="1234")],
    Hidden: [Hidden(), Hidden(pin="1234")],
    Filled: [Filled()],
    Any: [{"a": [1, (2.5, None)]}],
}
"""Values of each type."""


def in_record(define):
    """Return a container whose class `define` creates from a name and a list of fields."""

    @cache
    def record_of(declared, _spelling):  # unions in different orders are equal
        return define("Box", [("the_field", declared)])

    def wrap(declared, value):
        cls = record_of(declared, repr(declared))
        return cls, getattr(cls, "model_construct", cls)(the_field=value)

    return wrap


def define_model(name, fields):
    return create_model(name, __config__={"arbitrary_types_allowed": True}, **dict(fields))


CONTAINERS = {
    "list": lambda declared, value: (list[declared], [value]),
    "tuple": lambda declared, value: (tuple[str, declared], ("a", value)),
    "dict": lambda declared, value: (dict[int, declared], {1: value}),
    "optional": lambda declared, value: (declared | None, value),
    "dataclass": in_record(lambda *definition: make_dataclass(*definition, frozen=True)),
    "named tuple": in_record(NamedTuple),
    "struct": in_record(lambda *definition: defstruct(*definition, rename="camel", frozen=True)),
    "model": in_record(define_model),
}
"""Functions that put a type and a value into a container, and return its type and value."""
