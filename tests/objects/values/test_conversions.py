"""Harmless conversions are accepted, and similar ones that change the meaning are refused."""

from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from enum import IntEnum, StrEnum
from typing import Literal, NamedTuple
from uuid import UUID

import attrs
import pytest
from pydantic import BaseModel, create_model

from paxos import MisuseError
from paxos.objects._values.stored_coder import StoredCoder

Size = StrEnum("Size", ["SMALL"])
ApiSize = StrEnum("ApiSize", ["SMALL"])


class Point(NamedTuple):
    x: int
    y: int


class Shirt(BaseModel):
    size: Size | str | ApiSize = Size.SMALL


class Tagged(BaseModel):
    size: Size | ApiSize


@attrs.define
class Cached:
    _cache: list[int] = attrs.field(init=False, eq=False, factory=list)

    def __attrs_post_init__(self):
        self._cache.append(id(self))


@dataclass
class Uncompared:
    number: float = field(compare=False)


@dataclass
class Base:
    pass


@dataclass(eq=False)
class Inheriting(Base):
    number: float


@dataclass
class Indifferent:  # noqa: PLW1641 - it is never hashed
    number: float

    def __eq__(self, other):
        return self.__class__ is other.__class__ and self.number > 0


def stored(annotation, value):
    coder = StoredCoder(annotation)
    return coder.decode(coder.encode(value))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Size, ApiSize.SMALL),
        (Point, NamedTuple("Row", [("x", int), ("y", int)])(1, 2)),
        (Shirt, Shirt()),
        (Cached, Cached()),
    ],
)
def test_a_value_that_keeps_its_meaning_is_stored(annotation, value):
    assert stored(annotation, value) == value


def test_the_items_of_a_set_may_sort_differently_once_they_are_parsed():
    texts = {"a" * 32, "B" * 32}
    assert stored(set[UUID], texts) == {*map(UUID, texts)}


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (IntEnum("Level", ["LOW"]), IntEnum("Rank", ["TOP"]).TOP),
        (Point, NamedTuple("Row", [("y", int), ("x", int)])(1, 2)),
        (Tagged, Tagged(size=ApiSize.SMALL)),
        *[(cls, cls(2**53 + 1)) for cls in (Uncompared, Inheriting, Indifferent)],
    ],
)
def test_a_change_that_equality_misses_is_refused(annotation, value):
    with pytest.raises(MisuseError, match="would be read back"):
        stored(annotation, value)


@pytest.mark.parametrize(
    ("union", "value"),
    [
        (int | Decimal, Decimal(2)),
        (float | Decimal, Decimal("1.50")),
        (tuple[int, ...] | Point, Point(1, 2)),
        (set[int] | frozenset[int], frozenset({1})),
    ],
)
def test_a_member_of_a_union_may_come_back_as_an_equal_one(union, value):
    model = create_model("Line", field=union)
    assert stored(model, model(field=value)).field == value


@pytest.mark.parametrize(("declared", "value"), [(str, bytearray(b"a")), (datetime, Decimal(1))])
def test_a_field_is_parsed_as_pydantic_parses_it(declared, value):
    model = create_model("Line", field=declared)
    assert stored(model, {"field": value}) == model(field=value)


def test_a_decimal_may_not_come_back_as_the_nearest_float_of_its_union():
    model = create_model("Line", price=float | Decimal)
    with pytest.raises(MisuseError, match="would be read back as float"):
        stored(model, model(price=Decimal("0.1")))


def test_a_literal_of_a_string_enum_is_stored_in_a_model():
    model = create_model("Line", size=Literal[Size.SMALL])
    assert stored(model, model(size=Size.SMALL)).size is Size.SMALL


@attrs.define
class SelfReferring:
    number: int = attrs.Factory(id, takes_self=True)


@pytest.mark.parametrize("cls", [SelfReferring, make_dataclass("Early", [("field", "Undefined")])])
def test_a_class_that_msgspec_cannot_inspect_is_refused_with_the_reason(cls):
    with pytest.raises(MisuseError, match=r"objects cannot hold .*(takes_self|Undefined)"):
        StoredCoder(cls)
