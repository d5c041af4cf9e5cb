"""Python's equality, for values that a cluster stores and compares as bytes."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from functools import cached_property, lru_cache
from inspect import isroutine
from typing import Any, Final, TypeAlias
from uuid import UUID

from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.models import is_model_class, model_fields

Fields: TypeAlias = dict[Any, Any]
"""The items of a dict, or the fields of a composite by name."""

_EXACT: Final = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)
_CONTAINERS: Final[tuple[type, ...]] = (dict, FROZEN_DICT, list, tuple, set, frozenset, deque)
_SCALARS: Final = frozenset({int, float, str, bytes, UUID, datetime, date, time, timedelta})


def is_exact_copy(one: Any, other: Any, depth: int = 16) -> bool:
    """Whether two values have the same classes and equal contents throughout.

    This is a quick test. It gives up on unusual classes, and below `depth` levels of nesting.
    """
    cls: type = one.__class__
    other_class: type = other.__class__
    if cls is not other_class or depth == 0:
        return False
    if cls is set or cls is frozenset:
        return _have_same_keys(one, other)
    if cls is list or cls is tuple or (tuple in cls.__mro__ and hasattr(cls, "_fields")):
        return len(one) == len(other) and _are_exact_copies(one, other, depth)
    if cls is dict or cls is FROZEN_DICT:
        if not _have_same_keys(one, other):
            return False
        return _are_exact_copies(one.values(), map(other.get, one), depth)
    if cls is datetime and one.tzinfo and other.tzinfo:
        return not one - other  # `==` fails in the hour that repeats
    read = _field_reader(cls)
    if read is None or read is dict:
        return not issubclass(cls, _CONTAINERS) and are_equal(one, other)
    given = read(one)
    copied = read(other)
    if given.keys() != copied.keys():
        return False
    return _are_exact_copies(given.values(), map(copied.get, given), depth)


def _are_exact_copies(parts: Iterable[Any], copies: Iterable[Any], depth: int) -> bool:
    for part, copy in zip(parts, copies):  # noqa: B905 - the lengths match, and `strict` is slow
        if part is copy:
            continue
        cls = part.__class__
        if cls in _SCALARS and cls is copy.__class__ and part == copy:  # saves most of the calls
            continue
        if not is_exact_copy(part, copy, depth - 1):
            return False
    return True


def _have_same_keys(one: Iterable[object], other: Iterable[object]) -> bool:
    """Whether two dicts or sets have equal keys of one plain class. `==` confuses 1 and True."""
    classes = {*map(type, one), *map(type, other)}
    return len(classes) <= 1 and classes <= _SCALARS and set(one) == set(other)


def are_equal(one: object, other: object) -> bool:
    """Like `==`, but False where that raises, as for a signaling NaN or a NumPy array."""
    try:
        return bool(one == other)
    except Exception:  # noqa: BLE001 - each library raises its own
        return False


def has_equality(one: object, other: object) -> bool:
    """Whether `==` compares the contents of two instances of a class, and gives a single answer."""
    if type(one).__eq__ is object.__eq__:
        # The identity of these is their value.
        return one is None or isinstance(one, Enum | type) or isroutine(one)
    try:
        bool(one == other)
    except Exception:  # noqa: BLE001 - each library raises its own
        return False
    return True


def is_same_number(one: object, other: object) -> bool:
    """Whether two numbers are equal or have the same digits: NaN, or 0.1 for a Decimal."""
    if are_equal(one, other):
        return True
    if isinstance(one, bool) or isinstance(other, bool):
        return False
    digits = _digits_of(one)
    other_digits = _digits_of(other)
    return are_equal(digits, other_digits) or digits.compare_total(other_digits) == 0


def _digits_of(number: Any) -> Decimal:
    return Decimal(float.__repr__(number) if isinstance(number, float) else number)


def public_attributes(value: object) -> Fields:
    """Return what an instance stores in its `__dict__` and its slots, apart from caches."""
    state: Any = object.__getstate__(value)
    in_dict, in_slots = state if state.__class__ is tuple else (state, None)
    attributes: Fields = {**(in_dict or {}), **(in_slots or {})}
    for name in list(attributes):
        if name.startswith("_") or isinstance(getattr(type(value), name, None), cached_property):
            del attributes[name]
    return attributes


def fields_of(value: Any) -> Fields | None:
    """Return the items of a dict, or the fields of a composite. None for other values."""
    read = _field_reader(value.__class__)
    return None if read is None else read(value)


@lru_cache(maxsize=1024)
def _field_reader(cls: Any) -> Callable[[Any], Fields] | None:
    """Return the function that reads the fields of this class's instances, if they have any."""
    if issubclass(cls, dict | FROZEN_DICT):
        return dict
    if is_model_class(cls):
        return model_fields
    names = field_names(cls)
    if names is None:
        return None
    return lambda value: {name: getattr(value, name) for name in names if hasattr(value, name)}


def field_names(cls: Any) -> list[str] | None:
    """Return the fields of a struct, an attrs class or a dataclass. This resolves no types."""
    if hasattr(cls, "__struct_fields__"):
        return list(cls.__struct_fields__)
    if hasattr(cls, "__attrs_attrs__"):
        return [field.name for field in cls.__attrs_attrs__]
    return [field.name for field in fields(cls)] if is_dataclass(cls) else None


def canonical(value: object) -> object:
    """Return one representative of all scalars that equal `value`: 1 for 1.0, True and 1.00."""
    if isinstance(value, Enum):
        return value
    if isinstance(value, time) and value.utcoffset():
        # Only a datetime can be converted to UTC, so attach an arbitrary date.
        on_any_day = datetime.combine(date(2000, 1, 2), value)
        return on_any_day.astimezone(UTC).timetz()
    if isinstance(value, Decimal):
        if not value.is_finite():
            return value
        value = value.normalize(_EXACT)
    if isinstance(value, int | float | Decimal):
        fits_messagepack_int = -(1 << 63) <= value < 1 << 64
        if fits_messagepack_int and value == int(value):
            return int(value)
    return value
