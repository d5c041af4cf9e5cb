"""Declared types: their descriptions, and the encoding of their values."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from math import nan
from typing import Annotated, Any, Literal, NamedTuple, Optional
from uuid import UUID

import pytest
from msgspec import Meta, Struct, defstruct, msgpack

from paxos import MisuseError
from paxos.objects._client.names import stored_text
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._types.durations import LONGEST_DELAY, milliseconds
from paxos.state_machine._types.serializers import check_integer, check_seconds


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
        (Annotated[int, Meta(title="Count")], "int"),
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
    assert StoredCoder[Any](annotation).kind == text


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
    ],
)
def test_equal_values_give_equal_bytes(annotation: Any, one: Any, other: Any) -> None:
    coder = StoredCoder[Any](annotation)
    assert coder.encode(one) == coder.encode(other)
    assert coder.decode(coder.encode(one)) == one


def test_a_value_of_another_type_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"expected int, got 'three' \(Expected `int`, got `str`"):
        StoredCoder(int).encode("three")
    with pytest.raises(MisuseError, match="expected int"):
        StoredCoder(int).encode(1 << 70)


def test_a_type_that_cannot_be_encoded_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"complex has no schema: use a dataclass"):
        StoredCoder(list[complex])


def test_a_struct_may_get_a_field_with_a_default() -> None:
    assert StoredCoder(Job).decode(StoredCoder(OlderJob).encode(OlderJob("wash"))) == Job("wash", 0)


def test_an_incompatible_struct_is_named_in_the_error() -> None:
    with pytest.raises(MisuseError, match="cannot decode a Job written with a different"):
        StoredCoder(Job).decode(StoredCoder(int).encode(3))


def test_a_stored_name_that_is_not_a_string_is_refused() -> None:
    named = defstruct("Named", [], namespace={"__paxos_name__": 7})
    with pytest.raises(MisuseError, match=r"set Named\.__paxos_name__ to a string, not 7"):
        StoredCoder(named)


def test_a_lossy_value_is_shown_with_what_would_be_read_back() -> None:
    text = r"store this as OlderJob: value \(Job\) would be read back as OlderJob\. Convert"
    with pytest.raises(MisuseError, match=text):
        StoredCoder(OlderJob).encode(Job("wash", 2))


def test_a_value_that_contains_itself_is_refused() -> None:
    loop: list[Any] = []
    loop.append(loop)
    with pytest.raises(MisuseError, match=r"this list\[Any\] is nested too deeply, or contains"):
        StoredCoder(list[Any]).encode(loop)


class Seat(NamedTuple):
    row: int
    is_free: bool = True


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("annotation", "value", "converted"),
    [
        (Seat, (1,), Seat(1)),
        (set[tuple[int]], [[2], [1], [2]], {(1,), (2,)}),
        (set[UUID], {str(UUID(int=7))}, {UUID(int=7)}),
        (datetime, NOON.isoformat(), NOON),
    ],
)
def test_a_conversion_that_loses_nothing_is_accepted(
    annotation: Any, value: Any, converted: Any
) -> None:
    coder = StoredCoder(annotation)
    assert coder.decode(coder.encode(value)) == converted


@dataclass
class Midnight:
    at: datetime

    def __post_init__(self) -> None:
        self.at = self.at.replace(hour=0)


@dataclass
class Rounded:
    x: float

    def __post_init__(self) -> None:
        self.x = round(self.x, 0)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[Rounded], [{"x": 1.0}, {"x": 1.5}]),
        (dict[str, Rounded], {"a": {"x": 1.0}, "b": {"x": 1.5}}),
        (dict[UUID, Rounded], {str(UUID(int=7)): {"x": 1.5}}),
        (set[float], [(1 << 53) + 1]),
        (Midnight, {"at": NOON}),
        (tuple[Decimal, float], (Decimal("sNaN"), (1 << 53) + 1)),
    ],
)
def test_a_conversion_that_changes_any_part_is_refused(annotation: Any, value: Any) -> None:
    with pytest.raises(MisuseError, match="would be read back as"):
        StoredCoder(annotation).encode(value)


@pytest.mark.parametrize(
    "key",
    [(1, 2), Decimal(1), UUID(int=7), Colour.RED, frozenset({1}), OlderJob("wash"), Point(1)],
    ids=str,
)
@pytest.mark.parametrize(
    ("annotation", "wrap"),
    [
        (Any, lambda it: it),
        (tuple[int, Any], lambda it: (1, it)),
        (dict[str, Any], lambda it: {"a": it}),
    ],
    ids=["alone", "in a tuple", "in a dict"],
)
def test_a_key_declared_as_any_must_keep_its_type(annotation: Any, wrap: Any, key: Any) -> None:
    coder = StoredCoder(annotation)
    coder.encode(wrap(key))
    with pytest.raises(MisuseError, match="would be read back as"):
        coder.encode(wrap(key), is_key=True)


def test_a_key_that_keeps_its_type_need_not_equal_itself() -> None:
    assert StoredCoder(Any).encode(nan, is_key=True) == msgpack.encode(nan)


EAST = timezone(timedelta(hours=1))


@pytest.mark.parametrize(
    ("annotation", "key", "stored"),
    [
        (frozenset[int], frozenset({1, -1}), [-1, 1]),
        (frozenset[Decimal], frozenset({Decimal("2.50")}), ["2.5"]),
        (dict[str, Decimal], {"a": Decimal("2.50")}, {"a": "2.5"}),
        (
            frozenset[frozenset[int]],
            frozenset(frozenset({number}) for number in range(6)),
            [[number] for number in range(6)],
        ),
        (time, time(13, 30, tzinfo=EAST), "12:30:00Z"),
        (Decimal, Decimal("1." + "0" * 40 + "10"), "1." + "0" * 40 + "1"),
        (Decimal, Decimal("-Infinity"), "-Infinity"),
        (int | float, 1.5, 1.5),
        (int | float, -(2.0**63), -(2**63)),
        (int | float, -(2.0**63) - 2048, -(2.0**63) - 2048),
        (int | float, 2.0**64 - 2048, 2**64 - 2048),
        (Any, 2.0**64, 2.0**64),
        (tuple[float, Decimal], (2.0**64, Decimal("2.50")), [2.0**64, "2.5"]),
        (tuple[float, Decimal], (-(2.0**64), Decimal("2.50")), [-(2.0**64), "2.5"]),
        (tuple[Decimal, Decimal], (Decimal("Inf"), Decimal("2.50")), ["Infinity", "2.5"]),
    ],
)
def test_a_key_has_the_same_bytes_in_every_process(annotation: Any, key: Any, stored: Any) -> None:
    coder = StoredCoder(annotation)
    assert coder.canonical(coder.encode(key)) == msgpack.encode(stored)


@pytest.mark.parametrize("replacement", [object(), 1 << 70], ids=["unsupported", "too large"])
def test_stored_data_is_kept_if_its_value_cannot_be_encoded_again(replacement: object) -> None:
    @dataclass
    class Replaced:
        x: float

        def __post_init__(self) -> None:
            self.x = replacement

    coder, data = StoredCoder(Replaced), msgpack.encode({"x": 1.0})
    assert not coder.is_encoding_of(data, coder.decode(data))
    assert coder.canonical(data) == data


def test_a_key_that_cannot_be_decoded_keeps_its_bytes() -> None:
    data = msgpack.encode("tea")
    assert StoredCoder(float).canonical(data) == data


def test_data_with_an_added_field_is_not_the_encoding_of_its_value() -> None:
    coder, job = StoredCoder(OlderJob), OlderJob("wash")
    assert coder.is_encoding_of(coder.encode(job), job)
    assert not coder.is_encoding_of(StoredCoder(Job).encode(Job("wash")), job)


# Arguments.


@pytest.mark.parametrize(
    ("duration", "expected"),
    [
        (2.007, 2007),
        (0.0001, 1),
        (timedelta(days=1), 86_400_000),
        (LONGEST_DELAY, 3_153_600 * 10**6),
    ],
)
def test_a_duration_is_rounded_up_to_milliseconds(duration: Any, expected: int) -> None:
    assert milliseconds("ttl", duration) == expected


@pytest.mark.parametrize(
    ("timeout", "seconds"), [(None, None), (0, 0), (timedelta(0), 0), (timedelta(minutes=1), 60)]
)
@pytest.mark.parametrize("is_strict", [False, True])
def test_a_timeout_is_converted_to_seconds(timeout: Any, seconds: Any, is_strict: bool) -> None:
    assert check_seconds(timeout, is_strict=is_strict) == seconds


def test_the_largest_integer_and_a_negative_timeout_are_accepted() -> None:
    check_integer("amount", (1 << 63) - 1)
    assert check_seconds(-1) == -1


@pytest.mark.parametrize(
    ("check", "text"),
    [
        (lambda: stored_text("a name", 7), "a name must be UTF-8 text, not 7"),
        (lambda: check_integer("amount", True), "`amount` must be a 64-bit integer, not True"),
        (lambda: check_integer("amount", 1.0), "`amount` must be a 64-bit integer, not 1.0"),
        (lambda: check_integer("amount", 1 << 63), f"64-bit integer, not {1 << 63}"),
        (lambda: check_seconds("1"), "`timeout` is a number of seconds, not '1'"),
        (lambda: check_seconds(10**400), "`timeout` is a number of seconds, not 1000"),
        (lambda: check_seconds(-1, is_strict=True), "`timeout` must be a non-negative .* not -1"),
        (lambda: milliseconds("ttl", 0), "`ttl` must be a positive .* not 0"),
        (lambda: milliseconds("ttl", True), "`ttl` must be a positive .* not True"),
        (lambda: milliseconds("ttl", LONGEST_DELAY + 1), "of at most 100 years"),
    ],
)
def test_an_invalid_argument_is_named_and_shown(check: Any, text: str) -> None:
    with pytest.raises(MisuseError, match=text):
        check()
