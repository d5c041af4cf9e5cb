"""Converts parameters that SQLite cannot store, regardless of what the process has imported."""

import sqlite3
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

_FIXED: Final[dict[type, Callable[[Any], object]]] = {
    date: date.isoformat,
    datetime: partial(datetime.isoformat, sep=" "),
    time: time.isoformat,
    Decimal: str,
    UUID: str,
}
"""These decide the effects of chosen entries, so they never change."""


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
