"""A field with `Since` is hidden from older nodes, and refused where they could not skip it."""

from dataclasses import dataclass
from typing import Annotated, Generic, NamedTuple, TypedDict, TypeVar

import pytest
from msgspec import Meta, Struct, defstruct, msgpack

from paxos import MisuseError
from paxos.state_machine import Since
from paxos.state_machine._types.versions import VersionedCodec, loses

T = TypeVar("T")


@dataclass
class AsDataclass:
    note: Annotated[str, Since(2)] = ""


class AsNamedTuple(NamedTuple):
    note: Annotated[str, Since(2)] = ""


class AsTypedDict(TypedDict):
    note: Annotated[str, Since(2)]


@pytest.mark.parametrize("record", [AsDataclass, AsNamedTuple, AsTypedDict])
def test_since_is_refused_on_a_field_of_anything_but_a_struct(record):
    with pytest.raises(MisuseError, match=f"{record.__name__}.note: only Struct fields can have"):
        VersionedCodec(record)


class Job(Struct):
    note: Annotated[str, Since(2)] = ""


class Box(Struct, Generic[T]):
    content: T
    note: Annotated[str, Since(2)] = ""


class Row(Struct, array_like=True):
    note: Annotated[str, Since(2)] = ""
    count: int = 0


@dataclass
class Shelf:
    job: Job


@pytest.mark.parametrize(
    ("annotation", "words"),
    [
        (Box[int], "Box.note: a field of a generic type cannot have Since"),
        (Row, "Row.note: in an array_like struct, new fields must come last"),
    ],
)
def test_since_is_refused_where_it_cannot_be_left_out(annotation, words):
    with pytest.raises(MisuseError, match=words):
        VersionedCodec(annotation)


def test_a_struct_with_since_cannot_be_inside_a_dataclass():
    with pytest.raises(MisuseError, match="Shelf: make it a Struct, because it contains Since"):
        VersionedCodec(Shelf).encode(Shelf(Job()), 1)


def releases(**options):
    """Return a struct before and after it got a field."""
    fields = [("job_id", int), ("tags", list[str], []), ("tries", int, 3)]
    added = ("note", Annotated[str, Since(2)], "")
    options["forbid_unknown_fields"] = True
    return defstruct("Job", fields, **options), defstruct("Job", [*fields, added], **options)


@pytest.mark.parametrize(
    "options",
    [
        {"rename": "camel"},
        {"omit_defaults": True},
        {"tag": "job", "tag_field": "kind"},
        {"array_like": True},
    ],
    ids=str,
)
def test_a_struct_is_encoded_as_by_old_code_until_its_version_is_active(options):
    old, new = releases(**options)
    codec = VersionedCodec(new)
    assert codec.encode(new(7), 1) == msgpack.encode(old(7))
    assert codec.encode(new(7, note="x"), 2) == msgpack.encode(new(7, note="x"))


PLACES = {
    "alone": (lambda it: it, lambda it: it),
    "annotated": (lambda it: Annotated[it, Meta(title="x")], lambda it: it),
    "optional": (lambda it: it | None, lambda it: it),
    "in a list": (lambda it: list[it], lambda it: [it]),
}


@pytest.mark.parametrize("place", PLACES)
def test_old_code_knows_only_values_without_the_new_field(place):
    declare, wrap = PLACES[place]
    _, new = releases()
    codec = VersionedCodec(declare(new))
    without_note = codec.encode_for_all(wrap(new(7)))
    with_note = codec.encode_for_all(wrap(new(7, note="x")))
    assert codec.is_known(without_note, 1)
    assert not codec.is_known(with_note, 1)
    assert codec.is_known(with_note, 2)


@pytest.mark.parametrize(
    ("before", "after", "is_lost"),
    [
        ({"a": 1}, {"a": 1, "new": 2}, False),
        ({"a": 1, "old": 0}, {"a": 1}, False),
        ({"a": 1, "old": 2}, {"a": 1}, True),
        ({"a": 1}, {"a": 2}, True),
        ([1], [1, 2], False),
        ([1, 0], [1], False),
        ([1, 2], [1], True),
        ([{"old": 2}], [{}], True),
        ([1], None, True),
        (1, [1], True),
    ],
    ids=str,
)
def test_a_conversion_loses_data_only_if_a_value_changes_or_a_nonempty_one_is_dropped(
    before, after, is_lost
):
    assert loses(before, after) is is_lost
