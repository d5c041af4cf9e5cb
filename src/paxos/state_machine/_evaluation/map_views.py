"""Views of large dicts and sets."""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import (
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    MutableMapping,
    MutableSet,
    ValuesView,
)
from enum import Enum, auto
from functools import partial
from itertools import chain, filterfalse, islice
from typing import Any, Final, Self

from paxos.state_machine._evaluation.containers import Keyed
from paxos.state_machine._evaluation.shapes import View, encode
from paxos.state_machine._evaluation.views import (
    BaseView,
    Reader,
    Writer,
    reading,
    rewriting,
    runs_of,
)
from paxos.state_machine._tree.nodes import Node, Path

type _Run = tuple[list[Any] | None, list[Any]]
"""The keys, if they are wanted, and the values."""

_MISSING: Final[Any] = object()

_ZEROS: Final = frozenset({encode(0.0), encode(-0.0)})
"""The only equal floats whose encodings differ."""


class _Wanted(Enum):
    """What a scan yields."""

    KEYS = auto()
    VALUES = auto()
    ITEMS = auto()


class MapView(BaseView):
    """The keys of a stored map, without `_gone`, followed by `_added`. These keys are encoded."""

    __slots__ = ("_added", "_gone")

    def __init__(self, call: Reader, shape: Keyed, node: dict[bytes, Node], path: Path) -> None:
        self._call = call
        self._shape = shape
        self._node = node
        self._path = path
        self._live = {}
        self._scans = ()
        self._writes = 0
        self._gone: dict[bytes, None] = {}
        self._added: dict[bytes, None] = {}

    def _encoded(self, key: Any) -> Any:
        """Return None if no key of the declared type equals this one."""
        reads = self._call.reads
        shape = self._shape
        try:
            data = encode(key) if type(key) is shape.plain_key else shape.encode_key(key)
        except OverflowError, UnicodeError:
            data = None
        if data in _ZEROS:
            self._read_all()
            return next(filter(self._has, _ZEROS), data)
        if reads is not None:
            reads.add((*self._path, data))
        return data

    def _has(self, data: bytes | None) -> bool:
        return (data in self._node and data not in self._gone) or data in self._added

    def _put(self, key: Any, value: Any) -> None:
        data = self._encoded(key)
        if data is None:
            raise self._shape.key.misfit(key)
        is_new = (data not in self._node or data in self._gone) and data not in self._added
        undo = self._will_change()
        if undo is not None:
            undo.log(partial(self._restore_live, data, self._saved_live(data)))
            if is_new:
                undo.log(partial(self._forget_added, data))
        if is_new:
            self._added[data] = None
        self._live[data] = value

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
        self._live.pop(data, None)
        if data in self._added:
            del self._added[data]
        else:
            self._gone[data] = None

    def _value(self, data: bytes) -> Any:
        call = self._call
        value = self._live.get(data, _MISSING)
        if value is _MISSING:
            item = self._shape.item
            value = call.open(item, self._node[data], (*self._path, data))
            if call.tracks(item):
                self._live[data] = value
        if call.undo is not None:
            self._hand_out((value,))
        return value

    def _encoded_keys(self, *, backward: bool) -> Iterator[bytes]:
        stored: Iterator[bytes] = reversed(self._node) if backward else iter(self._node)
        if self._gone:
            stored = filterfalse(self._gone.__contains__, stored)
        if not self._added:
            return stored
        added = list(self._added)
        return chain(reversed(added), stored) if backward else chain(stored, added)

    def _scan(self, wanted: _Wanted, *, backward: bool = False) -> Iterator[Any]:
        return chain.from_iterable(self._runs(wanted, len(self), backward=backward))

    def _runs(self, wanted: _Wanted, size: int, *, backward: bool) -> Iterator[Iterable[Any]]:
        """Yield runs until the loop changes this view, and then the rest, one at a time."""
        self._check_size(size)
        writes = self._writes
        position = 0
        if wanted is _Wanted.KEYS:
            runs = self._key_runs(backward=backward)
        elif self._live or self._gone or backward:
            runs = self._changed_runs(wanted, backward=backward)
        else:
            runs = self._stored_runs(wanted)
        for keys, values in runs:
            position += yield from self._scan_run(values, keys)
            self._check_size(size)
            if self._writes != writes:
                yield self._rest(wanted, size, position, backward=backward)
                return

    def _decode_keys(self, run: list[bytes], position: int) -> list[Any]:
        return self._call.open_run(self._shape.key, run, (self._path, position)) or []

    def _key_runs(self, *, backward: bool) -> Iterator[_Run]:
        for position, run in runs_of(self._encoded_keys(backward=backward)):
            yield None, self._decode_keys(run, position)

    def _stored_runs(self, wanted: _Wanted) -> Iterator[_Run]:
        """The fastest scan, of an unchanged map. It looks up no key, and may not even read one."""
        is_tracked = self._call.tracks(self._shape.item)
        stored_keys: Iterator[bytes] = iter(self._node)
        for position, nodes in runs_of(iter(self._node.values())):
            if wanted is _Wanted.VALUES and not is_tracked:
                values = self._call.open_run(self._shape.item, nodes, (self._path, position))
                yield None, values or []
                continue
            run = list(islice(stored_keys, len(nodes)))
            keys = self._decode_keys(run, position) if wanted is _Wanted.ITEMS else None
            has_read_others = len(self._live) > position
            yield keys, self._values(run, position, None if has_read_others else nodes)

    def _changed_runs(self, wanted: _Wanted, *, backward: bool) -> Iterator[_Run]:
        for position, run in runs_of(self._encoded_keys(backward=backward)):
            keys = self._decode_keys(run, position) if wanted is _Wanted.ITEMS else None
            yield keys, self._values(run, position, None)

    def _values(self, run: list[bytes], position: int, nodes: list[Node] | None) -> list[Any]:
        """Return the values of these keys. Pass their `nodes` only if none of them is live."""
        item = self._shape.item
        if nodes is None and self._live.keys().isdisjoint(run):
            nodes = list(map(self._node.__getitem__, run))
        values = nodes and self._call.open_run(item, nodes, (self._path, position))
        if not values:
            return list(map(self._value, run))
        if self._call.tracks(item):
            self._live.update(zip(run, values, strict=True))
            self._hand_out(values)
        return values

    def _rest(self, wanted: _Wanted, size: int, start: int, *, backward: bool) -> Iterator[Any]:
        decode_key = self._shape.key.decode
        for data in islice(self._encoded_keys(backward=backward), start, None):
            if not self._has(data):
                raise RuntimeError("dictionary keys changed during iteration")
            if wanted is _Wanted.KEYS:
                yield decode_key(data)
            elif wanted is _Wanted.VALUES:
                yield self._value(data)
            else:
                yield decode_key(data), self._value(data)
            self._check_size(size)

    def _check_size(self, size: int) -> None:
        if len(self) != size:
            name = "Set" if self._shape.kind is set else "dictionary"
            raise RuntimeError(f"{name} changed size during iteration")

    def __iter__(self) -> Iterator[Any]:
        self._note_serializer()  # with `default=list`, `json` would write only the keys
        return self._scan(_Wanted.KEYS)

    def __contains__(self, key: object) -> bool:
        return self._has(self._encoded(key))

    def __len__(self) -> int:
        self._read_all()
        return len(self._node) - len(self._gone) + len(self._added)

    def clear(self) -> None:
        undo = self._will_change()
        for name in ("_node", "_live", "_gone", "_added"):
            if undo is not None:
                undo.log(partial(setattr, self, name, getattr(self, name)))
            setattr(self, name, {})

    def _touched(self) -> Iterable[Any]:
        self._read_all()
        return self._live.values()

    def _write(self, writer: Writer, path: Path) -> None:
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


class DictView(MapView, MutableMapping[Any, Any]):
    __slots__ = ()

    __setitem__ = MapView._put  # pyright: ignore[reportAssignmentType] - it saves a call

    def __getitem__(self, key: Any) -> Any:
        data = self._encoded(key)
        return self._value(data) if self._has(data) else self._missing(key)

    def _missing(self, key: Any) -> Any:
        raise KeyError(key)

    def __delitem__(self, key: Any) -> None:
        data = self._encoded(key)
        if self._has(data):
            self._remove(data)
        elif self._shape.kind is not Counter:
            raise KeyError(key)

    def __reversed__(self) -> Iterator[Any]:
        return self._scan(_Wanted.KEYS, backward=True)

    def __ior__(self, other: Any) -> Self:
        self.update(other)
        return self

    def get(self, key: Any, default: Any = None) -> Any:
        data = self._encoded(key)
        return self._value(data) if self._has(data) else default

    def setdefault(self, key: Any, default: Any = None) -> Any:
        value = self.get(key, _MISSING)
        if value is _MISSING:
            self._put(key, default)
            return default
        return value

    def pop(self, key: Any, default: Any = _MISSING) -> Any:
        data = self._encoded(key)
        if self._has(data):
            value = self._value(data)
            self._remove(data)
            return value
        if default is _MISSING:
            raise KeyError(key)
        return default

    def popitem(self) -> tuple[Any, Any]:
        return self._pop_end(last=True)

    def _pop_end(self, *, last: bool) -> tuple[Any, Any]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        key = self._shape.key.decode(next(self._encoded_keys(backward=last)))
        return key, self.pop(key)

    def keys(self) -> KeysView[Any]:
        return _Keys(self)

    def values(self) -> ValuesView[Any]:
        return _Values(self)

    def items(self) -> ItemsView[Any, Any]:
        return _Items(self)

    def copy(self) -> Any:
        return self._shape.make(self._scan(_Wanted.ITEMS))

    def _replace(self, contents: Any) -> None:
        self.clear()
        for key, value in contents.items():
            self._put(key, value)

    fromkeys = reading("fromkeys")


class _Keys(View, KeysView[Any]):
    __slots__ = ()
    _mapping: Any

    def __iter__(self) -> Iterator[Any]:
        keys: Iterator[Any] = self._mapping._scan(_Wanted.KEYS)
        return keys

    def __reversed__(self) -> Iterator[Any]:
        keys: Iterator[Any] = self._mapping._scan(_Wanted.KEYS, backward=True)
        return keys

    def __repr__(self) -> str:
        return repr(self.copy())

    def copy(self) -> Any:
        return dict.fromkeys(self).keys()


class _Values(View, ValuesView[Any]):
    __slots__ = ()
    _mapping: Any

    def __iter__(self) -> Iterator[Any]:
        values: Iterator[Any] = self._mapping._scan(_Wanted.VALUES)
        return values

    def __reversed__(self) -> Iterator[Any]:
        values: Iterator[Any] = self._mapping._scan(_Wanted.VALUES, backward=True)
        return values

    def __contains__(self, value: object) -> bool:
        return value in iter(self)

    def __repr__(self) -> str:
        return repr(self._mapping.copy().values())

    def copy(self) -> Any:
        return list(self)


class _Items(View, ItemsView[Any, Any]):
    __slots__ = ()
    _mapping: Any

    def __iter__(self) -> Iterator[Any]:
        items: Iterator[Any] = self._mapping._scan(_Wanted.ITEMS)
        return items

    def __reversed__(self) -> Iterator[Any]:
        items: Iterator[Any] = self._mapping._scan(_Wanted.ITEMS, backward=True)
        return items

    def __contains__(self, item: Any) -> bool:
        key, value = item
        return bool(self._mapping.get(key, _MISSING) == value)

    def __repr__(self) -> str:
        return repr(self._mapping.copy().items())

    def copy(self) -> Any:
        return list(self)


class DefaultDictView(DictView):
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


class OrderedDictView(DictView):
    __slots__ = ()

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        return self._pop_end(last=last)

    def move_to_end(self, key: Any, last: bool = True) -> None:
        if last:
            self._put(key, self.pop(key))
        else:
            rewriting("move_to_end")(self, key, last=False)


class CounterView(DictView):
    __slots__ = ()

    def _missing(self, key: Any) -> int:
        return 0

    def update(self, other: Any = None, /, **more: Any) -> None:
        for key, count in Counter(other, **more).items():
            self[key] += count

    def subtract(self, other: Any = None, /, **more: Any) -> None:
        for key, count in Counter(other, **more).items():
            self[key] -= count

    most_common = reading("most_common")
    total = reading("total")
    elements = reading("elements")
    __pos__ = reading("__pos__")
    __neg__ = reading("__neg__")
    __iadd__ = rewriting("__iadd__")
    __isub__ = rewriting("__isub__")
    __ior__ = rewriting("__ior__")
    __iand__ = rewriting("__iand__")


class SetView(MapView, MutableSet[Any]):
    __slots__ = ()

    def __contains__(self, key: Any) -> bool:
        return super().__contains__(frozenset(key) if key.__class__ is set else key)

    def add(self, value: Any) -> None:
        self._put(value, None)

    def discard(self, value: Any) -> None:
        data = self._encoded(value)
        if self._has(data):
            self._remove(data)

    def update(self, *others: Iterable[Any]) -> None:
        for key in list(chain(*others)):
            self._put(key, None)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for key in list(chain(*others)):
            self.discard(key)

    def issuperset(self, other: Iterable[Any]) -> bool:
        return all(key in self for key in other)

    def copy(self) -> set[Any]:
        return set(self)

    def _replace(self, contents: Any) -> None:
        for key in [key for key in self if key not in contents]:
            self.discard(key)
        self.update(contents)

    union = reading("union")
    intersection = reading("intersection")
    difference = reading("difference")
    symmetric_difference = reading("symmetric_difference")
    issubset = reading("issubset")
    intersection_update = rewriting("intersection_update")
    symmetric_difference_update = rewriting("symmetric_difference_update")
    __iand__ = rewriting("__iand__")


MAP_VIEWS: Final[dict[type, type[MapView]]] = {
    dict: DictView,
    defaultdict: DefaultDictView,
    OrderedDict: OrderedDictView,
    Counter: CounterView,
    set: SetView,
}
