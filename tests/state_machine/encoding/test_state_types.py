"""Undo and lazy snapshots work however a type is spelled, and however a value is reached."""

import heapq
from collections.abc import MutableSequence
from dataclasses import dataclass
from typing import Annotated, Final, Generic, NewType, TypedDict, TypeVar

import msgspec
import pytest
from msgspec import UNSET, Meta, Struct, UnsetType, defstruct, field

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, MachineError, Since, TypedStateMachine, query
from paxos.state_machine._classic import chunking
from state_machine.machines import machine_with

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


Short = Annotated[list[int], Meta(max_length=1)]


@dataclass
class Shelf:
    rows: Short


@dataclass(frozen=True)
class FrozenShelf:
    rows: Short


ShelfStruct = defstruct("ShelfStruct", [("rows", Short)])

LIMITED = {
    "union": (Short | None, [1], lambda it: it, "value"),
    "abstract union": (
        Annotated[MutableSequence[int], Meta(max_length=1)] | None,
        [1],
        lambda it: it,
        "value",
    ),
    "tuple": (tuple[int, Short], (0, [1]), lambda it: it[1], "value"),
    "tuple of any length": (tuple[Short, ...], ([], [1]), lambda it: it[1], "value"),
    "dataclass": (Shelf, Shelf([1]), lambda it: it.rows, "Shelf.rows"),
    "frozen dataclass": (FrozenShelf, FrozenShelf([1]), lambda it: it.rows, "FrozenShelf.rows"),
}


@pytest.mark.parametrize("case", LIMITED)
def test_a_nested_list_that_grows_too_long_is_named_and_undone(case):
    kind, value, rows_of, name = LIMITED[case]
    machine = machine_with(kind, value)
    with pytest.raises(MisuseError, match=f"^{name} has 2 items, not 0 to 1"):
        machine.run_kept(lambda: rows_of(machine.value).append(2))
    assert machine.value == value


REMOVED = {
    "in a struct": (
        ShelfStruct,
        ShelfStruct([1]),
        lambda it: it.rows,
        lambda it: setattr(it, "rows", []),
    ),
    "in a dict": (dict[int, Short | None], {0: [1]}, lambda it: it[0], lambda it: it.clear()),
    "in a list": (list[Short | None], [[1]], lambda it: it[0], lambda it: it.clear()),
    "in a tuple": (list[tuple[Short]], [([1],)], lambda it: it[0][0], lambda it: it.clear()),
    "in a listed struct": (
        list[ShelfStruct],
        [ShelfStruct([1])],
        lambda it: it[0].rows,
        lambda it: it.clear(),
    ),
}


@pytest.mark.parametrize("case", REMOVED)
def test_an_invalid_value_fails_a_command_only_if_it_stays_in_the_state(case):
    kind, value, rows_of, remove = REMOVED[case]
    machine = machine_with(kind, value)

    def overfill():
        rows_of(machine.value).append(2)

    def overfill_and_remove():
        overfill()
        remove(machine.value)

    with pytest.raises(MisuseError, match="has 2 items"):
        machine.run_kept(overfill)
    machine.run_kept(overfill_and_remove)
    assert not machine.value or machine.value == ShelfStruct([])


def test_an_invalid_attribute_that_is_replaced_does_not_fail_the_command():
    machine = machine_with(Short, [1])

    def overfill_and_replace():
        machine.value.append(2)
        machine.value = [3]

    machine.run_kept(overfill_and_replace)
    assert machine.value == [3]


def test_an_invalid_value_that_has_moved_in_its_list_fails_the_command():
    machine = machine_with(list[Short], [[1]])

    def overfill_and_shift():
        machine.value[0].append(2)
        machine.value.insert(0, [])

    with pytest.raises(MisuseError, match="has 2 items"):
        machine.run_kept(overfill_and_shift)


def test_a_list_with_only_a_minimum_length_may_grow_but_not_be_emptied():
    machine = machine_with(Annotated[list[int], Meta(min_length=1)], [1])
    machine.run_kept(lambda: machine.value.append(2))
    with pytest.raises(MisuseError, match="value has 0 items, not 1 to"):
        machine.run_kept(machine.value.clear)
    assert machine.value == [1, 2]


@pytest.mark.parametrize(
    ("kind", "declared", "default", "other"),
    [(float, 1.0, 1, 2), (list[int], field(default_factory=lambda: [1]), [1], [2])],
)
def test_a_field_of_an_inactive_version_can_be_set_only_to_its_default(
    kind, declared, default, other
):
    record = defstruct("Record", [("field", Annotated[kind, Since(2)], declared)])
    machine = machine_with(record, record())
    machine.run_kept(lambda: setattr(machine.value, "field", default))
    with pytest.raises(MisuseError, match=r"Record\.field belongs to version 2"):
        machine.run_kept(lambda: setattr(machine.value, "field", other))


def test_an_attribute_keeps_its_constraints_together_with_since():
    machine = machine_with(Annotated[int, Since(2), Meta(ge=0)], 0)
    machine.active_version = 2
    with pytest.raises(MisuseError, match="value cannot hold -1"):
        machine.run_kept(lambda: setattr(machine, "value", -1))


def test_a_failure_to_undo_is_fatal_and_names_its_cause():
    machine = machine_with(list[int], [1, 2, 3])

    def bypass_the_log():
        machine.value[::2] = [4, 5]
        list.clear(machine.value)

    with pytest.raises(MachineError, match="a command cannot be undone: ValueError"):
        machine.run_undone(bypass_the_log)


def test_a_query_that_cannot_be_undone_keeps_no_other_change_from_being_undone():
    machine = machine_with(list[list[int]], [[], [1, 2, 3]])

    def bypass_the_log():
        machine.value[0].append(1)
        machine.value[1][::2] = [4, 5]
        list.clear(machine.value[1])

    with pytest.raises(MachineError):
        machine.run_undone(bypass_the_log)
    machine.run_undone(lambda: machine.value[0].append(2))
    assert machine.value[0] == []


def test_a_command_that_fails_while_its_state_is_saved_blocks_no_later_one():
    errors = []

    @dataclass
    class Total:
        count: int = 0

        def __post_init__(self):
            self.double = 2 * self.count
            if errors:
                raise errors.pop()

    machine = machine_with(Total, Total())
    errors.append(MemoryError())
    with pytest.raises(MemoryError):
        machine.run_kept(lambda: increment(machine.value))
    machine.run_kept(lambda: increment(machine.value))
    assert vars(machine.value) == {"count": 1, "double": 2}


def test_a_tuple_assigned_outside_of_a_command_is_saved_as_a_list():
    machine = machine_with(list[int], [])
    machine.value = (1, 2)
    assert [*machine.snapshot()] == [*machine_with(list[int], [1, 2]).snapshot()]
