"""Encode values of a declared type, and describe the type as a string that clients compare."""

from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import fields, is_dataclass
from datetime import timedelta
from functools import lru_cache
from inspect import isfunction
from typing import Any, Final, TypeAlias, cast

import msgspec
from msgspec import inspect

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.coercion import coerce
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.encoded import Record
from paxos.state_machine._types.equality import (
    are_equal,
    canonical,
    fields_of,
    is_exact_copy,
    stored_name,
)
from paxos.state_machine._types.models import (
    check_pydantic_version,
    dump_model,
    encode_any,
    is_model_class,
    is_model_type,
    load_model,
    to_encodable,
)
from paxos.state_machine._types.round_trip import AlteredError, check_round_trip

Timeout: TypeAlias = float | timedelta | None

UNCHECKED_BYTES: Final = 1000
"""Data of this size cannot exceed a limit, even if each byte opens a container."""

_SETS: Final = (inspect.SetType, inspect.FrozenSetType)
_EXACT: Final = (
    inspect.StrType,
    inspect.BytesType,
    inspect.IntType,
    inspect.NoneType,
    inspect.UUIDType,
    inspect.UnionType,
    inspect.ListType,
    inspect.TupleType,
    inspect.VarTupleType,
)
"""Types whose equal values always have equal bytes."""

_CONSTANT_FACTORIES: Final = (msgspec.NODEFAULT, list, dict, set)
"""The default factories of fields that get an equal default each time."""

_encode_in_order = msgspec.msgpack.Encoder(order="deterministic", enc_hook=to_encodable).encode


class Coder[T]:
    """Encodes and decodes values of one type."""

    def __init__(self, annotation: Any) -> None:
        """Inspect the type. Raises `MisuseError` if msgspec does not support it."""
        try:
            info = type_info(annotation)
            self._types = _types_in(info)
            for inner in self._types:
                if isinstance(inner, inspect.CustomType):
                    check_pydantic_version(inner.cls)
            self.kind = _describe(info)
            self._decoder: msgspec.msgpack.Decoder[T] = msgpack_decoder(
                annotation, dec_hook=load_model
            )
        except (TypeError, ValueError, NameError, NotImplementedError, RecursionError) as error:
            raise MisuseError(f"objects cannot hold {shown(annotation)}: {error}") from error
        self.is_exact = all(isinstance(inner, _EXACT) for inner in self._types)
        """Whether equal values always have equal bytes."""

        self._verbatim_type = annotation if annotation in (str, bytes, int) else None
        """The declared type, if all its values are read back exactly as they were written."""

        self.is_optional = _allows_none(info)
        """Whether the type names None as a value."""

        self.info = info
        self.has_models = any(map(is_model_type, self._types))
        self._records = [inner for inner in self._types if isinstance(inner, Record)]
        self.has_records = self.has_models or bool(self._records)
        """Whether a stored value can have fields that this type lacks."""

    def encode(self, value: T, *, to_store: bool = True, is_key: bool = False) -> bytes:
        """Encode a value.

        Where the type is `Any`, a value may come back in a simpler form: a tuple as a list, or a
        UUID as a string. A key may not, because different keys would become one.

        Raises:
            MisuseError: The value has the wrong type, or it is `to_store` and would not be read
                back intact.
        """
        try:
            if type(value) is self._verbatim_type:
                data = _encode_in_order(value)
                if len(data) <= UNCHECKED_BYTES:  # as for most keys and values
                    return data
            else:
                data = self._encode_checked(value, to_store=to_store, is_key=is_key)
            if to_store and len(data) > UNCHECKED_BYTES:
                self._check_limits(data, is_key=is_key)
        except AlteredError as error:
            raise MisuseError(f"cannot store this as {self.kind}: {error}") from None
        except RecursionError:
            raise MisuseError(
                f"this {self.kind} is nested too deeply, or contains itself: flatten it"
            ) from None
        except (TypeError, AttributeError, OverflowError, *UNREADABLE) as error:
            may_be_secret = self.has_models or not isinstance(value, str | bytes | float | int)
            got = type(value).__name__ if may_be_secret and value is not None else shown(value)
            raise MisuseError(f"expected {self.kind}, got {got} ({error})") from error
        return data

    def _check_limits(self, data: bytes, *, is_key: bool) -> None:
        """Raise `MisuseError` if this data must not be stored."""

    def _encode_checked(self, value: T, *, to_store: bool, is_key: bool) -> bytes:
        try:
            return self._encode_as_given(value, to_store=to_store, is_key=is_key)
        except TypeError, OverflowError, msgspec.ValidationError:
            pass
        except AlteredError:
            if not self._renames_fields:
                raise
        return self._encode_coerced(value, to_store=to_store, is_key=is_key)

    def _encode_as_given(self, value: T, *, to_store: bool, is_key: bool) -> bytes:
        # The round trip checks the type, and normalizes the value: 1 may become 1.0.
        given = _encode(value)
        decoded = self._decoder.decode(given)
        if not to_store and not self._renames_fields:
            return _encode(decoded)
        if self._has_reliable_equality:
            if are_equal(value, decoded):
                return _encode(decoded)
        elif not is_key and is_exact_copy(value, decoded):
            return given
        return self._normalize(value, given, decoded, is_key=is_key)

    def _encode_coerced(self, value: T, *, to_store: bool, is_key: bool) -> bytes:
        """Encode a value that msgspec cannot convert by itself. This is much slower."""
        given = _encode(coerce(value, self.info))
        decoded = self._decoder.decode(given)
        if not to_store:
            return _encode(decoded)
        return self._normalize(value, given, decoded, is_key=is_key)

    def _normalize(self, value: T, given: bytes, decoded: T, *, is_key: bool) -> bytes:
        """Return the bytes to store. Raises `AlteredError` if they do not stand for `value`."""
        normalized = _encode(decoded)
        if normalized != given:  # check what a reader gets, in which a secret may now be masked
            decoded = self._decoder.decode(normalized)
        must_keep_type = is_key and (self._has_any or self.has_models)
        check_round_trip(value, decoded, converts=not must_keep_type or are_equal(value, decoded))
        return normalized

    def is_encoding_of(self, data: bytes, value: T) -> bool:
        """Whether `data` is exactly what this code would store for a decoded value."""
        with suppress(TypeError, OverflowError):  # a `__post_init__` may set any value
            return _encode(value) == data
        return False

    def canonical(self, data: bytes) -> bytes:
        """Return the encoding that this encoded key shares with all equal keys."""
        if self.is_exact:
            return data
        with suppress(TypeError, OverflowError, *UNREADABLE):  # the key has no other form
            key = self._decoder.decode(data)
            normalized = encode_any(_in_order(key, map_scalar=canonical))
            representative = self._lenient.decode(normalized)
            if not are_equal(representative, key):
                return data
            if self._nests_sets:
                return encode_any(_in_order(representative))
            return _encode(representative)
        return data

    def decode(self, data: bytes) -> T:
        """Decode a value. Raises `MisuseError` if its writer defined the type differently."""
        try:
            value: T = self._decoder.decode(data)
        except Exception as error:  # a `__post_init__` may raise anything
            reason = self._reason_of(error)
            raise MisuseError(
                f"cannot decode a {self.kind} written with a different definition: {reason}"
            ) from error
        return value

    def _reason_of(self, error: Exception) -> str:
        return str(error)

    def decode_key(self, data: bytes) -> T:
        """Decode a key or a set item, and check that it is hashable."""
        key = self.decode(data)
        try:
            hash(key)
        except TypeError as error:
            raise MisuseError(
                f"this {type(key).__name__} cannot be a dict key or a set item: {error}. Make its "
                "class frozen, or declare a tuple"
            ) from error
        return key

    @cached_property
    def has_default_factories(self) -> bool:
        """Whether decoding the same bytes twice may give different values."""
        if self.has_models:  # their fields are not in `_types`
            return True
        for record in self._records:
            if any(field.default_factory not in _CONSTANT_FACTORIES for field in record.fields):
                return True
        return False

    @cached_property
    def _has_reliable_equality(self) -> bool:
        """Whether `==`, which is much faster than `check_round_trip`, notices every change."""
        return all(map(_compares_everything, self._types))

    @cached_property
    def _renames_fields(self) -> bool:
        """Whether decoding may ignore a key of a dict that is the name of an attribute."""
        declared = (field for record in self._records for field in record.fields)
        return any(field.name != field.encode_name for field in declared)

    @cached_property
    def _has_any(self) -> bool:
        return any(isinstance(inner, inspect.AnyType) for inner in self._types)

    @cached_property
    def _nests_sets(self) -> bool:
        """Whether there are sets of sets. msgspec sorts them by `<`, which is not a total order."""
        sets = [inner for inner in self._types if isinstance(inner, _SETS)]
        for outer in sets:
            if any(isinstance(inner, _SETS) for inner in _types_in(outer.item_type)):
                return True
        return False

    @cached_property
    def _lenient(self) -> msgspec.msgpack.Decoder[T]:
        """A decoder that also reads 1 as True, if the type allows no integer."""
        return msgpack_decoder(self._decoder.type, strict=False, dec_hook=load_model)


_coder_for_class = lru_cache(maxsize=256)(Coder[Any])


def coder_for(annotation: Any) -> Coder[Any]:
    """Return the coder for a type, from a cache if the type is a class.

    Inspecting a type is slow, and every transaction declares its types again. Other annotations
    make poor cache keys: some are unhashable, and different ones can compare equal.
    """
    return _coder_for_class(annotation) if isinstance(annotation, type) else Coder(annotation)


def check_text(what: str, text: str) -> str:
    """Return this name or note. Raises `MisuseError` if it cannot be encoded as a string."""
    try:
        _TEXTS.encode(text, to_store=False)
    except MisuseError:
        raise MisuseError(f"{what} must be UTF-8 text, not {shown(text)}") from None
    return text


def check_integer(name: str, number: object) -> None:
    """Raise `MisuseError` unless this argument is an integer of 64 bits."""
    if isinstance(number, bool) or not isinstance(number, int) or number.bit_length() > 63:
        raise MisuseError(f"`{name}` must be a 64-bit integer, not {shown(number)}")


def check_seconds(timeout: Timeout, *, is_strict: bool = False) -> float | None:
    """Return a timeout in seconds, or None. Raises `MisuseError` if it is invalid.

    Without `is_strict`, any number is accepted, such as the negative time to a past deadline.
    """
    if timeout is None:
        return None
    if is_strict or isinstance(timeout, timedelta):
        return milliseconds("timeout", timeout, may_be_zero=True) / 1000
    try:
        return 0.0 + timeout  # unlike `float`, this rejects a string
    except TypeError, OverflowError:
        raise MisuseError(f"`timeout` is a number of seconds, not {timeout!r:.100}") from None


def _encode(value: object) -> bytes:
    try:
        return _encode_in_order(value)
    except TypeError:  # msgspec sorts only string keys and comparable items
        return encode_any(_in_order(value))


def encode_in_order(value: object) -> bytes:
    """Encode a value as a coder does, but without any check."""
    return _encode(value)


def _unchanged(value: object) -> object:
    return value


def _in_order(value: Any, map_scalar: Callable[[object], object] = _unchanged) -> object:
    """Sort all dicts and sets in a value by the bytes of their keys and items, and map scalars."""
    inspected: object = value  # so that type checkers do not narrow `value` to unknown item types
    if isinstance(inspected, dict):
        keys = sorted(value, key=_encode)
        return {key: _in_order(value[key], map_scalar) for key in keys}
    if isinstance(inspected, set | frozenset):
        items = [_in_order(item, map_scalar) for item in value]
        return sorted(items, key=encode_any)
    if isinstance(inspected, list | tuple):
        return [_in_order(item, map_scalar) for item in value]
    if is_model_class(type(inspected)):
        return _in_order(dump_model(value), map_scalar)

    by_name = fields_of(value)
    if by_name is None:
        return map_scalar(value)
    ordered_fields = {name: _in_order(field, map_scalar) for name, field in by_name.items()}
    if not isinstance(inspected, msgspec.Struct):
        return ordered_fields
    struct = copy(inspected)  # `replace` would pass lists to a `__post_init__` that expects sets
    for name, field in ordered_fields.items():
        msgspec.structs.force_setattr(struct, name, field)
    return struct


def _types_in(info: inspect.Type) -> list[inspect.Type]:
    """Return this type and all types inside it. A type may contain itself."""
    parts: list[object] = [info]
    seen = set[int]()
    for part in parts:  # grows during the loop
        if id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, inspect.Type | inspect.Field):
            parts.extend(msgspec.structs.astuple(part))
        elif isinstance(part, tuple):
            parts.extend(cast("tuple[object, ...]", part))
    return [part for part in parts if isinstance(part, inspect.Type)]


def _allows_none(info: inspect.Type) -> bool:
    if isinstance(info, inspect.Metadata):
        return _allows_none(info.type)
    if isinstance(info, inspect.UnionType):
        return any(map(_allows_none, info.types))
    if isinstance(info, inspect.LiteralType):
        return None in cast("tuple[object, ...]", info.values)
    return isinstance(info, inspect.NoneType)


def _compares_everything(info: inspect.Type) -> bool:
    """Whether `==` is known to compare the class and all fields of a value of this type."""
    if isinstance(info, inspect.StructType):
        return not isfunction(origin_of(info.cls).__eq__)
    if isinstance(info, inspect.DataclassType):
        return _has_generated_equality(origin_of(info.cls))
    if isinstance(info, inspect.EnumType):
        return origin_of(info.cls).__eq__ is object.__eq__
    return isinstance(info, inspect.TypedDictType) or not hasattr(info, "cls")


def _has_generated_equality(cls: Any) -> bool:
    """Whether `dataclass` wrote the `__eq__` of this very class, and included all fields."""
    method: object = cls.__dict__.get("__eq__")
    if not isfunction(method) or not is_dataclass(cls):
        return False
    code = method.__code__
    compared = {"__class__", *(field.name for field in fields(cls))}
    return code.co_filename == "<string>" and compared <= set(code.co_names)


def _describe(info: Any) -> str:
    """Describe a type. Constraints and fields are omitted, so that they can change."""
    match info:
        case inspect.Metadata(type=annotated_type):
            return _describe(annotated_type)
        case inspect.CustomType(cls=cls) if not is_model_class(cls):
            raise TypeError(
                f"make {cls.__name__} a msgspec.Struct or a dataclass, or a Pydantic model"
            )
        case inspect.UnionType(types=types):
            return _union({_describe(alternative) for alternative in types})
        case inspect.LiteralType(values=values):
            return _union({type(value).__name__ for value in values})
        case inspect.TupleType(item_types=types):
            items = ", ".join(_describe(item) for item in types)
            return f"tuple[{items}]"
        case inspect.VarTupleType(item_type=item_type):
            return f"tuple[{_describe(item_type)}, ...]"
        case inspect.DictType(key_type=key, value_type=value):
            return f"dict[{_describe(key)}, {_describe(value)}]"
        case inspect.AnyType():
            return "Any"
        case inspect.NoneType():
            return "None"
        case _:
            return _describe_by_name(info)


def _describe_by_name(info: Any) -> str:
    """Describe a class, a scalar, or a collection with one type of item."""
    if hasattr(info, "cls"):
        return stored_name(info.cls)
    name = type(info).__name__.removesuffix("Type").lower()
    if hasattr(info, "item_type"):
        return f"{name}[{_describe(info.item_type)}]"
    return name


def _union(names: set[str]) -> str:
    """Describe a union, with its members in alphabetical order, and None last."""
    members = sorted(names - {"None"})
    if "None" in names:
        members.append("None")
    return " | ".join(members)


_TEXTS = Coder[str](str)
