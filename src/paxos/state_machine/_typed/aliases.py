"""Finds a mutable object that a command of a plain instance has put in two places of the state.

A cluster fails such a command, because it would store two objects. Searching the whole state takes
too long for every command, so that is done only if the command's new values give a reason.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import repeat
from operator import is_
from typing import Any, Final, NamedTuple

from paxos.errors import MisuseError
from paxos.state_machine._typed.atomic import fields_of
from paxos.state_machine._typed.containers import Logged
from paxos.state_machine._typed.more_containers import StateDeque
from paxos.state_machine._typed.shapes import CollectionShape
from paxos.state_machine._typed.undo import Changes, State

_DICT: Final[type[dict[Any, Any]]] = dict
_LIST: Final[type[list[Any]]] = list
_DEQUE: Final[type[deque[Any]]] = deque
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class _Placed(NamedTuple):
    value: Any
    parent: Any
    place: Any


def check_no_aliases(state: State, changes: Changes) -> None:
    """Raise `MisuseError` if the running command has left one mutable object in two places."""
    if not _NewValues(state, changes).may_have_alias():
        return
    found: dict[int, str] = {}
    for name in changes.attributes:
        for value in mutables_in(state.get(name)):
            if id(value) in found:
                where = " and ".join(dict.fromkeys([found[id(value)], name]))
                raise MisuseError(
                    f"one {_kind_of(value)} is in two places, in {where}, but would be stored as "
                    "two: store a copy (`copy.deepcopy`), or refer to it by a key"
                )
            found[id(value)] = name


class _NewValues:
    """The values that the running command has added to the state."""

    def __init__(self, state: State, changes: Changes) -> None:
        self._state = state
        self._changes = changes
        self._journal = changes.journal

    def may_have_alias(self) -> bool:
        """Whether they repeat an object, or contain one that is also still where it was."""
        if self._journal.heaps is not None and any(
            map(_is_heap, self._changes.attributes.values())
        ):
            return True  # `heapq` adds values without telling the journal
        found = set[int]()
        for new in self._added():
            for value in mutables_in(new.value):
                if id(value) in found or self._is_also_at_home(value, new):
                    return True
                found.add(id(value))
        return False

    def _added(self) -> Iterable[_Placed]:
        state = self._state
        attributes = [_Placed(state.get(name), state, name) for name in self._changes.attributes]
        added = [it for it in attributes if it.value is not self._changes.settled[it.place]]
        for shape, record, before, _ in self._journal.records:
            for name, old in zip(shape.fields, before, strict=True):
                if name in shape.mutable and getattr(record, name, old) is not old:
                    added.append(_Placed(getattr(record, name), record, name))
        for _, container, *arguments in self._journal.unsettled:
            if arguments:  # otherwise it checks a length
                place, value = arguments
                added.append(_Placed(value, container, place))
        return filter(self._is_there, added)

    def _is_also_at_home(self, value: Any, new: _Placed) -> bool:
        home = self._home_of(value)
        if home is None:
            return isinstance(value, Logged) and id(value) not in self._journal.seen
        if value is new.value and home.parent is new.parent:  # it has moved within a container
            if issubclass(home.parent.__class__, list):
                return sum(map(is_, _LIST.__iter__(home.parent), repeat(value))) > 1
            if home.place is not None and home.place == new.place:
                return False
        while home is not None and self._is_there(home):
            if home.parent is self._state:
                return True
            home = self._home_of(home.parent)
        return False

    def _home_of(self, value: object) -> _Placed | None:
        """Return where a value was before the command, or None if it is new."""
        _, parent, place = self._journal.seen.get(id(value), (None, None, None))
        if parent is not None:
            return _Placed(value, parent, place)
        return self._fields.get(id(value))

    @cached_property
    def _fields(self) -> dict[int, _Placed]:
        """The earlier values of attributes and fields. `seen` lacks most that are containers."""
        placed = [_Placed(it, self._state, name) for name, it in self._changes.settled.items()]
        for shape, record, before, _ in self._journal.records:
            placed += map(_Placed, before, repeat(record), shape.fields)
        return {id(each.value): each for each in placed}

    def _is_there(self, placed: _Placed) -> bool:
        value, parent, place = placed
        kind = parent.__class__
        if issubclass(kind, dict):
            return _DICT.get(parent, place) is value
        if issubclass(kind, list):
            return self._journal.index_of(parent).nearest(value, place) is not None
        if issubclass(kind, StateDeque):
            return parent.place_of(value) is not None
        return issubclass(kind, tuple) or getattr(parent, place, None) is value


def _is_heap(shape: object) -> bool:
    return isinstance(shape, CollectionShape) and shape.may_be_heap and shape.inside is not None


def mutables_in(root: object) -> Iterator[Any]:
    """Yield the mutable objects in a value, without telling the journal."""
    values: list[Any] = [root]
    for value in values:  # grows during the loop
        kind = value.__class__
        if kind in _SCALARS:
            continue
        if issubclass(kind, dict | list | deque | set | bytearray):
            yield value
            values += _items_of(value)
        elif issubclass(kind, tuple):
            values += value
        else:
            fields = fields_of(value)
            if fields and not _is_frozen(kind):
                yield value
            values += fields.values()


def _items_of(container: Any) -> Iterable[Any]:
    kind = container.__class__
    if issubclass(kind, dict):
        return _DICT.values(container)
    if issubclass(kind, list):
        return _LIST.__iter__(container)
    return _DEQUE.__iter__(container) if issubclass(kind, deque) else ()


def _is_frozen(cls: Any) -> bool:
    config = getattr(cls, "__struct_config__", None) or getattr(cls, "__dataclass_params__", None)
    if config is not None:
        return bool(config.frozen)
    if hasattr(cls, "model_config"):
        return bool(cls.model_config.get("frozen"))
    return str(cls.__setattr__.__name__) == "_frozen_setattrs"  # an attrs class


def _kind_of(value: Any) -> str:
    built_in = (cls for cls in value.__class__.__mro__ if not issubclass(cls, Logged))
    return str(next(cls for cls in built_in if cls is not Logged).__name__)
