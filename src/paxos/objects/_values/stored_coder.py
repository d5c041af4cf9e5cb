"""Encodes the keys, values and jobs of shared objects, whose classes change between releases.

Nodes compare them as bytes. So dicts and sets are sorted, and a value is stored as it is read back.
"""

from contextlib import suppress
from copy import copy
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct, ValidationError, msgpack
from msgspec.structs import force_setattr

from paxos.errors import MisuseError
from paxos.objects._values.decode_reasons import reason_of
from paxos.objects._values.limits import check_stored
from paxos.objects._values.type_names import name_of_type
from paxos.state_machine._errors import shown
from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.codecs import INVALID, INVALID_TYPE, Codec
from paxos.state_machine._types.descriptions import (
    AnyType,
    ChoiceType,
    CollectionType,
    ScalarType,
    TupleType,
    Type,
    UnionType,
)
from paxos.state_machine._types.equality import are_equal, canonical, fields_of, is_exact_copy
from paxos.state_machine._types.layouts import Difference, name_of
from paxos.state_machine._types.models import dump_model, encode_any, is_model_class, to_encodable
from paxos.state_machine._types.reading import Read, Reader
from paxos.state_machine._types.round_trip import AlteredError, Conversions, check_round_trip
from paxos.state_machine._types.writing import Writer, coerced, needs_writer

UNCHECKED_BYTES: Final = 1000
"""Data of this size cannot exceed a limit, even if each byte opens a container."""

_EXACT: Final = frozenset({"str", "bytes", "int", "NoneType", "UUID", "list", "tuple"})
"""Classes whose equal values always have equal bytes."""

_CONSTANT_FACTORIES: Final = (None, list, dict, set)
"""The default factories of fields that get an equal default each time."""

_encode_sorted: Final = msgpack.Encoder(order="deterministic", enc_hook=to_encodable).encode
_COERCING: Final = Writer(encode_any, None, convert=coerced)
_CANONICAL: Final = Writer(encode_any, None, convert=lambda key, _: canonical(key), sorts=True)


class StoredCoder[T]:
    """Encodes and decodes values of one type. It never reads a default for a renamed field."""

    def __init__(self, annotation: Any) -> None:
        """Inspect the type. Raises `MisuseError` if it is not supported."""
        try:
            self.codec = Codec[T](annotation, sorted_by=_encode_in_order)
            self.kind = name_of_type(self.codec.type)
        except INVALID_TYPE as error:
            raise MisuseError(f"objects cannot hold {shown(annotation)}: {error}") from error
        self.type = self.codec.type
        self.classes = frozenset[Any](each.composite.cls for each in self.type.composites)
        """Its classes with fields. Coders with the same ones know the same fields."""

        self.is_exact = all(map(_is_exact, self.type.reachable))
        """Whether equal values always have equal bytes."""

        self.is_optional = any(map(_names_none, self.type.members))
        """Whether the type names None as a value."""

        self.holds_none = self.is_optional or any(map(_is_any, self.type.members))
        self._read = self.codec.read
        self._verbatim_type = annotation if annotation in (str, bytes, int) else None
        """The declared type, if all its values are read back exactly as they were written."""

        self.decode = self._decode_with_fields if self.classes else self._decode
        """Raises `MisuseError` if the writer of a value defined its type differently."""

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
                data = _encode_sorted(value)
                if len(data) <= UNCHECKED_BYTES:  # as for most keys and values
                    return data
            else:
                data = self._encode_checked(value, to_store=to_store, is_key=is_key)
            if to_store and len(data) > UNCHECKED_BYTES:
                check_stored(data, "key" if is_key else "value")
        except MisuseError:
            raise
        except AlteredError as error:
            raise MisuseError(f"cannot store this as {self.kind}: {error}") from None
        except RecursionError:
            raise MisuseError(
                f"this {self.kind} is nested too deeply, or contains itself: flatten it"
            ) from None
        except INVALID as error:
            is_plain = isinstance(value, str | bytes | float | int) and not self.codec.has_models
            got = shown(value) if is_plain or value is None else type(value).__name__
            raise MisuseError(f"expected {self.kind}, got {got} ({error})") from error
        return self.codec.with_stored_names(data) if self.codec.renames else data

    def _encode_checked(self, value: T, *, to_store: bool, is_key: bool) -> bytes:
        try:
            return self._encode_as_given(value, to_store=to_store, is_key=is_key)
        except TypeError, OverflowError, ValidationError:
            pass
        except AlteredError:
            if not self._has_encoded_names:
                raise
        given = _COERCING.write(value, self.type, is_key)  # much slower
        decoded = self._read(given)
        if not to_store:
            return self._dump(decoded, is_key=is_key)
        return self._normalize(value, given, decoded, is_key=is_key)

    def _encode_as_given(self, value: T, *, to_store: bool, is_key: bool) -> bytes:
        # The round trip checks the type, and normalizes the value: 1 may become 1.0.
        dump = self.codec.dump_key if is_key else self.codec.dump
        given = dump(value)
        decoded = self._read(given)
        if not to_store and not self._has_encoded_names:
            return dump(decoded)
        if self.codec.has_reliable_equality:
            if are_equal(value, decoded):
                return dump(decoded)
        elif not is_key and is_exact_copy(value, decoded):
            return given
        return self._normalize(value, given, decoded, is_key=is_key)

    def _normalize(self, value: T, given: bytes, decoded: T, *, is_key: bool) -> bytes:
        """Return the bytes to store. Raises `AlteredError` if they do not stand for `value`."""
        normalized = self._dump(decoded, is_key=is_key)
        if normalized != given:  # check what a reader gets, in which a secret may now be masked
            decoded = self._read(normalized)
        conversions = Conversions.EVERYWHERE
        if is_key and self._may_merge_keys and not are_equal(value, decoded):
            conversions = Conversions.NOWHERE
        check_round_trip(value, decoded, self.type, conversions)
        return normalized

    def _dump(self, value: T, *, is_key: bool) -> bytes:
        return self.codec.dump_key(value) if is_key else self.codec.dump(value)

    def _decode(self, data: bytes) -> T:
        try:
            return self._read(data)
        except Exception as error:  # a `__post_init__` may raise anything
            raise MisuseError(
                f"cannot decode a {self.kind} written with a different definition: "
                f"{reason_of(error)}"
            ) from error

    def _decode_with_fields(self, data: bytes) -> T:
        codec = self.codec
        try:
            value = self._decode(codec.with_own_names(data))
        except MisuseError:
            _check_renames(codec.differences(data))  # if that is the cause, it has the remedy
            raise
        # Encoding is much faster than the check, but can exhaust an iterator in a model.
        if codec.has_models or codec.renames or not self.is_encoding_of(data, value):
            _check_renames(self._changes_in(data, value))
        return value

    def _changes_in(self, data: bytes, value: T) -> list[Difference]:
        """Return the differences, without those that a model's own serializers make."""
        codec = self.codec
        found = codec.differences(data)
        if not codec.has_models or not any(each.missing and each.unknown for each in found):
            return found
        own: list[Difference] = []
        with suppress(TypeError, OverflowError):  # a validator may set any value
            own = codec.differences(codec.with_stored_names(codec.dump(value)))
        return [each for each in found if each not in own]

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

    def is_encoding_of(self, data: bytes, value: T) -> bool:
        """Whether `data` is exactly what this code would store for a decoded value."""
        with suppress(Exception):  # a `__post_init__` may set any value, or none
            return self.codec.with_stored_names(self.codec.dump(value)) == data
        return False

    def has_unknown_fields(self, data: bytes) -> bool:
        """Whether stored data has a field that this code would not write back."""
        return any(each.unknown for each in self.codec.differences(data))

    def canonical(self, data: bytes) -> bytes:
        """Return the encoding that this encoded key shares with all equal keys."""
        if self.is_exact:
            return data
        with suppress(*INVALID):  # the key has no other form
            key = self._read(self.codec.with_own_names(data))
            representative = self._read_leniently(_CANONICAL.write(key, self.type, is_key=True))
            if not are_equal(representative, key):
                return data
            if self._nests_sets:
                return self.codec.with_stored_names(encode_any(_in_order(representative)))
            return self.codec.with_stored_names(self.codec.dump_key(representative))
        return data

    @cached_property
    def has_default_factories(self) -> bool:
        """Whether decoding the same bytes twice may give different values."""
        fields = [field for each in self.type.composites for field in each.composite.fields]
        are_constant = all(field.factory in _CONSTANT_FACTORIES for field in fields)
        return self.codec.has_models or not are_constant

    @cached_property
    def _has_encoded_names(self) -> bool:
        """Whether decoding may ignore a key of a dict that is the name of an attribute."""
        fields = [field for each in self.type.composites for field in each.composite.fields]
        return any(field.name != field.encoded_name for field in fields)

    @cached_property
    def _may_merge_keys(self) -> bool:
        return self.codec.has_models or any(map(_is_any, self.type.reachable))

    @cached_property
    def _nests_sets(self) -> bool:
        """Whether there are sets of sets. msgspec sorts them by `<`, which is not a total order."""
        types = [each for each in self.type.reachable if not each.in_model]
        if any(map(needs_writer, types)):  # it sorts them by their bytes
            return False
        sets = {each for each in types if each.cls in (set, frozenset)}
        return any(not sets.isdisjoint(each.parts[0].reachable) for each in sets)

    @cached_property
    def _read_leniently(self) -> Read:
        """A decoder that also reads 1 as True, if the type allows no integer."""
        return Reader(self.type, is_strict=False).read


class UndeclaredChangeError(MisuseError):
    """A stored value both lacks a field and has an unknown one, as after a rename."""


_coder_for_class = lru_cache(maxsize=256)(StoredCoder[Any])


def stored_coder_for(annotation: Any) -> StoredCoder[Any]:
    """Return the coder for a type, from a cache if the type is a class.

    Inspecting a type is slow, and every transaction declares its types again. Other annotations
    make poor cache keys: some are unhashable, and different ones can compare equal.
    """
    return _coder_for_class(annotation) if isinstance(annotation, type) else StoredCoder(annotation)


def _check_renames(differences: list[Difference]) -> None:
    for declared, missing, unknown in differences:
        composite = declared.composite
        undeclared = [slot for slot in unknown if slot not in composite.removed]
        if missing and undeclared and not composite.has_extras:
            old = name_of(undeclared[0])
            raise UndeclaredChangeError(
                f"a stored {composite.cls.__name__} lacks the field {name_of(missing[0])!r}, and "
                f"has the unknown field {old!r}. If it was renamed, declare the new one as "
                f"`Annotated[..., StoredAs({old!r})]`. If it was removed, add "
                f"`__paxos_removed__ = ({old!r},)` to the class"
            ) from None


def _is_exact(declared: Type) -> bool:
    if isinstance(declared, ScalarType | CollectionType):
        return declared.cls.__name__ in _EXACT
    return isinstance(declared, UnionType | TupleType)


def _is_any(declared: Type) -> bool:
    return isinstance(declared, AnyType) and declared.cls is object


def _names_none(declared: Type) -> bool:
    return declared.form == "nil" or (isinstance(declared, ChoiceType) and None in declared.choices)


def _encode_in_order(value: object) -> bytes:
    try:
        return _encode_sorted(value)
    except TypeError:  # msgspec sorts only string keys and comparable items
        return encode_any(_in_order(value))


def _in_order(value: Any) -> object:
    """Sort all dicts and sets in a value by the bytes of their keys and items."""
    inspected: object = value  # so that type checkers do not narrow `value` to unknown item types
    if isinstance(inspected, dict):
        return {key: _in_order(value[key]) for key in sorted(value, key=_encode_in_order)}
    if isinstance(inspected, set | frozenset):
        return sorted(map(_in_order, value), key=encode_any)
    if isinstance(inspected, list | tuple):
        return list(map(_in_order, value))
    if is_model_class(type(inspected)):
        return _in_order(dump_model(value))

    by_name = None if isinstance(inspected, FROZEN_DICT) else fields_of(value)
    if by_name is None:
        return value
    ordered_fields = {name: _in_order(field) for name, field in by_name.items()}
    if not isinstance(inspected, Struct):
        return ordered_fields
    struct = copy(inspected)  # `replace` would pass lists to a `__post_init__` that expects sets
    for name, field in ordered_fields.items():
        force_setattr(struct, name, field)
    return struct
