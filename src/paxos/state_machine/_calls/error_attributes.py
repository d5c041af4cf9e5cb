"""Encodes the attributes of an error that are more than scalars.

Standard types describe themselves. Any other is decoded by the annotation in the client's
own error class, so that no name from the network chooses a class to instantiate.
"""

from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, lru_cache
from types import NoneType
from typing import Any, Final, TypeAlias, get_type_hints
from uuid import UUID

from paxos.codec._decoders import convert
from paxos.state_machine._classic.containers import StateDict, StateList
from paxos.state_machine._types.codecs import Codec
from paxos.state_machine._types.hints import class_hints
from paxos.state_machine._types.writing import with_offset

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
    """A value has a class that does not describe itself."""


def tag_attribute(cls: Any, name: str, value: object, max_items: int) -> Tagged:
    """Describe a value. Raises an exception if it is too large, or would not arrive intact."""
    with suppress(_NeedsAnnotationError):
        return _tag(value, iter(range(max_items)))
    codec = _codec_of(cls, name)
    if len(codec.dump(value)) > max_items:
        raise OverflowError("too many bytes")
    return _ANNOTATED, codec.checked(value)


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
    if kind is time:  # its text may round its offset
        _codec_for_time().checked(value)
    if kind in _VALUES.values():
        return kind.__name__, with_offset(value)
    raise _NeedsAnnotationError


def rebuild_attribute(cls: Any, name: str, tagged: Tagged) -> object:
    """Return the value of an attribute. Raises an exception if that is impossible."""
    kind, data = tagged
    return _codec_of(cls, name).read(data) if kind == _ANNOTATED else _untag(tagged)


@cache
def _codec_for_time() -> Codec[time]:
    return Codec(time)


@lru_cache(maxsize=256)
def _codec_of(cls: Any, name: str) -> Codec[Any]:
    annotations = get_type_hints(cls.__init__) | class_hints(cls)
    return Codec(annotations[name])


def _untag(tagged: Tagged) -> object:
    kind, data = tagged
    if kind in _COLLECTIONS:
        collection = _COLLECTIONS[kind](map(_untag, data))
        if len(collection) < len(data):
            raise ValueError("two keys are the same instant")
        return collection
    return convert(data, _VALUES[kind])
