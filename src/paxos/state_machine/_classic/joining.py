"""Joins the parts into which `chunking` has split a large value.

Code with other types may have written them. So the parts decide which fields of a struct were
split, and defaults, length limits and `__post_init__` apply only to the joined value.

A *slot* here is not a log slot, but the place of a field in an encoded composite: see
`encoded.Slot`.
"""

from collections.abc import Iterator
from itertools import groupby
from typing import Any, TypeAlias

from msgspec import inspect

from paxos.codec._decoders import type_info
from paxos.errors import MisuseError
from paxos.state_machine._classic.containers import TrackedCollection
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._classic.shapes import ClassicShape, TrackedStruct
from paxos.state_machine._types import encoded
from paxos.state_machine._types.encoded import CompositeInfo, Slot

Strings: TypeAlias = dict[str | bytes, str | bytes]
"""One copy of each string in the tuple keys that a restore has decoded so far."""


def hold_parts(shape: ClassicShape, parts: list[bytes], strings: Strings, journal: Journal) -> Any:
    """Return the value that these parts encode, as a part of the state.

    A dict is converted part by part, so that its plain values do not all exist at once.
    """
    if type(shape) is not TrackedCollection or not shape.is_dict:
        return shape.hold(decode_parts(shape, parts, strings), journal)
    held = shape.hold({}, journal)
    for part in _decoded_parts(shape, parts, strings):
        held_part = shape.hold(part, journal)
        dict[Any, Any].update(held, dict[Any, Any].items(held_part))  # this bypasses the journal
    shape.check_length(held)
    return held


def decode_parts(shape: ClassicShape, parts: list[bytes], strings: Strings) -> Any:
    """Return the value that these parts encode.

    Where the type allows it, this decodes one part at a time, so that other threads can run.
    It removes them from the list as it goes, so that the state is not in memory twice.
    """
    if isinstance(shape, TrackedCollection):
        value = _decode_dict(shape, parts, strings) if shape.is_dict else _decode_list(shape, parts)
        shape.check_length(value)
        return value
    if len(parts) == 1:
        return shape.codec.decode(parts[0])
    declared = type_info(shape.codec.annotation)
    actual_type = encoded.type_of(parts[0], declared)  # all parts have the same type
    if (
        isinstance(shape, TrackedStruct)
        and isinstance(actual_type, CompositeInfo)
        and shape.may_be_split
    ):
        return _decode_struct(shape, actual_type, parts, strings)
    return shape.codec.decode(join_parts(declared, parts))


def join_parts(declared: inspect.Type | None, parts: list[bytes]) -> bytes:
    """Return the encoding of the whole value. `declared` is None for an unknown field."""
    if len(parts) == 1:
        return parts[0]
    actual_type = encoded.type_of(parts[0], declared)
    if isinstance(actual_type, CompositeInfo):
        encoded_fields, split_fields = _take_apart(actual_type, parts)
        fields = encoded.fields_by_slot(actual_type)
        types = {slot: field.type for slot, field in fields.items()}
        for slot, pieces in split_fields.items():
            encoded_fields[slot] = join_parts(types.get(slot), pieces)
        return encoded.from_slots(encoded_fields)
    if all(map(encoded.is_array, parts)):
        items: list[bytes] = []
        for part in parts:
            items += encoded.items_of(part)
        return encoded.array_of(items)
    if not all(map(encoded.is_map, parts)):
        raise TypeError("only dicts, lists and structs can be split into parts")
    # The value is a dict. A key that is in several parts has a value that was split in turn.
    value_type = actual_type.value_type if isinstance(actual_type, inspect.DictType) else None
    pieces_by_key: dict[bytes, list[bytes]] = {}
    for part in parts:
        for key, value in encoded.entries_of(part):
            pieces_by_key.setdefault(key, []).append(value)
    entries = [(key, join_parts(value_type, pieces)) for key, pieces in pieces_by_key.items()]
    return encoded.map_of(entries)


def _decode_list(shape: TrackedCollection, parts: list[bytes]) -> list[Any]:
    items: list[Any] = []
    for part in _drain(parts):
        items.extend(shape.codec.decode(part))
    return items


def _decode_dict(shape: TrackedCollection, parts: list[bytes], strings: Strings) -> dict[Any, Any]:
    entries: dict[Any, Any] = {}
    for part in _decoded_parts(shape, parts, strings):
        entries.update(part)
    return entries


def _decoded_parts(
    shape: TrackedCollection, parts: list[bytes], strings: Strings
) -> Iterator[dict[Any, Any]]:
    for run in _runs(parts):
        if len(run) == 1:
            yield _intern_keys(shape, shape.codec.decode(run[0]), strings)
        elif shape.inside is None:
            yield shape.codec.decode(join_parts(type_info(shape.codec.annotation), run))
        else:
            encoded_key, _ = encoded.entries_of(run[0])[0]
            key = shape.decode_key(encoded_key)
            pieces = [encoded.entries_of(part)[0][1] for part in _drain(run)]
            yield {key: decode_parts(shape.inside, pieces, strings)}


def _intern_keys(
    shape: TrackedCollection, part: dict[Any, Any], strings: Strings
) -> dict[Any, Any]:
    """Deduplicate the strings in tuple keys. Otherwise, a restored index doubles in size."""
    inside = shape.inside
    if isinstance(inside, TrackedCollection) and inside.is_dict:
        part = {key: _intern_keys(inside, value, strings) for key, value in part.items()}
    if not isinstance(next(iter(part), None), tuple):
        return part
    return {_intern(key, strings): value for key, value in part.items()}


def _intern(key: Any, strings: Strings) -> Any:
    kind = key.__class__
    if kind is tuple:
        return tuple([_intern(item, strings) for item in key])
    return strings.setdefault(key, key) if kind in {str, bytes} else key


def _drain(parts: list[bytes]) -> Iterator[bytes]:
    """Remove and yield each part in order."""
    parts.reverse()
    while parts:
        yield parts.pop()


def _runs(parts: list[bytes]) -> Iterator[list[bytes]]:
    """Group the parts of a dict. Those of one large value each have only its key."""
    for key, run in groupby(_drain(parts), _only_key):
        if key is None:
            yield from ([part] for part in run)
        else:
            yield list(run)


def _only_key(part: bytes) -> bytes | None:
    if encoded.is_map(part) and encoded.length_of(part) == 1:
        return encoded.entries_of(part)[0][0]
    return None


def _decode_struct(
    shape: TrackedStruct, composite: CompositeInfo, parts: list[bytes], strings: Strings
) -> Any:
    """Decode a struct with its dicts and lists left empty, and then fill them."""
    encoded_fields, split_fields = _take_apart(composite, parts)
    fields = encoded.fields_by_slot(composite)
    collections: dict[str, Any] = {}
    for slot, pieces in split_fields.items():
        field = fields.get(slot)
        if field is None:  # the code that wrote the snapshot had a field that this code lacks
            encoded_fields[slot] = join_parts(declared=None, parts=pieces)
        elif isinstance(shape.fields[field.name], TrackedCollection):
            collections[field.name] = decode_parts(shape.fields[field.name], pieces, strings)
            is_map = encoded.is_map(encoded_fields[slot])
            encoded_fields[slot] = encoded.map_of([]) if is_map else encoded.array_of([])
        else:
            encoded_fields[slot] = join_parts(field.type, pieces)
    value = shape.codec.decode(encoded.from_slots(encoded_fields))
    for name, collection in collections.items():
        shape.set(value, name, collection)
    return value


def _take_apart(
    composite: CompositeInfo, parts: list[bytes]
) -> tuple[dict[Slot, bytes], dict[Slot, list[bytes]]]:
    """Return one value of each field of a struct, and all pieces of the fields that were split.

    Each part has a piece of one dict or list. The others are empty or omitted in that part, and
    all other fields are repeated. Both results are keyed by slot: a field's encoded name or index.
    """
    values_by_slot: dict[Slot, list[bytes]] = {}
    part_count = len(parts)
    for part in _drain(parts):
        for slot, data in encoded.slots_of(part).items():
            values_by_slot.setdefault(slot, []).append(data)
    encoded_fields: dict[Slot, bytes] = {}
    split_fields: dict[Slot, list[bytes]] = {}
    for slot, values in values_by_slot.items():
        encoded_fields[slot] = values[0]
        is_repeated = values.count(values[0]) == part_count
        if not is_repeated:
            split_fields[slot] = values
    if not split_fields:
        # Some field was split, so its pieces must all be equal, as in a long list of zeros.
        slot = _only_collection(composite, encoded_fields)
        split_fields[slot] = values_by_slot[slot]
    return encoded_fields, split_fields


def _only_collection(composite: CompositeInfo, encoded_fields: dict[Slot, bytes]) -> Slot:
    """Return the slot of the field that was split, judging only by the types of the fields.

    Raises `MisuseError` unless there is exactly one candidate.
    """
    fields = encoded.fields_by_slot(composite)
    collections: list[Slot] = []
    splittable: list[Slot] = []
    for slot in fields.keys() & encoded_fields.keys():
        declared = fields[slot].type
        actual_type = encoded.type_of(encoded_fields[slot], declared)
        if isinstance(actual_type, inspect.CollectionType | inspect.DictType):
            collections.append(slot)
        if isinstance(actual_type, inspect.ListType | inspect.DictType) and not _is_union(declared):
            splittable.append(slot)
    # Only plain lists and dicts are split. If there is none, the field's type has changed since the
    # snapshot was written, for example to a tuple.
    candidates = splittable or collections
    if len(candidates) != 1:
        raise MisuseError(
            f"the dicts and lists of {composite.cls.__name__} differ from those in the snapshot: "
            "restore their earlier types"
        )
    return candidates[0]


def _is_union(declared: inspect.Type) -> bool:
    if isinstance(declared, inspect.Metadata):
        return _is_union(declared.type)
    return isinstance(declared, inspect.UnionType)
