"""Rewrites an encoded value that msgspec cannot decode as it is."""

from collections import Counter, OrderedDict, defaultdict, deque
from itertools import chain, repeat
from typing import Any, Final

from msgspec import inspect, msgpack

from paxos.state_machine._types.encoded import (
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
from paxos.state_machine._types.models import as_record

CONTAINERS: Final = (deque, Counter, defaultdict, OrderedDict)
"""The containers that msgspec cannot decode by itself."""


def without_unknown_fields(data: bytes, declared: inspect.Type) -> tuple[bytes, list[str]]:
    """Return a value without the fields that its type lacks, and their names."""
    rewriter = _Rewriter(seals=False)
    return rewriter.rewrite(data, declared), rewriter.unknown


def with_sealed_containers(data: bytes, declared: inspect.Type) -> bytes:
    """Wrap each of `CONTAINERS` in an extension, so that a `dec_hook` gets its bytes.

    Otherwise msgspec decodes it without a type first, which fails if it has records as keys.
    """
    return _Rewriter(seals=True).rewrite(data, declared)


class _Rewriter:
    """Seals containers, or else removes unknown fields."""

    def __init__(self, *, seals: bool) -> None:
        self._seals = seals
        self.unknown: list[str] = []

    def rewrite(self, data: bytes, declared: inspect.Type) -> bytes:
        if not data or not (is_map(data) or is_array(data)):
            return data
        if self._seals and _is_container(declared):
            return msgpack.encode(msgpack.Ext(0, data))
        info: Any = type_of(data, declared if self._seals else as_record(declared, None)[0])
        if info is None:
            return data
        if isinstance(info, Record):
            return self._record(data, info)
        if is_map(data):
            return map_of(
                (self.rewrite(key, info.key_type), self.rewrite(value, info.value_type))
                for key, value in entries_of(data)
            )
        if isinstance(info, inspect.TupleType):
            types: Any = chain(info.item_types, repeat(inspect.AnyType()))
        else:
            types = repeat(info.item_type)
        return array_of(list(map(self.rewrite, items_of(data), types)))

    def _record(self, data: bytes, record: Record) -> bytes:
        fields = fields_by_slot(record)
        keeps_extras = getattr(record.cls, "model_config", {}).get("extra") == "allow"
        kept: dict[Any, bytes] = {}
        for slot, value in slots_of(data).items():
            if slot in fields:
                kept[slot] = self.rewrite(value, fields[slot].type)
            elif self._seals or keeps_extras or slot == tag_slot(record):
                kept[slot] = value
            else:
                self.unknown.append(str(msgpack.decode(slot) if isinstance(slot, bytes) else slot))
        return map_of(kept.items()) if is_map(data) else array_of(list(kept.values()))


def _is_container(declared: inspect.Type) -> bool:
    if isinstance(declared, inspect.Metadata):
        return _is_container(declared.type)
    if isinstance(declared, inspect.UnionType):
        return any(map(_is_container, declared.types))
    return isinstance(declared, inspect.CustomType) and declared.cls in CONTAINERS
