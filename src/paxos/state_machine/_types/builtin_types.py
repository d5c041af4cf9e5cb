"""Built-in equivalents of values that msgspec cannot encode, such as a subclass of `float`."""

import builtins
from collections.abc import Callable
from numbers import Integral, Real
from operator import index
from types import MappingProxyType
from typing import Any, Final

FROZEN_DICT: Final[Any] = getattr(builtins, "frozendict", MappingProxyType)
"""The lab also runs on Python 3.14, which lacks this class. There, a similar one stands in."""

_TEXT_MODULES: Final = ("ipaddress", "pathlib", "zoneinfo")

_COPIERS: Final[dict[str, Callable[[Any, Any], object]]] = {
    "builtins.str": lambda base, value: base.__str__(value),
    "builtins.int": lambda base, value: base.__int__(value),
    "builtins.float": lambda base, value: base.__float__(value),
    "builtins.bytes": lambda base, value: base(memoryview(value)),
    "builtins.bytearray": lambda base, value: base(memoryview(value)),
    "decimal.Decimal": lambda base, value: base(value),
    "datetime.datetime": lambda base, value: base.combine(value, base.timetz(value)),
    "datetime.date": lambda base, value: base(value.year, value.month, value.day),
    "datetime.time": lambda base, value: base(
        value.hour, value.minute, value.second, value.microsecond, value.tzinfo, fold=value.fold
    ),
    "datetime.timedelta": lambda base, value: base.__pos__(value),
}
"""How to copy an instance of a subclass. `str(value)` would call the subclass's own method.

The keys are names, because freezegun replaces the classes that `datetime` exports.
"""


def is_text_class(cls: object) -> bool:
    """Whether this is a class of paths, IP addresses or time zones, which parses its own `str`."""
    return isinstance(cls, type) and cls.__module__.partition(".")[0] in _TEXT_MODULES


def as_base_class(value: object) -> object:
    """Copy a scalar to its built-in base class. Raises `TypeError` unless the copy is equal."""
    name = type(value).__name__
    for base in type(value).__mro__[1:]:
        copier = _COPIERS.get(f"{base.__module__}.{base.__name__}")
        if copier is None:
            continue
        copy = copier(base, value)
        if not _is_equal_or_nan(value, copy):  # such as a pandas timestamp with nanoseconds
            raise TypeError(f"no {base.__name__} equals this {name}: convert it first")
        return copy
    raise TypeError(f"Encoding objects of type {name} is unsupported")


def as_builtin_number(value: Any) -> Any:
    """Return the built-in number that equals a `numpy.int64` or the like, or else the value."""
    if isinstance(value, int | float):
        return value
    if isinstance(value, Integral):
        return index(value) if hasattr(value, "__index__") else value  # not a `numpy.timedelta64`
    if isinstance(value, Real) and _is_equal_or_nan(value, float(value)):
        return float(value)
    if dtype_kind(value) == "b" and getattr(value, "shape", None) == ():
        return bool(value)
    return value


def dtype_kind(value: object) -> str | None:
    """Return NumPy's letter for the type of an array's items, or None for other values."""
    dtype = getattr(value, "dtype", None)
    return getattr(dtype, "kind", None)


def _is_equal_or_nan(value: object, copy: object) -> bool:
    try:
        return value == copy or copy != copy  # noqa: PLR0124 - only NaN differs from itself
    except ArithmeticError:  # a signaling NaN
        return True
