"""Converts parameters that SQLite cannot store, regardless of what the process has imported."""

import sqlite3
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any, Final
from uuid import UUID

_NATIVE: Final = frozenset({NoneType, bool, bytes, float, int, str})

_FIXED: Final[dict[type, Callable[[Any], object]]] = {
    date: date.isoformat,
    datetime: partial(datetime.isoformat, sep=" "),
    time: time.isoformat,
    Decimal: str,
    UUID: str,
}
"""These decide the effects of chosen entries, so they never change."""


def with_fixed_forms(parameters: Any) -> Any:
    """Return the parameters of one statement. `sqlite3` then applies registered adapters."""
    given: object = parameters
    kind = type(given)
    if issubclass(kind, (tuple, list)):
        if not _NATIVE.issuperset(map(type, parameters)):
            return [fixed_form(value) for value in parameters]
    elif issubclass(kind, dict):
        return _Named(parameters)
    return parameters


class _Named(dict[str, Any]):
    """Converts named parameters as `sqlite3` looks them up, so that a `defaultdict` still works."""

    def __init__(self, given: dict[str, Any]) -> None:
        super().__init__()
        self._given = given

    def __getitem__(self, name: str) -> object:
        return fixed_form(self._given[name])


def fixed_form(value: object) -> object:
    """Apply the fixed table, unless the application has an adapter for the type."""
    kind = type(value)
    if kind in _FIXED and _registered(kind) is None:
        return _FIXED[kind](value)
    return value


def _registered(kind: type) -> Callable[[Any], object] | None:
    """Return the adapter of a type, unless it is one of Python's deprecated defaults."""
    adapter = sqlite3.adapters.get((kind, sqlite3.PrepareProtocol))
    return None if getattr(adapter, "__module__", "") == "sqlite3.dbapi2" else adapter
