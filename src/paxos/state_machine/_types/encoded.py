"""Take MessagePack maps and arrays apart, and put them together, without decoding their items."""

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

from msgspec import Raw, ValidationError, inspect, msgpack

from paxos.codec._decoders import msgpack_decoder

CompositeInfo: TypeAlias = (
    inspect.StructType | inspect.DataclassType | inspect.TypedDictType | inspect.NamedTupleType
)
Slot: TypeAlias = bytes | int
"""Where a field is in an encoded composite: its encoded name in a map, or its index in an array."""

_MAP_16: Final = 0xDE
_MAP_32: Final = 0xDF
_ARRAY_16: Final = 0xDC
_ARRAY_32: Final = 0xDD
_SHORT_MAP: Final = 0x80
_SHORT_ARRAY: Final = 0x90
"""Up to 15 items are counted in the low bits of the first byte."""

_HEADER_BYTES: Final = {_MAP_16: 3, _MAP_32: 5, _ARRAY_16: 3, _ARRAY_32: 5}

_decode_items = msgpack_decoder(list[Raw]).decode


def is_map(data: bytes) -> bool:
    """Whether this is an encoded map."""
    return data[0] & 0xF0 == _SHORT_MAP or data[0] in {_MAP_16, _MAP_32}


def is_array(data: bytes) -> bool:
    """Whether this is an encoded array."""
    return data[0] & 0xF0 == _SHORT_ARRAY or data[0] in {_ARRAY_16, _ARRAY_32}


def length_of(data: bytes) -> int:
    """Return the number of entries in a map, or of items in an array."""
    if data[0] in _HEADER_BYTES:
        return int.from_bytes(data[1 : _HEADER_BYTES[data[0]]])
    return data[0] & 0x0F


def items_of(data: bytes) -> list[bytes]:
    """Return the encoded items of an array."""
    return list(map(bytes, _decode_items(data)))


def parts_of(data: bytes) -> list[bytes]:
    """Return the encoded items of an array, or the keys and values of a map in turn."""
    return _keys_and_values(data) if is_map(data) else items_of(data)


def _keys_and_values(data: bytes) -> list[bytes]:
    body = data[_HEADER_BYTES.get(data[0], 1) :]
    return items_of(b"\xdd" + (2 * length_of(data)).to_bytes(4) + body)


def with_parts(data: bytes, parts: list[bytes]) -> bytes:
    """Return a map or an array like this one, with other `parts_of`."""
    if is_map(data):
        return map_of(zip(parts[::2], parts[1::2], strict=True))
    return array_of(parts)


def entries_of(data: bytes) -> list[tuple[bytes, bytes]]:
    """Return the encoded keys and values of a map. Raises `ValidationError` for another value."""
    if not data or not is_map(data):
        raise ValidationError("Expected `object`")
    parts = _keys_and_values(data)
    return list(zip(parts[::2], parts[1::2], strict=True))


def array_of(items: Sequence[bytes]) -> bytes:
    """Return the array of these encoded items."""
    return _header(len(items), _SHORT_ARRAY, _ARRAY_16, _ARRAY_32) + b"".join(items)


def map_of(entries: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Return the map of these encoded keys and values."""
    pairs = [key + value for key, value in entries]
    return _header(len(pairs), _SHORT_MAP, _MAP_16, _MAP_32) + b"".join(pairs)


def slots_of(data: bytes) -> dict[Slot, bytes]:
    """Return everything in an encoded composite, including its tag and any unknown fields."""
    if is_map(data):
        parts = iter(_keys_and_values(data))
        return dict(zip(parts, parts))  # noqa: B905 - `strict` is slow
    return dict(enumerate(items_of(data)))


def from_slots(slots: dict[Slot, bytes]) -> bytes:
    """Return the encoded composite with these slots, of which there must be at least one."""
    named = [(slot, data) for slot, data in slots.items() if isinstance(slot, bytes)]
    if named:
        return map_of(named)
    return array_of([slots[index] for index in range(len(slots))])


def fields_by_slot(composite: CompositeInfo) -> dict[Slot, inspect.Field]:
    """Return the fields of a composite type by where they are encoded."""
    if not _is_array_type(composite):
        return {msgpack.encode(field.encode_name): field for field in composite.fields}
    first = 0 if tag_slot(composite) is None else 1
    return dict(enumerate(composite.fields, first))


def tag_slot(composite: inspect.Type) -> Slot | None:
    """Return where the tag of a struct is encoded, or None if the type has no tag."""
    if not isinstance(composite, inspect.StructType) or composite.tag_field is None:
        return None
    return 0 if composite.array_like else msgpack.encode(composite.tag_field)


def type_of(data: bytes, declared: inspect.Type | None) -> inspect.Type | None:
    """Return the type that decodes this map or array, or None if `declared` does not allow it.

    That is `declared` without its `Annotated` metadata or, for a union, the matching member.
    """
    if isinstance(declared, inspect.Metadata):
        return type_of(data, declared.type)
    if isinstance(declared, inspect.UnionType):
        candidates = [type_of(data, member) for member in declared.types]
        matches = [member for member in candidates if member is not None]
        if len(matches) > 1:  # msgspec allows that only for tagged structs
            encoded_fields = slots_of(data)
            matches = [member for member in matches if _has_tag(encoded_fields, member)]
        return matches[0] if matches else None
    if _is_array_type(declared):
        return declared if is_array(data) else None
    if isinstance(declared, CompositeInfo | inspect.DictType):
        return declared if is_map(data) else None
    return None


def _is_array_type(declared: inspect.Type | None) -> bool:
    if isinstance(declared, inspect.StructType):
        return declared.array_like
    return isinstance(declared, inspect.CollectionType | inspect.TupleType | inspect.NamedTupleType)


def _has_tag(slots: dict[Slot, bytes], member: inspect.Type) -> bool:
    slot = tag_slot(member)
    if slot is None or not isinstance(member, inspect.StructType):
        return False
    return slots.get(slot) == msgpack.encode(member.tag)


def _header(length: int, short: int, medium: int, long: int) -> bytes:
    if length < 1 << 4:
        return bytes([short | length])
    if length < 1 << 16:
        return bytes([medium]) + length.to_bytes(2)
    return bytes([long]) + length.to_bytes(4)
