"""Undo and lazy snapshots work however a type is spelled, and however a value is reached."""

import heapq
from dataclasses import dataclass
from typing import Annotated, Final, Generic, NewType, TypedDict, TypeVar

import msgspec
import pytest
from msgspec import UNSET, Meta, Struct, UnsetType, defstruct

from paxos.state_machine import CommandError, Since, TypedStateMachine, query
from paxos.state_machine._typed import chunking

T = TypeVar("T")


class Counter(Struct, tag=True, order=True):
    count: int = 0


class Other(Struct, tag=True):
    pass


class Entry(TypedDict):
    count: int


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class BoxOfCounters(Box[list[Counter]]):
    pass


def machine_with(annotation, value):
    body = {"__annotations__": {"value": annotation}, "value": value}
    return type("Machine", (TypedStateMachine,), body)()


def increment(counter):
    counter.count += 1


TYPES = {
    "record": (Counter, Counter(), increment),
    "union": (Counter | Other, Counter(), increment),
    "list": (list[Counter], [Counter()], lambda it: increment(it[0])),
    "dict": (dict[int, list[int]], {0: []}, lambda it: it[0].append(1)),
    "tuple": (tuple[int, Counter], (0, Counter()), lambda it: increment(it[1])),
    "generic base": (
        BoxOfCounters,
        BoxOfCounters([Counter()]),
        lambda it: increment(it.content[0]),
    ),
}
SPELLINGS = {
    "final": lambda kind: Final[kind],
    "final optional": lambda kind: Final[kind | None],
    "annotated optional": lambda kind: Annotated[kind, Meta(title="x")] | None,
    "optional new type": lambda kind: NewType("New", kind) | None,
    "unset": lambda kind: kind | UnsetType,
}


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("case", TYPES)
def test_a_change_is_undone_and_stays_out_of_an_earlier_snapshot(case, spelling):
    kind, value, change = TYPES[case]
    record = defstruct("Record", [("field", SPELLINGS[spelling](kind))])
    machine = machine_with(record, record(value))
    before, lazy = [*machine.snapshot()], machine.snapshot()
    machine.run_undone(lambda: change(machine.value.field))
    assert [*machine.snapshot()] == before
    machine.run_kept(lambda: change(machine.value.field))
    assert [*lazy] == before != [*machine.snapshot()]


@pytest.mark.parametrize(("kind", "value"), [(int, 1), (list[int], [1]), (Counter, Counter())])
def test_a_field_can_be_unset(kind, value, monkeypatch):
    monkeypatch.setattr(chunking, "ITEMS_PER_PART", 2)
    monkeypatch.setattr(chunking, "NESTED_ITEMS_PER_PART", 2)
    record = defstruct("Record", [("rows", list[int]), ("field", kind | UnsetType, UNSET)])
    machine = machine_with(record, record([*range(9)]))
    for new in (value, UNSET):
        machine.run_kept(lambda new=new: setattr(machine.value, "field", new))
        restored = type(machine)()
        restored.restore(machine.snapshot())
        assert restored.value == record([*range(9)], new)


@pytest.mark.parametrize(
    ("kind", "item", "change"),
    [
        (list[int], [1], list.clear),
        (Counter | Other, Counter(), increment),
        (Annotated[Counter, Meta(title="x")], Counter(), increment),
        (tuple[int, Entry], (1, Entry(count=0)), lambda it: it[1].clear()),
    ],
)
def test_an_item_from_heappop_may_change_during_a_snapshot(kind, item, change):
    machine = machine_with(list[kind], [item])
    before, lazy = [*machine.snapshot()], machine.snapshot()
    machine.run_kept(lambda: change(heapq.heappop(machine.value)))
    assert [*lazy] == before


def test_records_do_not_share_the_default_of_a_field():
    class Tags(Struct, frozen=True):
        names: list[str]

    default = Tags([])
    record = defstruct("Record", [("tags", Annotated[Tags, Since(2)], default)])
    machine = machine_with(list[record], [])
    machine.run_kept(lambda: machine.value.extend([record(), record()]))
    machine.active_version = 2
    machine.run_kept(lambda: machine.value[0].tags.names.append("a"))
    assert [machine.value[1].tags, default] == [Tags([]), Tags([])]


def test_a_command_is_undone_if_post_init_rejects_its_change():
    class Account(Struct):
        balance: int = 0

        def __post_init__(self):
            if self.balance < 0:
                raise CommandError("overdrawn")

    machine = machine_with(Account, Account())
    with pytest.raises(CommandError, match="overdrawn"):
        machine.run_kept(lambda: setattr(machine.value, "balance", -1))
    assert machine.value == Account()


def test_a_query_leaves_the_raw_order_of_a_large_dict_unchanged():
    items = dict.fromkeys(range(1500), 0)
    machine = machine_with(dict[int, int], items)
    machine.run_undone(lambda: machine.value.pop(5))
    assert msgspec.json.encode(machine.value) == msgspec.json.encode(items)


def test_a_generator_that_a_failed_query_leaves_open_changes_nothing():
    class Cursor(TypedStateMachine):
        closed: int = 0

        def rows(self):
            try:
                yield 1
            finally:
                self.closed += 1

        @query
        def first(self) -> int:
            rows = self.rows()
            raise CommandError(str(next(rows)))

    machine = Cursor()
    with pytest.raises(CommandError) as raised:
        machine.query(Cursor.first.call().payload)
    raised.value.__traceback__ = None
    del raised
    assert machine.closed == 0
