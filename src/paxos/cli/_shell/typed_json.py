"""Decodes JSON as any supported type. A `Decimal` keeps its digits, and bytes are in base64."""

from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import partial
from math import isinf
from typing import Any, Final

import msgspec
from msgspec import ValidationError, msgpack

from paxos.codec._decoders import convert, json_decoder
from paxos.state_machine._types.descriptions import (
    ANY,
    MEMBER,
    CompositeType,
    MappingType,
    Names,
    Type,
    UnionType,
    describe,
)
from paxos.state_machine._types.equality import is_same_number
from paxos.state_machine._types.layouts import name_of, type_of
from paxos.state_machine._types.reading import Read, Reader, load

type Decode = Callable[[str | bytes], Any]

_TEXT_FORMS: Final = frozenset({"any", "str", "str choice", "text"})

_parse: Final = json_decoder(Any, float_hook=Decimal).decode


def decoder_for(annotation: Any) -> Decode:
    """Return a function that raises `MsgspecError` for text that is not JSON of this type."""
    declared = describe(annotation)
    reader = Reader(declared)
    if reader.is_native and not any(map(_loses_digits, declared.reachable)):
        return json_decoder(annotation, dec_hook=load).decode
    return partial(_decode, declared, reader.read)


def _loses_digits(declared: Type) -> bool:
    """Whether msgspec would read a number for this type as a float, or hand it to Pydantic."""
    return declared.in_model or {float, Decimal} <= {member.cls for member in declared.members}


def _decode(declared: Type, read: Read, text: str | bytes) -> Any:
    try:
        return read(msgpack.encode(_retyped(_parse(text), declared)))
    except OverflowError as error:
        raise ValidationError(str(error)) from None
    except InvalidOperation:
        raise ValidationError("Number out of range") from None


def _retyped(value: Any, declared: Type) -> object:
    """Give the scalars of parsed JSON the classes that they have in MessagePack."""
    members = [member for member in declared.members if member.form != "nil"]
    if len(members) == 1:
        declared = members[0]
    if isinstance(declared, CompositeType) and declared.composite.is_root_model:
        return _retyped(value, declared.parts[0])
    if value.__class__ not in (dict, list):
        return _scalar(value, declared)
    actual = _type_of(value, declared)
    if isinstance(actual, UnionType):
        by_label = {name_of(label): member for member, label in actual.labels.items()}
        return {label: _retyped(value[label], by_label.get(label, ANY)) for label in value}
    if value.__class__ is dict:
        return {_key(key, actual): _retyped(value[key], actual.part_at(key)) for key in value}
    first = -len(actual.composite.encoded_tag) if isinstance(actual, CompositeType) else 0
    return [_retyped(item, actual.part_at(at)) for at, item in enumerate(value, first)]


def _type_of(container: object, declared: Type) -> Type:
    """Return the member of a union that a list or a dict fits best."""
    if not isinstance(declared, UnionType):
        return declared
    return type_of(msgpack.encode(container), declared, Names.OWN) or ANY


def _key(text: str, owner: Type) -> object:
    """JSON has only strings as keys, so it quotes a number."""
    if not isinstance(owner, MappingType):
        return text
    declared = owner.part_at(MEMBER)
    if {member.form for member in declared.members}.isdisjoint({*_TEXT_FORMS, "bytes"}):
        with suppress(msgspec.DecodeError, TypeError):  # the reader reports a string
            number = _scalar(_parse(text), declared)
            hash(number)
            return number
    return _scalar(text, declared)


def _scalar(value: object, declared: Type) -> object:
    classes = {member.cls for member in declared.members}
    forms = {member.form for member in declared.members}
    if isinstance(value, str) and "bytes" in forms and forms.isdisjoint(_TEXT_FORMS):
        return convert(value, bytes)
    if type(value) is int and Decimal in classes and value.bit_length() > 63:
        return Decimal(value)
    if not isinstance(value, Decimal):
        return value
    rounded = float(value)
    if Decimal in classes and not (float in classes and is_same_number(value, rounded)):
        return value
    if isinf(rounded):
        raise ValidationError("Number out of range")
    return rounded
