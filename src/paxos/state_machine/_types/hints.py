"""Reads annotations, and reduces each to the alternatives that it allows."""

import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator, Mapping
from types import NoneType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Generic,
    NamedTuple,
    NotRequired,
    ReadOnly,
    Required,
    TypeAliasType,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import UnsetType

from paxos.state_machine._types.annotations import origin_of

_WRAPPERS: Final = (Final, Required, NotRequired, ReadOnly)
_CLASS_VARIABLE: Final = re.compile(r"(\w+\.)*ClassVar\b")


class Alternative(NamedTuple):
    """A type that is neither a union nor another name for a type."""

    plain: Any
    marks: tuple[object, ...]
    """The metadata of the `Annotated` around it."""


def class_hints(cls: type) -> dict[str, Any]:
    """Return the annotations of a class and its bases. A `ClassVar` loses its argument."""
    hints: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        own = get_annotations(base, format=Format.FORWARDREF)
        if not own:
            continue
        annotations = {name: ClassVar if _is_class_variable(it) else it for name, it in own.items()}
        # The name of the class lets a class in a function refer to itself.
        namespace = {base.__name__: base, **vars(base)}
        visible = {name: it for name, it in namespace.items() if not name.startswith("__")}
        visible |= {"__module__": base.__module__, "__type_params__": base.__type_params__}
        hints |= _resolved(annotations, visible)
    return hints


def _resolved(annotations: dict[str, Any], namespace: dict[str, Any]) -> dict[str, Any]:
    """Resolve forward references as `get_type_hints` does for a class with these members."""
    stand_in = type("StandIn", (), {"__annotations__": annotations})
    for name, member in namespace.items():
        setattr(stand_in, name, member)  # unlike `type`, this calls no `__set_name__`
    return get_type_hints(stand_in, include_extras=True)


def _is_class_variable(annotation: Any) -> bool:
    source = getattr(annotation, "__forward_arg__", annotation)
    if isinstance(source, str):
        return _CLASS_VARIABLE.match(source) is not None
    return origin_of(annotation) is ClassVar


def alternatives(annotation: Any, marks: tuple[object, ...] = ()) -> Iterator[Alternative]:
    """Yield the members of a union, or the only type. `UnsetType` is skipped: it is not stored."""
    origin: Any = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        yield from alternatives(arguments[0], marks + arguments[1:])
    elif origin is Union or origin in _WRAPPERS:
        for member in arguments:
            yield from alternatives(member, marks)
    elif isinstance(origin, TypeAliasType):
        given = dict(zip(origin.__type_params__, arguments, strict=False))
        yield from alternatives(substituted(origin.__value__, given), marks)
    elif isinstance(annotation, TypeAliasType) and not is_json_value(annotation):
        yield from alternatives(annotation.__value__, marks)
    elif isinstance(annotation, TypeVar):
        yield from alternatives(annotation.__bound__ or Any, marks)
    elif hasattr(annotation, "__supertype__"):
        yield from alternatives(cast("Any", annotation).__supertype__, marks)
    elif annotation is not UnsetType:
        yield Alternative(NoneType if annotation is None else annotation, marks)


def is_json_value(annotation: object) -> bool:
    """Whether this is Pydantic's `JsonValue`, which only Pydantic can expand."""
    return qualified_name(annotation) == "pydantic.types.JsonValue"


def qualified_name(cls: object) -> str:
    """Identify a class without importing it. freezegun replaces those that `datetime` exports."""
    return f"{getattr(cls, '__module__', '')}.{getattr(cls, '__name__', '')}"


def mark_in[T](annotation: Any, kind: type[T]) -> T | None:
    """Return the first metadata of this class on a type, or on a member of its union."""
    marks = (mark for hint in alternatives(annotation) for mark in hint.marks)
    return next((mark for mark in marks if isinstance(mark, kind)), None)


def substituted(annotation: Any, given: Mapping[Any, Any]) -> Any:
    """Replace the type variables in an annotation."""
    if isinstance(annotation, TypeVar):
        return given.get(annotation, annotation)
    parameters = getattr(annotation, "__parameters__", ())
    if not given or not parameters or get_origin(annotation) is None:
        return annotation
    return annotation[tuple(given.get(parameter, parameter) for parameter in parameters)]


def type_arguments(annotation: Any) -> dict[Any, Any]:
    """Return the values of the type variables of a generic class and its bases."""
    cls: Any = get_origin(annotation) or annotation
    given = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    bases: tuple[Any, ...] = cls.__dict__.get("__orig_bases__", cls.__bases__)
    for base in bases:
        origin = get_origin(base) or base
        if isinstance(origin, type) and origin is not Generic:
            given = type_arguments(substituted(base, given)) | given
    return given
