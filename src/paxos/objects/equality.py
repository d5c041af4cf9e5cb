"""Python's equality, for values that a cluster stores and compares as bytes."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from typing import Any, Final, TypeAlias, cast

from msgspec import Struct, msgpack

from paxos.objects.models import encode_any, is_model_class

Fields: TypeAlias = dict[Any, Any]
"""The items of a dict, or the fields of a record by name."""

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
    decoded_class = decoded.__class__
    if not converts and not isinstance(given, decoded_class):
        return False

    given_fields = fields_of(given)
    decoded_fields = fields_of(decoded)
    if given_fields is not None and decoded_fields is not None:
        if decoded_class is dict and converts:
            return _is_preserved_as_dict(given, given_fields, decoded_fields)
        if decoded_class is not dict and decoded_class in given.__class__.__mro__[1:]:
            return False  # an instance of a subclass would come back as one of its base class
        return _has_fields(given_fields, decoded_fields, converts=converts)

    if isinstance(given, _SEQUENCES) and isinstance(decoded, _SEQUENCES):
        return _starts_with(given, decoded, converts=converts)
    if isinstance(given, _COLLECTIONS) and isinstance(decoded, _COLLECTIONS):
        return _has_items(given, decoded, converts=converts)
    return _is_scalar_preserved(cast("object", given), decoded)


def _is_preserved_as_dict(given: object, given_fields: Fields, decoded: Fields) -> bool:
    """Whether a dict or a record loses nothing in its conversion to a plain dict."""
    if isinstance(given, Struct):  # it may rename or omit fields
        given_fields = msgpack.decode(encode_any(given))
    if given_fields.keys() == decoded.keys():
        return _has_fields(given_fields, decoded, converts=True)
    given_entries = _sorted(given_fields.items())  # the keys were converted too
    decoded_entries = _sorted(decoded.items())
    return _starts_with(given_entries, decoded_entries, converts=True)


def _is_scalar_preserved(given: object, decoded: Any) -> bool:
    """Whether a scalar is preserved, although it does not equal its decoded form."""
    decoded_class = decoded.__class__
    if decoded_class is datetime and isinstance(given, datetime):
        difference: timedelta = given - decoded  # `==` fails in the repeated DST hour
        return not difference
    if isinstance(given, int | float | Decimal) and decoded_class in {float, Decimal}:
        return str(given).lower() == str(decoded).lower()  # NaN, or 0.1 for a Decimal
    return not isinstance(given, decoded_class)  # a conversion, such as from a UUID to a string


def _has_fields(given: Fields, decoded: Fields, *, converts: bool) -> bool:
    for name, value in given.items():
        if name not in decoded or not is_preserved(value, decoded[name], converts=converts):
            return False
    return True


def _starts_with(given: Any, decoded: Any, *, converts: bool) -> bool:
    """Whether `decoded` starts with the items of `given`. A named tuple may add defaults."""
    if len(given) > len(decoded):
        return False
    for given_item, decoded_item in zip(given, decoded, strict=False):
        if not is_preserved(given_item, decoded_item, converts=converts):
            return False
    return True


def _has_items(given: Any, decoded: Any, *, converts: bool) -> bool:
    """Whether `decoded` has the items of `given`, in any order."""
    with suppress(TypeError):  # an unhashable item
        if set(given) == set(decoded):
            return True
    return _starts_with(_sorted(given), _sorted(decoded), converts=converts)


def _sorted(items: Iterable[object]) -> list[object]:
    """Sort by encoding and drop duplicates, which pairs items with their converted forms."""
    by_encoding = {encode_any(item): item for item in items}
    return [by_encoding[data] for data in sorted(by_encoding)]


def are_equal(one: object, other: object) -> bool:
    """Like `==`, but a signaling NaN does not raise."""
    try:
        return one == other
    except ArithmeticError:
        return False


def fields_of(value: Any) -> Fields | None:
    """Return the items of a dict, or the fields of a record. None for other values."""
    inspected: object = value  # so that type checkers do not narrow `value` to unknown item types
    if isinstance(inspected, dict):
        return dict(value)
    if isinstance(inspected, Struct):
        names = list(inspected.__struct_fields__)
    elif is_dataclass(inspected):
        names = [field.name for field in fields(inspected)]
    elif hasattr(inspected, "__attrs_attrs__"):
        names = [field.name for field in value.__attrs_attrs__]
    elif is_model_class(type(inspected)):
        return dict(iter(value))  # with its extra fields
    else:
        return None
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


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
