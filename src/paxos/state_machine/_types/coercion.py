"""The conversions that msgspec does not make itself: of numbers, and of renamed fields.

msgspec's lax mode is no substitute, because it would also read the string "2" as a number.
"""

from collections import deque
from collections.abc import Iterator
from copy import copy
from decimal import Decimal
from enum import Enum
from itertools import chain, repeat
from typing import Any, ClassVar, Final

from msgspec import Struct, inspect, structs

from paxos.state_machine._types.builtin_types import as_builtin_number
from paxos.state_machine._types.encoded import Record
from paxos.state_machine._types.equality import Fields, canonical, fields_of, is_same_number
from paxos.state_machine._types.models import is_model_class

_ANY: Final = inspect.AnyType()
_COLLECTIONS: Final[list[Any]] = [list, tuple, deque, set, frozenset]
_INTEGERS: Final = {inspect.IntType, inspect.LiteralType, inspect.EnumType}


def coerce(value: Any, declared: inspect.Type) -> object:
    """Return a copy to encode in place of a value. Parts that cannot be converted are unchanged."""
    value = as_builtin_number(value)
    inspected: object = value  # narrowing `value` itself would give its items an unknown type
    if isinstance(inspected, bool | Enum) or is_model_class(type(inspected)):
        return value
    members = _members_of(declared)
    if isinstance(inspected, int | float | Decimal):
        return _coerce_number(inspected, members)
    for collection in _COLLECTIONS:
        if isinstance(inspected, collection):
            return collection(_coerce_items(value, members))
    fields = fields_of(value)
    if fields is None:
        return value
    return _coerce_fields(value, fields, members)


class _Map(dict[Any, Any]):
    """A dict that can stand for a frozen record in a set, or as a key."""

    __hash__: ClassVar[Any] = object.__hash__


def _members_of(declared: inspect.Type) -> list[inspect.Type]:
    if isinstance(declared, inspect.Metadata):
        return _members_of(declared.type)
    if isinstance(declared, inspect.UnionType):
        return [inner for member in declared.types for inner in _members_of(member)]
    return [declared]


def _coerce_number(number: float | Decimal, members: list[inspect.Type]) -> object:
    kinds = {type(member) for member in members}
    if isinstance(number, float) and kinds & {inspect.FloatType, inspect.DecimalType}:
        return number
    if isinstance(number, Decimal) and kinds & {inspect.DecimalType, inspect.StrType}:
        return number
    whole = canonical(number)
    if isinstance(whole, int) and kinds & _INTEGERS:
        return whole
    if inspect.FloatType in kinds and is_same_number(number, float(number)):
        return float(number)
    if inspect.DecimalType in kinds:
        return Decimal(number)  # an integer may not fit into 64 bits
    return number


def _coerce_items(items: Any, members: list[inspect.Type]) -> Iterator[object]:
    types = _item_types(next(iter(items), None), members)
    return map(coerce, items, chain(types, repeat(_ANY)))


def _item_types(first_item: object, members: list[inspect.Type]) -> Iterator[inspect.Type]:
    """Yield the declared type of each item of an array."""
    for member in members:
        if isinstance(member, inspect.CollectionType):
            yield from repeat(member.item_type)
        elif isinstance(member, inspect.TupleType):
            yield from member.item_types
        elif isinstance(member, inspect.NamedTupleType):
            yield from (field.type for field in member.fields)
        elif isinstance(member, inspect.StructType) and member.array_like:
            if member.tag is not None:
                if member.tag != first_item:
                    continue
                yield _ANY
            yield from (field.type for field in member.fields)


def _coerce_fields(value: object, fields: Fields, members: list[inspect.Type]) -> object:
    """Convert the entries of a dict, or the fields of a record."""
    mappings = (member for member in members if isinstance(member, inspect.DictType))
    mapping = next(mappings, inspect.DictType(_ANY, _ANY))
    declared = _declared_fields(value, fields, members)
    by_name = {field.name: field for field in declared}
    if isinstance(value, Struct):
        struct = copy(value)
        for name, part in fields.items():
            part_type = by_name[name].type if name in by_name else mapping.value_type
            structs.force_setattr(struct, name, coerce(part, part_type))
        return struct

    by_name |= {field.encode_name: field for field in declared}
    coerced = _Map()
    for key, part in fields.items():
        if key in by_name:
            coerced[by_name[key].encode_name] = coerce(part, by_name[key].type)
        else:
            coerced[coerce(key, mapping.key_type)] = coerce(part, mapping.value_type)
    return coerced


def _declared_fields(
    value: object, fields: Fields, members: list[inspect.Type]
) -> tuple[inspect.Field, ...]:
    """Return the fields of the record that this value is decoded as, if any."""
    for member in members:
        if isinstance(member, inspect.StructType):
            tag = fields.get(member.tag_field, member.tag)
            if isinstance(value, Struct):
                tag = value.__struct_config__.tag
            if tag == member.tag:
                return member.fields
        elif isinstance(member, Record) and not isinstance(member, inspect.NamedTupleType):
            return member.fields
    return ()
