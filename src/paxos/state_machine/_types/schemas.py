"""Schemas from annotations: the types of a typed machine's arguments, results and state.

The arguments of a method become a msgspec struct, encoded as an array and tagged with the method's
name. Types that cannot be encoded, or have no fixed order, are rejected when the machine's class is
defined, before any log contains them.
"""

from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from functools import partial
from inspect import Parameter, Signature, signature
from typing import Any, Union, get_type_hints

import msgspec
from msgspec import Struct, inspect

from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.descriptions import UnionType, describe
from paxos.state_machine._types.hints import class_hints
from paxos.state_machine._types.replacements import replacement_in
from paxos.state_machine._types.versions import (
    VersionedCodec,
)

_UNORDERED = (inspect.SetType, inspect.FrozenSetType)
_WITHOUT_SCHEMA = (
    inspect.AnyType,
    inspect.CustomType,
    inspect.ExtType,
    inspect.RawType,
    inspect.MemoryViewType,
)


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
        check_classic_type(annotation, f"{where}, parameter {parameter.name}", strict=True)
        if parameter.default is Parameter.empty:
            fields.append((parameter.name, annotation))
        elif holds(type_info(annotation), _is_dataclass):  # calls must not share a mutable default
            default = msgspec.field(default_factory=partial(deepcopy, parameter.default))
            fields.append((parameter.name, annotation, default))
        else:
            fields.append((parameter.name, annotation, parameter.default))
    if "return" not in hints:
        raise MisuseError(f"{where}: annotate its return type, even if it is None")
    check_classic_type(hints["return"], f"{where}, return type", strict=False)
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


def classic_codec(annotation: Any, where: str) -> VersionedCodec[Any]:
    """Return the codec of a type. Raises `MisuseError` if a classic class may not have it."""
    check_classic_type(annotation, where, strict=False)
    return VersionedCodec(annotation)


def hints_of(annotated: Any, where: str) -> dict[str, Any]:
    """Return the annotations of a class or function. Raises `MisuseError` for unknown names."""
    try:
        if isinstance(annotated, type):
            return class_hints(annotated)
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


def check_classic_type(annotation: Any, where: str, *, strict: bool) -> None:
    """Raise `MisuseError` if this type, or one inside it, could differ between nodes."""
    try:
        unions = [it for it in describe(annotation).reachable if isinstance(it, UnionType)]
        if any(union.breaks_msgspec for union in unions):
            raise TypeError("a tuple cannot be in a union with a constraint: use a NamedTuple")
        described = type_info(annotation)
    except (TypeError, ValueError, NameError, RecursionError) as error:
        raise MisuseError(f"{where}: {error}") from error
    _check_recursively(described, where, strict, enclosing=())
    if holds(described, lambda info: isinstance(info, _UNORDERED + _WITHOUT_SCHEMA)):
        raise MisuseError(f"{where}: {replacement_in(annotation)}")


def _check_recursively(
    info: inspect.Type, where: str, strict: bool, enclosing: tuple[type, ...]
) -> None:
    """Raise `MisuseError` if a composite type in this type could differ between nodes.

    `where` starts the error message. `strict` also rejects composite types that skip unknown
    fields. `enclosing` has the composite classes around this type, to detect recursion.
    """
    composite: type | None = getattr(info, "cls", None)
    if strict and composite is not None and _skips_fields(info):
        raise MisuseError(
            f"{where}: make {composite.__name__} a msgspec.Struct with forbid_unknown_fields=True, "
            "a dataclass or a NamedTuple. Other types ignore unknown fields, so nodes of two "
            "versions would decode a command differently"
        )
    if composite is not None:
        if composite in enclosing:
            raise MisuseError(
                f"{where}: {composite.__name__} is recursive, and nesting limits differ between "
                "nodes: refer to other records by key"
            )
        enclosing = (*enclosing, composite)
    for child in children_of(info):
        _check_recursively(child, where, strict, enclosing)


def _skips_fields(found: Any) -> bool:
    if isinstance(found, inspect.StructType):
        return not (origin_of(found.cls)).__struct_config__.forbid_unknown_fields
    return isinstance(found, inspect.TypedDictType)  # for dataclasses, see `unknown_fields`


def children_of(found: Any) -> Iterator[inspect.Type]:
    """Yield the types that are nested directly in `found`."""
    for place in ("type", "item_type", "key_type", "value_type"):
        if hasattr(found, place):
            yield getattr(found, place)
    for place in ("item_types", "types"):
        yield from getattr(found, place, ())
    for field in getattr(found, "fields", ()):
        yield field.type


def types_in(found: inspect.Type) -> Iterator[inspect.Type]:
    """Yield this type, and all types that are nested in it. A composite may contain itself."""
    return _types_below(found, enclosing=())


def _types_below(found: inspect.Type, enclosing: tuple[int, ...]) -> Iterator[inspect.Type]:
    if id(found) not in enclosing:
        yield found
        for child in children_of(found):
            yield from _types_below(child, (*enclosing, id(found)))


def holds(found: inspect.Type, test: Callable[[Any], bool]) -> bool:
    """Whether this type, or any type nested in it, satisfies the predicate."""
    return any(map(test, types_in(found)))


def _is_dataclass(found: Any) -> bool:
    return isinstance(found, inspect.DataclassType)
