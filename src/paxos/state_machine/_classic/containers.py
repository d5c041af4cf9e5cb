"""The dicts and lists of a typed machine's state, and their shape. They log each change.

The `Nested` variants hold mutable values, and also report each value that they hand out. Every
change is logged before it is made, so that a `RecursionError` cannot leave one without its undo.
"""

from collections.abc import Callable, ItemsView, Iterable, Iterator, Sequence, Sized, ValuesView
from copy import deepcopy
from functools import partial
from itertools import count, islice
from typing import Any, Final, Self, SupportsIndex, TypeAlias, get_args

from msgspec.msgpack import encode

from paxos._history.running_rules import check_may_rebuild, is_under_earlier_rules
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._classic.journal import MISSING, Journal, Step, View
from paxos.state_machine._classic.shapes import ClassicShape

Subscript: TypeAlias = "SupportsIndex | slice[Any, Any, Any]"

Contents: TypeAlias = tuple[list[Any], list[Any]]
"""The keys of a collection, if it has any, and its values. Nothing changes these lists."""

_NO_CONTENTS: Final[Contents] = [], []

SPARE_KEYS: Final = 99
"""How many more removed keys than present ones a dict remembers. Rebuilding its list is slow."""

_DICT: Final[type[dict[Any, Any]]] = dict
_LIST: Final[type[list[Any]]] = list

# The methods of `dict` and `list`, which bypass the undo log. They are bound once, for speed.
_get_or_default: Final = _DICT.get
_get_item: Final = _DICT.__getitem__
_set_item: Final = _DICT.__setitem__
_delete_item: Final = _DICT.__delitem__
_get_list_item: Final[Callable[[list[Any], Any], Any]] = _LIST.__getitem__
_iterate_list: Final = _LIST.__iter__
_new_dict: Final[Callable[..., Any]] = _DICT.__new__
_new_list: Final[Callable[..., Any]] = _LIST.__new__


class TrackedCollection(ClassicShape, frozen=True, kw_only=True):
    """A dict or list. Its codec ignores the limits on its length, because parts are short."""

    is_dict: bool

    inside: ClassicShape | None
    """The shape of the collection's values, if they are mutable."""

    lengths: tuple[int, float] | None
    """The smallest and largest number of items, if there are such limits."""

    may_be_heap: bool
    """Whether `heapq`, which bypasses list methods, could return mutable items of this list."""

    @property
    def is_read_with_parent(self) -> bool:
        return False

    @property
    def is_tracked(self) -> bool:
        return self.inside is not None or self.lengths is not None

    @property
    def has_minimum(self) -> bool:
        return self.lengths is not None and self.lengths[0] > 0

    def decode_key(self, data: bytes) -> Any:
        """Decode one key of a dict."""
        key_type = get_args(self.codec.annotation)[0]
        return msgpack_decoder(key_type).decode(data)

    def check_length(self, value: Sized) -> None:
        """Raise `MisuseError` for too many or too few items."""
        if self.lengths is None:
            return
        minimum, maximum = self.lengths
        if not minimum <= len(value) <= maximum:
            raise MisuseError(f"{self.name} has {len(value)} items, not {minimum} to {maximum}")

    def adopt(self, value: Any, journal: Journal) -> Any:
        copy = self.check(value, journal)
        self.check_length(copy)
        return self.hold(copy, journal)

    def hold(self, value: Any, journal: Journal) -> Any:
        inside = self.inside
        if inside is None:
            flat_class: type[Any] = StateDict if self.is_dict else StateList
            return flat_class.holding(value, journal, self)
        if self.is_dict:
            entries = {key: inside.hold(item, journal) for key, item in value.items()}
            return _NESTED_DICT.holding(entries, journal, self)
        items = [inside.hold(item, journal) for item in value]
        return _NESTED_LIST.holding(items, journal, self)

    def visit(self, value: Any, journal: Journal, parent: object, place: object) -> None:
        for view in journal.views:
            if id(value) not in view:
                self.save(value, self.contents(value, view), view, journal)
        if journal.heaps is not None:
            journal.heaps.save(value)
        if journal.is_open:
            journal.seen[id(value)] = value, parent, place

    def save(self, value: Any, contents: Contents, view: View, journal: Journal) -> None:
        """Keep the result of `contents` for the rest of a snapshot."""
        if not contents[1]:
            contents = _NO_CONTENTS
        else:
            for container in (contents, *contents):
                journal.untrack(container)
        journal.save(view, value, contents)

    def contents(self, value: Any, view: View) -> Contents:
        """Return a shallow copy of the keys, if any, and values as of the start of a snapshot."""
        if id(value) not in view:
            current = self._shallow_copy(value, view)
            if id(value) not in view:  # unless a command on another thread has reached it since
                return current
        saved: Contents = view[id(value)][1]
        return saved

    def _shallow_copy(self, value: Any, view: View) -> Contents:
        """Return the current keys and values. The methods of `dict` and `list` log no access."""
        keys: list[Any] = []
        if self.is_dict:
            keys = list(_DICT.keys(value))
            values = list(_DICT.values(value))
        elif issubclass(value.__class__, list):
            values = list[Any].copy(value)
        else:
            values = list(value)
        if self.may_be_heap and self.inside:
            values = [self.inside.copy(item, view) for item in values]
            if self.inside.is_opaque:
                values = deepcopy(values)
        return keys, values

    def build(self, keys: list[Any], values: list[Any], view: View) -> Any:
        """Return a plain dict or list with copies of these `contents`."""
        inside = self.inside
        if inside is not None:
            values = [inside.copy(value, view) for value in values]
        return dict(zip(keys, values, strict=True)) if self.is_dict else values

    def copy(self, value: Any, view: View) -> Any:
        return self.build(*self.contents(value, view), view)


class Logged:
    """The base class of the containers that log their changes."""

    __slots__ = ()

    _journal: Journal
    _shape: TrackedCollection

    def _log(self, undo: Step) -> None:
        if self._journal.is_open:
            self._journal.undo.append(undo)
        if self._shape.lengths is not None:
            self._journal.unsettled.append((self._shape.check_length, self))

    def _add(self, settle: Callable[..., None], place: object, value: object) -> None:
        """Schedule a new mutable value to be replaced by a private copy when the command ends."""
        self._journal.unsettled.append((settle, self, place, value))
        self._journal.seen.setdefault(id(value), (value, None, None))

    def _read(self, place: object, value: Any) -> Any:
        """Save a value for undo before the command receives it, because it may be mutated."""
        journal = self._journal
        inside = self._shape.inside
        if inside is None or journal.is_read_only:
            return value
        # An item that `heapq` has added may contain plain dicts and lists, which log nothing.
        if journal.savers and (id(value) in journal.seen or self._shape.may_be_heap):
            for save in journal.savers:
                save(value)
        if id(value) in journal.seen:
            return value
        if inside.is_opaque and journal.is_open:
            value = inside.check(value, journal)
            self._swap(place, value)
        elif journal.is_open or journal.views:
            inside.visit(value, journal, self, place)
        return value

    def _swap(self, place: Any, copy: Any) -> None:
        """Replace a value by a copy that the command may change."""
        raise NotImplementedError


class DictRepr:
    """A `__repr__` that its class appears to inherit, which is how `pprint` recognizes a dict."""

    def __init__(self, method: Callable[[Any], str]) -> None:
        self._method = method

    def __get__(self, instance: object, owner: object = None) -> Any:
        if instance is not None:
            return partial(self._method, instance)
        return self._method if is_under_earlier_rules() else _DICT.__repr__


class StateDict[K, V](Logged, dict[K, V]):
    """A dict that is part of a machine's state.

    A dict cannot insert a key in the middle. So undo appends a removed key, and the order is
    restored from `_keys` when it is next needed.
    """

    __slots__ = ("_journal", "_keys", "_shape")

    _keys: list[K] | None
    """All keys in order, including removed ones. Tracking starts when a command first removes a
    key. Only the last occurrence of a key counts.
    """

    def __new__(cls, /, *items: Any, **named: Any) -> Any:
        """Return a plain dict, for functions that copy with `type(value)(items)`."""
        check_may_rebuild()
        return _DICT(*items, **named)

    @classmethod
    def holding(cls, items: dict[K, V], journal: Journal, shape: TrackedCollection) -> Self:
        """Create a dict of the state."""
        held: Self = _new_dict(cls)
        _DICT.update(held, items)
        held._journal = journal
        held._shape = shape
        held._keys = None
        journal.untrack(held)
        return held

    def __reduce__(self) -> tuple[object, ...]:
        return dict, (dict(self),)  # a copy is a plain dict

    @staticmethod
    def _in_order(method: Callable[..., Any]) -> Any:
        def run(self: StateDict[Any, Any]) -> Any:
            if self._journal.disordered:
                self.restore_order()
            return method(self)

        return run

    # Since `__iter__` is overridden, `copy`, `|` and `**` use `keys` and `__getitem__`.
    __iter__ = _in_order(_DICT.__iter__)
    __reversed__ = _in_order(_DICT.__reversed__)
    repr_in_order = _in_order(_DICT.__repr__)
    __repr__: Any = DictRepr(repr_in_order)
    keys = _in_order(_DICT.keys)
    values = _in_order(_DICT.values)
    items = _in_order(_DICT.items)

    def restore_order(self) -> None:
        """Move the keys that undo has reinserted back to their positions."""
        if id(self) in self._journal.disordered:
            newest_first = dict.fromkeys(reversed(self._keys or ()))
            # This visits every key, so it uses `filter` and `map`, whose loops run in C.
            keys = list(filter(self.__contains__, reversed(newest_first)))
            values = list(map(super().__getitem__, keys))
            super().clear()
            super().update(zip(keys, values, strict=True))
            del self._journal.disordered[id(self)]

    def _keep_order(self) -> None:
        """Before keys are removed, log how to restore their order."""
        journal = self._journal
        if journal.is_open and id(self) not in journal.reduced:
            keys = self._keys
            if keys is None or len(keys) > 2 * len(self) + SPARE_KEYS:
                keys = list(self)
                journal.untrack(keys)
                self._keys = keys
            journal.undo.append((type(self)._rewind_keys, self, keys, len(keys)))
            journal.reduced.add(id(self))

    def _forget_order(self) -> None:
        """Stop tracking the order of keys, until a command that can be undone removes one."""
        self.restore_order()
        self._keys = None

    def _rewind_keys(self, keys: list[K], length: int) -> None:
        del keys[length:]
        self._keys = keys  # an atomic call within the command may have rebuilt the list
        self._journal.disordered[id(self)] = self

    def _settle(self, key: K, value: V, *, is_new_key: bool = True) -> None:
        """Replace a newly added value by a copy, unless it has been replaced or removed."""
        inside = self._shape.inside
        if inside is None or _get_or_default(self, key, MISSING) is not value:
            return
        checked_key, copy = self._shape.check({key: value}, self._journal).popitem()
        if is_new_key and repr(checked_key) != repr(key):
            del self[key]  # 1 for 1.0: a dict would keep the old key
        self._store(checked_key, inside.hold(copy, self._journal))

    def _swap(self, place: K, copy: V) -> None:
        self._add(partial(type(self)._settle, is_new_key=False), place, copy)
        self._store(place, copy)

    def _store(self, key: K, value: V) -> None:
        old = _get_or_default(self, key, MISSING)
        if old is MISSING:
            self._log((_delete_item, self, key))
            if self._keys is not None:
                self._keys.append(key)
        else:
            self._log((_set_item, self, key, old))
        _set_item(self, key, value)

    def __setitem__(self, key: K, value: V) -> None:
        if self._journal.is_bypassed:
            if self._keys is not None and key not in self:
                self._keys.append(key)
            _set_item(self, key, value)
            return
        key, value = self._shape.check({key: value}, self._journal).popitem()
        self._store(key, value)

    def __delitem__(self, key: K) -> None:
        self._before_removal(key)
        _delete_item(self, key)

    def _before_removal(self, key: K) -> None:
        if not self._journal.is_bypassed:
            value = _get_item(self, key)
            self._keep_order()
            self._log((_set_item, self, key, value))
        elif self._keys is not None and len(self._keys) > 2 * len(self) + SPARE_KEYS:
            self._forget_order()

    def __ior__(self, others: Any) -> Any:  # type: ignore[misc]  # `|` gives a plain dict
        self.update(others)
        return self

    def update(self, *others: Any, **named: Any) -> None:
        new: Any = dict(*others, **named)
        if self._shape.inside is None:
            for key, value in self._shape.check(new, self._journal).items():
                self._store(key, value)
        else:
            for key, value in new.items():
                self[key] = value

    def setdefault(self, key: K, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def pop(self, key: K, *default: Any) -> Any:
        if key not in self:
            return super().pop(key, *default)
        value = self[key]
        del self[key]
        return value

    def pop_all(self, keys: Iterable[K]) -> list[V]:
        """Remove these keys, and return their values. Without undo, the loop runs in C."""
        if not self._journal.is_bypassed or self._shape.inside is not None:
            return [self.pop(key) for key in keys]
        self._forget_order()
        return list(map(super().pop, keys))

    def popitem(self) -> tuple[K, V]:
        if not self:
            return super().popitem()
        if id(self) in self._journal.disordered:  # a few calls should not pay for reordering
            for key in islice(reversed(self._keys or []), SPARE_KEYS):
                if key in self:
                    return key, self.pop(key)
        key = next(reversed(self))
        value = self[key]
        self._before_removal(key)
        super().popitem()  # `del` would leave a gap, which each later call has to skip
        return key, value

    def clear(self) -> None:
        if not self:
            return
        self._keep_order()
        self._log((_DICT.update, self, [*_DICT.items(self)]))
        super().clear()


class _Values(ValuesView[Any]):
    _mapping: dict[Any, Any]

    def __reversed__(self) -> Iterator[Any]:
        return map(self._mapping.__getitem__, reversed(self._mapping))

    def __repr__(self) -> str:
        return super().__repr__() if is_under_earlier_rules() else f"dict_values({list(self)})"


class _Items(ItemsView[Any, Any]):
    _mapping: dict[Any, Any]

    def __reversed__(self) -> Iterator[Any]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))

    def __repr__(self) -> str:
        return super().__repr__() if is_under_earlier_rules() else f"dict_items({list(self)})"


class NestedDict[K, V](StateDict[K, V]):
    """A `StateDict` with mutable values."""

    __slots__ = ()

    def __getitem__(self, key: K) -> Any:
        value = _get_item(self, key)
        journal = self._journal
        if (journal.is_open or journal.views) and not journal.is_read_only:
            return self._read(key, value)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        if _get_or_default(self, key, MISSING) is not value:  # `+=` reassigns the same list
            self._add(type(self)._settle, key, value)
        self._store(key, value)

    def get(self, key: K, default: Any = None) -> Any:
        journal = self._journal
        if not (journal.is_open or journal.views) or journal.is_read_only:
            return _get_or_default(self, key, default)
        value = _get_or_default(self, key, MISSING)
        return default if value is MISSING else self._read(key, value)

    def values(self) -> Any:
        return super().values() if self._journal.is_read_only else _Values(self)

    def items(self) -> Any:
        return super().items() if self._journal.is_read_only else _Items(self)


class StateList[V](Logged, list[V]):
    """A list that is part of a machine's state."""

    __slots__ = ("_journal", "_shape")

    def __new__(cls, *items: Any) -> Any:
        """Return a plain list, for functions that copy with `type(value)(items)`."""
        check_may_rebuild()
        return _LIST(*items)

    @classmethod
    def holding(cls, items: list[V], journal: Journal, shape: TrackedCollection) -> Self:
        """Create a list of the state."""
        held: Self = _new_list(cls)
        _LIST.extend(held, items)
        held._journal = journal
        held._shape = shape
        journal.untrack(held)
        return held

    def __reduce__(self) -> tuple[object, ...]:
        return list, (list(self),)  # a copy is a plain list

    @property
    def shape(self) -> TrackedCollection:
        """The list's declared type."""
        return self._shape

    def _settle(self, added_at: int, value: V) -> None:
        """Replace a newly added value by a copy, searching outward from its original index."""
        inside = self._shape.inside
        index = self._journal.index_of(self)
        place = index.nearest(value, added_at)
        if inside is None or place is None:
            return
        (copy,) = self._shape.check([value], self._journal)
        held = inside.hold(copy, self._journal)
        self._log((_LIST.__setitem__, self, slice(place, place + 1), [value]))
        _LIST.__setitem__(self, place, held)
        index.replaced(place, value, held)

    def normalize(self, places: Sequence[int]) -> None:
        """Replace the items at these indexes that a snapshot would restore with other types."""
        shape = self._shape
        journal = self._journal
        items = [_LIST.__getitem__(self, place) for place in places]
        try:
            copies = shape.check(items, journal)
        except MisuseError:
            return  # `HeapGuard` decides whether that fails the command
        if encode(copies) == encode(items):
            return
        for place, item, copy in zip(places, items, copies, strict=True):
            if encode(copy) != encode(item):
                held = copy if shape.inside is None else shape.inside.hold(copy, journal)
                self._splice(slice(place, place + 1), [held])

    def _swap(self, place: int, copy: V) -> None:
        self[place] = copy

    def _checked(self, items: Iterable[V], place: Subscript) -> list[V]:
        new = list(items)
        if self._shape.inside is None:
            if self._journal.is_bypassed:
                return new
            return list[V](self._shape.check(new, self._journal))
        if not isinstance(place, slice):
            place = slice(place, None)
        start, _, step = place.indices(len(self))
        for index, value in zip(count(start, step), new, strict=False):
            self._add(type(self)._settle, index, value)
        return new

    def _splice(self, place: slice[Any, Any, Any], new: list[V]) -> None:
        start, _, step = place.indices(len(self))
        self._journal.indexes.pop(id(self), None)
        changed = slice(start, start + len(new)) if step == 1 else place
        self._log((_LIST.__setitem__, self, changed, _LIST.__getitem__(self, place)))
        _LIST.__setitem__(self, place, new)

    def _log_all(self) -> None:
        self._journal.indexes.pop(id(self), None)
        self._log((_LIST.__setitem__, self, slice(None), _LIST.copy(self)))

    def _slice_of(self, place: Subscript) -> slice[Any, Any, Any]:
        if isinstance(place, slice):
            return place
        index = range(len(self))[place]
        return slice(index, index + 1)

    def __setitem__(self, place: Subscript, value: Any) -> None:
        values = value if isinstance(place, slice) else [value]
        new = self._checked(values, place)
        self._splice(self._slice_of(place), new)

    def __delitem__(self, place: Subscript) -> None:
        if isinstance(place, slice) and place.step is not None:
            self._log_all()
            super().__delitem__(place)
        else:
            self._splice(self._slice_of(place), [])

    def __iadd__(self, values: Any) -> Any:  # type: ignore[misc]  # `+` gives a plain list
        self.extend(values)
        return self

    def __imul__(self, times: SupportsIndex) -> Any:
        self[:] = list(self) * times
        return self

    def append(self, value: V) -> None:
        self.extend((value,))

    def extend(self, values: Iterable[V]) -> None:
        new = self._checked(values, len(self))
        self._splice(slice(len(self), None), new)

    def insert(self, place: SupportsIndex, value: V) -> None:
        self[place:place] = [value]

    def pop(self, place: SupportsIndex = -1) -> V:
        value = self[place]
        del self[place]
        return value

    def remove(self, value: V) -> None:
        del self[self.index(value)]

    def clear(self) -> None:
        del self[:]

    def reverse(self) -> None:
        self._log_all()
        super().reverse()

    def sort(self, **options: Any) -> None:
        self.copy()  # the key function reads every item
        self._log_all()
        super().sort(**options)


class NestedList[V](StateList[V]):
    """A `StateList` with mutable items."""

    __slots__ = ()

    def __getitem__(self, place: Subscript) -> Any:
        value = _get_list_item(self, place)
        if self._journal.is_read_only:
            return value
        places = range(len(self))[place]
        if isinstance(places, range):
            return [*map(self._read, places, value)]
        return self._read(places, value)

    def __iter__(self) -> Iterator[V]:
        if self._journal.is_read_only:
            return _iterate_list(self)
        return map(self._read, count(), _iterate_list(self))

    def __reversed__(self) -> Iterator[V]:
        if self._journal.is_read_only:
            return super().__reversed__()
        return map(self._read, count(len(self) - 1, -1), super().__reversed__())

    def copy(self) -> list[V]:
        return [*self]

    def __add__(self, other: Any) -> Any:
        return self.copy() + other

    def __radd__(self, other: Any) -> Any:
        self.copy()  # `other` is about to read every item
        return NotImplemented

    def __mul__(self, times: SupportsIndex) -> list[V]:
        return self.copy() * times

    __rmul__ = __mul__


# Writing `NestedDict[Any, Any]` in a function would create an alias object for each call.
_NESTED_DICT: Final[type[NestedDict[Any, Any]]] = NestedDict
_NESTED_LIST: Final[type[NestedList[Any]]] = NestedList
