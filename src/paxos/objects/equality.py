"""Python's equality, for values that a cluster stores and compares as bytes."""

from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import UTC, date, datetime, time
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from typing import Any, Final

from msgspec import Struct, msgpack

from paxos.objects.models import encode_any, is_model_class

_EXACT: Final = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)
_SEQUENCES: Final[tuple[type, ...]] = (list, tuple)
_COLLECTIONS: Final[tuple[type, ...]] = (*_SEQUENCES, set, frozenset)


def is_preserved(given: Any, decoded: Any, *, converts: bool) -> bool:
    """Whether `decoded` has all the information in `given`.

    Beyond `==`, this accepts NaN and records without `__eq__`. If `converts` is true, it also
    accepts a lossless conversion to the declared type, such as from a list to a tuple.
    """
    if are_equal(given, decoded):
        return True
    kind = decoded.__class__
    if not (converts or isinstance(given, kind)):
        return False
    before, after = fields_of(given), fields_of(decoded)
    if before is not None and after is not None:
        is_subclass = kind is not dict and kind in given.__class__.__mro__[1:]
        if converts and kind is dict and isinstance(given, Struct):  # it may rename or omit fields
            before = msgpack.decode(encode_any(given))
        if converts and kind is dict and before.keys() != after.keys():  # keys were converted
            return _starts_with(_sorted(before.items()), _sorted(after.items()), converts=True)
        return not is_subclass and all(
            name in after and is_preserved(value, after[name], converts=converts)
            for name, value in before.items()
        )
    if isinstance(given, _SEQUENCES) and isinstance(decoded, _SEQUENCES):
        return _starts_with(given, decoded, converts=converts)
    if isinstance(given, _COLLECTIONS) and isinstance(decoded, _COLLECTIONS):
        return _has_items(given, decoded, converts=converts)
    if kind is datetime and isinstance(given, datetime):  # `==` fails in the repeated DST hour
        return not given - decoded
    if isinstance(given, int | float | Decimal) and kind in {float, Decimal}:
        return str(given).lower() == str(decoded).lower()  # NaN, or 0.1 for a Decimal
    return not isinstance(given, kind)


def _starts_with(given: Any, decoded: Any, *, converts: bool) -> bool:
    pairs = zip(given, decoded, strict=False)  # a named tuple may add defaults
    return len(given) <= len(decoded) and all(is_preserved(*p, converts=converts) for p in pairs)


def _has_items(given: Any, decoded: Any, *, converts: bool) -> bool:
    with suppress(TypeError):  # an unhashable item
        if {*given} == {*decoded}:
            return True
    return _starts_with(_sorted(given), _sorted(decoded), converts=converts)


def _sorted(items: Any) -> list[Any]:
    """Sort by encoding and drop duplicates, which pairs items with their converted forms."""
    encoded = {encode_any(item): item for item in items}
    return [encoded[data] for data in sorted(encoded)]


def are_equal(one: object, other: object) -> bool:
    """Like `==`, but a signaling NaN does not raise."""
    try:
        return one == other
    except ArithmeticError:
        return False


def fields_of(value: Any) -> dict[Any, Any] | None:
    """Return the items of a dict, or the fields of a record. None for other values."""
    known: object = value
    if isinstance(known, dict):
        return dict(value)
    if isinstance(known, Struct):
        names = [*known.__struct_fields__]
    elif is_dataclass(known):
        names = [field.name for field in fields(known)]
    elif hasattr(known, "__attrs_attrs__"):
        names = [field.name for field in value.__attrs_attrs__]
    elif is_model_class(type(known)):
        return dict(iter(value))  # with its extra fields
    else:
        return None
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


def canonical(value: object) -> object:
    """Return one representative of all scalars that equal `value`: 1 for 1.0, True and 1.00."""
    if isinstance(value, Enum):
        return value
    if isinstance(value, time) and value.utcoffset():
        return datetime.combine(date(2000, 1, 2), value).astimezone(UTC).timetz()
    if isinstance(value, Decimal):
        if not value.is_finite():
            return value
        value = value.normalize(_EXACT)
    if isinstance(value, int | float | Decimal) and -(1 << 63) <= value < 1 << 64:
        return int(value) if value == int(value) else value
    return value
