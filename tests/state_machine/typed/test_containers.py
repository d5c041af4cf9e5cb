"""Each method of a dict or list in the state acts like the plain one, and can be undone."""

import operator
from copy import deepcopy
from operator import methodcaller

import pytest
from msgspec import Struct

from paxos.state_machine import TypedStateMachine


class Item(Struct, order=True):
    count: int


class Shelves(TypedStateMachine):
    runs_on_every_node = True
    numbers: list[int]
    items: list[Item]
    buffers: list[bytearray]
    numbers_by_key: dict[str, int]
    items_by_key: dict[str, Item]
    buffers_by_key: dict[str, bytearray]
    rows_by_key: dict[str, list[int]]


MAKERS = {"numbers": int, "items": Item, "buffers": bytearray}

LIST_CHANGES = [
    lambda it, new: it.append(new),
    lambda it, new: it.extend([new, deepcopy(new)]),
    lambda it, new: operator.iadd(it, [new]) is it,
    lambda it, new: it.insert(1, new),
    lambda it, new: it.insert(-1, new),
    lambda it, new: it.insert(9, new),
    lambda it, new: operator.setitem(it, -1, new),
    lambda it, new: operator.setitem(it, slice(1, 3), [new]),
    lambda it, new: operator.setitem(it, slice(None, None, 2), [new, deepcopy(new)]),
    lambda it, new: operator.setitem(it, slice(None, None, -2), [new, deepcopy(new)]),
    lambda it, new: [it.append(new), it.reverse()],
    lambda it, new: [it.insert(0, new), it.reverse()],
    lambda it, new: [it.append(new), it.pop(0), it.pop(0)],
    lambda it, _: operator.delitem(it, 1),
    lambda it, _: operator.delitem(it, slice(1, 3)),
    lambda it, _: operator.delitem(it, slice(None, None, 2)),
    lambda it, _: operator.imul(it, 2) is it,
    lambda it, _: it.pop(),
    lambda it, _: it.pop(1),
    lambda it, _: it.remove(it[2]),
    lambda it, _: it.clear(),
    lambda it, _: it.sort(reverse=True),
]
DICT_CHANGES = [
    lambda it, new: operator.setitem(it, "a", new),
    lambda it, new: operator.setitem(it, "new", new),
    lambda it, new: operator.ior(it, {"new": new}) is it,
    lambda it, new: it.update([("b", new)], new=deepcopy(new)),
    lambda it, new: it.setdefault("a", new),
    lambda it, new: it.setdefault("new", new),
    lambda it, new: it.pop("missing", new),
    lambda it, new: it.get("missing", new),
    lambda it, new: [it.pop("a"), it.update(a=new)],
    lambda it, new: [it.clear(), it.update(c=new)],
    lambda it, _: operator.delitem(it, "b"),
    lambda it, _: it.popitem(),
]


def machine_with(name, value):
    machine = Shelves()
    machine.run_kept(lambda: setattr(machine, name, value))
    return machine


def check_change(name, plain, change, new):
    machine = machine_with(name, plain)
    held = getattr(machine, name)
    machine.run_undone(lambda: change(held, deepcopy(new)))
    assert repr(held) == repr(plain)
    results = []
    machine.run_kept(lambda: results.append(change(held, new)))
    assert results == [change(plain, new)]
    assert repr(held) == repr(plain)
    if not isinstance(new, int):
        values = held.values() if isinstance(held, dict) else held
        assert not any(value is new for value in values), "the state has its own copy"


@pytest.mark.parametrize("name", MAKERS)
def test_a_list_changes_like_a_plain_list_and_can_be_undone(name):
    make = MAKERS[name]
    for change in LIST_CHANGES:
        check_change(name, [make(2), make(1), make(4), make(3)], change, make(7))


@pytest.mark.parametrize("name", MAKERS)
def test_a_dict_changes_like_a_plain_dict_and_can_be_undone(name):
    make = MAKERS[name]
    for change in DICT_CHANGES:
        check_change(f"{name}_by_key", {"a": make(2), "b": make(1), "c": make(3)}, change, make(7))


def sort_keys(items):
    seen = []
    items.sort(key=lambda item: seen.append(item) or 0)
    return seen


LIST_READS = [
    list,
    reversed,
    methodcaller("copy"),
    lambda it: [it[-2]],
    lambda it: it[::-2],
    lambda it: operator.add(it, []),
    lambda it: operator.add([], it),
    lambda it: it * 2,
    lambda it: 2 * it,
    sort_keys,
]
DICT_READS = [
    methodcaller("values"),
    lambda it: reversed(it.values()),
    lambda it: [value for _, value in it.items()],
    lambda it: [value for _, value in reversed(it.items())],
    lambda it: [it.get("b")],
    lambda it: it.copy().values(),
]


def check_read(name, plain, read):
    def change(container):
        for step, value in enumerate(read(container), 1):
            if isinstance(value, Item):
                value.count += 10 * step
            else:
                value.append(step)

    machine = machine_with(name, plain)
    held = getattr(machine, name)
    machine.run_undone(lambda: change(held))
    assert held == plain
    machine.run_kept(lambda: change(held))
    change(plain)
    assert held == plain


@pytest.mark.parametrize("name", ["items", "buffers"])
def test_a_change_of_a_list_item_is_tracked_however_the_item_was_read(name):
    make = MAKERS[name]
    for read in LIST_READS:
        check_read(name, [make(1), make(2), make(3)], read)


@pytest.mark.parametrize("name", ["items", "buffers"])
def test_a_change_of_a_dict_value_is_tracked_however_the_value_was_read(name):
    make = MAKERS[name]
    for read in DICT_READS:
        check_read(f"{name}_by_key", {"a": make(1), "b": make(2)}, read)


def test_a_list_that_update_has_stored_is_tracked_by_later_commands():
    machine = Shelves()
    machine.run_kept(lambda: machine.rows_by_key.update(a=[1]))
    machine.run_undone(lambda: machine.rows_by_key["a"].append(2))
    assert machine.rows_by_key == {"a": [1]}


def test_a_missing_item_raises_the_error_of_a_plain_container():
    machine = Shelves()
    with pytest.raises(KeyError, match="missing"):
        machine.items_by_key.pop("missing")
    with pytest.raises(KeyError, match="empty"):
        machine.items_by_key.popitem()
    with pytest.raises(IndexError):
        machine.items.pop()
