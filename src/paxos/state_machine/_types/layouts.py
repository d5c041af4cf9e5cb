"""Finds the fields in an encoded value, to rename them, or to compare them with their class.

msgspec and Pydantic know neither `StoredAs` nor `__paxos_removed__`, and skip unknown fields.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, cycle, repeat
from typing import NamedTuple

from msgspec import msgpack

from paxos.state_machine._types import encoded
from paxos.state_machine._types.descriptions import (
    ANY,
    CompositeType,
    Names,
    TupleType,
    Type,
    UnionType,
)
from paxos.state_machine._types.encoded import Slot


class Difference(NamedTuple):
    """How the fields of an encoded value differ from those of its class."""

    type: CompositeType
    missing: list[Slot]
    """Without those that its own class may omit."""

    unknown: list[Slot]


def name_of(slot: Slot) -> str:
    """Return the name of a field, or its index as text."""
    return f"index {slot}" if isinstance(slot, int) else str(msgpack.decode(slot))


def type_of(data: bytes, declared: Type, names: Names) -> Type | None:
    """Return the type of an encoded map or array, or None if nothing declares its parts.

    That is a union only if it has labels. Of any other, it is the member that fits best.
    """
    is_map = encoded.is_map(data)
    if is_map and isinstance(declared, CompositeType) and not declared.composite.is_root_model:
        return None if declared.composite.is_positional else declared  # the most frequent case
    if not is_map and not encoded.is_array(data):
        return None
    if isinstance(declared, UnionType) and declared.labels:
        return declared if is_map else None
    form = "map" if is_map else "array"
    candidates: list[Type] = []
    for member in declared.members:
        actual: Type | None = member if member.form.endswith(form) else None
        if isinstance(member, CompositeType) and member.composite.is_root_model:
            actual = type_of(data, member.parts[0], names)
        if actual is not None:
            candidates.append(actual)
    if len(candidates) == 1:
        return candidates[0]
    return min(candidates, key=partial(_misfit, data, names), default=None)


def _misfit(data: bytes, names: Names, candidate: Type) -> tuple[bool, int, bool]:
    """Rank a member of a union: by its tags, then by its fields, and a dict last."""
    if isinstance(candidate, CompositeType):
        tags = {slot: field.tags for slot, field in candidate.slots[names].items()}
        tags |= {slot: {tag} for slot, tag in candidate.composite.encoded_tag.items()}
        found = encoded.slots_of(data).items()
        if any(tags.get(slot) and part not in tags[slot] for slot, part in found):
            return True, 0, False
    count = sum(len(it.missing) + len(it.unknown) for it in differences(data, candidate, names))
    return False, count, not isinstance(candidate, CompositeType)


def parts_of(data: bytes, actual: Type) -> Iterable[tuple[bytes, Type]]:
    """Return the items of an array, or the keys and values of a map in turn, with their types."""
    if isinstance(actual, UnionType):
        members = {label: member for member, label in actual.labels.items()}
        entries = encoded.entries_of(data)
        return [it for key, part in entries for it in [(key, ANY), (part, members.get(key, ANY))]]
    if isinstance(actual, TupleType):
        return zip(encoded.items_of(data), chain(actual.parts, repeat(ANY)), strict=False)
    return zip(encoded.parts_of(data), cycle(actual.parts), strict=False)


def differences(data: bytes, declared: Type, names: Names) -> Iterator[Difference]:
    """Yield each instance of a class that lacks a field, or has an unknown one."""
    actual = type_of(data, declared, names) if declared.composites else None
    if actual is None:
        return
    if not isinstance(actual, CompositeType):
        for part, part_type in parts_of(data, actual):
            if part_type.composites:
                yield from differences(part, part_type, names)
        return
    fields = actual.slots[names]
    slots = encoded.slots_of(data)
    for slot in actual.composite.encoded_tag:
        slots.pop(slot, None)
    if slots.keys() != fields.keys():
        absent = [slot for slot in fields if slot not in slots]
        missing = [slot for slot in absent if not fields[slot].declared.may_be_omitted]
        yield Difference(actual, missing, [slot for slot in slots if slot not in fields])
    for slot, field in fields.items():
        if field.type.composites and slot in slots:
            yield from differences(slots[slot], field.type, names)


def unknown_fields(data: bytes, declared: Type, names: Names = Names.OWN) -> list[str]:
    """Return the names of the fields in a value that decoding would drop."""
    found = differences(data, declared, names)
    return [
        name_of(slot) for it in found if not it.type.composite.has_extras for slot in it.unknown
    ]


def rewritten(
    data: bytes, declared: Type, source: Names, target: Names, *, drops_unknown: bool = False
) -> bytes:
    """Give the fields of a value other names."""
    actual = type_of(data, declared, source) if declared.composites else None
    if actual is None:
        return data
    rewrite = partial(rewritten, source=source, target=target, drops_unknown=drops_unknown)
    if not isinstance(actual, CompositeType):
        return encoded.with_parts(data, [rewrite(*part) for part in parts_of(data, actual)])
    composite = actual.composite
    fields = actual.slots[source]
    targets = dict(zip(fields, actual.slots[target], strict=True))
    slots: dict[Slot, bytes] = {}
    for slot, part in encoded.slots_of(data).items():
        if slot in fields:
            slots[targets[slot]] = rewrite(part, fields[slot].type)
        elif slot in composite.encoded_tag:
            slots[slot] = part
        elif slot not in actual.slots[target]:
            is_dropped = drops_unknown or (composite.rejects_unknown and slot in composite.removed)
            if composite.has_extras or not is_dropped:
                slots[slot] = part
    if composite.is_positional:
        return encoded.array_of(list(slots.values()))
    is_sorted = composite.is_dict or composite.is_model or actual.in_model
    if is_sorted and target is Names.STORED:  # a key must keep its bytes through a rename
        slots = {slot: slots[slot] for slot in sorted(slots, key=name_of)}
    return encoded.from_slots(slots) if slots else encoded.map_of([])
