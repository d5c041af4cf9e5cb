"""The conversion of a classic state to a tree."""

from dataclasses import dataclass
from typing import Annotated

import pytest
from msgspec import Struct

from paxos.state_machine import Since, TypedStateMachine, command
from paxos.state_machine._evaluation.blueprint import blueprint_of, schema_of
from paxos.state_machine._evaluation.schema import SchemaError
from paxos.state_machine._once.conversion import convert
from paxos.state_machine._types.stored_as import StoredAs
from state_machine.evaluation.tree_kit import Leader, exact

LARGE = 17_000


class Book(Struct, omit_defaults=True):
    title: str = ""
    pages: list[int] = []
    index: dict[int, int] = {}
    fixed: tuple[int, ...] = (1, 2)


class Row(Struct, array_like=True, tag=True):
    n: int = 0
    zeros: list[int] = []


class Entry(Struct):
    n: int


class NewEntry(Struct):
    n: int
    note: Annotated[str, Since(2)] = "none"


@dataclass
class Account:
    balance: Annotated[int, StoredAs("cents")]


class Old(TypedStateMachine):
    numbers: list[int]
    nested: dict[str, dict[int, list[int]]]
    book: Book = Book()
    rows: dict[str, Row]
    maybe: list[int] | None = None
    entries: dict[int, Entry]
    empty: dict[str, int]

    @command
    def fill(self, size: int) -> None:
        self.numbers = list(range(size))
        self.nested = {"a": {}, "b": {1: [2], 3: [0] * size, 4: []}, "c": {5: [6]}}
        self.book = Book("title", list(range(size)), dict.fromkeys(range(size, 0, -1), 1))
        self.rows = {"r": Row(7, [0] * size)}
        self.maybe = [1] * size
        self.entries = {n: Entry(n) for n in range(min(size, 700))}


class New(Old):
    version = 2
    added: Annotated[int, Since(2)] = 5
    entries: dict[int, NewEntry]

    @command
    def fill(self, size: int) -> None:
        Old.fill.function(self, size)
        self.entries = {n: NewEntry(n) for n in self.entries}


def converted(machine, leader_class=None):
    steps = convert(machine, schema_of(blueprint_of((leader_class or type(machine))())), 512)
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value, count
        count += 1


def filled(cls, size):
    machine = cls()
    machine.apply(cls.fill.call(size).payload)
    return machine


@pytest.mark.parametrize("size", [0, 3, LARGE])
def test_the_tree_has_the_classic_state(size):
    machine = filled(Old, size)
    leader = Leader(Old, tree=converted(machine)[0])
    assert leader.state() == {n: exact(v) for n, v in blueprint_of(machine).initial.items()}


def test_a_large_state_takes_many_steps():
    assert converted(filled(Old, LARGE))[1] > 6 * LARGE // 512


def test_each_release_and_a_restored_machine_get_the_same_tree():
    old = filled(Old, 2000)
    restored = New()
    restored.restore(old.snapshot())
    trees = [converted(each, Old)[0] for each in (old, filled(New, 2000), restored)]
    assert len({tuple(tree.snapshot()) for tree in trees}) == 1


@pytest.mark.parametrize("leader_class", [Old, New])
def test_what_an_inactive_version_adds_has_its_initial_value(leader_class):
    leader = Leader(New, tree=converted(filled(New, 3), leader_class)[0])
    assert leader.read(lambda it: (it.added, it.entries[1].note)) == (5, "none")


def test_a_rename_in_the_next_deploy_is_noticed():
    class Renamed(TypedStateMachine):
        digits: list[int]

    tree, _ = converted(filled(Old, 3))
    with pytest.raises(SchemaError):
        Leader(Renamed).evaluator.check(tree.root)


def test_stored_names_apply_to_a_classic_state():
    class Bank(TypedStateMachine):
        accounts: Annotated[list[Account], StoredAs("all")]

        @command
        def fill(self, size: int) -> None:
            self.accounts.append(Account(size))

    leader = Leader(Bank, tree=converted(filled(Bank, 9))[0])
    assert leader.read(lambda it: it.accounts) == [Account(9)]
