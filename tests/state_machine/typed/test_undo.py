"""A command is atomic, and never leaves a state that no snapshot could hold."""

from __future__ import annotations

import copy
import json
from collections.abc import Callable
from typing import Annotated, Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Meta, Struct

from paxos.errors import MisuseError
from paxos.state_machine import (
    CommandError,
    MachineError,
    TypedStateMachine,
    command,
    query,
)
from paxos.state_machine._calls.sessions import ActivateVersion, Verdict, encode_request
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import Inventory, apply_next, plain, restarted


class Job(Struct, frozen=True):
    name: str
    cost: float = 0.0


class Person(Struct):
    age: int = 0
    lucky: list[int] = []


class Everything(TypedStateMachine):
    """One attribute of each kind."""

    runs_on_every_node = True

    numbers: dict[str, int]
    rows: list[int]
    jobs: dict[int, Job]
    shops: dict[str, dict[str, int]]
    lines: dict[int, list[int]]
    pages: list[list[int]]
    people: list[Person]
    first: Person = Person()
    total: int = 0
    rate: float = 0.0
    recent: Annotated[list[int], Meta(max_length=3)]

    @command
    def change(self, steps: list[tuple[str, int, int]], end: str) -> int:
        """Take these steps, and end as that says."""
        for name, first, second in steps:
            STEPS[name](self, first, second)
        if end == "refuse":
            raise CommandError(end)
        return {"done": 1}[end]


def remove(numbers: dict[str, int], key: str) -> None:
    numbers.pop(key, None)


def born(it: Everything, age: int) -> None:
    """Put one object into two places, and change it then."""
    it.first = person = Person()
    it.people.insert(0, person)
    person.age = age


def late(lines: dict[int, list[int]], key: int, value: int) -> None:
    """Change what was put there already."""
    line = lines[key] = [1]
    line.append(value)


STEPS: dict[str, Callable[[Everything, int, int], object]] = {
    "set": lambda it, a, b: it.numbers.__setitem__(str(a), b),
    "update": lambda it, a, b: it.numbers.update({str(a): b, "new": a}),
    "join": lambda it, a, b: it.numbers.__ior__({str(a): b}),
    "setdefault": lambda it, a, b: it.numbers.setdefault(str(a), b),
    "delete": lambda it, a, _: remove(it.numbers, str(a)),
    "pop": lambda it, a, _: it.numbers.pop(str(a), None),
    "popitem": lambda it, _, __: it.numbers and it.numbers.popitem(),
    "clear": lambda it, _, __: it.numbers.clear(),
    "replace": lambda it, a, b: setattr(it, "numbers", {str(a): b}),
    "job": lambda it, a, b: it.jobs.__setitem__(a, Job(str(b))),
    "shop": lambda it, a, b: it.shops.__setitem__(str(a), {"new": b}),
    "sell": lambda it, a, b: it.shops.setdefault(str(a), {}).update(old=b),
    "same": lambda it, a, b: it.shops.update({str(a): it.shops.get(str(b), {})}),
    "line": lambda it, a, b: it.lines.setdefault(a, []).append(b),
    "late": lambda it, a, b: late(it.lines, a, b),
    "page": lambda it, a, b: it.pages.append([a, b]),
    "write": lambda it, a, b: it.pages and it.pages[a % len(it.pages)].append(b),
    "double": lambda it, _, __: it.pages.__imul__(2),
    "person": lambda it, a, _: born(it, a),
    "age": lambda it, a, _: it.people and setattr(it.people[0], "age", it.first.age + a),
    "lucky": lambda it, a, b: (setattr(it.first, "lucky", it.rows), it.first.lucky.append(b)),
    "alike": lambda it, _, __: it.people and setattr(it.people[0], "lucky", it.first.lucky),
    "swap": lambda it, _, __: it.people and setattr(it, "first", it.people[-1]),
    "rate": lambda it, a, b: setattr(it, "rate", it.rate + a if b > 5 else a),
    "total": lambda it, a, _: setattr(it, "total", a),
    "append": lambda it, a, _: it.rows.append(a),
    "extend": lambda it, a, b: it.rows.extend((a, b)),
    "insert": lambda it, a, b: it.rows.insert(a, b),
    "row": lambda it, a, b: it.rows and it.rows.__setitem__(a % len(it.rows), b),
    "rows": lambda it, a, b: it.rows.__setitem__(slice(a, None), [b]),
    "cut": lambda it, a, _: it.rows.__delitem__(slice(a, None)),
    "remove": lambda it, _, __: it.rows and it.rows.remove(it.rows[0]),
    "pop row": lambda it, a, _: it.rows and it.rows.pop(-1 - a % len(it.rows)),
    "sort": lambda it, _, __: it.rows.sort(reverse=True),
    "reverse": lambda it, _, __: it.rows.reverse(),
    "repeat": lambda it, _, __: it.rows.__imul__(2),
    "empty": lambda it, _, __: it.rows.clear(),
}


def lists_of(names: list[str]) -> st.SearchStrategy[list[tuple[str, int, int]]]:
    step = st.tuples(st.sampled_from(names), st.integers(-3, 5), st.integers(0, 9))
    return st.lists(step, max_size=6)


every_step = lists_of(list(STEPS))


def contents(machine: Everything) -> Any:
    return msgspec.to_builtins({name: getattr(machine, name) for name in Everything._attributes})


@settings(max_examples=60, deadline=None)
@given(every_step, every_step)
def test_a_command_that_fails_leaves_nothing(
    before: list[tuple[str, int, int]], then: list[tuple[str, int, int]]
) -> None:
    machine = Everything()
    machine.change(before, "done")
    was = list(machine.snapshot())
    with pytest.raises(KeyError):
        machine.apply(Everything.change.call(then, "fail").payload)
    assert list(machine.snapshot()) == was, "in the same order, too"


@settings(max_examples=60, deadline=None)
@given(every_step, st.sampled_from(["done", "refuse"]))
def test_state_containers_behave_like_plain_dicts_and_lists(
    steps: list[tuple[str, int, int]], end: str
) -> None:
    machine = Everything()
    simple: Any = type("Simple", (), {})()
    for name in Everything._attributes:
        setattr(simple, name, getattr(copy.deepcopy(machine), name))
    for name, first, second in steps:
        STEPS[name](simple, first, second)
    try:
        machine.change(steps, end)
    except CommandError:
        assert end == "refuse", "and what it changed before stays changed"
    assert contents(machine) == contents(simple)
    assert list(machine.numbers) == list(simple.numbers), "in the same order"


@pytest.mark.long
@settings(max_examples=50, deadline=None)
@given(st.lists(st.tuples(every_step, st.sampled_from(["done", "refuse", "fail"]), st.booleans())))
def test_replicas_stay_equal_under_any_commands_and_restarts(
    commands: list[tuple[list[tuple[str, int, int]], str, bool]],
) -> None:
    one = Replica(Everything)
    other = Replica(Everything)
    for steps, end, restarts in commands:
        entry = plain(Everything.change.call(steps, end).payload)
        assert apply_next(one, entry) == apply_next(other, entry)
        if restarts:
            other = restarted(other)
    assert (one.digest, one.state_digest()) == (other.digest, other.state_digest())


WRONG: list[tuple[str, Any]] = [
    ("numbers", {"a": 1 << 70}),
    ("numbers", {"a": True}),
    ("numbers", {"a": "1"}),
    ("numbers", {1: 1}),
    ("numbers", {"\ud800": 1}),
    ("rows", [None]),
    ("rows", [object()]),
    ("shops", {"a": {"b": 1 << 70}}),
    ("lines", {1: ["a"]}),
    ("numbers", None),
    ("total", 1 << 70),
    ("rate", "1"),
]


def refuses(machine: type[Everything], run: Any, name: str) -> None:
    """On a machine alone, as in a test, the command says what is wrong; in a log it is answered."""
    with pytest.raises(MisuseError, match=f"{name} cannot hold"):
        getattr(machine(), run.name)()
    replica = Replica(machine)
    (outcome,) = apply_next(replica, plain(run.call().payload))
    assert outcome.verdict is Verdict.REJECTED
    assert replica.state_digest() == Replica(machine).state_digest()


@pytest.mark.parametrize(("name", "value"), WRONG)
def test_an_unencodable_value_cannot_be_assigned(name: str, value: Any) -> None:
    """Else all nodes end when the next snapshot is due, and again after each start."""

    class Careless(Everything):
        @command
        def assign(self) -> None:
            setattr(self, name, value)

    refuses(Careless, Careless.assign, name)


@pytest.mark.parametrize(("name", "value"), WRONG[:9])
def test_an_unencodable_value_cannot_be_added(name: str, value: Any) -> None:
    class Careless(Everything):
        @command
        def add(self) -> None:
            held = getattr(self, name)
            held.update(value) if isinstance(held, dict) else held.extend(value)

    refuses(Careless, Careless.add, name)


def test_an_int_used_as_a_float_key_is_converted() -> None:
    """Else all nodes end when the next snapshot is due."""

    class Times(TypedStateMachine):
        runs_on_every_node = True
        events: dict[float, list[int]]

        @command
        def begin(self) -> None:
            self.events[0] = [1]

    replica = Replica(Times)
    apply_next(replica, plain(Times.begin.call().payload))
    assert repr(replica.machine.events) == "{0.0: [1]}"
    replica.state_digest()


def test_a_length_limit_applies_to_the_whole_container() -> None:
    class Short(Everything):
        @command
        def see(self, number: int) -> None:
            self.recent.append(number)

    short = Short()
    for number in range(3):
        short.see(number)
    with pytest.raises(MisuseError, match="recent has 4 items, not 0 to 3"):
        short.see(3)
    assert short.recent == [0, 1, 2]


def test_changes_by_a_query_are_undone() -> None:
    """Only one node runs it."""

    class Curious(Everything):
        @query
        def count(self, name: str) -> int:
            self.total += 1
            self.shops.setdefault("seen", {})[name] = 1
            return self.numbers.setdefault(name, 7)

    replica = Replica(Curious)
    before = replica.state_digest()
    assert replica.query(Curious.count.call("tea").payload).value() == b"\x07"
    assert replica.state_digest() == before


class Ordered(Everything):
    """Equal dicts can differ in their order, and a snapshot shows it."""

    @command
    def fill(self) -> None:
        self.numbers.update(dict.fromkeys(map(str, range(2_000, 0, -1)), 1))

    @command
    def sort(self) -> None:
        self.numbers = dict(sorted(self.numbers.items()))

    @query
    def take_first(self) -> int:
        return self.numbers.pop(next(iter(self.numbers)))


def test_a_query_preserves_the_order_of_a_dict_replaced_by_an_equal_one() -> None:
    replica = Replica(Ordered)
    apply_next(replica, plain(Ordered.fill.call().payload))
    apply_next(replica, plain(Ordered.sort.call().payload))
    before = replica.state_digest()
    replica.query(Ordered.take_first.call().payload)
    assert replica.state_digest() == before


def test_undoing_a_key_removal_in_a_query_preserves_the_order() -> None:
    replica = Replica(Ordered)
    apply_next(replica, plain(Ordered.fill.call().payload))
    before = replica.state_digest()
    replica.query(Ordered.take_first.call().payload)
    assert replica.state_digest() == before


def test_state_is_used_like_plain_dicts_and_lists() -> None:
    machine = Everything()
    machine.change([("set", 1, 2), ("append", 3, 0)], "done")
    assert json.dumps([machine.numbers, machine.rows]) == '[{"1": 2}, [3]]'
    assert msgspec.json.encode((machine.numbers, machine.rows)) == b'[{"1":2},[3]]'
    assert repr(machine.numbers) == "{'1': 2}"
    for taken in (copy.copy(machine.numbers), copy.deepcopy(machine.numbers)):
        assert type(taken) is dict
    other = copy.deepcopy(machine)
    other.change([("set", 1, 5)], "done")
    assert (machine.numbers, other.numbers) == ({"1": 2}, {"1": 5})


def test_a_command_may_call_another() -> None:
    class Nested(Inventory):
        @command
        def put_two(self, item: str, fail: bool) -> int:
            self.put(item, 1)
            self.put(item, 1)
            return 1 // (not fail)

    nested = Nested()
    assert nested.put_two("bolt", fail=False) == 1
    with pytest.raises(ZeroDivisionError):
        nested.put_two("bolt", fail=True)
    assert (nested.stock, nested.moved) == ({"bolt": 2}, 2)


def test_an_attribute_is_gated_by_its_version() -> None:
    """Old code has no place for it, and does not fail there. So the value is dropped."""

    class Hasty(Inventory):
        @command
        def take(self, item: str) -> None:
            self.notes[item] = "taken"

    replica = Replica(Hasty)
    take = plain(Hasty.take.call("bolt").payload)
    apply_next(replica, take)
    assert replica.machine.notes == {}
    replica = Replica(Hasty)
    apply_next(replica, plain_activation(2))
    assert apply_next(replica, take)[0].verdict is Verdict.ANSWERED


def plain_activation(version: int) -> Any:
    return type(plain())((encode_request(ActivateVersion(version, 1)),))


def test_an_invalid_change_outside_of_a_command_stops_the_node() -> None:
    replica = Replica(Inventory)
    replica.machine.extra = 1  # type: ignore[attr-defined]  # that is the point
    with pytest.raises(MachineError, match="changed outside of a command: extra is not annotated"):
        apply_next(replica, plain(Inventory.put.call("bolt", 1).payload))
