"""Helpers that read type annotations."""

from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

from msgspec import inspect

from paxos.codec._decoders import type_info


def kind_of(annotation: Any) -> type | None:
    """Return `dict` or `list` if values of this type are dicts or lists, and otherwise None."""
    found = type_info(plain_type(annotation))
    if isinstance(found, inspect.DictType):
        return dict
    return list if isinstance(found, inspect.ListType) else None


def origin_of(annotation: Any) -> Any:
    """Return the class of a parameterized type, and any other type unchanged."""
    found: Any = get_origin(annotation)
    return annotation if found is None else found


def plain_type(annotation: Any) -> Any:
    """Return the underlying type of an `Annotated`, a `Final`, a `NewType` or a type alias."""
    if origin_of(annotation) in {Annotated, Final}:
        return plain_type(get_args(annotation)[0])
    named = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)
    return annotation if named is None else plain_type(named)


def members_of(annotation: Any) -> list[Any]:
    """Return the members of a union, with nested unions flattened. Other types have one member."""
    plain = plain_type(annotation)
    if origin_of(plain) not in {Union, UnionType}:
        return [annotation]
    return [member for inner in get_args(plain) for member in members_of(inner)]
