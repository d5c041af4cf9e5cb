"""Leaves out the fields of a model argument that the caller has not set.

The command then gets the same `model_fields_set`. Otherwise, `model_dump(exclude_unset=True)` would
return every field, and a partial update would overwrite stored values with defaults.
"""

from typing import Any, Final

from paxos.state_machine._types.contents import Contents
from paxos.state_machine._types.encoded import (
    array_of,
    entries_of,
    is_array,
    is_map,
    items_of,
    map_of,
)
from paxos.state_machine._types.models import encode_any, is_model_class, is_root_model

_EMPTY: Final = (list, dict, set, tuple, frozenset)
"""The only factories that are sure to give the leader the same value."""


def without_unset_fields(value: Any, data: bytes) -> bytes:
    """Shorten the encoding of a value. A part that a serializer has reshaped stays as it is."""
    if is_root_model(value):
        return without_unset_fields(value.root, data)
    if is_model_class(value.__class__):
        return _shorten_model(value, data) if is_map(data) else data
    contents = Contents(value)
    if not contents.inner() or issubclass(value.__class__, set):
        return data
    if is_array(data) and len(items := items_of(data)) == len(contents.items):
        return array_of(list(map(without_unset_fields, contents.items, items)))
    if is_map(data) and len(entries := list(entries_of(data))) == len(contents.items):
        pairs = zip(contents.items, entries, strict=True)
        return map_of((key, without_unset_fields(item, part)) for item, (key, part) in pairs)
    return data


def _shorten_model(model: Any, data: bytes) -> bytes:
    names = {encode_any(name): name for name in model.__class__.model_fields}
    kept: list[tuple[bytes, bytes]] = []
    for key, part in entries_of(data):
        if key not in names:
            kept.append((key, part))
        elif not _is_unset(model, names[key]):
            kept.append((key, without_unset_fields(model.__dict__[names[key]], part)))
    return map_of(kept)


def _is_unset(model: Any, name: str) -> bool:
    """An unset field must travel if it was changed in place, or has a default such as `uuid4`."""
    field = model.__class__.model_fields[name]
    if name in model.model_fields_set or field.default_factory not in (None, *_EMPTY):
        return False
    return (model.__dict__[name] == field.get_default(call_default_factory=True)) is True
