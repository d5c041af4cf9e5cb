"""A value of each less common type is read back as it was stored, and can be changed in place."""

import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID, uuid4

import attrs
import pydantic
import pytest
from msgspec import Meta, Struct
from pydantic import BaseModel, Field, RootModel

from paxos.state_machine import TypedStateMachine, command
from state_machine.evaluation.tree_kit import Leader, exact

UserId = NewType("UserId", int)
type Pairs[T] = list[tuple[T, T]]


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Level(enum.StrEnum):
    LOW = enum.auto()


@dataclass(slots=True, kw_only=True)
class Slotted:
    tags: set[str]
    _hidden: int = 0
    key: UUID = field(default_factory=uuid4)
    count: int = field(default=0, init=False)


@dataclass
class Page[T]:
    items: list[T]


@dataclass
class Numbers(Page[set[int]]):
    title: str = ""


@dataclass
class Link:
    next: Link | None = None


class Add(Struct, tag=True):
    terms: list[Add | Number]


class Number(Struct, tag=True, rename="camel"):
    exact_value: Decimal


class Point(NamedTuple):
    x: float
    seen: frozenset[int] = frozenset()


class Profile(TypedDict, total=False):
    tags: set[str]
    name: str


@attrs.frozen
class Checked:
    n: int = attrs.field(validator=attrs.validators.ge(0))


class Key(BaseModel, frozen=True):
    name: str


class Account(BaseModel, validate_assignment=True, use_enum_values=True, populate_by_name=True):
    owner_name: str = Field(alias="ownerName", min_length=1)
    level: Level
    cents: pydantic.PositiveInt = 1
    opened: pydantic.AwareDatetime = Field(default_factory=lambda: datetime.now(UTC))
    address: IPv4Address = IPv4Address("192.0.2.1")
    home: PurePosixPath = PurePosixPath("/home")
    either: UUID | str = "text"
    parent: Account | None = None
    data: dict[str, Any] | None = None

    @pydantic.computed_field
    @property
    def euros(self) -> float:
        return self.cents / 100


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Home(BaseModel):
    pets: list[Annotated[Cat | Dog, Field(discriminator="kind")]]


class Wrapper[T](BaseModel):
    content: T


class Reminder(BaseModel):
    due: pydantic.FutureDate


class Names(RootModel[list[str]]):
    pass


@pydantic.dataclasses.dataclass
class Validated:
    n: int


def account(**more):
    return Account(owner_name="ann", level=Level.LOW, **more)


CASES = [
    (UserId, UserId(1), ""),
    (Pairs[int], [(1, 2)], "it.append((3, 4))"),
    (Access, Access.READ | Access.WRITE, ""),
    (dict[Level, time], {Level.LOW: time(9)}, "it[Level.LOW] = time(10)"),
    (dict[date, timedelta], {date(2030, 1, 1): timedelta(1)}, "it[date(2030, 1, 1)] *= 2"),
    (dict[int | None, bytes], {None: b"", 1: b"x"}, "it[None] += b'y'"),
    (dict[bool, int], {True: 1}, "it[1] += 1"),
    (set[tuple[int, str]], {(1, "a")}, "it.add((2, 'b')); it.remove((1, 'a'))"),
    (set[int] | None, {1}, "it.add(2)"),
    (tuple[set[int], list[int]], ({1}, [2]), "it[0].add(2); it[1].clear()"),
    (Sequence[int], [1], "it.append(2)"),
    (Mapping[str, Counter[str]], {"a": Counter("abb")}, "it['a'].update('b')"),
    (OrderedDict[str, int], OrderedDict(a=1, b=2), "it.move_to_end('a')"),
    (defaultdict[str, set[int]], defaultdict(set), "it['a'].add(1)"),
    (deque[Page[int]], deque([Page([1])], maxlen=2), "it.extend([Page([]), Page([2])])"),
    (Annotated[list[int], Meta(max_length=2)], [1], "it.append(2)"),
    (Slotted, Slotted(tags={"a"}), "it._hidden += 1; it.count += 1; it.tags.add('b')"),
    (Numbers, Numbers([{1}]), "it.items[0].add(2)"),
    (Link, Link(Link(Link())), "it.next.next.next = Link()"),
    (Add | Number, Add([Add([Number(Decimal(1))])]), "it.terms[0].terms[0].exact_value += 1"),
    (set[Point], {Point(1.5, frozenset({1}))}, "it.add(Point(2.5))"),
    (Profile, {"name": "a", "tags": {"x"}}, "it['tags'].add('y'); it['name'] = it.pop('name')"),
    (dict[Checked, int], {Checked(1): 1}, "it[Checked(1)] += 1"),
    (dict[Key, int], {Key(name="a"): 1}, "it[Key(name='a')] += 1"),
    (Account, account(parent=account(either=UUID(int=1))), "it.cents = '5'; it.data = {'a': [1]}"),
    (Home, Home(pets=[Dog(), Cat()]), "it.pets.append(Dog())"),
    (Wrapper[list[int]], Wrapper[list[int]](content=[1]), "it.content.append(2)"),
    (Wrapper[Any], Wrapper[Any](content={"a": [1.5]}), "it.content['a'].append(None)"),
    (Reminder, Reminder.model_construct(due=date(2000, 1, 1)), ""),
    (Names, Names(["a"]), "it.root.append('b')"),
    (Validated, Validated(1), "it.n += 1"),
]


@pytest.mark.parametrize("leaf_bytes", [0, 512])
@pytest.mark.parametrize(("annotation", "value", "change"), CASES, ids=lambda it: str(it)[:30])
def test_it_equals_plain_python(annotation, value, change, leaf_bytes):
    def run(it):
        exec(change, globals() | {"it": it})  # noqa: S102 - a line of this file

    class Machine(TypedStateMachine):
        values: list[annotation]

        @command
        def store(self) -> None:
            self.values += [deepcopy(value) for _ in range(100)]

        @command
        def change(self) -> None:
            run(self.values[0])

    leader = Leader(Machine, leaf_bytes)
    leader.call(Machine.store.call())
    leader.call(Machine.change.call())
    changed = deepcopy(value)
    run(changed)
    for _ in range(2):  # the second scan uses the cache
        assert leader.state()["values"] == exact([changed] + [value] * 99)
