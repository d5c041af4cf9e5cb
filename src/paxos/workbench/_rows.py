"""Lists a node's variables, with a row for each attribute of a helper, such as `leader.ballot`."""

from collections import deque
from collections.abc import Iterable, Mapping
from functools import partial
from inspect import isroutine
from logging import Logger, LoggerAdapter
from types import SimpleNamespace
from typing import Any

from paxos.workbench._process import DurableVariables, Process
from paxos.workbench._values import attributes_of, describe

_MAX_HELPERS = 12
"""Any further helpers of a node get one row each."""


def rows_of(variables: Mapping[str, object]) -> dict[str, str]:
    """Describe variables by name. Functions, and references back to the node, are left out."""
    rows: dict[str, str] = {}
    # A helper that several others refer to is listed once, preferably as the node's own attribute.
    homes = {id(value): name for name, value in variables.items()}
    pending = deque(variables.items())
    helpers = 0
    while pending:
        name, value = pending.popleft()
        if _is_wiring(value):
            continue
        parts = _parts_of(name, value)
        if parts and homes.setdefault(id(value), name) != name:
            rows[name] = f"<{homes[id(value)]}>"
        elif parts and helpers < _MAX_HELPERS:
            helpers += 1
            pending.extendleft(reversed(parts))
        else:
            rows[name] = describe(value)
    return rows


def _parts_of(name: str, value: Any) -> list[tuple[str, object]]:
    """Return the attributes of a helper, or the items of a small dict of helpers."""
    if _is_helper(value):
        return [(f"{name}.{key}", part) for key, part in attributes_of(value).items()]
    is_small_dict = issubclass(value.__class__, dict) and len(value) <= _MAX_HELPERS
    if is_small_dict and all(map(_is_helper, value.values())):
        return [(f"{name}[{describe(key)}]", item) for key, item in value.items()]
    return []


def _is_helper(value: object) -> bool:
    """Whether an object has state of its own, unlike a value such as a ballot."""
    kind: Any = type(value)
    if hasattr(kind, "__dataclass_params__"):
        return not kind.__dataclass_params__.frozen
    return kind is SimpleNamespace or kind.__repr__ is object.__repr__


def _is_wiring(value: Any) -> bool:
    kind = value.__class__
    if issubclass(kind, (dict, list, tuple)):  # perhaps a table of handlers
        items: Iterable[object] = value.values() if issubclass(kind, dict) else value
        return bool(value) and all(map(_is_function, items))
    return _is_function(value) or issubclass(
        kind, (Process, DurableVariables, Logger, LoggerAdapter)
    )


def _is_function(value: object) -> bool:
    return isroutine(value) or isinstance(value, partial)
