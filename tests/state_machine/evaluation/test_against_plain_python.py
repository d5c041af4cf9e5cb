"""Random commands give the same results and state as plain Python, wherever the tree is cut."""

# ruff: noqa: C901, PLR0912, PERF102, RUF005, RUF012 - each case is one way to use the state

import bisect
import heapq
import os
import random
from collections import Counter, OrderedDict, defaultdict, deque
from copy import deepcopy
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import pytest
from msgspec import UNSET, Struct, UnsetType
from pydantic import BaseModel

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._tree.nodes import size_of
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._tree.watches import WatchedPaths
from state_machine.evaluation.tree_kit import Leader, exact, plain_python, state_of

SEED = int(os.environ.get("PAXOS_SEED", "0"))
COMMANDS = int(os.environ.get("PAXOS_COMMANDS", "120"))


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: int
    tags: list[int]


@dataclass(frozen=True)
class Seat:
    row: int
    color: Color


class Line(Struct):
    price: Decimal
    notes: dict[str, int]


class User(BaseModel):
    id: UUID
    roles: set[str] = set()
    lines: list[Line] = []
    model_config = {"arbitrary_types_allowed": True}


@dataclass
class Folder:
    files: list[int] = field(default_factory=list)
    inner: dict[str, Folder] = field(default_factory=dict)


@dataclass
class Box[T]:
    content: T
    labels: set[str] = field(default_factory=set)


class Row(Struct, array_like=True, tag=True, omit_defaults=True):
    cells: list[int]
    note: str = ""


class Gap(Struct, array_like=True, tag=True):
    width: int


class Settings(TypedDict):
    limits: dict[str, int]
    owner: NotRequired[str]


class Patch(Struct):
    values: list[int] | UnsetType = UNSET
    data: bytearray = bytearray()


@attrs.define
class Sensor:
    readings: deque[int] = attrs.Factory(lambda: deque(maxlen=9))
    _count: int = 0


@dataclass
class Order:
    at: datetime
    lines: list[Line] = field(default_factory=list)
    extra: dict[int, list[int]] | None = None
    count: int = 0


def key(r):
    return f"k{r.randrange(14)}"


def number(r):
    return r.randrange(30)


def numbers(r):
    return [number(r) for _ in range(r.randrange(6))]


def line(r):
    return Line(Decimal(number(r)) / 4, {key(r): number(r) for _ in range(r.randrange(4))})


def order(r):
    at = datetime(2030, 1, 1 + r.randrange(28), tzinfo=UTC)
    return Order(at, [line(r) for _ in range(r.randrange(3))], r.choice([None, {}]))


def on_dict(r, d, key, new, inside=None):
    k = key(r)
    match r.randrange(22):
        case 0 | 1 | 2 | 3:
            d[k] = new(r)
        case 4:
            return d.pop(k, None)
        case 5:
            del d[k]
        case 6:
            return d.setdefault(k, new(r))
        case 7:
            return d.popitem()
        case 8:
            d.update({key(r): new(r) for _ in range(4)})
        case 9:
            d[key(r)] = d.pop(k)
        case 10:
            return list(d), len(d), k in d, d.get(k), list(reversed(d.items()))
        case 11:
            d.clear() if r.random() < 0.1 else None
        case 12:
            d |= {k: new(r)}
        case 13:
            for other in d:
                if r.random() < 0.3:
                    d[other] = new(r)
        case 14:
            seen = []
            for _, value in d.items():
                seen.append(exact(value))
                if k in d:
                    d[k] = new(r)
            return seen
        case 15:
            j = key(r)
            d[k], d[j] = d[j], d[k]
        case 16:
            return d == dict(d), d.copy(), sorted(map(repr, d.keys() - {k}))
        case 17 if inside:
            return [exact(inside(r, value)) for value in d.values()]
        case _:
            return inside(r, d[k]) if inside else d[k]
    return None


def on_list(r, s, new, inside=None):
    i, j = r.randrange(-9, 12), r.randrange(-9, 12)
    match r.randrange(21):
        case 0 | 1 | 2:
            s.append(new(r))
        case 3:
            s.insert(i, new(r))
        case 4:
            return s.pop()
        case 5:
            return s.pop(i)
        case 6:
            s[i] = new(r)
        case 7:
            s[i:j] = [new(r) for _ in range(r.randrange(3))]
        case 8:
            del s[i : j : r.choice([1, 1, 2, -1])]
        case 9:
            s += [new(r), new(r)]
        case 10:
            s.reverse()
        case 11:
            s.sort(key=lambda item: repr(exact(item)))
        case 12:
            return s[i:j], s[::-2], len(s), list(reversed(s)), s + []
        case 13:
            s[i], s[j] = s[j], s[i]
        case 14:
            r.shuffle(s)
        case 15:
            s.remove(s[i])
        case 16:
            for item in s:
                if r.random() < 0.2:
                    s.remove(item)
        case 17:
            s.insert(j, s.pop(i))
        case 18 if inside:
            return [exact(inside(r, item)) for item in s]
        case _:
            return inside(r, s[i]) if inside else s[i]
    return None


def on_set(r, s):
    k, other = key(r), {key(r) for _ in range(5)}
    return r.choice(
        [
            lambda: s.add(k),
            lambda: s.update(other),
            lambda: s.discard(k),
            lambda: s.remove(k),
            lambda: (s & other, other - s, s <= other, k in s, len(s), other.union(s), set(s)),
            lambda: s.__ixor__(other),
            lambda: s.__isub__(other),
            lambda: s.intersection_update(other),
        ]
    )()


def on_ints(r, s):
    return on_list(r, s, number)


def on_line(r, item):
    item.price += 1
    return on_dict(r, item.notes, key, number)


def on_order(r, item):
    match r.randrange(5):
        case 0:
            item.count += 1
        case 1:
            item.extra = r.choice([None, {1: numbers(r)}])
        case 2 if item.extra is not None:
            return on_dict(r, item.extra, number, numbers, on_ints)
        case _:
            return on_list(r, item.lines, line, on_line)
    return None


def on_user(r, user):
    return on_set(r, user.roles) if r.random() < 0.5 else on_list(r, user.lines, line, on_line)


def on_folder(r, folder):
    if r.random() < 0.3:
        return on_ints(r, folder.files)
    return on_dict(
        r, folder.inner, lambda r: "ab"[r.randrange(2)], lambda r: Folder(numbers(r)), on_folder
    )


def on_deque(r, q):
    n = number(r)
    return r.choice(
        [
            lambda: q.extend(numbers(r)),
            lambda: q.appendleft(n),
            q.popleft,
            q.pop,
            lambda: q.rotate(n - 15),
            lambda: q.extendleft(numbers(r)),
            lambda: q.insert(n - 15, n),
            q.reverse,
            q.copy,
            lambda: q.index(n),
        ]
    )()


def on_box(r, box):
    return on_set(r, box.labels) if r.random() < 0.5 else on_ints(r, box.content)


def on_row(r, row):
    if isinstance(row, Gap):
        return row.width
    row.note = r.choice(["", "note"])
    return on_ints(r, row.cells)


def on_patch(r, patch):
    patch.data += bytes(numbers(r)[:1])
    if patch.values is UNSET or r.random() < 0.2:
        patch.values = r.choice([UNSET, numbers(r)])
        return None
    return on_ints(r, patch.values)


class World(TypedStateMachine):
    stock: dict[str, int]
    nested: dict[int, dict[str, list[int]]]
    orders: dict[str, Order]
    done: list[Order]
    users: dict[UUID, User]
    seats: dict[Seat, Point]
    grid: dict[tuple[int, str], float]
    prices: dict[Decimal, int]
    tags: set[str]
    counts: Counter[str]
    groups: defaultdict[str, list[int]]
    recent: deque[int] = deque(maxlen=12)
    cache: OrderedDict[str, int]
    heap: list[tuple[int, str]]
    ranks: list[int]
    total: int = 0
    folder: Folder = Folder()
    boxes: dict[str, Box[list[int]]]
    rows: list[Row | Gap]
    settings: Settings = {"limits": {}}
    patch: Patch = Patch()
    sensor: Sensor = Sensor()
    windows: dict[str, deque[int]]
    teams: dict[frozenset[int], Seat]
    scores: dict[str, dict[str, int]] = defaultdict(lambda: defaultdict(lambda: 7))

    def step(self, r):
        k, n = key(r), number(r)
        match r.randrange(38):
            case 0:
                return on_dict(r, self.stock, key, number)
            case 1 | 2:
                return on_dict(
                    r,
                    self.nested,
                    lambda r: r.randrange(4),
                    lambda r: {key(r): numbers(r)},
                    lambda r, d: on_dict(r, d, key, numbers, on_ints),
                )
            case 3 | 4 | 5:
                return on_dict(r, self.orders, key, order, on_order)
            case 6 | 7:
                return on_list(r, self.done, order, on_order)
            case 8:
                self.done.append(self.orders.pop(k))
            case 9:
                self.orders[k] = replace(self.orders[k], count=n)
            case 10:
                return on_dict(
                    r,
                    self.users,
                    lambda r: UUID(int=r.randrange(5)),
                    lambda r: User(id=UUID(int=n)),
                    on_user,
                )
            case 11:
                return on_dict(
                    r,
                    self.seats,
                    lambda r: Seat(r.randrange(4), r.choice(list(Color))),
                    lambda r: Point(n, numbers(r)),
                    lambda r, p: on_ints(r, p.tags),
                )
            case 12:
                return on_dict(
                    r, self.grid, lambda r: (r.randrange(2), key(r)), lambda r: r.random()
                )
            case 13:
                return on_dict(
                    r,
                    self.prices,
                    lambda r: Decimal(r.choice(["1.5", "1.50", "2", "2.0", "7"])),
                    number,
                )
            case 14:
                return on_set(r, self.tags)
            case choice:
                return self.library_step(r, choice, k, n)
        return None

    def library_step(self, r, choice, k, n):
        match choice:
            case 15:
                self.counts[k] += 1
                r.choice([self.counts.update, self.counts.subtract])([key(r), key(r)])
                if n < 3:
                    self.counts -= Counter({k: 2})
                return self.counts.most_common(3), self.counts["none"]
            case 16:
                return on_dict(r, self.groups, key, numbers, on_ints)
            case 17:
                return on_deque(r, self.recent)
            case 18:
                self.cache[k] = n
                self.cache.move_to_end(k, last=n > 4)
                return self.cache.popitem(last=False) if len(self.cache) > 9 else None
            case 19:
                return (
                    heapq.heappush(self.heap, (n, k))
                    if r.random() < 0.55
                    else heapq.heappop(self.heap)
                )
            case 20:
                bisect.insort(self.ranks, n) if len(self.ranks) < 40 else self.ranks.clear()
            case 21:
                self.stock = {name: value + 1 for name, value in self.stock.items() if value != n}
            case 22:
                self.done = self.done[-8:]
            case 23:
                self.nested[0], self.nested[1] = self.nested[1], self.nested[0]
            case 24:
                self.total += n
            case _:
                return self.other_step(r)
        return None

    def other_step(self, r):
        k, n = key(r), number(r)
        match r.randrange(13):
            case 0 | 1:
                return on_folder(r, self.folder)
            case 2:
                return on_dict(r, self.boxes, key, lambda r: Box(numbers(r)), on_box)
            case 3:
                return on_list(r, self.rows, lambda r: r.choice([Row(numbers(r)), Gap(n)]), on_row)
            case 4:
                self.settings["owner"] = k
                self.settings.pop(r.choice(["owner", "nothing"]), None)
                return on_dict(r, self.settings["limits"], key, number)
            case 5:
                return on_patch(r, self.patch)
            case 6:
                self.sensor._count += 1
                return on_deque(r, self.sensor.readings)
            case 7:
                return on_dict(
                    r, self.windows, key, lambda r: deque(numbers(r), r.choice([None, 4])), on_deque
                )
            case 8:
                return on_dict(
                    r, self.teams, lambda r: frozenset(numbers(r)[:1]), lambda r: Seat(n, Color.RED)
                )
            case 9:
                self.scores[k][key(r)] += n
            case _:
                return self.undone_or_kept(r.randrange(1 << 30))
        return None

    def undone_or_kept(self, seed):
        before = None if isinstance(self, TypedStateMachine) else deepcopy(vars(self))
        try:
            return self.inner(seed)
        except CommandError:
            if before is not None:
                vars(self).update(before)
            return "undone"

    @command(atomic=True)
    def inner(self, seed: int) -> str:
        return self.steps(seed, failures=0.5)

    @command
    def run(self, seed: int) -> str:
        return self.steps(seed, failures=0.1)

    def steps(self, seed, failures):
        r, results = random.Random(seed), []
        for _ in range(r.randrange(1, 9)):
            try:
                results.append(exact(self.step(r)))
            except (KeyError, IndexError, ValueError) as error:
                results.append(type(error).__name__)
        if r.random() < failures:
            raise CommandError("rejected")
        return repr(results)

    @command
    def nothing(self) -> None:
        pass

    @query
    def peek(self, seed: int) -> str:
        """It changes the state, too, which must have no effect."""
        try:
            return repr(exact(self.step(random.Random(seed))))
        except (KeyError, IndexError, ValueError) as error:
            return type(error).__name__


def size_of_attributes(tree):
    return sum(size_of(node) for name, node in tree.root.items() if name != SCHEMA)


def seeds(leaf_bytes):
    first = (SEED * 1000 + leaf_bytes) * 10**6
    return range(first, first + COMMANDS)


def attempt(function, *args):
    try:
        return function(*args)
    except CommandError as error:
        return error.args


@pytest.mark.parametrize("leaf_bytes", [0, 24, 100, 512])
def test_random_commands_equal_plain_python(leaf_bytes):
    model, leader = plain_python(World), Leader(World, leaf_bytes)
    for seed in seeds(leaf_bytes):
        before = deepcopy(vars(model))
        expected = attempt(model.run, seed)
        if isinstance(expected, tuple):
            vars(model).update(before)
        assert attempt(leader.call, World.run.call(seed)) == expected, seed
        assert leader.state() == state_of(model, before), seed
        if seed % 3 == 0:
            leader = Leader(World, leaf_bytes, leader.tree) if seed % 30 == 0 else leader
            leader.evaluator._plans.clear()  # or else the heap would stay a real list


@pytest.mark.parametrize("leaf_bytes", [0, 100])
def test_a_follower_without_the_class_gets_the_same_bytes(leaf_bytes):
    leader, follower, slow_snapshot = Leader(World, leaf_bytes), Tree(), None
    for seed in seeds(leaf_bytes):
        attempt(leader.call, World.run.call(seed))
        follower.apply(leader.last.changes)
        if seed % 20 == 0:
            assert slow_snapshot is None or list(slow_snapshot[0]) == slow_snapshot[1], seed
            slow_snapshot = leader.tree.snapshot(), list(follower.snapshot())
            follower = Tree.restore(follower.snapshot())
    assert list(follower.snapshot()) == list(leader.tree.snapshot())


@pytest.mark.parametrize("leaf_bytes", [0, 100])
def test_growth_is_the_change_in_size(leaf_bytes):
    leader = Leader(World, leaf_bytes)
    leader.call(World.nothing.call())
    for seed in seeds(leaf_bytes):
        before = size_of_attributes(leader.tree)
        attempt(leader.call, World.run.call(seed))
        headers = 2 * len(leader.changes)  # a branch's header grows at 16 children
        assert abs(size_of_attributes(leader.tree) - before - leader.last.growth) <= headers, seed


@pytest.mark.parametrize("leaf_bytes", [0, 100])
def test_a_watch_misses_no_change(leaf_bytes):
    leader, watches, answers = Leader(World, leaf_bytes), WatchedPaths(), {}
    for seed in seeds(leaf_bytes):
        attempt(leader.call, World.run.call(seed))
        stale = watches.affected(leader.changes)
        for watch in range(SEED * 100, SEED * 100 + 25):
            reads = set()
            try:
                answer = leader.ask(World.peek.call(watch), reads)
            except MisuseError as error:
                if "changes would be lost" not in str(error):
                    raise
                answer = str(error)
            if watch in stale or watch not in answers:
                answers[watch] = answer
                watches.watch(watch, reads)
            assert answer == answers[watch], (seed, watch)
