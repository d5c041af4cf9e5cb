"""Builds the shapes and initial values of a classic state from its annotations."""

from collections.abc import Callable, Mapping
from functools import partial
from inspect import isfunction
from itertools import repeat
from math import isnan
from operator import is_
from typing import Any, Final, get_args, get_type_hints

import msgspec
from msgspec import UNSET, UnsetType, inspect
from msgspec.structs import fields as fields_of
from msgspec.structs import force_setattr

from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.state_machine._classic.containers import TrackedCollection
from paxos.state_machine._classic.shapes import (
    ClassicShape,
    TrackedStruct,
    TrackedTuple,
    TrackedUnion,
)
from paxos.state_machine._types.annotations import kind_of, members_of, origin_of, plain_type
from paxos.state_machine._types.schemas import check_classic_type, children_of, holds
from paxos.state_machine._types.versions import (
    NEWEST,
    VersionedCodec,
    since_in,
    without_since,
)
from paxos.timing import NEVER

_COMPOSITES = (inspect.StructType, inspect.DataclassType)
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


def attribute_shape(cls: type, name: str, annotation: Any) -> ClassicShape:
    """Raises `MisuseError` for a type that cannot be in a snapshot, or without an initial value."""
    where = f"{cls.__qualname__}.{name}"
    check_classic_type(annotation, where, strict=False)
    first = _initial_value_factory(cls, name, annotation, where)
    return _shape(name, annotation, since=since_in(annotation), first=first)


def _shape(name: str, annotation: Any, **common: Any) -> ClassicShape:
    """Build the `ClassicShape` for a type annotation in the state.

    `common` collects the constructor arguments that all subclasses of `ClassicShape` have.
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
    if not holds(info, _can_change):  # immutable throughout, so there is nothing to track
        return ClassicShape(**common)
    if _is_opaque(info):  # mutable in ways that cannot be tracked, like a bytearray
        return ClassicShape(is_opaque=True, **common)
    if is_union:
        shapes: dict[type, ClassicShape] = {}
        for member in members:
            if member is not UnsetType:
                shapes[_class_of(member)] = _shape(name, member)
        fallback = ClassicShape(**common)  # for a value whose class is not a key of `shapes`
        return TrackedUnion(members=shapes, other=fallback, **common)
    if origin_of(plain) is tuple:
        return _tuple_shape(get_args(plain), common)
    return _composite_shape(plain, info, common)


def _fast_check(annotation: Any, members: list[Any]) -> Callable[[Any], bool] | None:
    """Return the value of `ClassicShape.fits` for a type and its union members."""
    if UnsetType in members:
        return partial(is_, UNSET)
    if isinstance(annotation, type):
        return _FITS.get(annotation)
    return None


def _collection_shape(
    kind: type, annotation: Any, info: inspect.Type, common: dict[str, Any]
) -> ClassicShape:
    children = list(children_of(info))
    value_shape = None
    if any(holds(child, _can_change) for child in children):
        value_type = get_args(plain_type(annotation))[-1]
        value_shape = _shape(common["name"], value_type)
    return TrackedCollection(
        is_dict=kind is dict,
        inside=value_shape,
        lengths=_lengths(annotation),
        may_be_heap=kind is list and any(_is_sortable(child) for child in children),
        **common,
    )


def _tuple_shape(item_types: tuple[Any, ...], common: dict[str, Any]) -> ClassicShape:
    name = common["name"]
    if Ellipsis in item_types:
        return TrackedTuple(make=tuple, items=repeat(_shape(name, item_types[0])), **common)
    items = [_shape(name, item_type) for item_type in item_types]
    return TrackedTuple(make=tuple, items=items, **common)


def _composite_shape(composite: Any, info: Any, common: dict[str, Any]) -> ClassicShape:
    """Build the shape of a struct, dataclass, attrs class or named tuple.

    `composite` is the class, `info` is msgspec's description, and `common` has the constructor
    arguments that all subclasses of `ClassicShape` have.
    """
    is_struct = isinstance(info, inspect.StructType)
    if is_struct:
        types = {field.name: field.type for field in fields_of(composite)}
    else:
        types = get_type_hints(composite, include_extras=True)
    fields: dict[str, ClassicShape] = {}
    for field in info.fields:
        annotation = types[field.name]
        fields[field.name] = _shape(
            f"{composite.__name__}.{field.name}",
            annotation,
            since=since_in(annotation),
            first=partial(_field_default, field),
        )
    if isinstance(info, inspect.NamedTupleType):
        return TrackedTuple(make=composite._make, items=list(fields.values()), **common)
    attrs_post_init = getattr(composite, "__attrs_post_init__", None)
    return TrackedStruct(
        fields=fields,
        mutable={name: shape for name, shape in fields.items() if shape.is_mutable},
        tracked={name: shape for name, shape in fields.items() if shape.is_tracked},
        post_init=getattr(composite, "__post_init__", attrs_post_init),
        has_dict=composite.__dictoffset__ != 0,  # whether its instances have a `__dict__`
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


def _can_change(found: Any) -> bool:
    return isinstance(found, _MUTABLE) or _is_mutable_composite(found)


def _is_mutable_composite(found: Any) -> bool:
    """Whether this is a composite type that is not frozen."""
    if not isinstance(found, _COMPOSITES):
        return False
    composite: Any = origin_of(found.cls)
    if isinstance(found, inspect.StructType):
        return not composite.__struct_config__.frozen
    options = getattr(composite, "__dataclass_params__", None)  # attrs classes have none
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
    composite = getattr(found, "cls", None)
    is_derived = isinstance(found, inspect.DataclassType) and hasattr(composite, "__orig_bases__")
    if get_args(composite) or is_derived:  # generic: its annotations lack the actual types
        return holds(found, _can_change)
    return any(map(_is_opaque, children_of(found)))


def _is_sortable(found: Any) -> bool:
    """Whether values of this type can be lists, tuples, or composites that define `<`."""
    if isinstance(found, inspect.UnionType | inspect.Metadata):
        return any(map(_is_sortable, children_of(found)))
    if isinstance(found, inspect.StructType) and origin_of(found.cls).__struct_config__.order:
        return True
    if isinstance(found, _COMPOSITES):
        return isfunction(origin_of(found.cls).__lt__)
    return isinstance(found, _SEQUENCES)
