"""Undoes one call of an atomic command, even if another command has made that call and goes on."""

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import force_setattr

from paxos.state_machine._typed.containers import StateDict, StateList
from paxos.state_machine._typed.undo import SMALL_DICT, Journal, State


@contextmanager
def undone_on_error(state: State, journal: Journal) -> Generator[None]:
    """Undo the changes of a block that raises, but not the earlier ones of the running command."""
    steps = len(journal.undo)
    records = len(journal.records)
    unsettled = len(journal.unsettled)
    reduced = journal.reduced
    journal.reduced = set[int]()  # so that each dict logs its present order
    restorers = list(_save_unlogged(state, journal))
    if journal.heaps is not None:
        journal.heaps.make_undoable()
    try:
        yield
    except (RecursionError, MemoryError):  # undo could fail here, so leave it to the outer command
        raise
    except Exception:
        journal.undo_after(steps, records, max_reordered=SMALL_DICT)
        for restore in restorers:
            restore()
        del journal.undo[steps:]
        del journal.unsettled[unsettled:]
        journal.reduced.clear()
        raise
    finally:
        reduced |= journal.reduced
        journal.reduced = reduced


def _save_unlogged(state: State, journal: Journal) -> Iterator[Callable[[], None]]:
    """Yield how to restore each value that the journal will not save again, or never saves.

    These are the attributes, the records that the command has read, and the values that it added.
    """
    values: list[Any] = [state, *(value for value, _, _ in journal.seen.values())]
    visited = set[int]()
    for value in values:  # grows during the loop
        kind = value.__class__
        if id(value) in visited or issubclass(kind, (int, str, StateDict, StateList)):
            continue
        visited.add(id(value))
        if issubclass(kind, dict):
            values += value.values()
            yield partial(_restore_dict, value, dict(value))
        elif issubclass(kind, list | bytearray):
            values += value if issubclass(kind, list) else ()
            yield partial(value.__setitem__, slice(None), value[:])
        elif issubclass(kind, tuple):
            values += value
        elif fields := _fields_of(value):
            values += fields.values()
            yield partial(_restore_record, value, fields)


def _fields_of(value: object) -> State:
    """Return the fields of a struct, a dataclass or an attrs class. Other values have none."""
    kind = type(value)
    names = [
        *getattr(kind, "__struct_fields__", ()),
        *getattr(kind, "__dataclass_fields__", ()),
        *(field.name for field in getattr(kind, "__attrs_attrs__", ())),
    ]
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


def _restore_dict(items: dict[Any, Any], saved: dict[Any, Any]) -> None:
    if list(items) != list(saved):
        items.clear()
    items.update(saved)


def _restore_record(record: Any, saved: State) -> None:
    set_field = force_setattr if issubclass(record.__class__, Struct) else object.__setattr__
    for name, value in saved.items():
        if not hasattr(record, name) or getattr(record, name) is not value:
            set_field(record, name, value)
