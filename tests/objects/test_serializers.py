"""Declared types: their descriptions, and the encoding of their values."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple, Optional
from uuid import UUID

import pytest
from msgspec import Meta, Struct

from paxos import MisuseError
from paxos.objects.serializers import Coder


class Job(Struct):
    name: str
    tries: int = 0


class OlderJob(Struct):
    name: str


class Place(NamedTuple):
    row: int


class Colour(Enum):
    RED = "red"


@dataclass
class Point:
    x: float


class Stock(Struct, tag=True):
    items: dict[int, str]


@dataclass
class Plan:
    steps: dict[int, int]


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (int, "int"),
        (Annotated[int, Meta(ge=1)], "int"),
        (Optional[int], "int | None"),  # noqa: UP045 - the other way to say it
        (int | None, "int | None"),
        (None | str | int, "int | str | None"),
        (list[int], "list[int]"),
        (dict[str, list[bytes]], "dict[str, list[bytes]]"),
        (tuple[int, str], "tuple[int, str]"),
        (tuple[int, ...], "tuple[int, ...]"),
        (frozenset[UUID], "frozenset[uuid]"),
        (Literal["a", "b", 1], "int | str"),
        (datetime, "datetime"),
        (Job, "Job"),
        (Place, "Place"),
        (Colour, "Colour"),
        (Point | None, "Point | None"),
        (Any, "Any"),
    ],
)
def test_a_type_has_one_description(annotation: Any, text: str) -> None:
    assert Coder[Any](annotation).kind == text


@pytest.mark.parametrize(
    ("annotation", "one", "other"),
    [
        (float, 1, 1.0),
        (set[str], {"a", "b", "c"}, {"c", "b", "a"}),
        (dict[str, int], {"a": 1, "b": 2}, {"b": 2, "a": 1}),
        (dict[int, str], {1: "a", 2: "b"}, {2: "b", 1: "a"}),
        (dict[Colour, set[int | str]], {Colour.RED: {1, "a"}}, {Colour.RED: {"a", 1}}),
        (list[Stock], [Stock({1: "a", 2: "b"})], [Stock({2: "b", 1: "a"})]),
        (list[Plan], [Plan({1: 2, 3: 4})], [Plan({3: 4, 1: 2})]),
        (
            datetime,
            datetime(2026, 1, 1, 12, tzinfo=UTC),
            datetime(2026, 1, 1, 13, tzinfo=timezone(timedelta(hours=1))),
        ),
    ],
)
def test_equal_values_give_equal_bytes(annotation: Any, one: Any, other: Any) -> None:
    coder = Coder[Any](annotation)
    assert coder.encode(one) == coder.encode(other)
    assert coder.decode(coder.encode(one)) == one


def test_a_value_of_another_type_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"expected int, got 'three' \(Expected `int`, got `str`"):
        Coder(int).encode("three")
    with pytest.raises(MisuseError, match="expected int"):
        Coder(int).encode(1 << 70)


def test_a_type_that_cannot_be_encoded_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"complex.*: make complex a msgspec.Struct"):
        Coder(list[complex])


def test_a_struct_may_get_a_field_with_a_default() -> None:
    assert Coder(Job).decode(Coder(OlderJob).encode(OlderJob("wash"))) == Job("wash", 0)


def test_an_incompatible_struct_is_named_in_the_error() -> None:
    with pytest.raises(MisuseError, match="cannot decode a Job written with a different"):
        Coder(Job).decode(Coder(int).encode(3))
