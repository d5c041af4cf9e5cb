"""No operation on the containers of a state takes quadratic time."""

import sys
from contextlib import suppress
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._classic import undo
from paxos.state_machine._classic.item_index import ItemIndex


@dataclass(order=True)
class Row:
    number: int


class Table(TypedStateMachine):
    runs_on_every_node = True
    rows: list[Row]
    keyed: dict[int, Row]

    @command
    def run(self, code: str, size: int) -> None:
        new = [Row(-number) for number in range(size)]
        names = {"rows": self.rows, "keyed": self.keyed, "new": new, "size": size}
        exec(code, names)  # noqa: S102 - the table below


OPERATIONS = [
    "for row in new: rows.append(row)",
    "for row in new: rows.insert(0, row)",
    "for row in new: rows.append(row); rows.pop()",
    "for row in new: rows.append(row); rows.pop(0)",
    "for row in new: rows[0] = row",
    "for row in new: rows.remove(rows[0])",
    "rows += new; rows.sort()",
    "rows += new; rows.reverse()",
    "rows += new; rows.clear()",
    "rows += new; del rows[::2]",
    "rows += new; del rows[:size]",
    "rows += new[:1] * size; rows.reverse()",
    "rows *= 3; rows.sort()",
    "rows[::-1] = new",
    "rows[:] = reversed(rows.copy() + rows * 2)",
    "rows += new\nfor _ in new: rows.pop(0).number = 'invalid'",
    "for row in new: keyed[row.number] = row",
    "for row in new: keyed.setdefault(row.number, row)",
    "for row in new: keyed |= {0: row}",
    "for key in range(size): keyed[key] = keyed.pop(key)",
    "for key in range(size): keyed.pop(key).number = 'invalid'",
    "for key, row in keyed.items(): keyed.get(key).number += 1",
    "while keyed: keyed.popitem()",
    "while keyed: del keyed[next(iter(keyed))]",
    "keyed.update(enumerate(new)); keyed.clear()",
]


def lines_run_by(code, size):
    table = Table()
    table.run("rows += new; keyed.update(enumerate(new))", size)
    with suppress(ZeroDivisionError):  # leaves the keys out of order
        table.run("del keyed[0]; 1 / 0", size)
    lines = 0

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        with suppress(ZeroDivisionError):
            table.run(code, size)
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.long
@pytest.mark.parametrize("ending", ["", "\n1 / 0"], ids=["kept", "undone"])
@pytest.mark.parametrize("code", OPERATIONS)
def test_work_is_proportional_to_size(code, ending, monkeypatch):
    monkeypatch.setattr(undo, "SMALL_DICT", 0)
    assert lines_run_by(code + ending, 600) < 4.4 * lines_run_by(code + ending, 150)


@given(st.lists(st.integers(0, 3)), st.lists(st.tuples(st.integers(0, 4), st.integers(0, 20))))
def test_an_index_finds_the_same_item_as_a_search(items, searches):
    index = ItemIndex(items)
    for value, start in searches:
        places = [place for place, item in enumerate(items) if item is value]
        nearest = min(places, key=lambda place: abs(place - start), default=None)
        assert index.nearest(value, start) == nearest
        if nearest is not None:
            items[nearest] = 4
            index.replaced(nearest, value, 4)
