"""Estimates the size of a value's encoding, without encoding it.

`[text] * n` is small, but its encoding has a copy for each item. And if msgspec runs out of memory,
it crashes the process.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import fields, is_dataclass
from functools import lru_cache
from gc import get_referents
from itertools import compress, repeat
from operator import is_
from typing import Any, Final

from msgspec import Struct

CONTAINERS: Final = frozenset[type](
    {Counter, OrderedDict, defaultdict, deque, dict, frozenset, list, set, tuple}
)

STRINGS: Final = frozenset[type]({bytearray, bytes, str})

_SIZED: Final = CONTAINERS | STRINGS

_MARGIN: Final = 32 << 20
"""Not all fields of a record are stored: it may omit its defaults."""

_MAX_DEPTH: Final = 100
"""A value may contain itself."""


def is_far_larger(value: object, limit: int) -> bool:
    """Whether a value has far more items, characters and bytes than this, with all its parts."""
    room = limit + max(limit, _MARGIN)
    level: list[Any] = [value]
    for _ in range(_MAX_DEPTH):  # the loops over items run in C
        kinds = list(map(type, level))
        room -= sum(map(len, compress(level, map(_SIZED.__contains__, kinds))))
        if room < 0:
            return True
        parts = get_referents(*compress(level, map(CONTAINERS.__contains__, kinds)))
        for kind in filter(_fields_of, set(kinds)):
            records = list(compress(level, map(is_, kinds, repeat(kind))))
            room -= len(records)
            for name in _fields_of(kind):
                parts += map(getattr, records, repeat(name), repeat(None))
        if not parts:
            break
        level = parts
    return False


@lru_cache(maxsize=1024)
def _fields_of(kind: Any) -> Sequence[str]:
    """Return the fields of a record class. Its other attributes may refer to anything."""
    if is_dataclass(kind):
        return [field.name for field in fields(kind)]
    if issubclass(kind, Struct):
        return list(kind.__struct_fields__)
    if tuple in kind.__mro__:
        return getattr(kind, "_fields", ())
    if hasattr(kind, "__attrs_attrs__"):
        return [field.name for field in kind.__attrs_attrs__]
    return list(getattr(kind, "__pydantic_fields__", ()))
