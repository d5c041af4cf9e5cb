"""Normalizes lists that `heapq` has changed. It bypasses the methods that would do that."""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from inspect import getattr_static, isbuiltin, isfunction, unwrap
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from paxos.state_machine._typed.containers import StateList
from paxos.state_machine._typed.undo import Journal, State

HEAP_FUNCTIONS: Final = frozenset({"heappush", "heappop", "heapify", "heapreplace", "heappushpop"})

SMALL_HEAP: Final = 1000
"""A list with at most this many items is checked in full."""


def uses_heapq(cls: type, command: Callable[..., object]) -> bool:
    """Whether a command calls `heapq`, itself or through functions and methods that it names."""
    command = unwrap(command)
    if not isfunction(command):
        return False
    functions = [command]
    for function in functions:  # grows during the loop
        names = {*_names_in(function.__code__)}
        if names & HEAP_FUNCTIONS:
            return True
        # Look up each name that the function uses, and queue the functions that it may call.
        for scope in _scopes(cls, function):
            for name in scope.keys() & names:
                value = _unwrapped(scope[name])
                if isbuiltin(value) and value.__name__ in HEAP_FUNCTIONS:  # imported with `as`
                    return True
                if isfunction(value) and _is_own(value.__module__) and value not in functions:
                    functions.append(value)
    return False


def normalize_heaps(state: State, journal: Journal) -> None:
    """Normalize the lists that the running command can have reached."""
    reached: list[object] = [*state.values()]
    reached += [value for value, _, _ in journal.seen.values()]
    for shape, record, _, _ in journal.records:
        reached += [getattr(record, name, None) for name in shape.mutable]
    distinct: dict[int, Any] = {id(value): value for value in reached}
    for value in distinct.values():
        if issubclass(value.__class__, StateList):
            value.normalize(_places_to_check(len(value)))


def _places_to_check(length: int) -> Sequence[int]:
    """Return all indexes of a small heap, and those that the last push can reach in a large one."""
    if length <= SMALL_HEAP:
        return range(length)
    return [(length >> level) - 1 for level in range(length.bit_length())]


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    yield from code.co_freevars
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _scopes(cls: type, function: FunctionType) -> Iterator[Mapping[str, object]]:
    """Yield the namespaces in which a function of this machine can find other functions."""
    yield function.__globals__
    yield from map(vars, cls.__mro__)
    for value in [*function.__globals__.values()]:
        is_own_class = issubclass(type(value), type) and _is_own(value.__module__)
        is_own_module = type(value) is ModuleType and _is_own(value.__name__)
        if is_own_class or is_own_module:
            yield vars(value)


def _unwrapped(value: Any) -> object:
    """Return the function that a method or command wraps, and any other value unchanged."""
    if type(value) in {staticmethod, classmethod}:
        return value.__func__
    return getattr_static(value, "function", value)


def _is_own(module: object) -> bool:
    """Whether a module is outside the standard library, whose own heaps do not matter."""
    return str(module).partition(".")[0] not in sys.stdlib_module_names
