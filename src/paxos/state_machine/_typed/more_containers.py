"""The sets, deques and special dicts of a plain instance. They log each change in the journal.

Only a class that runs once has these types, so no replica ever uses this module.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from copy import copy
from itertools import count
from operator import index
from typing import Any, Final, Self, SupportsIndex

from paxos.state_machine._typed.containers import Logged, NestedDict, StateDict
from paxos.state_machine._typed.undo import Journal

_SET: Final[type[set[Any]]] = set
_DEQUE: Final[type[deque[Any]]] = deque


class StateSet(Logged, set[Any]):
    """A set that is part of the state."""

    def __new__(cls, *items: Any) -> Any:
        """Return a plain set, for functions that copy with `type(value)(items)`."""
        return _SET(*items)

    @classmethod
    def holding(cls, items: Iterable[Any], journal: Journal, shape: Any) -> Self:
        """Create a set of the state."""
        held: Any = _SET.__new__(cls)
        _SET.update(held, items)
        held._journal = journal
        held._shape = shape
        created: Self = held
        return created

    def __reduce__(self) -> tuple[Any, ...]:
        return set, (list(self),)

    def __repr__(self) -> str:
        return repr(set(self))

    def _change(self, added: Iterable[Any] = (), removed: Iterable[Any] = ()) -> None:
        gone = _SET.intersection(self, removed)
        new = self._shape.check(set(added), self._journal).difference(self)
        self._log((_SET.update, self, gone))
        self._log((_SET.difference_update, self, new))
        _SET.difference_update(self, gone)
        _SET.update(self, new)

    def add(self, item: Any) -> None:
        self._change(added=[item])

    def discard(self, item: Any) -> None:
        self._change(removed=[item])

    def remove(self, item: Any) -> None:
        if item not in self:
            raise KeyError(item)
        self.discard(item)

    def pop(self) -> Any:
        item = _SET.pop(self)
        self._log((_SET.add, self, item))
        return item

    def clear(self) -> None:
        self._change(removed=self)

    def update(self, *others: Iterable[Any]) -> None:
        self._change(added=_SET().union(*others))

    def difference_update(self, *others: Iterable[Any]) -> None:
        self._change(removed=_SET().union(*others))

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self._change(removed=self - self.intersection(*others))

    def symmetric_difference_update(self, other: Iterable[Any]) -> None:
        items = set(other)
        self._change(added=items - self, removed=items)

    @staticmethod
    def _in_place(name: str) -> Any:
        def run(self: StateSet, other: Any) -> Any:
            if not issubclass(other.__class__, set | frozenset):
                return NotImplemented
            getattr(self, name)(other)
            return self

        return run

    __ior__ = _in_place("update")
    __isub__ = _in_place("difference_update")
    __iand__ = _in_place("intersection_update")
    __ixor__ = _in_place("symmetric_difference_update")


class StateDeque(Logged, deque[Any]):
    """A deque that is part of the state. Only changes at its ends are logged without a copy."""

    def __new__(cls, *items: Any, **named: Any) -> Any:
        """Return a plain deque, for functions that copy with `type(value)(items)`."""
        return _DEQUE(*items, **named)

    @classmethod
    def holding(cls, items: deque[Any], journal: Journal, shape: Any) -> Self:
        """Create a deque of the state."""
        held: Any = _DEQUE.__new__(cls)
        _DEQUE.__init__(held, items, items.maxlen)
        held._journal = journal
        held._shape = shape
        created: Self = held
        return created

    def __reduce__(self) -> tuple[Any, ...]:
        return deque, (list(self), self.maxlen)

    def __repr__(self) -> str:
        return repr(self.copy())

    def copy(self) -> Any:
        return deque(self, self.maxlen)

    __copy__ = copy

    def __iter__(self) -> Iterator[Any]:
        return map(self._read, count(), _DEQUE.__iter__(self))

    def __reversed__(self) -> Iterator[Any]:
        return map(self._read, count(-1, -1), _DEQUE.__reversed__(self))

    def __getitem__(self, place: SupportsIndex) -> Any:  # type: ignore[override]  # as in `deque`
        return self._read(place, _DEQUE.__getitem__(self, place))

    def __setitem__(self, place: SupportsIndex, value: Any) -> None:  # type: ignore[override]  # as in `deque`
        self._store(place, self._checked(value))

    def _swap(self, place: int, copy: Any) -> None:
        self[place] = copy

    def _store(self, place: SupportsIndex, value: Any) -> None:
        self._log((_DEQUE.__setitem__, self, place, _DEQUE.__getitem__(self, place)))
        _DEQUE.__setitem__(self, place, value)

    def _checked(self, value: Any) -> Any:
        if self._shape.inside is None:
            return self._shape.check([value], self._journal)[0]
        self._add(type(self)._settle, None, value)
        return value

    def _settle(self, _place: None, value: Any) -> None:
        """Replace a newly added value by a copy, unless it has been removed."""
        inside = self._shape.inside
        place = self.place_of(value)
        if inside is not None and place is not None:
            self._store(place, inside.adopt(value, self._journal))

    def place_of(self, value: object) -> int | None:
        """Return the index of this very object, searching from both ends."""
        ends = zip(_DEQUE.__iter__(self), _DEQUE.__reversed__(self), strict=True)
        for distance, (left, right) in enumerate(ends):
            if left is value:
                return distance
            if right is value:
                return -1 - distance
        return None

    def append(self, value: Any) -> None:
        if self and len(self) == self.maxlen:
            self.popleft()
        if self.maxlen != 0:
            _DEQUE.append(self, self._checked(value))
            self._log((_DEQUE.pop, self))

    def appendleft(self, value: Any) -> None:
        if self and len(self) == self.maxlen:
            self.pop()
        if self.maxlen != 0:
            _DEQUE.appendleft(self, self._checked(value))
            self._log((_DEQUE.popleft, self))

    def pop(self) -> Any:  # type: ignore[override]  # as in `deque`
        return self._take(-1, _DEQUE.pop, _DEQUE.append)

    def popleft(self) -> Any:
        return self._take(0, _DEQUE.popleft, _DEQUE.appendleft)

    def _take(self, place: int, take: Callable[..., Any], undo: Callable[..., None]) -> Any:
        if self:
            self[place]  # saves it for undo
        value = take(self)
        self._log((undo, self, value))
        if id(value) in self._journal.seen:
            self._journal.seen[id(value)] = (value, None, None)  # spares a search for it
        return value

    def extend(self, values: Iterable[Any]) -> None:
        for value in list(values):
            self.append(value)

    def extendleft(self, values: Iterable[Any]) -> None:
        for value in list(values):
            self.appendleft(value)

    def __iadd__(self, values: Iterable[Any]) -> Self:
        self.extend(values)
        return self

    def __imul__(self, times: SupportsIndex) -> Self:
        items = list(self) * times
        self.clear()
        self.extend(items)
        return self

    def insert(self, place: SupportsIndex, value: Any) -> None:
        self._log_all()
        _DEQUE.insert(self, index(place), self._checked(value))

    def remove(self, value: Any) -> None:
        del self[self.index(value)]

    def __delitem__(self, place: SupportsIndex) -> None:  # type: ignore[override]  # as in `deque`
        position = range(len(self))[place]
        self._log((_DEQUE.insert, self, position, _DEQUE.__getitem__(self, position)))
        _DEQUE.__delitem__(self, position)

    def rotate(self, steps: SupportsIndex = 1) -> None:
        _DEQUE.rotate(self, index(steps))
        self._log((_DEQUE.rotate, self, -index(steps)))

    def reverse(self) -> None:
        _DEQUE.reverse(self)
        self._log((_DEQUE.reverse, self))

    def clear(self) -> None:
        self._log_all()
        _DEQUE.clear(self)

    def _log_all(self) -> None:
        self._log((_DEQUE.__init__, self, list(_DEQUE.__iter__(self)), self.maxlen))


class StateCounter(Counter[Any], StateDict[Any, int]):  # pyright: ignore[reportIncompatibleMethodOverride] - a counter has no `fromkeys`
    """A counter that is part of the state. `Counter` changes it through the dict's methods."""

    def __new__(cls, /, *items: Any, **named: Any) -> Any:
        """Return a plain counter, for functions that copy with `type(value)(items)`."""
        return Counter(*items, **named)

    def __reduce__(self) -> tuple[Any, ...]:
        return Counter, (dict(self),)

    def __repr__(self) -> str:
        return repr(self.copy())


class _PosingDict(StateDict[Any, Any]):
    """Passes for a subclass of `dict` that is written in C, and so cannot be a base class."""

    def __reduce__(self) -> tuple[Any, ...]:
        return self.copy().__reduce__()  # type: ignore[return-value]  # it is never a string

    def __repr__(self) -> str:
        return repr(self.copy())

    def __or__(self, other: Any) -> Any:
        return self.copy() | other


class StateDefaultDict(_PosingDict):
    """A `defaultdict` that is part of the state."""

    default_factory: Callable[[], Any] | None = None

    def __new__(cls, /, *items: Any, **named: Any) -> Any:
        """Return a plain `defaultdict`, for functions that copy with `type(value)(...)`."""
        return defaultdict(*items, **named)

    @property  # type: ignore[misc]  # `isinstance` reads it
    def __class__(self) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride] - for `isinstance`
        return defaultdict

    def copy(self) -> Any:
        return defaultdict(self.default_factory, self)

    def __missing__(self, key: Any) -> Any:
        if self.default_factory is None:
            raise KeyError(key)
        self[key] = self.default_factory()
        return self[key]

    def __delitem__(self, key: Any) -> None:
        if key not in self:
            raise KeyError(key)
        super().__delitem__(key)


class StateOrderedDict(_PosingDict):
    """An `OrderedDict` that is part of the state."""

    def __new__(cls, /, *items: Any, **named: Any) -> Any:
        """Return a plain `OrderedDict`, for functions that copy with `type(value)(items)`."""
        plain: Any = OrderedDict
        return plain(*items, **named)

    @property  # type: ignore[misc]  # `isinstance` reads it
    def __class__(self) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride] - for `isinstance`
        return OrderedDict

    def copy(self) -> Any:
        items: dict[Any, Any] = dict(self)
        return OrderedDict(items)

    def __eq__(self, other: object) -> bool:
        return bool(self.copy() == copy(other))

    __ne__ = object.__ne__
    __hash__ = None  # type: ignore[assignment]  # as in `dict`

    def move_to_end(self, key: Any, last: bool = True) -> None:
        """Move a key to the end, or to the start, which takes linear time."""
        if key not in self:
            raise KeyError(key)
        for moved in [key] if last else [other for other in self if other != key]:
            value = dict[Any, Any].__getitem__(self, moved)
            del self[moved]
            self._store(moved, value)

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        if last or not self:
            return super().popitem()
        key = next(iter(self))
        return key, self.pop(key)


class NestedDefaultDict(StateDefaultDict, NestedDict[Any, Any]):
    """A `StateDefaultDict` with mutable values."""


class NestedOrderedDict(StateOrderedDict, NestedDict[Any, Any]):
    """A `StateOrderedDict` with mutable values."""
