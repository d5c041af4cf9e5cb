"""Turns parameters into the values that SQLite stores, so that a replay needs no adapter."""

import sqlite3
from collections.abc import Buffer
from functools import lru_cache
from itertools import pairwise
from operator import attrgetter
from types import NoneType
from typing import Any, Final

from paxos.sqlite._language.sql import CACHED_STATEMENTS, tokens_in
from paxos.sqlite._steps.adapters import fixed_form
from paxos.sqlite._steps.changes import Row

_PLAIN: Final = frozenset({NoneType, bool, bytes, float, int, str})

_PLAIN_ADAPTERS: Final = frozenset((kind, sqlite3.PrepareProtocol) for kind in _PLAIN)


class _Adapted:
    """A value that `sqlite3` must not adapt again."""

    def __init__(self, value: object) -> None:
        self.value = value


def adapts_plain_types() -> bool:
    """Whether the application has an adapter for a type such as `str` or `bool`."""
    return not _PLAIN_ADAPTERS.isdisjoint(sqlite3.adapters)


def shielded(row: Any) -> Any:
    """Hide a `Row` from the application's adapters. Only `adapts_plain_types` makes that needed."""
    sqlite3.register_adapter(_Adapted, attrgetter("value"))
    if isinstance(row, dict):
        named: dict[str, object] = row  # pyright: ignore[reportUnknownVariableType] - see `Row`
        return {name: _Adapted(value) for name, value in named.items()}
    return tuple(map(_Adapted, row))


def bound(sql: str, parameters: Any) -> Row:
    """Apply the adapters to the parameters of one statement, and copy them."""
    given: object = parameters
    kind = type(given)
    if kind is tuple or kind is list:
        values = tuple(parameters)
        if _PLAIN.issuperset(map(type, values)) and not adapts_plain_types():
            return values
    elif issubclass(kind, dict):
        return _bound_by_name(sql, parameters)
    elif hasattr(kind, "__getitem__"):
        values = tuple(parameters[index] for index in range(len(parameters)))
    else:
        raise sqlite3.ProgrammingError("parameters are of unsupported type")
    return tuple(_adapted(value, number) for number, value in enumerate(values, start=1))


def _bound_by_name(sql: str, parameters: Any) -> Row:
    row: dict[str, Any] = {}
    for number, name in enumerate(_names_in(sql), start=1):
        try:
            value = parameters[name]
        except LookupError:
            continue  # `sqlite3` reports it
        row[name] = _adapted(value, number)
    return row


@lru_cache(maxsize=CACHED_STATEMENTS)
def _names_in(sql: str) -> tuple[str, ...]:
    names: dict[str, None] = {}
    for before, token in pairwise(tokens_in(sql)):
        if before in {":", "@"} or (before == "?" and token.isdigit()):
            names[token] = None
        elif token.startswith("$"):
            names[token[1:]] = None
    return tuple(names)


def _adapted(value: object, number: int) -> object:
    value = fixed_form(value)
    value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    try:
        return plain(value)
    except TypeError as error:
        raise sqlite3.ProgrammingError(f"Error binding parameter {number}: {error}") from None


def plain(value: object) -> object:
    """Return what SQLite makes of a value, as an immutable built-in type."""
    if value is None:
        return None
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, Buffer):
        return bytes(memoryview(value))
    raise TypeError(f"type '{type(value).__name__}' is not supported")
