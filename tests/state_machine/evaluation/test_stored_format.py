"""Changes, a snapshot and a schema in format 1. Every later release must read these files."""

import json
from collections import Counter, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from msgspec import Struct
from pydantic import BaseModel, HttpUrl

from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._tree.tree import Tree
from state_machine.evaluation.tree_kit import Leader, plain_python, state_of

FIXTURE = Path(__file__).parents[1] / "fixtures" / "tree-1.json"
STEPS = 2


class Color(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int
    y: int = 0


class Tagged(Struct, tag=True, array_like=True):
    price: Decimal


class Cat(BaseModel):
    extra: dict[str, Any] = {}


class Dog(BaseModel):
    site: HttpUrl


class Owner(BaseModel):
    pet: Cat | Dog | None


@dataclass
class Folder:
    color: Color | None = None
    inner: list[Folder] = field(default_factory=list)


class Everything(TypedStateMachine):
    times: dict[UUID, datetime]
    points: set[Point]
    tagged: list[Tagged]
    owners: list[Owner]
    folder: Folder = Folder()
    windows: dict[str, deque[int]]
    counts: Counter[str]

    @command
    def step(self, n: int) -> None:
        self.times[UUID(int=n + 1)] = datetime(2030, 1, 1 + n, tzinfo=UTC)
        self.times.pop(UUID(int=n), None)
        self.points |= {Point(n, y) for y in range(9)}
        self.tagged.insert(0, Tagged(Decimal("1.50")))
        pets = [Cat(extra={"a": [n]}), Dog(site="https://example.com/"), None]
        self.owners += [Owner(pet=pet) for pet in pets]
        self.folder.inner.append(Folder(Color.RED, [Folder()]))
        self.windows.setdefault("w", deque(maxlen=3)).extend([n, n])
        self.counts["a"] += 1


def stored(name):
    return [bytes.fromhex(each) for each in json.loads(FIXTURE.read_text())[name]]


def replayed():
    tree = Tree()
    for changes in stored("changes"):
        tree.apply(changes)
    return tree


def test_the_changes_lead_to_the_snapshot():
    assert list(replayed().snapshot()) == stored("snapshot")


@pytest.mark.parametrize("load", [replayed, lambda: Tree.restore(stored("snapshot"))])
def test_the_class_reads_its_state_and_goes_on(load):
    leader, plain = Leader(Everything, tree=load()), plain_python(Everything)
    for n in range(STEPS + 1):
        plain.step(n)
    leader.call(Everything.step.call(STEPS))
    assert leader.state() == state_of(plain, leader.blueprint.hints)


def test_the_same_class_leaves_the_stored_schema_as_it_is():
    leader = Leader(Everything, tree=replayed())
    layout = leader.blueprint.layout(leader.tree.root)
    assert layout.schema == layout.stored
