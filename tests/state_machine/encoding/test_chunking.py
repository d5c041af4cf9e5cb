"""Large values are split into parts, however they are nested."""

from dataclasses import dataclass
from datetime import date
from typing import Annotated

import pytest
from msgspec import Meta, Struct, json, msgpack

from paxos.errors import MisuseError
from paxos.state_machine import TypedStateMachine
from paxos.state_machine._classic import chunking
from paxos.state_machine._types import encoded
from state_machine.machines import machine_with


class Shop(Struct):
    """A struct that can grow."""

    name: str
    stock: dict[str, int] = {}
    rows: list[list[int]] = []


class Shops(TypedStateMachine):
    """Values of any depth."""

    stock: dict[str, dict[str, int]]
    deep: dict[str, dict[str, dict[int, list[int]]]]
    shops: dict[str, Shop]
    best: Shop = Shop("none")
    rows: list[list[int]]


@pytest.mark.long
def test_large_nested_values_are_split_into_small_chunks():
    """A node that took one in a single step would answer nobody meanwhile."""
    shops = Shops()
    many = {f"item {number}": number for number in range(40_000)}
    shops.stock = {"first": {}, "large": many, "small": {"a": 1}, "larger": many | {"b": 1}}
    shops.deep = {"a": {"b": {1: list(range(40_000)), 2: []}, "c": {}}}
    shops.shops = {"x": Shop("x", many, [[1], [2]]), "y": Shop("y", {"a": 1}, [[3]])}
    shops.best = Shop("best", many)
    shops.rows = [list(range(1000))] * 500
    chunks = list(shops.snapshot())
    assert max(map(len, chunks)) < 300_000
    restored = Shops()
    restored.restore(chunks)
    assert json.encode(vars(restored)["stock"]) == json.encode(shops.stock)
    assert (restored.deep, restored.shops, restored.best) == (shops.deep, shops.shops, shops.best)
    assert list(restored.snapshot()) == chunks


@dataclass
class Letter:
    text: str


class Note(Struct):
    text: str


class Pair(Struct):
    left: list[int] = []
    right: list[int] = []


class Book(Struct):
    pages: list[str] = []


class Left(Struct, tag=True):
    rows: list[int]


class Right(Struct, tag=True):
    name: str
    cells: list[int]


class LeftRow(Left, array_like=True):
    pass


class RightRow(Right, array_like=True):
    pass


class Sparse(Struct, omit_defaults=True):
    rows: list[int] = []
    counts: dict[int, int] = {}


class Mall(Struct):
    shops: dict[str, Left]


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(chunking, "ITEMS_PER_PART", 4)
    monkeypatch.setattr(chunking, "NESTED_ITEMS_PER_PART", 8)
    monkeypatch.setattr(chunking, "PART_BYTES", 20)


def parts_of(annotation, value):
    """Return the decoded parts of a value, after checking that they restore it."""
    machine = machine_with(annotation, value)
    chunks = [*machine.snapshot()]
    restored = type(machine)()
    del restored.value
    restored.restore(chunks)
    assert repr(restored.value) == repr(value)
    assert restored.has_converted(chunks)
    return [msgpack.decode(chunk)[1] for chunk in chunks]


TEN = "x" * 10
LONG = "x" * 21

PARTS = {
    "empty": (list[int], [], [[]]),
    "a full part": (list[int], [1, 2, 3, 4], [[1, 2, 3, 4]]),
    "one more item": (list[int], [1, 2, 3, 4, 5], [[1, 2, 3, 4], [5]]),
    "all bytes": (list[str], [TEN, TEN], [[TEN, TEN]]),
    "halves": (list[str], [TEN, TEN, "a", "b"], [[TEN, TEN], ["a", "b"]]),
    "uneven halves": (list[str], [TEN, TEN, "a"], [[TEN], [TEN, "a"]]),
    "long keys": (dict[str, str], {TEN: TEN, "a": ""}, [{TEN: TEN}, {"a": ""}]),
    "a long value": (dict[int, str], {1: LONG, 2: "a"}, [{1: LONG}, {2: "a"}]),
    "all nested items": (list[list[int]], [[1] * 3, [2] * 3], [[[1] * 3, [2] * 3]]),
    "one more nested item": (list[list[int]], [[1] * 3, [2] * 4], [[[1] * 3], [[2] * 4]]),
    "a nested list": (dict[int, list[int]], {1: [0] * 8}, [{1: [0] * 4}] * 2),
    "nested strings": (dict[int, list[str]], {1: [LONG, "a"]}, [{1: [LONG]}, {1: ["a"]}]),
    "halves before nested lists": (
        dict[int, list[str]],
        {1: [""] * 5, 2: [LONG]},
        [{1: [""] * 5}, {2: [LONG]}],
    ),
    "a minimum length": (
        dict[int, Annotated[list[int], Meta(min_length=1)]],
        {1: [0] * 9},
        [{1: [0] * 9}],
    ),
    "a maximum length": (
        dict[int, Annotated[list[int], Meta(max_length=8)]],
        {1: [0] * 8},
        [{1: [0] * 4}] * 2,
    ),
    "a full struct": (Pair, Pair([1] * 3, [2] * 3), [{"left": [1] * 3, "right": [2] * 3}]),
    "a larger struct": (
        Pair,
        Pair([1] * 3, [2] * 4),
        [{"left": [1] * 3, "right": []}, {"left": [], "right": [2] * 4}],
    ),
    "a struct with all bytes": (
        Book,
        Book([TEN, TEN, "", "", ""]),
        [{"pages": [TEN, TEN, "", "", ""]}],
    ),
    "a struct with more bytes": (Book, Book([LONG, "a"]), [{"pages": [LONG]}, {"pages": ["a"]}]),
}


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize("case", PARTS)
def test_where_a_value_is_split_never_changes(case):
    """Nodes of different releases compare the digests of these parts."""
    annotation, value, expected = PARTS[case]
    assert parts_of(annotation, value) == expected


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    ("kind", "make"),
    [
        (Note, Note),
        (Letter, Letter),
        (dict[int, str], lambda text: {1: text}),
        (tuple[tuple[str], str, str], lambda text: ((text[:4],), text[4:8], text[8:])),
    ],
    ids=["struct", "dataclass", "dict", "tuple"],
)
def test_nested_strings_count_toward_the_size_of_a_part(kind, make):
    assert len(parts_of(list[kind], [make(TEN), make(TEN)])) == 1
    assert len(parts_of(list[kind], [make(TEN), make(TEN + "x")])) == 2


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[date, list[int]], {date(2020, 1, 2): [*range(9)]}),
        (Annotated[Left, Meta(title="x")] | None, Left([*range(9)])),
        (list[int] | Shop, Shop("a", dict.fromkeys("abcdefghi", 1))),
        (Pair | list[int], [*range(9)]),
        (Left | Right, Left([0] * 12)),
        (Left | Right, Right("a", [0] * 12)),
        (dict[int, int] | LeftRow | RightRow, RightRow("a", [*range(9)])),
        (LeftRow | RightRow, LeftRow([0] * 12)),
        (Sparse, Sparse([*range(9)], {1: 1})),
        (Mall | None, Mall({"a": Left([*range(9)]), "b": Left([])})),
    ],
    ids=str,
)
def test_a_split_value_is_restored_with_its_type(annotation, value):
    assert len(parts_of(annotation, value)) > 1


def test_a_value_that_changes_with_each_restore_fails_the_snapshot():
    class Aging(Struct, frozen=True):
        years: list[int] = []

        def __post_init__(self):
            self.years.append(1)

    class Machine(TypedStateMachine):
        runs_on_every_node = True
        value: Aging = Aging()

    with pytest.raises(MisuseError, match="value holds an object whose `__post_init__` changes"):
        list(Machine().snapshot())


@pytest.mark.parametrize("length", [0, 15, 16, 256, (1 << 16) - 1, 1 << 16])
def test_joined_arrays_have_the_header_that_msgspec_writes(length):
    data = msgpack.encode([0] * length)
    assert encoded.array_of([b"\x00"] * length) == data
    assert (encoded.is_array(data), encoded.is_map(data)) == (True, False)
    assert encoded.length_of(data) == length


@pytest.mark.parametrize("length", [0, 7, 8, 15, 16, 256])
def test_a_map_is_taken_apart_and_joined_unchanged(length):
    data = msgpack.encode(dict.fromkeys(range(length), "x"))
    assert encoded.map_of(encoded.entries_of(data)) == data
    assert (encoded.is_array(data), encoded.is_map(data)) == (False, True)


def test_a_map_may_have_more_entries_than_two_bytes_can_count():
    data = encoded.map_of([(b"\x01", b"\x02")] * (1 << 16))
    assert msgpack.decode(data) == {1: 2}
    assert encoded.length_of(data) == 1 << 16
