"""Finds and removes the fields of encoded records that this code does not declare."""

from itertools import chain, repeat
from typing import Any

from msgspec import inspect, msgpack

from paxos.state_machine._encoding.encoded import (
    Record,
    array_of,
    entries_of,
    fields_by_slot,
    is_array,
    is_map,
    items_of,
    map_of,
    slots_of,
    tag_slot,
    type_of,
)
from paxos.state_machine._values.models import as_record


def without_unknown_fields(data: bytes, declared: inspect.Type, unknown: list[str]) -> bytes:
    """Return a value without its unknown fields, and add their names to `unknown`."""
    if not is_map(data) and not is_array(data):
        return data
    info: Any = type_of(data, as_record(declared, None)[0])
    if info is None:
        return data
    if isinstance(info, Record):
        return _known_fields(data, info, unknown)
    if is_map(data):
        entries: list[tuple[bytes, bytes]] = []
        for key, value in entries_of(data):
            known_key = without_unknown_fields(key, info.key_type, unknown)
            entries.append((known_key, without_unknown_fields(value, info.value_type, unknown)))
        return map_of(entries)
    if isinstance(info, inspect.TupleType):
        types: Any = chain(info.item_types, repeat(inspect.AnyType()))
    else:
        types = repeat(info.item_type)
    pairs = zip(items_of(data), types, strict=False)
    return array_of([without_unknown_fields(item, each, unknown) for item, each in pairs])


def _known_fields(data: bytes, record: Record, unknown: list[str]) -> bytes:
    fields = fields_by_slot(record)
    keeps_extras = getattr(record.cls, "model_config", {}).get("extra") == "allow"
    kept: dict[Any, bytes] = {}
    for slot, value in slots_of(data).items():
        if slot in fields:
            kept[slot] = without_unknown_fields(value, fields[slot].type, unknown)
        elif keeps_extras or slot == tag_slot(record):
            kept[slot] = value
        else:
            unknown.append(str(msgpack.decode(slot) if isinstance(slot, bytes) else slot))
    return map_of(kept.items()) if is_map(data) else array_of(list(kept.values()))
