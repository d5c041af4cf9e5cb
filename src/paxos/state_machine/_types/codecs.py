"""Encodes the values of a class that may run once: any type of the shared objects, and more.

Unlike a shared object's value, a dict keeps its order.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from copy import deepcopy
from functools import lru_cache, partial
from typing import Any, Final, Literal, get_args, get_type_hints

import msgspec
from msgspec import ValidationError, inspect
from msgspec.msgpack import Ext

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.state_machine._types.annotations import origin_of, plain_type
from paxos.state_machine._types.encoded import Record
from paxos.state_machine._types.models import (
    check_pydantic_version,
    encode_any,
    is_model_class,
    load_model,
)
from paxos.state_machine._types.rewriting import (
    CONTAINERS,
    with_sealed_containers,
    without_unknown_fields,
)
from paxos.state_machine._types.schemas import types_in
from paxos.state_machine._types.unset_fields import without_unset_fields
from paxos.state_machine._types.versions import VersionedCodec

INVALID: Final = (TypeError, AttributeError, OverflowError, *UNREADABLE)
"""What encoding or decoding raises for a value that does not fit its type."""

_DEFAULT_DICT: Final[type[defaultdict[Any, Any]]] = defaultdict
_FACTORIES: Final = (list, dict, set, int, float, str, bool, deque, Counter, OrderedDict)
_OPAQUE: Final = (inspect.CustomType, inspect.ExtType, inspect.RawType, inspect.MemoryViewType)

_REMEDIES: Final = {
    "InitVar": ". Take that argument in a class method that builds the record",
    "more than one dataclass": ". Use subclasses of msgspec.Struct with `tag=True`",
    "custom type": ". Make the union the type of a field in a Pydantic model",
}
"""What to add to an error of msgspec that has these words."""


class Codec[T](VersionedCodec[T]):
    """Encodes values of one type, always in full: no field waits for its version."""

    def __init__(self, annotation: Any) -> None:
        """Inspect a type, which `check_type` has accepted."""
        self.annotation = annotation
        self.newest = 1
        self.decoder = decoder_for(annotation)
        self.decode = partial(decode_with, self.decoder)
        classes = [origin_of(plain_type(part)) for part in parts_of(annotation)]
        self.has_models = any(map(is_model_class, classes))
        self._has_ordered_dicts = OrderedDict in classes
        types = _types_of(annotation)
        self.has_records = self.has_models or any(isinstance(each, Record) for each in types)
        """Whether an encoded value can have fields that this type lacks."""

        self.is_plain = not self.has_records and not self._has_ordered_dicts
        """Whether `encode_any` and `decode` need no further step."""

    def encode(self, value: T, version: int = 0) -> bytes:
        """Encode a value without checking its type."""
        kind: object = type(value)
        needs_copy = self._has_ordered_dicts or kind is OrderedDict
        return encode_any(in_order(value) if needs_copy else value)

    def checked(self, value: T, *, omits_unset: bool = False) -> bytes:
        """Encode a value. Raises one of `INVALID` if it would not be decoded intact."""
        data = self.encode(value)
        if omits_unset:
            data = without_unset_fields(value, data)
        decoded = self.decode(data)
        if self.has_models:  # a model may mask a secret, or exclude a field
            _check_intact(value, decoded)
        return data

    def check_fields(self, data: bytes, decoded: T) -> None:
        """Raise `ValidationError` if decoding has skipped a field."""
        if self.encode(decoded) != data:
            _check_all_fields(data, self.annotation)


def in_order[T](value: T) -> T:
    """Return a copy, because msgspec ignores what `move_to_end` has done to an `OrderedDict`."""
    try:
        return deepcopy(value)
    except TypeError:  # encoding it gives a better error
        return value


def _check_intact(value: object, decoded: object) -> None:
    from paxos.state_machine._types import round_trip  # noqa: PLC0415 - only models need it

    try:
        round_trip.check_round_trip(value, decoded)
    except round_trip.AlteredError as error:
        raise ValueError(str(error)) from None


def refuse_unknown_fields(data: bytes, annotation: Any) -> None:
    """Raise `ValidationError` for a field that a type lacks, except inside `CONTAINERS`."""
    _, unknown = without_unknown_fields(data, _info_of(annotation))
    if unknown:
        raise ValidationError(f"Object contains unknown field `{unknown[0]}`")


def _check_all_fields(data: bytes, annotation: Any) -> None:
    refuse_unknown_fields(data, annotation)
    decode_with(_cached(_exact_decoder, annotation), data)  # for the records inside `CONTAINERS`


def decoder_for(annotation: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder that also reads models and `CONTAINERS`."""
    return msgpack_decoder(annotation, dec_hook=_load)


def decode_with[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    """Decode a value with the result of `decoder_for`."""
    try:
        return decoder.decode(data)
    except ValidationError:
        raise
    except msgspec.DecodeError:  # perhaps only a key that is a record
        return decoder.decode(with_sealed_containers(data, _info_of(decoder.type)))


def decode_known[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    """Decode a value, and skip the fields of newer code even where its type forbids them."""
    try:
        return decode_with(decoder, data)
    except ValidationError:
        known, unknown = without_unknown_fields(data, _info_of(decoder.type))
        if not unknown:
            raise
    return decode_with(decoder, known)


def _exact_decoder(annotation: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgpack_decoder(annotation, dec_hook=partial(_load, is_exact=True))


def _load(annotation: Any, data: object, *, is_exact: bool = False) -> object:
    """Convert a value that msgspec has decoded without a type. This is a `dec_hook`."""
    if origin_of(annotation) not in CONTAINERS:
        return load_model(annotation, data)
    stored_type = stored_form(annotation)
    encoded = bytes(data.data) if isinstance(data, Ext) else msgspec.msgpack.encode(data)
    items = decode_known(_cached(decoder_for, stored_type), encoded)
    if is_exact:
        _check_all_fields(encoded, stored_type)
    return container_of(annotation, items)


def container_of(annotation: Any, items: Any) -> object:
    """Convert a value of the `stored_form` to the declared container."""
    kind = origin_of(annotation)
    if kind is defaultdict:
        return defaultdict(default_factory_of(annotation), items)
    return kind(items)


def stored_form(annotation: Any) -> Any:
    """Return the list or dict type as which one of `CONTAINERS` is encoded."""
    kind = origin_of(annotation)
    first, second = (*get_args(annotation), Any, Any)[:2]
    if kind is deque:
        return list[first]  # type: ignore[valid-type]  # built at run time
    if kind is Counter:
        second = int
    return dict[first, second]  # type: ignore[valid-type]  # built at run time


def factory_for(annotation: Any) -> Callable[[], Any] | None:
    """Return what creates the empty or zero value of a type, or None if there is no such value."""
    plain = plain_type(annotation)
    kind = origin_of(plain)
    if kind is defaultdict:
        return partial(_DEFAULT_DICT, default_factory_of(plain))
    return kind if kind in (*_FACTORIES, frozenset) else None


def default_factory_of(annotation: Any) -> Callable[[], Any] | None:
    """Return the factory of a `defaultdict` of this type, if no initial value gives one."""
    value_type = plain_type(get_args(stored_form(annotation))[1])
    is_class = isinstance(value_type, type) and value_type is not Any
    return factory_for(value_type) or (value_type if is_class else None)


def _info_of(annotation: Any) -> inspect.Type:
    return _cached(type_info, annotation)


def _cached[T](build: Callable[[Any], T], annotation: Any) -> T:
    try:
        hash(annotation)
    except TypeError:
        return build(annotation)
    built: T = _build_once(build, annotation)
    return built


@lru_cache(maxsize=1024)
def _build_once(build: Callable[[Any], Any], annotation: Any) -> Any:
    return build(annotation)


def parts_of(annotation: Any) -> list[Any]:
    """Return an annotation and all those inside it, but not those of a model's fields."""
    parts = [annotation]
    for part in parts:  # grows during the loop
        plain = plain_type(part)
        arguments = () if origin_of(plain) is Literal else get_args(plain)
        inner = [plain, *arguments, *field_hints(origin_of(plain)).values()]
        for each in inner:
            if not any(each is known for known in parts):
                parts.append(each)
    return parts


def field_hints(cls: Any) -> dict[str, Any]:
    """Return the annotations of a record class. Any other type has none."""
    marks = ("__struct_fields__", "__dataclass_fields__", "__attrs_attrs__", "_fields", "__total__")
    if not isinstance(cls, type) or not any(hasattr(cls, mark) for mark in marks):
        return {}
    try:
        return _build_once(_hints_with_marks, cls)  # type: ignore[no-any-return]  # as built
    except NameError:  # msgspec resolves these names itself
        return {}


def _hints_with_marks(cls: type) -> dict[str, Any]:
    return get_type_hints(cls, include_extras=True)


def _types_of(annotation: Any) -> list[inspect.Type]:
    """Return msgspec's description of each type in an annotation."""
    containers = [part for part in parts_of(annotation) if origin_of(part) in CONTAINERS]
    annotations = [annotation, *map(stored_form, containers)]
    return [inner for each in annotations for inner in types_in(type_info(each))]


def check_type(annotation: Any, where: str, *, may_be_any: bool = False) -> None:
    """Raise `MisuseError` if values of this type cannot be encoded."""
    try:
        for info in _types_of(annotation):
            _check_one(info, may_be_any=may_be_any)
        decoder_for(annotation)
    except (TypeError, ValueError, NameError, NotImplementedError) as error:
        remedy = next((text for cause, text in _REMEDIES.items() if cause in str(error)), "")
        raise MisuseError(f"{where}: {error}{remedy}") from error
    except RecursionError:
        raise MisuseError(
            f"{where}: a type alias cannot refer to itself here: use a recursive dataclass, or "
            "make it the type of a field in a Pydantic model"
        ) from None


def _check_one(info: inspect.Type, *, may_be_any: bool) -> None:
    if isinstance(info, inspect.AnyType) and not may_be_any:
        raise TypeError(
            "Any, and a container without its item type, have no schema: use a concrete type, "
            "such as `dict[str, int]`, `int | str` or a dataclass. For free-form data, use `bytes` "
            "with `msgspec.json.encode(value)`"
        )
    if not isinstance(info, _OPAQUE):
        return
    cls = getattr(info, "cls", type(info))
    check_pydantic_version(cls)
    if cls not in CONTAINERS and not is_model_class(cls):
        raise TypeError(
            f"{cls.__name__.removesuffix('Type')} has no schema: use a dataclass, a "
            "msgspec.Struct or a Pydantic model, or a concrete type such as `dict[str, int]`"
        )
