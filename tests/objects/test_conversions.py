"""Harmless conversions are accepted, and similar ones that change the meaning are refused."""

from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import NamedTuple
from uuid import UUID

import attrs
import pytest
from pydantic import BaseModel

from paxos import MisuseError
from paxos.objects.serializers import Coder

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
    coder = Coder(annotation)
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
