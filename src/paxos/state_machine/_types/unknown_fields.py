"""Rejects unknown fields of the dataclasses in a call. msgspec can do that only for structs.

Otherwise, a node with older code would silently run a command without the value of a new field.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import cycle
from typing import Any, Final, TypeAlias

from msgspec import Raw, ValidationError, inspect
from msgspec.msgpack import decode

from paxos.codec._decoders import msgpack_decoder

Check: TypeAlias = Callable[[bytes], None]
"""Raises `ValidationError` for an unknown field. msgspec must have validated the data already."""

_ARRAY_HEADER_BYTES: Final = dict.fromkeys(range(0x90, 0xA0), 1) | {0xDC: 3, 0xDD: 5}
_MAP_HEADER_BYTES: Final = dict.fromkeys(range(0x80, 0x90), 1) | {0xDE: 3, 0xDF: 5}
"""The size of a msgpack header, by its first byte."""

_decode_array: Final = msgpack_decoder(list[Raw]).decode
_decode_composite: Final = msgpack_decoder(dict[str, Raw]).decode


def unknown_field_check(info: inspect.Type) -> Check | None:
    """Return the check for a type, or None if it contains no dataclass.

    A check ignores data of another form, which belongs to another member of a union.
    """
    match info:
        case inspect.Metadata():
            return unknown_field_check(info.type)
        case inspect.UnionType():
            return _combine(_check_union, info.types)
        case inspect.ListType() | inspect.VarTupleType():
            return _combine(_check_array, [info.item_type])
        case inspect.TupleType():
            return _combine(_check_array, info.item_types)
        case inspect.NamedTupleType():
            return _combine(_check_array, [field.type for field in info.fields])
        case inspect.DictType():
            return _combine(_check_dict, [info.key_type, info.value_type])
        case inspect.StructType():
            return _combine(partial(_check_struct, info), [field.type for field in info.fields])
        case inspect.DataclassType():
            checks = {field.encode_name: unknown_field_check(field.type) for field in info.fields}
            return partial(_check_dataclass, checks)
        case _:
            return None


def _combine(check: Callable[..., None], inner_types: Iterable[inspect.Type]) -> Check | None:
    inner_checks = [unknown_field_check(info) for info in inner_types]
    return partial(check, inner_checks) if any(inner_checks) else None


def _check_each(checks: Iterable[Check | None], items: Iterable[Any]) -> None:
    for check, item in zip(checks, items, strict=False):
        if check is not None and item is not None:
            check(bytes(item))


def _check_union(checks: list[Check | None], data: bytes) -> None:
    for check in filter(None, checks):
        check(data)


def _check_array(checks: list[Check | None], data: bytes) -> None:
    if data[0] in _ARRAY_HEADER_BYTES:
        _check_each(cycle(checks), _decode_array(data))


def _check_dict(checks: list[Check | None], data: bytes) -> None:
    """Read a map as an array of alternating keys and values, because raw keys are unhashable."""
    header_bytes = _MAP_HEADER_BYTES.get(data[0])
    if header_bytes is not None:
        length = data[0] & 0x0F if header_bytes == 1 else int.from_bytes(data[1:header_bytes])
        array_header = b"\xdd" + (2 * length).to_bytes(4)
        _check_array(checks, array_header + data[header_bytes:])


def _check_struct(info: inspect.StructType, checks: list[Check | None], data: bytes) -> None:
    tag: Raw | None
    items: Iterable[Raw | None]
    if info.array_like and data[0] in _ARRAY_HEADER_BYTES:
        array = _decode_array(data)
        tag = None if info.tag is None else array.pop(0)
        items = array
    elif not info.array_like and data[0] in _MAP_HEADER_BYTES:
        composite = _decode_composite(data)
        tag = None if info.tag_field is None else composite.get(info.tag_field)
        items = [composite.get(field.encode_name) for field in info.fields]
    else:
        return
    if tag is None or decode(tag) == info.tag:
        _check_each(checks, items)


def _check_dataclass(checks: Mapping[str, Check | None], data: bytes) -> None:
    if data[0] in _MAP_HEADER_BYTES:
        composite = _decode_composite(data)
        for name in composite:
            if name not in checks:
                raise ValidationError(f"Object contains unknown field `{name}`")
        _check_each(checks.values(), map(composite.get, checks))
