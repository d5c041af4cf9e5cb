"""Estimates the size of a value's encoding, without encoding it.

`[text] * n` is small, but its encoding has a copy for each item. And if msgspec runs out of memory,
it crashes the process.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from itertools import batched, chain, compress, repeat
from math import inf
from operator import is_
from typing import Any, Final

from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.contents import SCALARS
from paxos.state_machine._types.equality import field_names

_DICTS: Final = frozenset[type]({Counter, OrderedDict, defaultdict, dict})

CONTAINERS: Final = _DICTS | frozenset[type]({deque, FROZEN_DICT, frozenset, list, set, tuple})

_SIZED: Final = CONTAINERS | frozenset[type]({bytearray, bytes, str})

_MARGIN: Final = 32 << 20
"""Not all fields of a composite are stored: it may omit its defaults."""

_MAX_DEPTH: Final = 100
"""A value may contain itself."""

_BATCH: Final = 4096
"""How many items of each level are listed at a time, so that the estimate needs little memory."""

_FIXED: Final = SCALARS - _SIZED
_FEW: Final = 128
_SHORT: Final = _MARGIN // _FEW

_values_of: Final[Callable[[Any], Iterable[Any]]] = vars(dict)["values"]


def is_far_larger(value: object, limit: int) -> bool:
    """Whether a value has far more items, characters and bytes than this, with all its parts."""
    if _is_small(value):
        return False
    return _room_after((value,), limit + max(limit, _MARGIN), 0) < 0


def _is_small(value: object) -> bool:
    """Whether a value has a few short parts. For these, a plain loop is many times faster."""
    parts: list[Any] = [value]
    for part in parts:  # grows during the loop
        kind: Any = type(part)  # pyright: ignore[reportUnknownVariableType] - any class
        if kind in _FIXED or (kind in SCALARS and len(part) < _SHORT):
            continue
        if kind in _SIZED and len(part) >= _FEW:
            return False
        if kind in CONTAINERS:
            parts += part
            if kind in _DICTS or kind is FROZEN_DICT:
                parts += part.values()
        else:
            parts += [getattr(part, name, None) for name in _fields_of(kind)]
        if len(parts) > _FEW:
            return False
    return True


def _room_after(batch: tuple[Any, ...], room: float, depth: int) -> float:
    """Subtract the size of some values. The loops over items run in C."""
    kinds = list(map(type, batch))
    if not _SIZED.isdisjoint(kinds):
        room -= sum(map(len, compress(batch, map(_SIZED.__contains__, kinds))))
    if room < 0 or SCALARS.issuperset(kinds):
        return room
    if depth == _MAX_DEPTH:
        return inf  # ends the estimate
    parts: list[Iterable[Any]] = [*compress(batch, map(CONTAINERS.__contains__, kinds))]
    if not _DICTS.isdisjoint(kinds):
        parts += map(_values_of, compress(batch, map(_DICTS.__contains__, kinds)))
    distinct = set(kinds)
    if FROZEN_DICT in distinct:
        parts += [each.values() for each in batch if type(each) is FROZEN_DICT]
    for kind in filter(_fields_of, distinct):
        composites = list(compress(batch, map(is_, kinds, repeat(kind))))
        room -= len(composites)
        parts += [map(getattr, composites, repeat(it), repeat(None)) for it in _fields_of(kind)]
    for inner in batched(chain.from_iterable(parts), _BATCH, strict=False):
        room = _room_after(inner, room, depth + 1)
        if not 0 <= room < inf:
            break
    return room


@lru_cache(maxsize=1024)
def _fields_of(kind: Any) -> Sequence[str]:
    """Return the fields of a composite class. Its other attributes may refer to anything."""
    if tuple in kind.__mro__:
        return getattr(kind, "_fields", ())
    return field_names(kind) or list(getattr(kind, "__pydantic_fields__", ()))
