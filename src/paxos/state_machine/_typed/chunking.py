"""Encodes a typed machine's state lazily and in small parts, while commands keep changing it."""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from dataclasses import fields, is_dataclass
from functools import cache
from math import inf
from operator import length_hint
from typing import Any, Final
from weakref import finalize

from msgspec import Struct, structs
from msgspec.structs import astuple, force_setattr

from paxos.errors import MisuseError
from paxos.state_machine._typed.annotations import kind_of
from paxos.state_machine._typed.shapes import CollectionShape, RecordShape, Shape, View
from paxos.state_machine._typed.undo import Journal

ITEMS_PER_PART: Final = 512
"""How many items of a dict or list are encoded at a time. With small items, a part has about ten
kilobytes, and blocks the event loop for well under a millisecond.
"""

NESTED_ITEMS_PER_PART: Final = 1 << 14
"""How many nested items a part may have. More would take over ten milliseconds."""

PART_BYTES: Final = 1 << 20
"""How many bytes and characters the strings in a part may have, unless it is a single value."""

_SCALARS: Final = frozenset({int, str, float, bytes, bytearray, bool, type(None)})


def encode_lazily(
    attributes: list[tuple[Shape, Any]], version: int, journal: Journal, *, stays: bool
) -> Iterator[bytes]:
    """Return the encoded parts of these values as they are now.

    If `stays` is true, commands may change the values before the parts are read.
    """
    view: View = {}

    def close() -> None:
        journal.views = tuple(other for other in journal.views if other is not view)

    def encode() -> Iterator[bytes]:
        for shape, value in attributes:
            head = shape.head
            for part in _parts(shape, value, view, is_attribute=True):
                yield head + _readable(shape, part, version)
        closed()

    journal.restore_order(inf)
    journal.views += (view,)
    chunks = encode()
    closed = finalize(chunks, close)  # also if the snapshot is abandoned
    for shape, value in attributes if stays else ():
        shape.visit(value, journal, None, None)
    return chunks


def _readable(shape: Shape, part: Any, version: int) -> bytes:
    """Encode a part and check that it round-trips, before the log is trimmed.

    For example, an int in a float field would be read back as a float.
    """
    data = shape.codec.encode(part, version)
    if shape.codec.encode(shape.codec.decode(data), version) != data:
        raise MisuseError(
            f"{shape.name} holds types that differ from its annotation, or an object whose "
            "`__post_init__` changes its fields each time it is restored"
        )
    return data


def _parts(shape: Shape, value: Any, view: View, *, is_attribute: bool = False) -> Iterator[Any]:
    """Yield copies of a large dict, list or struct in parts, and of anything else as a whole.

    Each part of a nested value repeats the key or struct around it, without its other dicts and
    lists. A part must be valid by itself, so a nested value with a minimum length or a
    `__post_init__` stays whole.
    """
    shape = shape.of(value)
    if isinstance(shape, CollectionShape) and (is_attribute or not _has_minimum(shape)):
        keys, values = shape.contents(value, view)
        for start in range(0, len(values) or 1, ITEMS_PER_PART):
            some = slice(start, start + ITEMS_PER_PART)
            yield from _split(shape, keys[some], values[some], view)
    elif isinstance(shape, RecordShape) and (growing := _fields_to_split(shape, value, view)):
        contents, rest = shape.contents(value, view), copy(value)
        for name, field in shape.fields.items():
            if name in growing:
                force_setattr(rest, name, growing[name].build([], [], view))
            else:
                force_setattr(rest, name, field.copy(contents[name], view))
        for name, field in growing.items():
            for part in _parts(field, contents[name], view):
                piece = copy(rest)
                force_setattr(piece, name, part)
                yield piece
    else:
        yield shape.copy(value, view)


def _split(shape: CollectionShape, keys: list[Any], values: list[Any], view: View) -> Iterator[Any]:
    """Yield these items of a dict or list as one part, or as several if they are too large."""
    inside, half = shape.inside, len(values) // 2
    if _weight(inside, values, view) <= NESTED_ITEMS_PER_PART:
        part = shape.build(keys, values, view)
        if _size([part]) <= PART_BYTES:
            yield part
            return
        if half:
            yield from _split(shape, keys[:half], values[:half], view)
            yield from _split(shape, keys[half:], values[half:], view)
            return
    for place, value in enumerate(values):
        if shape.is_dict and inside is not None:
            yield from ({keys[place]: part} for part in _parts(inside, value, view))
        else:
            yield shape.build(keys[place : place + 1], [value], view)


def join_parts(whole: dict[Any, Any] | list[Any] | Struct | None, part: Any) -> None:
    """Add the next part to a value. Raises `TypeError` if the value cannot have parts."""
    if isinstance(whole, list):
        whole.extend(part)
    elif isinstance(whole, dict):
        for key in whole.keys() & part.keys():
            join_parts(whole[key], part.pop(key))
        whole.update(part)
    elif isinstance(whole, Struct):
        for name in _collections_of(type(whole)):
            join_parts(getattr(whole, name), getattr(part, name))
    else:
        raise TypeError(f"{whole.__class__.__name__} cannot be split into parts")


@cache
def _collections_of(struct: type[Struct]) -> list[str]:
    return [field.name for field in structs.fields(struct) if kind_of(field.type)]


def _has_minimum(shape: CollectionShape) -> bool:
    return shape.lengths is not None and shape.lengths[0] > 0


def _growing(shape: RecordShape) -> dict[str, CollectionShape]:
    """Return the dict and list fields of a struct, or nothing for any other value."""
    found = shape.mutable.items() if shape.is_struct else ()
    return {name: field for name, field in found if isinstance(field, CollectionShape)}


def _fields_to_split(shape: RecordShape, value: Any, view: View) -> dict[str, CollectionShape]:
    """Return the dicts and lists of a struct that is too large for one part, if it can be split."""
    growing, contents = _growing(shape), shape.contents(value, view)
    if not growing or shape.post_init is not None or any(map(_has_minimum, growing.values())):
        return {}
    if [*growing] != _collections_of(
        value.__class__
    ):  # `join_parts` would join an optional one too
        return {}
    is_large = _weight(shape, [value], view) > NESTED_ITEMS_PER_PART + 1 or (
        _size([field.copy(contents[name], view) for name, field in growing.items()]) > PART_BYTES
    )
    return growing if is_large else {}


def _weight(shape: Shape | None, values: list[Any], view: View) -> int:
    """Count these values and their nested items. Stop counting once the limit is exceeded."""
    weight = len(values)
    for value in values if shape else ():
        if weight > NESTED_ITEMS_PER_PART + 1:
            break
        own = shape and shape.of(value)
        if isinstance(own, CollectionShape):
            contents = own.contents(value, view)
            if len(contents[1]) > NESTED_ITEMS_PER_PART:  # copy it only once
                view.setdefault(id(value), (value, contents))
            weight += _weight(own.inside, contents[1], view)
        elif isinstance(own, RecordShape):
            for name, field in _growing(own).items():
                weight += _weight(field, [own.contents(value, view)[name]], view)
    return weight


def _size(values: Any) -> int:
    """Return the total length of the strings and bytes in these plain values."""
    if _SCALARS.issuperset(map(type, values)):
        return sum(map(length_hint, values))
    size = 0
    for value in values:
        if type(value) in _SCALARS:
            size += length_hint(value)
        elif isinstance(value, dict):
            size += _size(value.keys()) + _size(value.values())
        elif isinstance(value, list | tuple | Struct):
            size += _size(astuple(value) if isinstance(value, Struct) else value)
        elif is_dataclass(value):
            size += _size([getattr(value, field.name) for field in fields(value)])
    return size
