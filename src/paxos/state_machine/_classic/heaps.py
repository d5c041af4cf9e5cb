"""Checks and normalizes lists that `heapq` has changed. It bypasses the methods that do that."""

import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from heapq import heapify
from inspect import getattr_static, isbuiltin, isfunction, unwrap
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from paxos.state_machine._classic.containers import StateList
from paxos.state_machine._classic.journal import Journal, State

HEAP_FUNCTIONS: Final = frozenset({"heappush", "heappop", "heapify", "heapreplace", "heappushpop"})

SMALL_HEAP: Final = 1000
"""A list with at most this many items is checked in full."""

_LIST: Final[type[list[Any]]] = list
_read_untracked: Final[Callable[[list[Any], Any], Any]] = _LIST.__getitem__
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
        """Prepare for one command."""
        self._state = state
        self._journal = journal
        self._saved: dict[int, _SmallList | _LargeList] = {}
        self._large: list[_LargeList] = []
        self._is_watching = False
        self._has_rejected = False
        self._is_undoable = False

    def make_undoable(self) -> None:
        """From now on, log enough to undo what `heapq` does. That copies each list."""
        self._is_undoable = True
        for saved in list(self._saved.values()):
            saved.make_undoable()

    @contextmanager
    def watching(self) -> Generator[None]:
        """Watch the lists that the command can already reach. Shapes report the others later."""
        profiler: Any = sys.getprofile()
        self._is_watching = self._journal.checks_heaps
        try:
            for items, parent, place in self._reached():
                # `Journal.was_removed` needs to know where the list was.
                self._journal.seen.setdefault(id(items), (items, parent, place))
                self.save(items)
            yield
        finally:
            self._is_watching = False
            if self._large:
                sys.setprofile(profiler)

    def save(self, value: Any) -> None:
        """Save a list before the command gets it. Other values are ignored."""
        is_new_list = issubclass(value.__class__, StateList) and id(value) not in self._saved
        if not is_new_list or not self._is_watching:
            return
        if len(value) <= SMALL_HEAP or value.shape.has_minimum:  # pops may have to be undone
            self._saved[id(value)] = _SmallList(value, self._journal)
        else:
            large = _LargeList(value, self._journal)
            self._saved[id(value)] = large
            self._large.append(large)
            sys.setprofile(self._on_event)  # the only way to see C functions without replacing them
        if self._is_undoable:
            self._saved[id(value)].make_undoable()

    def _on_event(self, _frame: object, event: str, function: Any) -> None:
        """Report a call of `heapq` to all large lists, because its arguments are not visible."""
        if event.startswith("c_") and function.__name__ in HEAP_FUNCTIONS:
            for large in self._large:
                if event == "c_call":
                    large.before_call(function.__name__)
                else:
                    large.after_call()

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
        for large in self._large:
            large.suspect_appended()
        if self._has_rejected or any(saved.find_error() for saved in self._saved.values()):
            self._journal.has_restored_heap = True
            for saved in reversed(self._saved.values()):  # inner lists first
                saved.restore()

    def _reached(self) -> list[tuple[Any, Any, Any]]:
        """Return the lists that the command can have reached, each with its parent and place."""
        reached = [(value, self._state, name) for name, value in self._state.items()]
        reached += self._journal.seen.values()
        for shape, composite, _, _ in self._journal.composites:
            reached += [(getattr(composite, name, None), composite, name) for name in shape.mutable]
        distinct = {id(entry[0]): entry for entry in reached}
        return [entry for entry in distinct.values() if issubclass(entry[0].__class__, StateList)]


class _WatchedList:
    """A list that a command has reached. What was invalid before is not the command's fault."""

    def __init__(self, items: StateList[Any], journal: Journal) -> None:
        self.items = items
        self._journal = journal
        self._shape = items.shape
        self._length = len(items)

    def make_undoable(self) -> None:
        """Log the order of the items, and save those that `heapq` could return."""
        self._journal.undo.append(
            (_LIST.__setitem__, self.items, slice(None), _LIST.copy(self.items))
        )
        if self._shape.may_be_heap:
            self.items.copy()  # reading the items saves them in the journal

    def _encode(self, items: list[Any]) -> bytes:
        with suppress(Exception):
            return self._journal.encode(self._shape.codec, items, self._journal.version)
        return b""

    def _decode(self, data: bytes) -> list[Any] | None:
        """Return tracked copies of saved items, or None if they were invalid."""
        with suppress(Exception):  # a `__post_init__` may raise anything
            return _LIST.copy(self._shape.hold(self._shape.codec.decode(data), self._journal))
        return None

    def _error_in(self, items: list[Any]) -> Exception | None:
        return _error_of(self._shape.check, items, self._journal)

    def _length_error(self) -> Exception | None:
        was_invalid = _error_of(self._shape.check_length, range(self._length))
        return None if was_invalid else _error_of(self._shape.check_length, self.items)


class _SmallList(_WatchedList):
    """A list that is saved and checked in full."""

    def __init__(self, items: StateList[Any], journal: Journal) -> None:
        super().__init__(items, journal)
        self._before = self._encode(_LIST.copy(items))

    def find_error(self) -> Exception | None:
        """Return the reason why a snapshot can no longer hold the list, if there is one."""
        error = self._length_error() or self._error_in(_LIST.copy(self.items))
        return error if error and self._decode(self._before) is not None else None

    def restore(self) -> None:
        """Restore all items."""
        originals = self._decode(self._before)
        if originals is not None:
            _LIST.__setitem__(self.items, slice(None), originals)


class _LargeList(_WatchedList):
    """A list of which only the items that pass through `heapq` are saved and checked.

    A call can return only the top, and can put a new item only on one path from the top to a leaf.
    """

    def __init__(self, items: StateList[Any], journal: Journal) -> None:
        super().__init__(items, journal)
        self._suspects: dict[int, Any] = {}
        """The items that the command may have added or changed, by ID."""

        self._before: dict[int, bytes] = {}
        """The encoding of each suspect that is not new."""

        self._path: list[int] = []
        self._were_on_path: dict[int, Any] = {}

    def before_call(self, name: str) -> None:
        """Save the item that this function may return, and note where it may add one."""
        for top in _read_untracked(self.items, slice(1)):
            if id(top) not in self._suspects:
                self._suspects[id(top)] = top
                self._before[id(top)] = self._encode([top])
        if name == "heappush":
            self._path = _path_to_root(len(self.items))
        elif name in {"heapreplace", "heappushpop"}:
            self._path = _sift_path(self.items)
        else:
            self._path = []
        self._were_on_path = self._on_path()

    def after_call(self) -> None:
        """Find the item that the call has added, if any."""
        for key, item in self._on_path().items():
            if key not in self._were_on_path:
                self._suspects[key] = item

    def suspect_appended(self) -> None:
        """Suspect all new values. Undo removes an item by its index, which `heapq` can change."""
        if self._suspects and any(step[1] is self.items for step in self._journal.undo):
            for key, (value, parent, _) in self._journal.seen.items():
                if parent is None:
                    self._suspects[key] = value
                    self._before.pop(key, None)

    def find_error(self) -> Exception | None:
        """Return the reason why a snapshot can no longer hold the list, if there is one."""
        invalid = [*self._invalid_items().values()]
        return self._error_in(invalid[:1]) if invalid else self._length_error()

    def restore(self) -> None:
        """Restore the items that have become invalid, and drop the new ones that are."""
        if self.find_error() is None:
            return
        invalid = self._invalid_items()
        heap = [item for item in _LIST.copy(self.items) if id(item) not in invalid]
        for key in invalid:
            if key in self._before:
                heap += self._decode(self._before[key]) or []
        with suppress(Exception):  # not every list is a heap
            heapify(heap)
        if self._shape.lengths is not None and len(heap) > self._shape.lengths[1]:
            del heap[self._length :]
        _LIST.__setitem__(self.items, slice(None), heap)

    def _on_path(self) -> dict[int, Any]:
        length = len(self.items)
        items = [_read_untracked(self.items, place) for place in self._path if place < length]
        return dict(zip(map(id, items), items, strict=True))

    def _invalid_items(self) -> dict[int, Any]:
        """Return the items in the list that the command has made invalid, by ID."""
        if self._error_in([*self._suspects.values()]) is None:
            return {}
        present = {*map(id, _LIST.copy(self.items))}
        invalid: dict[int, Any] = {}
        for key, item in self._suspects.items():
            was_invalid = key in self._before and self._decode(self._before[key]) is None
            if key in present and not was_invalid and self._error_in([item]):
                invalid[key] = item
        return invalid


def _error_of(check: Callable[..., object], *arguments: object) -> Exception | None:
    try:
        check(*arguments)
    except Exception as error:  # noqa: BLE001 - a `__post_init__` may raise anything
        return error
    return None


def _path_to_root(place: int) -> list[int]:
    """Return the indexes at which an item can end up if it is pushed at this one."""
    number = place + 1
    return [(number >> level) - 1 for level in range(number.bit_length())]


def _sift_path(heap: list[Any]) -> list[int]:
    """Return the indexes at which an item can end up if it replaces the top."""
    path = [0]
    with suppress(Exception):  # not every list is a heap
        while (child := 2 * path[-1] + 1) < len(heap):
            if child + 1 < len(heap) and not _read_untracked(heap, child) < _read_untracked(
                heap, child + 1
            ):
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
