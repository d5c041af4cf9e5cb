"""Checksums of types, which show what an edit of a class has changed about its stored data."""

from collections.abc import Container, Iterator
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from zlib import crc32

from msgspec import Struct, structs
from msgspec.inspect import EnumType, Field, NamedTupleType, StructType

from paxos.codec._decoders import type_info
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.versions import since_in

_NOT_ENCODED: Final = frozenset({"name", "default", "default_factory"})
_BOUNDS: Final = frozenset(
    {"gt", "ge", "lt", "le", "multiple_of", "pattern", "max_length", "tz", "values"}
)
"""The properties that only limit a value. `min_length` also affects the chunks of a snapshot."""

_SCALARS: Final = (int, float, str, bytes, Decimal, Enum, type(None))
"""The defaults whose `repr` is the same in every process."""


def schema_of(annotation: object, version: int) -> int:
    """Return a checksum of how a type is encoded in this version."""
    return crc32(_describe(type_info(annotation), version, _NOT_ENCODED | _BOUNDS).encode())


def signature_of(annotation: object, version: int) -> int:
    """Like `schema_of`, but also cover which values the type accepts."""
    return crc32(_describe(type_info(annotation), version, _NOT_ENCODED).encode())


def meanings_in(name: str, annotation: object) -> dict[str, int]:
    """Return checksums of what is needed to read an attribute, but is not stored with it.

    That is the values of enum members, the positions of fields in arrays, and omitted defaults. If
    one of them changes, the same bytes mean something else.
    """
    meanings = _meanings(name, type_info(annotation))
    return {path: crc32(repr(value).encode()) for path, value in meanings}


def _describe(info: Any, version: int, ignored: Container[str]) -> str:
    """Describe a type from `msgspec.inspect`, without the names of its classes."""
    if info.__class__ is tuple:
        return f"({', '.join(_describe(item, version, ignored) for item in info)})"
    if isinstance(origin_of(info), type):  # a class, or a generic one such as `Box[int]`
        return _describe_class(origin_of(info))
    if not isinstance(info, Struct):
        return repr(info)
    properties = structs.asdict(info)
    if isinstance(info, EnumType):
        properties["values"] = tuple(member.value for member in info.cls)
    if isinstance(info, StructType):
        since = {field.name: since_in(field.type) for field in structs.fields(info.cls)}
        properties["fields"] = tuple(field for field in info.fields if since[field.name] <= version)
    values = tuple(value for name, value in properties.items() if name not in ignored)
    return type(info).__name__ + _describe(values, version, ignored)


def _describe_class(cls: type) -> str:
    """Describe what `msgspec.inspect` omits, although it changes the chunks of a snapshot."""
    config = getattr(cls, "__struct_config__", None) or getattr(cls, "__dataclass_params__", None)
    options = [getattr(config, name, False) for name in ("frozen", "omit_defaults")]
    return repr([*options, hasattr(cls, "__post_init__")])


def _meanings(path: str, info: Any) -> Iterator[tuple[str, object]]:
    if info.__class__ is tuple:
        for item in info:
            yield from _meanings(path, item)
    elif isinstance(info, Field):
        yield from _meanings(f"{path}.{info.name}", info.type)
    elif isinstance(info, EnumType):
        for member in info.cls:
            yield f"{path} (the value of {info.cls.__name__}.{member.name})", member.value
    elif isinstance(info, Struct):
        if isinstance(info, NamedTupleType | StructType):
            yield from _meanings_of_fields(path, info)
        yield from _meanings(path, structs.astuple(info))


def _meanings_of_fields(
    path: str, info: NamedTupleType | StructType
) -> Iterator[tuple[str, object]]:
    cls = origin_of(info.cls)
    is_array = isinstance(info, NamedTupleType) or info.array_like
    omits_defaults = isinstance(info, StructType) and cls.__struct_config__.omit_defaults
    for position, field in enumerate(info.fields):
        name = f"{cls.__name__}.{field.name}"
        if is_array:
            yield f"{path} (the position of {name})", position
        if omits_defaults and isinstance(field.default, _SCALARS):
            yield f"{path} (the default of {name})", getattr(field.default, "value", field.default)
