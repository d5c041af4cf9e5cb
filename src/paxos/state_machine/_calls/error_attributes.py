"""Encodes the attributes of an error that are more than scalars.

Standard types describe themselves. A record or enum is decoded by the annotation in the client's
own error class, so that no name from the network chooses a class to instantiate.
"""

from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any, Final, TypeAlias, get_type_hints
from uuid import UUID

from msgspec import msgpack

from paxos.codec._decoders import convert, msgpack_decoder
from paxos.state_machine._classic.containers import StateDict, StateList

_COLLECTIONS: Final[dict[str, Any]] = {
    kind.__name__: kind for kind in (dict, frozenset, list, set, tuple)
}
_SCALARS: Final = (NoneType, bool, bytearray, bytes, float, int, str)
_VALUES: Final[dict[str, Any]] = {
    kind.__name__: kind for kind in (*_SCALARS, Decimal, UUID, date, datetime, time, timedelta)
}
_ANNOTATED: Final = ""

Tagged: TypeAlias = tuple[str, Any]
"""The name of a type, and a value or its tagged items."""


class _NeedsAnnotationError(Exception):
    """A value has one of the user's classes."""


def tag_attribute(value: object, max_items: int) -> Tagged:
    """Describe a value. Raises an exception if it is too large or cannot be encoded."""
    try:
        return _tag(value, iter(range(max_items)))
    except _NeedsAnnotationError:
        return _ANNOTATED, msgpack.encode(value)


def _tag(value: Any, budget: Iterator[int]) -> Tagged:
    if next(budget, None) is None:
        raise OverflowError("too many items")
    kind: type = value.__class__
    if issubclass(kind, StateDict) or kind is dict:
        return "dict", [_tag(item, budget) for item in value.items()]
    if issubclass(kind, StateList):
        kind = list
    if kind in _COLLECTIONS.values():
        return kind.__name__, [_tag(item, budget) for item in value]
    if kind in _VALUES.values():
        return kind.__name__, value
    raise _NeedsAnnotationError


def rebuild_attribute(cls: type[Exception], name: str, tagged: Tagged) -> object:
    """Return the value of an attribute. Raises an exception if that is impossible."""
    kind, data = tagged
    if kind != _ANNOTATED:
        return _untag(tagged)
    annotations = get_type_hints(cls.__init__) | get_type_hints(cls)
    return msgpack_decoder(annotations[name]).decode(data)


def _untag(tagged: Tagged) -> object:
    kind, data = tagged
    if kind in _COLLECTIONS:
        return _COLLECTIONS[kind](map(_untag, data))
    return convert(data, _VALUES[kind])
