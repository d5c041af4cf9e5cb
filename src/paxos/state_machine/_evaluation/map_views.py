"""Views of large dicts and sets."""

from _thread import RLock
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Iterator, MutableMapping
from enum import Enum, auto
from functools import partial
from itertools import chain, dropwhile, filterfalse, islice, takewhile, tee
from types import MappingProxyType
from typing import Any, ClassVar, Final, Self

from paxos.state_machine._evaluation.containers import Keyed
from paxos.state_machine._evaluation.operators import Operand, SetOperand
from paxos.state_machine._evaluation.shapes import encode
from paxos.state_machine._evaluation.views import (
    MISSING,
    BaseView,
    Locked,
    Reader,
    Run,
    Writer,
    on_a_copy,
    run_lengths,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._tree.nodes import Node, Path

_OF_COUNTER: Final = vars(Counter)

_ZEROS: Final = frozenset({encode(0.0), encode(-0.0)})
"""The only equal floats whose encodings differ."""


class _Wanted(Enum):
    """What a scan yields."""

    KEYS = auto()
    VALUES = auto()
    ITEMS = auto()


class MapView(BaseView):
    """The keys of a stored map, without `_gone`, followed by `_added`. These keys are encoded."""

    __slots__ = ("_added", "_defaults", "_ends", "_gone", "_spellings")

    _EMPTY: ClassVar[Any] = {}

    def __init__(self, call: Reader, shape: Keyed, node: dict[bytes, Node], path: Path) -> None:
        self._call = call
        self._shape = shape
        self._node = node
        self._path = path
        self._live = {}
        self._scanned = None
        self._lock = RLock()
        self._moves = 0
        self._defaults = 0
        """How many keys `setdefault` has added, which a query may do."""

        self._scans = set()
        self._gone: dict[bytes, None] = {}
        self._added: OrderedDict[bytes, bool] = OrderedDict()
        """The value is whether `move_to_end` has put the key before the stored ones."""

        self._ends: dict[bool, Iterator[bytes]] = {}
        """For each direction, the stored keys after those that were removed at that end."""

        self._spellings: dict[Any, set[bytes | None]] = {}
        """For each inexact key that the call has used, the encodings that it may have."""

    def _encoded(self, key: Any) -> Any:
        """Return None if no key of the declared type equals this one."""
        reads = self._call.reads
        try:
            data = encode(key) if type(key) is self._shape.plain_key else self._find(key)
        except OverflowError, UnicodeError:
            data = None
        if reads is not None:
            reads.add((*self._path, data))
        return data

    def _find(self, key: Any) -> bytes | None:
        _ = key in self._EMPTY  # raises the real error for an unhashable key
        shape = self._shape
        data: bytes | None = shape.encode_key(key)
        if shape.key.is_exact or self._has(data):
            return data
        if shape.key.annotation is float and data is not None:
            if data not in _ZEROS:
                return data
            spellings = set[bytes | None](_ZEROS)
        else:
            spellings = self._spellings.setdefault(key, set())
            position = self._path, self._call.is_command
            spellings |= {data, shape.indexes.find(self._node, position, key)}
        self._read_all()
        return next(filter(self._has, spellings), data)

    def _has(self, data: bytes | None) -> bool:
        return (data in self._node and data not in self._gone) or data in self._added

    def _is_stored(self, step: Any) -> bool:
        return self._has(step)

    def _put(self, key: Any, value: Any, /) -> None:
        with self._lock:
            data = self._encoded(key)
            if data is None:  # a real container would hold it, until the command ends
                self._fall_back()
                raise self._shape.key.misfit(key)
            if self._scans or self._call.undo:  # otherwise, save the call
                self._will_put(data)
            if (data not in self._node or data in self._gone) and data not in self._added:
                self._moves += 1
                self._added[data] = False
            self._live[data] = value

    def _will_put(self, data: bytes) -> None:
        undo = self._will_change(data)
        if undo is not None:
            undo.log(partial(self._restore_live, data, self._saved_live(data)))
            if not self._has(data):
                undo.log(partial(self._forget_added, data))

    def _forget_added(self, data: bytes) -> None:
        del self._added[data]

    def _remove(self, data: bytes) -> None:
        undo = self._will_change()
        if undo is not None:
            undo.log(partial(self._restore_live, data, self._saved_live(data)))
            if data in self._added:
                undo.log(partial(setattr, self, "_added", self._added.copy()))
            else:
                undo.log(partial(self._gone.pop, data))
                undo.log(self._ends.clear)
        self._moves += 1
        self._live.pop(data, None)
        if data in self._added:
            del self._added[data]
        else:
            self._gone[data] = None

    def _discard(self, key: Any) -> bool:
        """Return whether the key was there."""
        with self._lock:
            data = self._encoded(key)
            was_there = self._has(data)
            if was_there:
                self._remove(data)
            return was_there

    def _pop_end(self, *, last: bool) -> tuple[Any, Any]:
        """Remove an item. There must be one."""
        data = next(self._encoded_keys(backward=last))
        item = self._shape.key.decode(data), self._value(data)
        self._remove(data)
        return item

    def _encoded_keys(self, *, backward: bool) -> Iterator[bytes]:
        stored: Iterator[bytes] = reversed(self._node) if backward else iter(self._node)
        if self._gone:  # skip those at the end only once, or else draining would be quadratic
            end = self._ends.setdefault(backward, _forked(stored))
            while next(_forked(end), None) in self._gone:
                next(end)
            stored = filterfalse(self._gone.__contains__, _forked(end))
        if not self._added:
            return stored
        added = self._added
        order = added.__reversed__ if backward else added.__iter__

        def comes_first(data: bytes) -> bool:
            return added[data] != backward

        before = takewhile(comes_first, order())
        return chain(before, stored, dropwhile(comes_first, order()))

    def _scan(self, wanted: _Wanted, *, backward: bool = False) -> Iterator[Any]:
        self._read_all()
        return self._loop(self._iterators(wanted, self._moves, backward=backward))

    def _iterators(self, wanted: _Wanted, moves: int, *, backward: bool) -> Iterator[Iterator[Any]]:
        """Yield runs until the loop changes this view, and then the rest, one at a time."""
        was_read = yield from self._follow(self._runs(wanted, moves, backward=backward))
        if was_read is not None:
            rest: Any = self._rest(wanted, moves, was_read, backward=backward)
            while rest.gi_frame is not None:
                yield Locked(rest, self._lock)

    def _runs(self, wanted: _Wanted, moves: int, *, backward: bool) -> Iterator[Run]:
        self._check_unmoved(moves)
        if wanted is not _Wanted.KEYS and not (self._live or self._gone or backward):
            yield from self._stored_runs(wanted)
            return
        for position, run in _runs_of(self._encoded_keys(backward=backward)):
            if wanted is _Wanted.KEYS:
                yield run, None, self._decode_keys(run, position)
            else:
                yield self._run_of(wanted, run, position, self._values(run, position))

    def _stored_runs(self, wanted: _Wanted) -> Iterator[Run]:
        """The fastest scan, of an unchanged map. It looks up no key, and may not even read one."""
        is_tracked = self._call.tracks(self._shape.item)
        stored_keys: Iterator[bytes] = iter(self._node)
        for position, nodes in _runs_of(iter(self._node.values())):
            if wanted is _Wanted.VALUES and not is_tracked:
                yield (), None, self._unread_values((), nodes, position)
                continue
            run = list(islice(stored_keys, len(nodes)))
            was_read = len(self._live) + (0 if self._scanned is None else self._scanned.count)
            if was_read > position:  # not only by this scan
                values = self._values(run, position)
            else:
                values = self._unread_values(run, nodes, position)
            yield self._run_of(wanted, run, position, values)

    def _run_of(self, wanted: _Wanted, run: list[bytes], position: int, values: list[Any]) -> Run:
        self._hand_out(values)
        keys = self._decode_keys(run, position) if wanted is _Wanted.ITEMS else None
        return run, keys, values

    def _decode_keys(self, run: list[bytes], position: int) -> list[Any]:
        return self._call.open_run(self._shape.key, run, (self._path, position)) or []

    def _rest(self, wanted: _Wanted, moves: int, start: int, *, backward: bool) -> Iterator[Any]:
        decode_key = self._shape.key.decode
        self._check_unmoved(moves)
        for data in islice(self._encoded_keys(backward=backward), start, None):
            value = decode_key(data) if wanted is _Wanted.KEYS else self._value(data)
            yield (decode_key(data), value) if wanted is _Wanted.ITEMS else value
            self._check_unmoved(moves)

    def __iter__(self) -> Iterator[Any]:
        return self._scan(_Wanted.KEYS)

    def __contains__(self, key: Any, /) -> bool:
        with self._lock:
            return self._has(self._encoded(key))

    def __len__(self) -> int:
        self._read_all()
        return self._unwatched_length()

    def _unwatched_length(self) -> int:
        return len(self._node) - len(self._gone) + len(self._added)

    def clear(self) -> None:
        with self._lock:
            undo = self._will_change()
            self._moves += 1
            for name in ("_node", "_live", "_gone", "_added", "_ends"):
                old = getattr(self, name)
                if undo is not None:
                    undo.log(partial(setattr, self, name, old))
                setattr(self, name, old.__class__())

    def _touched(self) -> Iterable[Any]:
        self._read_all()
        if self._scanned is not None:
            self._sift(self._scanned)
        return self._live.values()

    def _write(self, writer: Writer, path: Path) -> None:
        if self._scanned is not None:
            self._sift(self._scanned)
        item = self._shape.item
        node = self._node
        added = self._added
        for data in self._gone:
            writer.delete(node[data], (*path, data))
        if len(self._live) > len(added):
            for data, value in self._live.items():
                if data not in added:
                    writer.write(item, node[data], value, (*path, data))
        for data in added:
            writer.write(item, None, self._live[data], (*path, data))


class DictView(MapView, kind=dict):
    __slots__ = ()

    __setitem__ = MapView._put  # it saves a call
    update = vars(MutableMapping)["update"]  # it stores each item before it asks for the next
    fromkeys = on_a_copy("fromkeys")

    def __getitem__(self, key: Any, /) -> Any:
        with self._lock:
            data = self._encoded(key)
            return self._value(data) if self._has(data) else self._missing(key)

    def _missing(self, key: Any) -> Any:
        raise KeyError(key)

    def __delitem__(self, key: Any, /) -> None:
        if not self._discard(key) and self._kind is not Counter:
            raise KeyError(key)

    def __reversed__(self) -> Iterator[Any]:
        return self._scan(_Wanted.KEYS, backward=True)

    def __ior__(self, other: Any, /) -> Self:
        self.update(other)
        return self

    def get(self, key: Any, default: Any = None, /) -> Any:
        with self._lock:
            data = self._encoded(key)
            return self._value(data) if self._has(data) else default

    def setdefault(self, key: Any, default: Any = None, /) -> Any:
        with self._lock:
            value = self.get(key, MISSING)
            if value is MISSING:
                self._put(key, default)
                self._defaults += 1
                return default
            return value

    def pop(self, key: Any, default: Any = MISSING, /) -> Any:
        with self._lock:
            data = self._encoded(key)
            if self._has(data):
                value = self._value(data)
                self._remove(data)
                return value
        if default is MISSING:
            raise KeyError(key)
        return default

    def popitem(self) -> Any:
        with self._lock:
            return self._pop_end(last=True) if self else self._kind().popitem()

    def keys(self) -> Any:
        return DictViewKeys(self)

    def values(self) -> Any:
        return DictViewValues(self)

    def items(self) -> Any:
        return DictViewItems(self)

    def copy(self) -> Any:
        with self._lock:
            return self._shape.make(self._scan(_Wanted.ITEMS))

    def _replace(self, contents: Any) -> None:
        self.clear()
        for key, value in contents.items():
            self._put(key, value)


class _Part(Operand):
    """The keys, values or items of a view."""

    __slots__ = ("_view",)

    _WANTED: ClassVar[_Wanted]

    def __init__(self, view: DictView) -> None:
        self._view: Any = view

    @property
    def mapping(self) -> Any:
        return MappingProxyType(self._view)

    def __len__(self) -> int:
        return len(self._view)

    def __iter__(self) -> Any:
        return self._view._scan(self._WANTED)

    def __reversed__(self) -> Any:
        return self._view._scan(self._WANTED, backward=True)

    def __repr__(self) -> str:
        return repr(self._real())

    def __reduce__(self) -> Any:
        return self._real().__reduce__()

    def _real(self) -> Any:
        return getattr(self._view._real(), self._WANTED.name.lower())()

    def _fall_back(self) -> None:
        self._view._fall_back()

    def copy(self) -> Any:
        return list(self)


class DictViewKeys(_Part, SetOperand, kind=type({0: 0}.keys())):
    __slots__ = ()
    __hash__ = None  # type: ignore[assignment]  # as in the real one

    _WANTED = _Wanted.KEYS

    def __contains__(self, key: Any, /) -> bool:
        return key in self._view

    def _of(self, items: Iterable[Any]) -> Any:
        return dict.fromkeys(items).keys()

    def copy(self) -> Any:
        return self._of(self)

    def _real(self) -> Any:
        return super()._real() if self._view._kind is OrderedDict else self.copy()


class DictViewValues(_Part, kind=type({0: 0}.values())):
    __slots__ = ()
    __eq__ = object.__eq__
    __ne__ = object.__ne__
    __hash__ = object.__hash__

    _WANTED = _Wanted.VALUES


class DictViewItems(_Part, SetOperand, kind=type({0: 0}.items())):
    __slots__ = ()
    __hash__ = None  # type: ignore[assignment]  # as in the real one

    _WANTED = _Wanted.ITEMS

    def __contains__(self, item: Any, /) -> bool:
        match item:
            case (key, value) if issubclass(item.__class__, tuple) and key in self._view:
                found = self._view[key]
                return found is value or bool(found == value)
            case _:
                return False

    def _of(self, items: Iterable[Any]) -> Any:
        return dict(items).items()


class DefaultDictView(DictView, kind=defaultdict):
    __slots__ = ()

    @property
    def default_factory(self) -> Any:
        return self._shape.factory

    def _missing(self, key: Any) -> Any:
        if self._shape.factory is None:
            raise KeyError(key)
        value = self._shape.factory()
        self._put(key, value)
        return value


class OrderedDictView(DictView, kind=OrderedDict):
    __slots__ = ()

    def popitem(self, last: bool = True) -> Any:
        with self._lock:
            return self._pop_end(last=bool(last)) if self else self._kind().popitem()

    def move_to_end(self, key: Any, last: bool = True) -> None:
        with self._lock:
            data = self._encoded(key)
            if not self._has(data):
                raise KeyError(key)
            if data == next(self._encoded_keys(backward=bool(last))):
                return
            self._put(self._shape.key.decode(data), self.pop(key))
            if not last:
                self._added[data] = True
                self._added.move_to_end(data, last=False)
                if self._call.format_level < LEVEL_2:  # the whole dict must be written again
                    self._fall_back()

    def _write(self, writer: Writer, path: Path) -> None:
        super()._write(writer, path)
        first = list(takewhile(self._added.__getitem__, self._added))
        for data in reversed(first):
            writer.move_first((*path, data))


class CounterView(DictView, kind=Counter):
    """It borrows the methods of `Counter`, which are written in Python."""

    __slots__ = ()

    update = _OF_COUNTER["update"]
    subtract = _OF_COUNTER["subtract"]
    total = _OF_COUNTER["total"]
    most_common = _OF_COUNTER["most_common"]
    elements = _OF_COUNTER["elements"]
    __iadd__ = _OF_COUNTER["__iadd__"]
    __isub__ = _OF_COUNTER["__isub__"]
    __ior__ = _OF_COUNTER["__ior__"]
    __iand__ = _OF_COUNTER["__iand__"]
    _keep_positive = _OF_COUNTER["_keep_positive"]
    __pos__ = on_a_copy("__pos__")
    __neg__ = on_a_copy("__neg__")

    def _missing(self, key: Any) -> int:
        return 0


class SetView(MapView, SetOperand, kind=set):
    __slots__ = ()

    _EMPTY = frozenset[Any]()

    union = on_a_copy("union")
    intersection = on_a_copy("intersection")
    difference = on_a_copy("difference")
    symmetric_difference = on_a_copy("symmetric_difference")
    issubset = on_a_copy("issubset")

    def __contains__(self, item: Any, /) -> bool:
        return super().__contains__(_hashable(item))

    def add(self, item: Any, /) -> None:
        self._put(item, None)

    def discard(self, item: Any, /) -> None:
        self._discard(_hashable(item))

    def remove(self, item: Any, /) -> None:
        if not self._discard(_hashable(item)):
            raise KeyError(item)

    def pop(self) -> Any:
        with self._lock:
            return self._pop_end(last=False)[0] if self else set[Any]().pop()

    def update(self, *others: Iterable[Any]) -> None:
        for item in chain(*others):
            self._put(item, None)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for other in others:
            for item in list(other) if other is self else other:
                self._discard(item)

    def symmetric_difference_update(self, other: Iterable[Any], /) -> None:
        for item in set(other):
            if not self._discard(item):
                self._put(item, None)

    def issuperset(self, other: Iterable[Any], /) -> bool:
        return all(map(super().__contains__, other))

    def __ior__(self, other: Any, /) -> Any:
        return self._in_place(self.update, other)

    def __isub__(self, other: Any, /) -> Any:
        return self._in_place(self.difference_update, other)

    def __ixor__(self, other: Any, /) -> Any:
        return self._in_place(self.symmetric_difference_update, other)

    def _in_place(self, method: Any, other: object) -> Any:
        if not isinstance(other, set | frozenset):
            return NotImplemented
        method(other)
        return self

    def _of(self, items: Iterable[Any]) -> Any:
        return set(items)

    def copy(self) -> Any:
        with self._lock:
            return set(self)

    def _replace(self, contents: Any) -> None:
        self.clear()
        self.update(contents)


def _hashable(item: Any) -> Any:
    return frozenset(item) if issubclass(item.__class__, set) else item


def _forked[T](items: Iterator[T]) -> Iterator[T]:
    """Return an iterator that can be forked again, and that leaves such an iterator where it is."""
    return tee(items, 1)[0]


def _runs_of[T](items: Iterator[T]) -> Iterator[tuple[int, list[T]]]:
    """Yield the position and the items of each run of a scan."""
    lengths = run_lengths()
    position = 0
    while run := list(islice(items, next(lengths))):
        yield position, run
        position += len(run)


MAP_VIEWS: Final[dict[type, type[MapView]]] = {
    dict: DictView,
    defaultdict: DefaultDictView,
    OrderedDict: OrderedDictView,
    Counter: CounterView,
    set: SetView,
}
