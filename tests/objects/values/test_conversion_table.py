"""Executes each row of the table of conversions in `docs/reference/types.md`."""

from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, StrEnum
from fractions import Fraction
from itertools import product
from math import nan
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pytest
from django.utils.safestring import SafeString
from msgspec import Struct

from objects.drawn_types import is_same
from objects.samples import (
    CONTAINERS,
    NOON,
    TOKYO,
    Color,
    Level,
    Options,
    Order,
    Part,
    Point,
    Seat,
    Size,
    Span,
    User,
)
from objects.shared_node import node, shared_node
from paxos import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from releases import ROOT

__all__ = ["node", "shared_node"]


def subclass(base):
    return type("Custom", (base,), {})


class Refund(Struct, rename="camel", tag=True):
    item_count: float


@dataclass
class Visited:
    page: str
    visits: int = field(init=False, compare=False)

    def __post_init__(self):
        self.visits = 0
        self.referrer = None

    def __repr__(self):
        return repr(sorted(vars(self).items()))

    def visit(self):
        self.visits = 1
        self.referrer = "search"
        return self


ID = UUID(int=7)
TWOS = [2, 2.0, Decimal(2), Fraction(2), np.int64(2), np.uint8(2), np.float32(2), np.float64(2)]
COLLECTIONS = {list[int]: list, tuple[int, ...]: tuple, set[int]: set, frozenset[int]: frozenset}
ARGUMENTS = {
    int: [2],
    float: [1.5],
    str: ["a"],
    bytes: [b"\xff"],
    Decimal: ["1.50"],
    UUID: [ID.hex],
    date: [2030, 1, 2],
    datetime: [2030, 1, 2, 3, 4, 5, 6],
    time: [1, 2, 3, 4],
    timedelta: [1, 2, 3],
    **{cls: [[1]] for cls in (list, tuple, set, frozenset)},
}
PLAIN_FORMS = [
    ((1, 2), [1, 2]),
    ({1}, [1]),
    (Point(1.5, 2.5), {"x": 1.5, "y": 2.5}),
    (Part("bolt"), {"label": "bolt"}),
    (Order(3), {"itemCount": 3, "type": "Order"}),
    (Span(1, 2), [1, 2]),
    (Seat(1, 2), [1, 2]),
    (User(userId=7), {"user_id": 7}),
    (Color.RED, "red"),
    (ID, str(ID)),
    (Decimal("1.50"), "1.50"),
    (NOON.date(), "2030-01-02"),
    (NOON.time(), "12:00:00"),
    (NOON.replace(tzinfo=None), "2030-01-02T12:00:00"),
    (timedelta(seconds=2), "PT2S"),
]

ROWS = {
    "a timezone-aware datetime": [
        (datetime, NOON.astimezone(ZoneInfo("Asia/Tokyo")), NOON.astimezone(TOKYO)),
        (datetime, subclass(datetime)(2030, 1, 2, 21, tzinfo=TOKYO), NOON.astimezone(TOKYO)),
        (Any, NOON.astimezone(TOKYO), NOON),
    ],
    "a `time` with a `ZoneInfo`": [(time, time(9, tzinfo=ZoneInfo("Asia/Tokyo")), time(9))],
    "a dict": [(dict[str, int], {"b": 1, "a": 2}, {"a": 2, "b": 1})],
    "a number": [
        *[(cls, two, cls(2)) for cls, two in product([int, float], TWOS)],
        (Decimal, np.int64(2), Decimal(2)),
        (Decimal, 0.1, Decimal("0.1")),
        (Decimal, 2**70, Decimal(2**70)),
        (float, 2**70, 2.0**70),
        (float, Decimal("19.90"), 19.9),
        (bool, np.True_, True),
        (Any, np.int64(2), 2),
        (dict[int, float], {np.int64(1): Decimal("0.5"), 2.0: 1}, {1: 0.5, 2: 1.0}),
        (set[float], {Decimal("9.1"), Decimal("10.1")}, {9.1, 10.1}),
        (set[Point], {Point(Decimal("1.5"))}, {Point(1.5)}),
        (Span, [1.0, 2], Span(1, 2)),
        (Options, {"x": 2.0}, {"x": 2}),
        (Order | Refund, Refund(Decimal("1.5")), Refund(1.5)),
    ],
    "a list, tuple, set or deque": [
        *[
            (declared, given([1, 2]), COLLECTIONS[declared]([1, 2]))
            for declared, given in product(COLLECTIONS, [*COLLECTIONS.values(), deque])
        ],
        (set[int], [2, 1, 2], {1, 2}),
        (list[Point], deque([Point(1.5)]), [Point(1.5)]),
    ],
    "a `bytearray`, or a subclass of a built-in type": [
        *[(cls, subclass(cls)(*given), cls(*given)) for cls, given in ARGUMENTS.items()],
        *[(declared, SafeString("<p>"), "<p>") for declared in (str, Any)],
        *[(declared, np.float64(1.5), 1.5) for declared in (float, Any)],
        (float, np.float64(nan), nan),
        (str, np.str_("a"), "a"),
        (bytes, bytearray(b"a"), b"a"),
        (dict[str, int], {SafeString("b"): 1, "a": 2}, {"a": 2, "b": 1}),
        (dict[str, int], defaultdict(int, a=1), {"a": 1}),
        (dict[str, int], OrderedDict(a=1), {"a": 1}),
        (str, Size.SMALL, "small"),
        (int, Level.HIGH, 2),
    ],
    "any value, if the declared type is `Any` or matches": [
        (declared, value, plain) for value, plain in PLAIN_FORMS for declared in (Any, type(plain))
    ],
    "a plain form": [
        *[(type(value), plain, value) for value, plain in PLAIN_FORMS],
        (Point, {"x": 1.5}, Point(1.5, 0.0)),
        (Order, {"item_count": 3}, Order(3)),
        (Order | Refund, {"type": "Refund", "item_count": 1.5}, Refund(1.5)),
        (UUID, SafeString(ID), ID),
    ],
    "a record or enum member of another class": [
        (Point, make_dataclass("Point", ["x"])(1.5), Point(1.5)),
        (Order, make_dataclass("Order", ["item_count"])(3), Order(3)),
        (Color, Enum("Color", {"RED": "red"}).RED, Color.RED),
        (Size, StrEnum("ApiSize", ["SMALL"]).SMALL, Size.SMALL),
        (Seat, NamedTuple("Row", [("row", int), ("number", int)])(1, 2), Seat(1, 2)),
    ],
    "a record with attributes that are not fields": [(Visited, Visited("/").visit(), Visited("/"))],
}
"""For the first words of each row: declared types, what is written, and what is read back."""


def test_each_row_of_the_manual_has_examples():
    page = (ROOT / "docs/reference/types.md").read_text()
    table = page.split("| Written | Read back |\n|---|---|\n")[1].split("\n\n")[0]
    for line, row in zip(table.splitlines(), ROWS, strict=True):
        assert line.startswith(f"| {row}")


@pytest.mark.parametrize("row", ROWS)
def test_a_value_is_read_back_as_its_row_says(node, row):
    for number, (declared, written, expected) in enumerate(ROWS[row]):
        shared = node.dict[str, declared](str(number))
        shared.set("key", written)
        assert repr(shared.get("key")) == repr(expected)
        assert shared.compare_and_set("key", written, written), written


@pytest.mark.long
@pytest.mark.parametrize("container", [name for name in CONTAINERS if name != "model"])
@pytest.mark.parametrize("row", ROWS)
def test_a_row_also_applies_within_a_container(row, container):
    wrap = CONTAINERS[container]
    for declared, written, expected in ROWS[row]:
        outer_type, outer = wrap(declared, written)
        _, expected_outer = wrap(declared, expected)
        coder = StoredCoder(outer_type)
        assert is_same(expected_outer, coder.decode(coder.encode(outer))), written


@pytest.mark.long
def test_a_subclass_is_also_converted_within_a_model():
    for declared, written, expected in ROWS["a `bytearray`, or a subclass of a built-in type"]:
        model, box = CONTAINERS["model"](declared, written)
        coder = StoredCoder(model)
        assert is_same(expected, coder.decode(coder.encode(box)).the_field), written


@pytest.mark.parametrize(
    ("declared", "forms"),
    [
        *[(declared, TWOS) for declared in (int, float, Decimal)],
        (Any, [2, np.float64(2), np.int64(2)]),
        (str, ["a", SafeString("a"), np.str_("a")]),
        (Order, [Order(3), {"itemCount": 3}, {"item_count": 3}]),
    ],
)
def test_all_forms_of_a_key_are_one_key(node, declared, forms):
    shared = node.dict[declared, int]("counts")
    for count, key in enumerate(forms, 1):
        shared.increment(key)
        assert shared.get(key) == count


def test_a_counter_adds_any_whole_number(node):
    for count, two in enumerate(TWOS, 1):
        assert node.counter("hits").add(two) == 2 * count


class Distinct(str):
    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other):
        return self is other


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        *[(int, value) for value in (2.5, Decimal("2.5"), nan, Decimal("1E+999999"), "2", True)],
        *[(float, value) for value in (np.int64(2**53 + 1), 2**70 + 1, 10**400, Fraction(1, 3))],
        *[(float, Decimal(text)) for text in ("0.1000000000000000000001", "1E+999", "sNaN")],
        *[(Any, value) for value in (np.timedelta64(1, "ns"), np.array([1, 2]), Distinct("a"))],
        (tuple[int, int], (2.0, "2")),
        (dict[float, int], {Decimal("0.1"): 1, 0.1: 2}),
        (Order, {"item_count": 1, "itemCount": 2}),
        (Order, {"count": 1}),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_conversion_that_no_row_allows_is_refused(declared, value):
    with pytest.raises(MisuseError):
        StoredCoder(declared).encode(value)
