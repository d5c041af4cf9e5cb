"""Encodes arguments, results, jobs and the attributes of errors. Shared objects build on it.

The rule is that a value is read back equal and with the same classes, or else it is refused.
"""

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any, Final

from msgspec import ValidationError, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.state_machine._types import layouts
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.descriptions import (
    AnyType,
    ChoiceType,
    CompositeType,
    ContainerType,
    Names,
    ScalarType,
    Type,
    describe,
)
from paxos.state_machine._types.equality import are_equal, is_exact_copy
from paxos.state_machine._types.hints import is_json_value
from paxos.state_machine._types.models import (
    check_pydantic_version,
    encode_any,
    is_model_class,
    to_encodable,
)
from paxos.state_machine._types.reading import Reader
from paxos.state_machine._types.round_trip import Conversions, check_round_trip
from paxos.state_machine._types.screens import Screen, is_datetime
from paxos.state_machine._types.writing import Encode, Writer, keeping_offsets, needs_writer

INVALID: Final = (TypeError, AttributeError, OverflowError, *UNREADABLE)
"""What encoding or decoding raises for a value that does not fit its type."""

INVALID_TYPE: Final = (TypeError, ValueError, NameError, NotImplementedError)
"""What `Codec` raises for a type that is not supported."""

SCREENED_BYTES: Final = 500
"""For a smaller value, decoding and comparing is faster than a `Screen`."""


def _checked_encodable(value: Any) -> Any:
    plain = to_encodable(value)
    if is_model_class(value.__class__):  # it may mask a secret, or exclude a field
        check_round_trip(value, msgpack.decode(encode_any(plain)))
    return plain


_encode_untyped_models: Final = msgpack.Encoder(enc_hook=_checked_encodable).encode
"""Checks each model where it finds one, so that a `Screen` need not search under `Any`."""


class Codec[T]:
    """Encodes and decodes the values of one type. Its methods raise one of `INVALID`."""

    def __init__(
        self, annotation: Any, sorted_by: Encode | None = None, *, omits_unset: bool = False
    ) -> None:
        """Dicts keep their order, unless `sorted_by` is an encoder that sorts them."""
        self.annotation = annotation
        self.type = describe(annotation)
        for each in self.type.reachable:
            _check_supported(each)
        composites = self.type.composites
        self.has_models = any(each.composite.is_model for each in composites)
        self._has_plain_models = self.has_models and not self.type.leading_to(needs_writer)
        self.renames = any(map(_needs_renaming, composites))
        """Whether the stored names of fields differ from those that `read` expects."""

        self.has_reliable_equality = all(map(_compares_everything, self.type.reachable))
        """Whether `==`, which is much faster than `check_round_trip`, notices every change."""

        reader = Reader(self.type)
        self.is_native = reader.is_native
        self.read: Callable[[bytes], T] = reader.read
        """Decodes what `dump` has returned."""

        self.dump: Encode = sorted_by or (encode_any if self.has_models else _encode_untyped_models)
        """Encodes without a check, and without `StoredAs`."""

        self.dump_key = self.dump
        self._choose_encoders(sorts=sorted_by is not None, omits_unset=omits_unset)
        self.is_plain = self.is_native and self.dump is self.dump_key and not composites
        """Whether it has no fields, and msgspec needs no help with it."""

    def _choose_encoders(self, *, sorts: bool, omits_unset: bool) -> None:
        def is_special(part: Type) -> bool:
            is_model = isinstance(part, CompositeType) and part.composite.is_model
            return needs_writer(part) or (omits_unset and is_model)

        relevant = self.type.leading_to(lambda part: is_special(part) or is_datetime(part))
        if not relevant:
            return
        writer = Writer(self.dump, relevant, sorts=sorts, omits_unset=omits_unset)
        write = partial(writer.write, declared=self.type)
        if any(map(is_special, relevant)):
            self.dump = write
            self.dump_key = partial(write, is_key=True)
        else:
            self.dump = keeping_offsets(self.type, self.dump, write)

    def encode(self, value: T) -> bytes:
        """Encode a value with its stored names, unless it would be read back as something else."""
        data = self.checked(value)
        return self.with_stored_names(data) if self.renames else data

    def checked(self, value: T) -> bytes:
        """Like `dump`, unless the value would be read back as something else."""
        # In the usual order, the comparison would narrow `value` to items of an unknown type.
        data = self.dump(in_order(value) if OrderedDict is type(value) else value)
        if len(data) < SCREENED_BYTES or not self.needs_no_check(value):
            self.check(value, self.read(data))
        return data

    def check(self, value: object, decoded: object) -> None:
        """Raise `AlteredError` unless a value has come back intact."""
        if self.has_reliable_equality and are_equal(value, decoded):
            return
        if not self._is_exact(value) and not is_exact_copy(value, decoded):
            check_round_trip(value, decoded, self.type, Conversions.OUTSIDE_MODELS)

    def needs_no_check(self, value: object) -> bool:
        """Whether a value that can be encoded is sure to be read back intact."""
        return not self._has_any and self._is_exact(value)

    def _is_exact(self, value: object) -> bool:
        return self._screen is not None and self._screen.passes(value)

    def decode(self, data: bytes) -> T:
        """Decode a value, and skip the fields of newer code even where its class forbids them."""
        data = self.from_any_names(data)
        try:
            return self.read(data)
        except ValidationError:
            if not data or not layouts.unknown_fields(data, self.type):
                raise
        return self.read(
            layouts.rewritten(data, self.type, Names.OWN, Names.OWN, drops_unknown=True)
        )

    def check_fields(self, data: bytes, decoded: T) -> None:
        """Raise `ValidationError` if `read` has skipped a field."""
        if self._has_plain_models and encode_any(decoded) == data:  # `dump` may be much slower
            return
        own = self.dump(decoded)
        if own != data:
            serialized = layouts.unknown_fields(own, self.type) if self.has_models else []
            for name in layouts.unknown_fields(data, self.type):
                if name not in serialized:
                    raise ValidationError(f"Object contains unknown field `{name}`")

    def with_stored_names(self, data: bytes) -> bytes:
        """Apply `StoredAs` to what `dump` has returned."""
        if not self.renames:
            return data
        return layouts.rewritten(data, self.type, Names.OWN, Names.STORED)

    def with_own_names(self, data: bytes) -> bytes:
        """Do the reverse."""
        if self.renames:
            with suppress(IndexError, *UNREADABLE):  # the decoder reports malformed data
                return layouts.rewritten(data, self.type, Names.STORED, Names.OWN)
        return data

    def differences(self, data: bytes, names: Names = Names.STORED) -> list[layouts.Difference]:
        """Return the instances of classes in a value that lack a field, or have an unknown one."""
        with suppress(IndexError, *UNREADABLE):  # the decoder reports malformed data
            return list(layouts.differences(data, self.type, names))
        return []

    def from_any_names(self, data: bytes) -> bytes:
        """Like `with_own_names`, unless the data is from a classic class, which ignores them."""
        if not self.renames or (self.differences(data) and not self.differences(data, Names.OWN)):
            return data
        return self.with_own_names(data)

    @cached_property
    def _has_any(self) -> bool:
        return any(isinstance(each, AnyType) for each in self.type.reachable)

    @cached_property
    def _screen(self) -> Screen | None:
        """None unless a value with exactly the declared classes is sure to be read back."""
        if self.is_native and all(map(_is_inert, self.type.reachable)):
            return Screen(self.type, self.type.leading_to(lambda it: not isinstance(it, AnyType)))
        return None


def codec_for(
    annotation: Any, where: str, *, may_be_any: bool = False, omits_unset: bool = False
) -> Codec[Any]:
    """Return the codec for an annotation in a class. Raises `MisuseError` if there is none."""
    try:
        codec = Codec[Any](annotation, omits_unset=omits_unset)
        for each in codec.type.reachable:
            check_has_schema(each)
    except INVALID_TYPE as error:
        raise MisuseError(f"{where}: {error}") from error
    untyped = [it for it in codec.type.reachable if isinstance(it, AnyType) and not it.in_model]
    if not may_be_any and not all(is_json_value(each.plain) for each in untyped):
        raise MisuseError(
            f"{where}: Any, and a container without its item type, have no schema: use a concrete "
            "type, such as `dict[str, int]`, `int | str` or a dataclass. For free-form data, use "
            "Pydantic's `JsonValue`, or `bytes` with `msgspec.json.encode(value)`"
        )
    return codec


def check_has_schema(declared: Type) -> None:
    """Raise `TypeError` for a class that the library does not know, unless a model contains it."""
    if type(declared) is Type and not declared.in_model:
        raise TypeError(
            f"{getattr(declared.cls, '__name__', declared.cls)} has no schema: use a dataclass, a "
            "msgspec.Struct or a Pydantic model, or a concrete type such as `dict[str, int]`"
        )


def in_order[T](value: T) -> T:
    """Return a copy, because msgspec ignores what `move_to_end` has done to an `OrderedDict`."""
    try:
        return deepcopy(value)
    except TypeError:  # encoding it gives a better error
        return value


def _check_supported(declared: Type) -> None:
    if isinstance(declared, CompositeType):
        name = declared.composite.cls.__name__
        stored = [field.stored_name for field in declared.fields]
        for repeated in {each for each in stored if stored.count(each) > 1}:
            raise TypeError(f"two fields of {name} are stored as {repeated!r}: rename one")
        if declared.composite.needs_arguments and not declared.in_model:
            raise TypeError(f"{name} has an InitVar: take that argument in a class method")
    if not declared.in_model:
        check_pydantic_version(declared.cls)


def _needs_renaming(declared: CompositeType) -> bool:
    composite = declared.composite
    if composite.rejects_unknown and composite.removed:
        return True
    return list(declared.slots[Names.OWN]) != list(declared.slots[Names.STORED])


def _compares_everything(declared: Type) -> bool:
    """Whether `==` is known to compare the class and all fields of a value of this type."""
    if isinstance(declared, CompositeType):
        composite = declared.composite
        is_tuple = tuple in composite.cls.__mro__  # it equals any other tuple
        return composite.is_dict or (
            composite.compares_fields and not composite.is_model and not is_tuple
        )
    if isinstance(declared, ChoiceType) and declared.is_enum:
        return declared.cls.__eq__ is object.__eq__
    return True


def _is_inert(declared: Type) -> bool:
    """Whether decoding runs none of the user's code, and checks only what a `Screen` does."""
    if isinstance(declared, CompositeType):
        return declared.composite.is_native and declared.composite.post_init is None
    is_screened = isinstance(declared, ScalarType | ContainerType) or not declared.constraints
    return is_screened and not is_json_value(declared.plain)
