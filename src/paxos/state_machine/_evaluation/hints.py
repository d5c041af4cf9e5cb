"""Reduces an annotation to the alternatives that it allows."""

from collections.abc import Iterator, Mapping
from datetime import date, datetime
from types import NoneType
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    NamedTuple,
    NotRequired,
    ReadOnly,
    Required,
    TypeAliasType,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

from msgspec import UnsetType

_WRAPPERS: Final = (Final, Required, NotRequired, ReadOnly)

_VALIDATED: Final[dict[str, type]] = {
    "AwareDatetime": datetime,
    "NaiveDatetime": datetime,
    "PastDatetime": datetime,
    "FutureDatetime": datetime,
    "PastDate": date,
    "FutureDate": date,
    "EmailStr": str,
}
"""Pydantic's names for checks of plain values. A stored value may no longer pass them."""


class Alternative(NamedTuple):
    """A type that is neither a union nor another name for a type."""

    plain: Any
    marks: tuple[object, ...]
    """The metadata of the `Annotated` around it."""

    @property
    def origin(self) -> Any:
        """The class, without type arguments."""
        return get_origin(self.plain) or self.plain

    def argument(self, index: int) -> Any:
        """Return a type argument, or `Any` if there is none."""
        arguments = get_args(self.plain)
        return arguments[index] if index < len(arguments) else Any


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
    elif isinstance(annotation, TypeAliasType):
        yield from alternatives(annotation.__value__, marks)
    elif isinstance(annotation, TypeVar):
        yield from alternatives(annotation.__bound__ or Any, marks)
    elif hasattr(annotation, "__supertype__"):
        yield from alternatives(annotation.__supertype__, marks)
    elif getattr(annotation, "__module__", "").startswith("pydantic."):
        yield Alternative(_VALIDATED.get(getattr(annotation, "__name__", ""), annotation), marks)
    elif annotation is not UnsetType:
        yield Alternative(NoneType if annotation is None else annotation, marks)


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
