"""Schemas from annotations: the types of a typed machine's arguments, results and state.

The arguments of a method become a msgspec struct, encoded as an array and tagged with the method's
name. Types that cannot be encoded, or have no fixed order, are rejected when the machine's class is
defined, before any log contains them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import deepcopy
from functools import partial
from inspect import Parameter, Signature, isfunction, signature
from itertools import repeat
from math import isnan
from operator import is_
from typing import Any, ClassVar, Final, Union, get_args, get_type_hints

import msgspec
from msgspec import UNSET, Struct, UnsetType, inspect
from msgspec.structs import fields as fields_of
from msgspec.structs import force_setattr

from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.heartbeat import NEVER
from paxos.state_machine._classic.shapes import (
    CollectionShape,
    RecordShape,
    Shape,
    TupleShape,
    UnionShape,
)
from paxos.state_machine._classic.undo import NEWEST
from paxos.state_machine._declarations.effects import EffectAttribute, EffectHandle
from paxos.state_machine._types.annotations import kind_of, members_of, origin_of, plain_type
from paxos.state_machine._types.replacements import replacement_in
from paxos.state_machine._types.versions import (
    VersionedCodec,
    since_in,
    without_since,
)

_UNORDERED = (inspect.SetType, inspect.FrozenSetType)
_WITHOUT_SCHEMA = (
    inspect.AnyType,
    inspect.CustomType,
    inspect.ExtType,
    inspect.RawType,
    inspect.MemoryViewType,
)
_RECORDS = (inspect.StructType, inspect.DataclassType)
_COLLECTIONS = (inspect.ListType, inspect.DictType)
_SEQUENCES = (inspect.ListType, inspect.TupleType, inspect.VarTupleType, inspect.NamedTupleType)
_UNTRACKED = (inspect.TypedDictType, inspect.ByteArrayType)
_MUTABLE = _COLLECTIONS + _UNTRACKED

_FITS: Final[Mapping[type, Callable[[Any], bool]]] = {
    bool: lambda value: type(value) is bool,
    float: lambda value: type(value) is float and not isnan(value),  # no copy equals nan
    int: lambda value: type(value) is int and -NEWEST <= value <= NEWEST,
    str: lambda value: type(value) is str and value.isascii(),
}

_encode = msgspec.msgpack.Encoder().encode


def decoder_of(structs: Iterable[type[Struct]]) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder for exactly these structs, which are distinguished by their tags."""
    members = tuple(structs)
    union: Any = Union[members] if members else None  # noqa: UP007 - `|` takes no tuple
    return msgpack_decoder(union)


def arguments_of(function: Callable[..., object]) -> tuple[type[Struct], Any]:
    """Return a method's arguments as a struct, without `self`, and its return type.

    Raises `MisuseError` for a parameter that is not annotated or cannot be encoded.
    """
    where = function.__qualname__
    hints = hints_of(function, where)
    parameters = list(signature(function).parameters.values())[1:]  # skip `self`
    fields: list[Any] = []
    for parameter in parameters:
        check_parameter(parameter, hints, where)
        annotation = hints[parameter.name]
        # `strict` rejects types that skip unknown fields: all nodes must decode a command alike.
        _check_type(annotation, f"{where}, parameter {parameter.name}", strict=True)
        if parameter.default is Parameter.empty:
            fields.append((parameter.name, annotation))
        elif _holds(type_info(annotation), _is_dataclass):  # calls must not share a mutable default
            default = msgspec.field(default_factory=partial(deepcopy, parameter.default))
            fields.append((parameter.name, annotation, default))
        else:
            fields.append((parameter.name, annotation, parameter.default))
    if "return" not in hints:
        raise MisuseError(f"{where}: annotate its return type, even if it is None")
    _check_type(hints["return"], f"{where}, return type", strict=False)
    arguments = _struct(function.__name__, fields, where, kw_only=has_keyword_only(function))
    return arguments, hints["return"]


def signature_without_self(function: Callable[..., object]) -> Signature:
    """Return the signature of a method as its callers see it."""
    full = signature(function)
    parameters = list(full.parameters.values())
    return full.replace(parameters=parameters[1:])


def has_keyword_only(function: Callable[..., object]) -> bool:
    """Whether a function has keyword-only parameters. They are encoded by position, like others."""
    parameters = signature(function).parameters.values()
    return any(parameter.kind is Parameter.KEYWORD_ONLY for parameter in parameters)


def attributes_of(cls: type, base: type) -> dict[str, Shape]:
    """Return the state of a classic class that derives from `base`.

    Raises `MisuseError` for a type that cannot be in a snapshot, and for a missing initial value.
    """
    annotations = state_annotations(cls, base)
    return {name: _attribute(cls, name, annotation) for name, annotation in annotations.items()}


def state_annotations(cls: type, base: type) -> dict[str, Any]:
    """Return the attributes that are state, of this class and those between it and `base`."""
    annotations = _own_annotations(cls, base)
    return {name: each for name, each in annotations.items() if not _is_effect(each)}


def add_effect_attributes(cls: type, base: type, jobs_of: Callable[[str, Any, str], Shape]) -> None:
    """Give a class a descriptor for each of its `Timers` and `Outbox`, which are not state.

    `jobs_of` gets the name of an outbox, the type of its jobs, and its place for error messages.
    """
    for name, annotation in _own_annotations(cls, base).items():
        if _is_effect(annotation):
            setattr(cls, name, _effect_attribute(cls, name, annotation, jobs_of))


def classic_jobs(name: str, job_type: Any, where: str) -> Shape:
    """Return the shape of the jobs of a classic class."""
    _check_type(job_type, where, strict=False)
    return Shape(name=name, codec=VersionedCodec(job_type))


def classic_shape(name: str, annotation: Any, **common: Any) -> Shape:
    """Return the shape of a type. Raises `MisuseError` if a classic class may not have it."""
    _check_type(annotation, name, strict=False)
    return _shape(name, annotation, **common)


def _is_effect(annotation: Any) -> bool:
    return origin_of(plain_type(annotation)) in EffectHandle.__subclasses__()


def _own_annotations(cls: type, base: type) -> dict[str, Any]:
    reserved = hints_of(base, where=base.__qualname__)  # the base's own attributes are not state
    annotations: dict[str, Any] = {}
    for name, annotation in hints_of(cls, where=cls.__qualname__).items():
        if origin_of(annotation) is ClassVar or annotation is Final:  # without a type, a constant
            continue
        if name.startswith("__"):
            raise MisuseError(
                f"{cls.__qualname__}.{name}: Python mangles names that start with __: rename it"
            )
        if name not in reserved:
            annotations[name] = annotation
        elif annotation != reserved[name]:
            raise MisuseError(
                f"{cls.__qualname__}.{name} is reserved by {base.__name__}: to override it, "
                "annotate it as ClassVar or not at all; otherwise use another name"
            )
    return annotations


def hints_of(annotated: Any, where: str) -> dict[str, Any]:
    """Return the annotations of a class or function. Raises `MisuseError` for unknown names."""
    try:
        return get_type_hints(annotated, include_extras=True)
    except (NameError, TypeError) as error:
        raise MisuseError(
            f"{where}: an annotation cannot be resolved ({error}). Import or define its types at "
            "module level"
        ) from error


def check_parameter(parameter: Parameter, hints: dict[str, Any], where: str) -> None:
    """Raise `MisuseError` unless a parameter has a name and a type."""
    if parameter.kind not in {Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY}:
        raise MisuseError(f"{where}: make {parameter} a plain parameter, without * or /")
    if parameter.name not in hints:
        raise MisuseError(f"{where}: annotate {parameter.name}, so that it can be encoded")


def _attribute(cls: type, name: str, annotation: Any) -> Shape:
    where = f"{cls.__qualname__}.{name}"
    _check_type(annotation, where, strict=False)
    first = _initial_value_factory(cls, name, annotation, where)
    return _shape(name, annotation, since=since_in(annotation), first=first)


def _effect_attribute(
    cls: type, name: str, annotation: Any, jobs_of: Callable[[str, Any, str], Shape]
) -> EffectAttribute:
    where = f"{cls.__qualname__}.{name}"
    if hasattr(cls, name) and not isinstance(getattr(cls, name), EffectAttribute):
        raise MisuseError(f"{where}: remove the value or the method of this name")
    plain = plain_type(annotation)
    if not hasattr(plain, "__parameters__"):  # only an outbox is generic
        return EffectAttribute(name, since_in(annotation), None, plain, annotation)
    if not get_args(plain):
        raise MisuseError(f"{where}: name the type of its jobs, as in `{name}: Outbox[str]`")
    (job_type,) = get_args(plain)
    jobs = jobs_of(name, job_type, where)
    return EffectAttribute(name, since_in(annotation), jobs, origin_of(plain), annotation)


def _shape(name: str, annotation: Any, **common: Any) -> Shape:
    """Build the `Shape` for a type annotation in the state.

    `common` collects the constructor arguments that all subclasses of `Shape` have.
    """
    plain = plain_type(annotation)
    info = type_info(plain)
    members = members_of(plain)
    is_union = len(members) > 1
    collection_kind = None if is_union else kind_of(plain)
    common["name"] = name
    common["fits"] = _fast_check(annotation, members)

    if collection_kind is not None:
        common["codec"] = VersionedCodec(plain)  # without length limits, because parts are short
        return _collection_shape(collection_kind, annotation, info, common)
    common["codec"] = VersionedCodec(without_since(annotation))
    if not _holds(info, _can_change):  # immutable throughout, so there is nothing to track
        return Shape(**common)
    if _is_opaque(info):  # mutable in ways that cannot be tracked, like a bytearray
        return Shape(is_opaque=True, **common)
    if is_union:
        shapes: dict[type, Shape] = {}
        for member in members:
            if member is not UnsetType:
                shapes[_class_of(member)] = _shape(name, member)
        fallback = Shape(**common)  # for a value whose class is not a key of `shapes`
        return UnionShape(members=shapes, other=fallback, **common)
    if origin_of(plain) is tuple:
        return _tuple_shape(get_args(plain), common)
    return _record_shape(plain, info, common)


def _fast_check(annotation: Any, members: list[Any]) -> Callable[[Any], bool] | None:
    """Return the value of `Shape.fits` for a type and its union members."""
    if UnsetType in members:
        return partial(is_, UNSET)
    if isinstance(annotation, type):
        return _FITS.get(annotation)
    return None


def _collection_shape(
    kind: type, annotation: Any, info: inspect.Type, common: dict[str, Any]
) -> Shape:
    children = list(_children(info))
    value_shape = None
    if any(_holds(child, _can_change) for child in children):
        value_type = get_args(plain_type(annotation))[-1]
        value_shape = _shape(common["name"], value_type)
    return CollectionShape(
        is_dict=kind is dict,
        inside=value_shape,
        lengths=_lengths(annotation),
        may_be_heap=kind is list and any(_is_sortable(child) for child in children),
        **common,
    )


def _tuple_shape(item_types: tuple[Any, ...], common: dict[str, Any]) -> Shape:
    name = common["name"]
    if Ellipsis in item_types:
        return TupleShape(make=tuple, items=repeat(_shape(name, item_types[0])), **common)
    items = [_shape(name, item_type) for item_type in item_types]
    return TupleShape(make=tuple, items=items, **common)


def _record_shape(record: Any, info: Any, common: dict[str, Any]) -> Shape:
    """Build the shape of a struct, dataclass, attrs class or named tuple.

    `record` is the class, `info` is msgspec's description of it, and `common` has the constructor
    arguments that all subclasses of `Shape` have.
    """
    is_struct = isinstance(info, inspect.StructType)
    if is_struct:
        types = {field.name: field.type for field in fields_of(record)}
    else:
        types = get_type_hints(record, include_extras=True)
    fields: dict[str, Shape] = {}
    for field in info.fields:
        annotation = types[field.name]
        fields[field.name] = _shape(
            f"{record.__name__}.{field.name}",
            annotation,
            since=since_in(annotation),
            first=partial(_field_default, field),
        )
    if isinstance(info, inspect.NamedTupleType):
        return TupleShape(make=record._make, items=list(fields.values()), **common)
    attrs_post_init = getattr(record, "__attrs_post_init__", None)
    return RecordShape(
        fields=fields,
        mutable={name: shape for name, shape in fields.items() if shape.is_mutable},
        tracked={name: shape for name, shape in fields.items() if shape.is_tracked},
        post_init=getattr(record, "__post_init__", attrs_post_init),
        has_dict=record.__dictoffset__ != 0,  # whether its instances have a `__dict__`
        is_struct=is_struct,
        set=force_setattr if is_struct else object.__setattr__,
        **common,
    )


def _lengths(annotation: Any) -> tuple[int, float] | None:
    """Return the minimum and maximum length of a dict or list, or None if it has no limit."""
    info: Any = type_info(annotation)
    while isinstance(info, inspect.Metadata):
        info = info.type
    if info.min_length is None and info.max_length is None:
        return None
    minimum = info.min_length or 0
    maximum = NEVER if info.max_length is None else info.max_length
    return minimum, maximum


def _initial_value_factory(cls: type, name: str, annotation: Any, where: str) -> Callable[[], Any]:
    """Return a factory for the initial value, so that machines never share a mutable one."""
    collection_class = kind_of(annotation)
    if hasattr(cls, name):
        value = getattr(cls, name)
    elif collection_class is not None:
        value = collection_class()
    else:
        raise MisuseError(f"{where}: give it an initial value, as in `{name}: int = 0`")
    decoder: msgspec.msgpack.Decoder[Any] = msgpack_decoder(annotation)
    try:
        encoded = _encode(value)
        decoder.decode(encoded)  # only to check the type
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        raise MisuseError(f"{where}: its initial value does not fit its type: {error}") from error
    return lambda: decoder.decode(encoded)


def _struct(name: str, fields: list[Any], where: str, *, kw_only: bool) -> type[Struct]:
    try:
        return msgspec.defstruct(
            name,
            fields,
            tag=name,
            array_like=True,
            forbid_unknown_fields=True,
            frozen=True,
            kw_only=kw_only,
        )
    except (TypeError, ValueError) as error:
        raise MisuseError(f"{where}: {error}") from error


def _check_type(annotation: Any, where: str, *, strict: bool) -> None:
    """Raise `MisuseError` if this type, or one inside it, could differ between nodes."""
    try:
        described = type_info(annotation)
    except (TypeError, ValueError, RecursionError) as error:
        raise MisuseError(f"{where}: {error}") from error
    _check_recursively(described, where, strict, enclosing=())
    if _holds(described, lambda info: isinstance(info, _UNORDERED + _WITHOUT_SCHEMA)):
        raise MisuseError(f"{where}: {replacement_in(annotation)}")


def _check_recursively(
    info: inspect.Type, where: str, strict: bool, enclosing: tuple[type, ...]
) -> None:
    """Raise `MisuseError` if a record type in this type could differ between nodes.

    `where` starts the error message. `strict` also rejects record types that skip unknown fields.
    `enclosing` has the record classes around this type, to detect recursion.
    """
    record: type | None = getattr(info, "cls", None)
    if strict and record is not None and _skips_fields(info):
        raise MisuseError(
            f"{where}: make {record.__name__} a msgspec.Struct with forbid_unknown_fields=True, "
            "a dataclass or a NamedTuple. Other types ignore unknown fields, so nodes of two "
            "versions would decode a command differently"
        )
    if record is not None:
        if record in enclosing:
            raise MisuseError(
                f"{where}: {record.__name__} is recursive, and nesting limits differ between "
                "nodes: refer to other records by key"
            )
        enclosing = (*enclosing, record)
    for child in _children(info):
        _check_recursively(child, where, strict, enclosing)


def _skips_fields(found: Any) -> bool:
    if isinstance(found, inspect.StructType):
        return not (origin_of(found.cls)).__struct_config__.forbid_unknown_fields
    return isinstance(found, inspect.TypedDictType)  # for dataclasses, see `unknown_fields`


def _children(found: Any) -> Iterator[inspect.Type]:
    """Yield the types that are nested directly in `found`."""
    for place in ("type", "item_type", "key_type", "value_type"):
        if hasattr(found, place):
            yield getattr(found, place)
    for place in ("item_types", "types"):
        yield from getattr(found, place, ())
    for field in getattr(found, "fields", ()):
        yield field.type


def types_in(found: inspect.Type) -> Iterator[inspect.Type]:
    """Yield this type, and all types that are nested in it. A record may contain itself."""
    return _types_below(found, enclosing=())


def _types_below(found: inspect.Type, enclosing: tuple[int, ...]) -> Iterator[inspect.Type]:
    if id(found) not in enclosing:
        yield found
        for child in _children(found):
            yield from _types_below(child, (*enclosing, id(found)))


def _holds(found: inspect.Type, test: Callable[[Any], bool]) -> bool:
    """Whether this type, or any type nested in it, satisfies the predicate."""
    return any(map(test, types_in(found)))


def _is_dataclass(found: Any) -> bool:
    return isinstance(found, inspect.DataclassType)


def _can_change(found: Any) -> bool:
    return isinstance(found, _MUTABLE) or _is_mutable_record(found)


def _is_mutable_record(found: Any) -> bool:
    """Whether this is a record type that is not frozen."""
    if not isinstance(found, _RECORDS):
        return False
    record: Any = origin_of(found.cls)
    if isinstance(found, inspect.StructType):
        return not record.__struct_config__.frozen
    options = getattr(record, "__dataclass_params__", None)  # attrs classes have none
    return options is None or not options.frozen


def _field_default(field: inspect.Field) -> Any:
    """Return a field's default value. Only fields marked with `Since` must have one."""
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()


def _class_of(annotation: Any) -> Any:
    plain = plain_type(annotation)
    return kind_of(plain) or origin_of(plain)


def _is_opaque(found: Any) -> bool:
    """Whether this type has mutable parts, other than dicts and lists, that cannot be tracked."""
    if isinstance(found, _MUTABLE):
        return isinstance(found, _UNTRACKED)
    record = getattr(found, "cls", None)
    is_derived = isinstance(found, inspect.DataclassType) and hasattr(record, "__orig_bases__")
    if get_args(record) or is_derived:  # a generic record: its annotations lack the actual types
        return _holds(found, _can_change)
    return any(map(_is_opaque, _children(found)))


def _is_sortable(found: Any) -> bool:
    """Whether values of this type can be lists, tuples, or records that define `<`."""
    if isinstance(found, inspect.UnionType | inspect.Metadata):
        return any(map(_is_sortable, _children(found)))
    if isinstance(found, inspect.StructType) and origin_of(found.cls).__struct_config__.order:
        return True
    if isinstance(found, _RECORDS):
        return isfunction(origin_of(found.cls).__lt__)
    return isinstance(found, _SEQUENCES)
