"""Unknown fields through several reads and writes of one transaction, without a cluster."""

from dataclasses import make_dataclass, replace
from itertools import count
from typing import Any, NamedTuple

import pytest
from msgspec import UNSET, UnsetType, defstruct, field

from objects.values.test_changing_types import RECORDS, A, B, C, New, Old, rewritten, structs
from paxos import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.unknown_fields import UnknownFields, differs_only_in_defaults

OLD, NEW = StoredCoder(Old), StoredCoder(New)


def after_reading(**records):
    """Old code has read these records of new code from the dict `accounts`."""
    unknown = UnknownFields()
    for key, record in records.items():
        data = NEW.encode(record)
        unknown.read("accounts", key.encode(), OLD, data, OLD.decode(data))
    return unknown


def write(unknown, key, record, name="accounts"):
    """Write a record of old code, and return what new code reads."""
    return NEW.decode(unknown.write(name, key, OLD, OLD.encode(record), record))


def test_a_second_write_of_a_key_keeps_the_fields_of_the_first():
    unknown = after_reading(a=A)
    assert [write(unknown, b"a", Old(cents)) for cents in (5, 6)] == [New(5, "a"), New(6, "a")]
    write(unknown, b"new", Old(7))
    unknown.check()


def test_a_key_keeps_the_fields_of_the_record_that_was_moved_there():
    unknown, data = after_reading(b=B), NEW.encode(A)
    moved = OLD.decode(data)
    unknown.read("accounts", b"a", OLD, data, moved)
    assert write(unknown, b"b", moved) == A
    assert write(unknown, b"b", Old(5)) == New(5, "a")


def test_a_record_that_was_read_before_the_first_unknown_field_inherits_none():
    unknown, data = UnknownFields(), OLD.encode(Old(9))
    plain = OLD.decode(data)
    unknown.read("accounts", b"plain", OLD, data, plain)
    unknown.read("accounts", b"a", OLD, NEW.encode(A), Old(1))
    assert write(unknown, b"a", plain) == New(9)


def test_the_fields_of_a_forgotten_key_are_dropped():
    unknown = after_reading(a=A, b=B)
    unknown.forget("accounts", b"a")
    assert [write(unknown, key, Old(5)) for key in (b"a", b"b")] == [New(5), New(5, "b")]
    unknown.check()


def test_a_record_that_is_removed_by_a_swap_may_reappear_in_another_dict():
    unknown = UnknownFields()
    assert unknown.swap("accounts", b"a", OLD, NEW.encode(A), None, None) is None
    assert write(unknown, b"a", Old(5), "archive") == New(5, "a")
    unknown.check()


def test_each_of_two_equal_records_has_to_be_written_again():
    unknown = after_reading(a=A, b=A)
    for key in (b"a", b"b"):
        unknown.remove("accounts", key)
    write(unknown, b"a", Old(5))
    unknown.check()
    write(unknown, b"renamed", Old(5))
    with pytest.raises(MisuseError, match=r"^'accounts' has a record .* `__paxos_removed__`"):
        unknown.check()


@pytest.mark.parametrize(
    ("stored", "change", "expected"),
    [
        ([A, A, C], lambda it: [it[0], it[1], Old(1)], [A, A, C]),
        ([A, A, C], lambda it: [it[0], Old(1), Old(1)], [A, A, C]),
        ([A, C], lambda it: [Old(1), it[0]], [C, A]),
        ([A, A], lambda it: [Old(1)], [A]),
    ],
)
def test_each_old_item_of_a_list_gives_its_fields_to_one_new_item(stored, change, expected):
    assert rewritten(lambda it: list[it], stored, change) == expected


def test_an_ambiguous_item_is_refused_at_any_position():
    with pytest.raises(MisuseError, match="cannot be matched"):
        rewritten(lambda it: list[it], [B, A, C], lambda it: [it[0], Old(1)])


def test_an_unknown_field_of_an_array_is_named_by_its_index():
    old, new = classes = RECORDS["array_like"]
    with pytest.raises(MisuseError, match=r"does not know \(index 1\)"):
        rewritten(lambda it: list[it], [new(1, "a")], lambda _: [old(2)], classes)


def test_a_record_that_replaces_none_is_new():
    stored = {"a": A, "b": None}
    with pytest.raises(MisuseError, match="cannot be matched"):
        rewritten(lambda it: dict[str, it | None], stored, lambda _: {"a": None, "b": Old(1)})


def test_an_item_of_a_list_inherits_nothing_from_a_dict_in_its_place():
    def declare(cls):
        return list[cls] | dict[str, cls]

    with pytest.raises(MisuseError, match="cannot be matched"):
        rewritten(declare, {"a": A}, lambda _: [Old(1)])


def test_a_set_within_an_item_is_compared_in_any_order():
    fields = [("tags", frozenset[int])]
    old, new = defstruct("Post", fields), defstruct("Post", [*fields, ("note", str, "")])
    coder, unknown = StoredCoder(list[old]), UnknownFields()
    data = StoredCoder(Any).encode([{"tags": [2, 1], "note": "a"}])
    unknown.read("posts", b"key", coder, data, coder.decode(data))
    posts = [old(frozenset({1, 2}))]
    written = unknown.write("posts", b"key", coder, coder.encode(posts), posts)
    assert StoredCoder(list[new]).decode(written) == [new(frozenset({1, 2}), "a")]


def test_a_record_in_a_tuple_keeps_its_fields():
    found = rewritten(lambda it: tuple[str, it], ("a", A), lambda _: ("b", Old(5)))
    assert found == ("b", New(5, "a"))


def test_a_record_that_moves_within_a_named_tuple_keeps_its_fields():
    def declare(cls):
        class Pair(NamedTuple):
            first: cls
            second: cls

        return Pair

    assert rewritten(declare, (A, B), lambda it: type(it)(it.second, it.first)) == (B, A)


@pytest.mark.parametrize("record", ["tagged", "tagged array_like"])
def test_a_tag_is_not_an_unknown_field(record):
    old, new = classes = RECORDS[record]
    with pytest.raises(MisuseError, match=r"does not know \((note|index 2)\)"):
        rewritten(lambda it: list[it], [new(1, "a")], lambda _: [old(2)], classes)


def test_a_default_is_not_omitted_beside_an_unknown_field():
    old, new = (StoredCoder(cls) for cls in structs(omit_defaults=True))
    unknown, data = UnknownFields(), new.encode({"cents": 1, "note": "a"})
    zero = old.decode(old.encode({}))
    written = unknown.swap("accounts", b"a", old, data, old.encode(zero), zero)
    assert StoredCoder(Any).decode(written) == {"cents": 0, "note": "a"}


def test_an_unset_field_stays_unset():
    fields = [("limit", int | UnsetType, UNSET)]
    classes = defstruct("Card", fields), defstruct("Card", [*fields, ("note", str, "")])
    stored = classes[1](note="a")
    assert rewritten(lambda it: it, stored, lambda it: it, classes) == stored


# Defaults that differ on each read.

Order = defstruct(
    "Order", [("cents", int, 0), ("id", int, field(default_factory=count(100).__next__))], tag=True
)
Refund = defstruct("Refund", [("cents", int, 0), ("id", int, 0)], tag=True)


@pytest.mark.parametrize(
    ("expected", "matches"),
    [
        ([Order(0, 7), Order(2, 8)], True),
        ([Order(1, 7), Order(2, 8)], False),
        ([Order(0, 7), Order(2, 9)], False),
        ([Refund(0, 7), Order(2, 8)], False),
        ([Order(0, 7)], False),
        ([Order(0, 7), Order(2, 8), Order(3, 9)], False),
    ],
)
def test_only_a_generated_default_matches_any_value(expected, matches):
    coder = StoredCoder(list[Order | Refund])
    found = StoredCoder(Any).encode([{"type": "Order"}, {"type": "Order", "cents": 2, "id": 8}])
    assert differs_only_in_defaults(coder, found, coder.encode(expected)) is matches


def test_a_stored_value_next_to_a_generated_default_has_to_be_equal():
    coder = StoredCoder(tuple[Order, Any])
    found = StoredCoder(Any).encode([{"type": "Order"}, "tea"])
    assert differs_only_in_defaults(coder, found, coder.encode((Order(0, 7), "tea")))
    assert not differs_only_in_defaults(coder, found, coder.encode((Order(0, 7), "milk")))


def test_empty_collections_are_not_generated_defaults():
    empty = defstruct("Order", [("cents", int), ("tags", list[str], []), ("ids", set[int], set())])
    assert not StoredCoder(empty).has_default_factories
    assert StoredCoder(dict[str, Order]).has_default_factories


Line = make_dataclass("Line", [("name", str), ("count", int)], frozen=True)
NotedLine = make_dataclass("Line", [("note", str, "")], bases=(Line,), frozen=True)
CART = [NotedLine("tea", 1, "green"), NotedLine("milk", 1, "oat"), NotedLine("jam", 1, "fig")]


@pytest.mark.parametrize("declare", [lambda it: list[it], lambda it: tuple[it, ...]])
@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize("keep", [lambda it: it, replace], ids=["same neighbors", "copies"])
def test_a_changed_copy_in_a_list_is_never_matched_by_position(declare, position, keep):
    def change(lines):
        return [replace(it, count=2) if it is lines[position] else keep(it) for it in lines]

    with pytest.raises(MisuseError, match="cannot be matched"):
        rewritten(declare, CART, change, (Line, NotedLine))


@pytest.mark.parametrize(
    "change",
    [
        lambda it: [Line("rice", 5), it[1], it[2]],
        lambda it: [Line("rice", 1), it[1], it[2]],
        lambda it: [it[1], it[2], Line("rice", 1)],
        lambda it: [Line("milk", 2), Line("tea", 2), it[2]],
        lambda it: [Line("milk", 2), it[2]],
    ],
    ids=["unrelated", "common count", "shifted", "two changes", "shorter"],
)
def test_a_new_item_in_place_of_one_with_unknown_fields_is_refused(change):
    with pytest.raises(MisuseError, match="cannot be matched"):
        rewritten(lambda it: list[it], CART, change, (Line, NotedLine))
