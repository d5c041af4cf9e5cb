"""Checks and normalizes lists that `heapq` has changed. It bypasses the methods that do that."""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from heapq import heapify
from inspect import getattr_static, isbuiltin, isfunction, unwrap
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from paxos.state_machine._typed.containers import StateList
from paxos.state_machine._typed.undo import Journal, State

HEAP_FUNCTIONS: Final = frozenset({"heappush", "heappop", "heapify", "heapreplace", "heappushpop"})

SMALL_HEAP: Final = 1000
"""A list with at most this many items is checked in full."""

EDGE: Final = 63
"""How many items at each end of a larger list are checked, so that the cost stays bounded."""

_LIST: Final[type[list[Any]]] = list
_raw: Final[Callable[[list[Any], Any], Any]] = _LIST.__getitem__
"""Reads an item or a slice without telling the journal."""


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


class HeapGuard:
    """Keeps a command that uses `heapq` from leaving a value that no snapshot can hold.

    Lists are restored only after such a value. Any other failure keeps what `heapq` has done,
    because existing logs must replay to the same state.
    """

    def __init__(self, state: State, journal: Journal) -> None:
        """Save the lists that the command can already reach. Shapes report the others later."""
        self._state = state
        self._journal = journal
        self._saved: dict[int, _SavedList] = {}
        self._has_rejected = False
        for items, parent, place in self._reached():
            journal.seen.setdefault(id(items), (items, parent, place))  # for `was_removed`
            self.save(items)

    def save(self, value: Any) -> None:
        """Save a list before the command gets it. Other values are ignored."""
        if issubclass(value.__class__, StateList) and id(value) not in self._saved:
            self._saved[id(value)] = _SavedList(value, self._journal)

    def check(self) -> None:
        """Raise an error if a list of the state has become invalid."""
        for saved in self._saved.values():
            error = saved.find_error()
            if error is not None and not self._journal.was_removed(saved.items):
                self._has_rejected = True
                raise error

    def normalize(self) -> None:
        """Give the items of the lists the types that a snapshot would restore."""
        for items, _, _ in self._reached():
            length = len(items)
            items.normalize(range(length) if length <= SMALL_HEAP else _path_to_root(length - 1))

    def repair(self) -> None:
        """After the undo of a failed command, restore the lists if one of them was invalid."""
        if self._has_rejected or any(saved.find_error() for saved in self._saved.values()):
            for saved in reversed(self._saved.values()):  # inner lists first
                saved.restore()

    def _reached(self) -> list[tuple[Any, Any, Any]]:
        """Return the lists that the command can have reached, each with its parent and place."""
        reached = [(value, self._state, name) for name, value in self._state.items()]
        reached += self._journal.seen.values()
        for shape, record, _, _ in self._journal.records:
            reached += [(getattr(record, name, None), record, name) for name in shape.mutable]
        distinct = {id(entry[0]): entry for entry in reached}
        return [entry for entry in distinct.values() if issubclass(entry[0].__class__, StateList)]


class _SavedList:
    """A list before a command: all of a small one, and the top of a large one."""

    def __init__(self, items: StateList[Any], journal: Journal) -> None:
        self.items = items
        self._journal = journal
        self._shape = items.shape
        self._length = len(items)
        self._is_small = len(items) <= SMALL_HEAP
        self._top: list[Any] = _raw(items, slice(None if self._is_small else EDGE))
        self._sift_path = [] if self._is_small else _sift_path(items)
        self._encoded_top = b""
        with suppress(Exception):  # an invalid item has escaped an earlier check
            self._encoded_top = journal.encode(self._shape.codec, self._top, journal.version)

    def find_error(self) -> Exception | None:
        """Return the reason why a snapshot cannot hold the list, if there is one."""
        try:
            self._shape.check_length(self.items)
            # A suspect may have left the list, so only the whole list is conclusive.
            if self._is_small or not self._are_valid(self._suspects()):
                self._shape.check(_raw(self.items, slice(None)), self._journal)
        except Exception as error:  # noqa: BLE001 - a `__post_init__` may raise anything
            return error
        return None

    def restore(self) -> None:
        """Restore a small list. In a large one, restore the invalid items, or else drop them."""
        originals: list[Any] = []
        with suppress(Exception):
            decoded = self._shape.codec.decode(self._encoded_top)
            originals = _raw(self._shape.hold(decoded, self._journal), slice(None))
        if len(originals) == self._length:
            _LIST.__setitem__(self.items, slice(None), originals)
        elif self.find_error() is not None:
            _LIST.__setitem__(self.items, slice(None), self._valid_heap(originals))

    def _valid_heap(self, originals: list[Any]) -> list[Any]:
        original_of = dict(zip(map(id, self._top), originals, strict=False))
        heap: list[Any] = []
        for item in _raw(self.items, slice(None)):
            if self._are_valid([item]):
                heap.append(item)
            elif id(item) in original_of:
                heap.append(original_of.pop(id(item)))
        with suppress(TypeError):  # its items have no order
            heapify(heap)
        if self._shape.lengths is not None and len(heap) > self._shape.lengths[1]:
            del heap[self._length :]
        return heap

    def _suspects(self) -> list[Any]:
        """Return the items that a few pops, pushes and one replacement can have touched."""
        length = len(self.items)
        places = {place for place in self._sift_path if place < length}
        first = max(min(length, self._length) - EDGE, 0)
        end = length
        while end > 0:  # the last leaves, and then their ancestors, level by level
            places.update(range(first, end))
            first = max(first - 1, 0) // 2
            end //= 2
        return self._top + [_raw(self.items, place) for place in sorted(places)]

    def _are_valid(self, items: list[Any]) -> bool:
        try:
            self._shape.check(items, self._journal)
        except Exception:  # noqa: BLE001 - a `__post_init__` may raise anything
            return False
        return True


def _path_to_root(place: int) -> list[int]:
    """Return the indexes at which an item can end up if it is pushed at this one."""
    number = place + 1
    return [(number >> level) - 1 for level in range(number.bit_length())]


def _sift_path(heap: list[Any]) -> list[int]:
    """Return the indexes at which an item can end up if it replaces the top."""
    path = [0]
    with suppress(Exception):  # not every list is a heap
        while (child := 2 * path[-1] + 1) < len(heap):
            if child + 1 < len(heap) and not _raw(heap, child) < _raw(heap, child + 1):
                child += 1
            path.append(child)
    return path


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
