"""Undoes one call of an atomic command, even if another command has made that call and goes on."""

from collections import deque
from collections.abc import Callable, Generator, MutableMapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import force_setattr

from paxos.state_machine._classic.containers import Logged
from paxos.state_machine._classic.journal import Journal, State
from paxos.state_machine._classic.undo import SMALL_DICT


@contextmanager
def undone_on_error(state: State, arguments: object, journal: Journal) -> Generator[None]:
    """Undo the changes of a block that raises, but not the earlier ones of the running command."""
    steps = len(journal.undo)
    composites = len(journal.composites)
    unsettled = len(journal.unsettled)
    reduced = journal.reduced
    journal.reduced = set[int]()  # so that each dict logs its present order
    unlogged = _Unlogged(journal)
    unlogged.save((state, arguments))
    savers = journal.savers
    try:
        journal.savers = (*savers, unlogged.save)
        if journal.heaps is not None:
            journal.heaps.make_undoable()
        yield
    except RecursionError, MemoryError:  # undo could fail here, so leave it to the outer command
        raise
    except Exception:
        journal.undo_after(steps, composites, max_reordered=SMALL_DICT)
        for restore in unlogged.restorers:
            restore()
        del journal.undo[steps:]
        del journal.unsettled[unsettled:]
        journal.reduced.clear()
        raise
    finally:
        journal.savers = savers
        reduced |= journal.reduced
        journal.reduced = reduced


class _Unlogged:
    """Saves the values that the journal will not save again, or never saves.

    These are the attributes, the composites that the command has read, and the values that it
    added. Each is saved only when the call can reach it, so that a batch of calls takes linear
    time.
    """

    def __init__(self, journal: Journal) -> None:
        self.restorers: list[Callable[[], None]] = []
        self._composites = journal.composites
        self._known_composites = len(journal.composites)
        self._saved: dict[int, object] = {}

    def save(self, reached: object) -> None:
        """Save a value, and all in it that no container of the state will report."""
        for _, composite, _, _ in self._composites[self._known_composites :]:
            self._saved[id(composite)] = composite  # the journal has saved it during this call
        self._known_composites = len(self._composites)
        values: list[Any] = [reached]
        for value in values:  # grows during the loop
            is_exempt = issubclass(type(value), (int, str, Logged))
            if not is_exempt and id(value) not in self._saved:
                self._saved[id(value)] = value
                values += self._save_one(value)

    def _save_one(self, value: Any) -> Any:
        """Save only this value, and return those that it contains."""
        kind = value.__class__
        if issubclass(kind, dict):
            self.restorers.append(partial(_restore_dict, value, dict(value)))
            return value.values()
        if issubclass(kind, list | bytearray):
            self.restorers.append(partial(value.__setitem__, slice(None), value[:]))
            return value if issubclass(kind, list) else ()
        if issubclass(kind, set | deque):
            self.restorers.append(partial(_restore_items, value, list(value)))
            return value
        if issubclass(kind, tuple):
            return value
        if fields := fields_of(value):
            self.restorers.append(partial(_restore_composite, value, fields))
        return fields.values()


def fields_of(value: object) -> State:
    """Return the fields of a struct, a dataclass, an attrs class or a model, or else none."""
    kind = type(value)
    names = [
        *getattr(kind, "__struct_fields__", ()),
        *getattr(kind, "__dataclass_fields__", ()),
        *getattr(kind, "__pydantic_fields__", ()),
        *(field.name for field in getattr(kind, "__attrs_attrs__", ())),
    ]
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


def _restore_dict(items: dict[Any, Any], saved: dict[Any, Any]) -> None:
    if list(items) != list(saved):
        items.clear()
    MutableMapping[Any, Any].update(items, saved)  # a `Counter`'s `update` would add


def _restore_items(items: Any, saved: list[Any]) -> None:
    items.clear()
    add = items.update if hasattr(items, "update") else items.extend
    add(saved)


def _restore_composite(composite: Any, saved: State) -> None:
    set_field = force_setattr if issubclass(composite.__class__, Struct) else object.__setattr__
    for name, value in saved.items():
        if not hasattr(composite, name) or getattr(composite, name) is not value:
            set_field(composite, name, value)
