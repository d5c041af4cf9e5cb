"""Converts parameters that SQLite cannot store, regardless of what the process has imported."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any, Final, NamedTuple
from uuid import UUID

from paxos.state_machine._errors import shown

MAX_TYPES: Final = 100
"""How many types are compared with the other members."""


class _Conversion(NamedTuple):
    convert: Callable[[Any], object]
    sample: object


_NATIVE: Final = frozenset({NoneType, bool, bytes, float, int, str})

_FIXED: Final[dict[type, _Conversion]] = {
    date: _Conversion(date.isoformat, date(2001, 2, 3)),
    datetime: _Conversion(
        partial(datetime.isoformat, sep=" "), datetime(2001, 2, 3, 4, 5, 6, 7, UTC)
    ),
    time: _Conversion(time.isoformat, time(4, 5, 6, 7)),
    Decimal: _Conversion(str, Decimal("9.90")),
    UUID: _Conversion(str, UUID(int=1)),
}
"""These decide the effects of chosen entries, so they never change."""


class Adapters:
    """Applies the fixed table, and remembers which types were bound."""

    def __init__(self) -> None:
        self._in_use: dict[type, None] = dict.fromkeys(sorted(_NATIVE, key=str))

    def convert(self, parameters: Any) -> Any:
        """Return the parameters of one statement. `sqlite3` then applies registered adapters."""
        given: object = parameters
        kind = type(given)
        if issubclass(kind, (tuple, list)):
            if not _NATIVE.issuperset(map(type, parameters)):
                return [self._convert(value) for value in parameters]
        elif issubclass(kind, dict):
            return _Named(parameters, self._convert)
        return parameters

    def _convert(self, value: object) -> object:
        kind = type(value)
        if len(self._in_use) < MAX_TYPES:
            self._in_use[kind] = None
        return fixed_form(value)

    def describe(self) -> dict[str, str]:
        """Return what becomes of each type that was bound, by its name."""
        return {kind.__qualname__: _describe(kind) for kind in self._in_use}


class _Named(dict[str, Any]):
    """Converts named parameters as `sqlite3` looks them up, so that a `defaultdict` still works."""

    def __init__(self, given: dict[str, Any], convert: Callable[[object], object]) -> None:
        super().__init__()
        self._given = given
        self._convert = convert

    def __getitem__(self, name: str) -> object:
        return self._convert(self._given[name])


def fixed_form(value: object) -> object:
    """Apply the fixed table, unless the application has an adapter for the type."""
    kind = type(value)
    if kind in _FIXED and _registered(kind) is None:
        return _FIXED[kind].convert(value)
    return value


def _registered(kind: type) -> Callable[[Any], object] | None:
    """Return the adapter of a type, unless it is one of Python's deprecated defaults."""
    adapter = sqlite3.adapters.get((kind, sqlite3.PrepareProtocol))
    return None if getattr(adapter, "__module__", "") == "sqlite3.dbapi2" else adapter


def _describe(kind: type) -> str:
    adapter = _registered(kind)
    if kind in _FIXED:  # different functions may well have the same results
        convert, sample = _FIXED[kind]
        with suppress(Exception):
            stored = (adapter or convert)(sample)
            return f"stores {sample} as {shown(stored)}"
    if adapter is None:
        return "has no adapter"
    return f"uses {getattr(adapter, '__qualname__', type(adapter).__qualname__)}"
