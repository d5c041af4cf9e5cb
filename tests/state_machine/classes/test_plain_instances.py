"""A direct call on a plain instance is undone, and fails, as it does in a cluster."""

import heapq
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from copy import deepcopy
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from random import Random
from types import SimpleNamespace

import pydantic
import pytest

from paxos.errors import MisuseError
from paxos.state_machine import (
    CommandError,
    Outbox,
    Replica,
    StateMachine,
    Timers,
    TypedStateMachine,
    command,
    query,
)
from state_machine.machines import apply_next, plain


@dataclass(order=True)
class Item:
    count: int = 0
    tags: list[int] = field(default_factory=list)


@dataclass
class Group:
    members: set[int] = field(default_factory=set)
    recent: deque[int] = field(default_factory=partial(deque, maxlen=2))


@dataclass
class Node:
    children: list[Node] = field(default_factory=list)


class Model(pydantic.BaseModel):
    tags: list[int] = []


class Simple(TypedStateMachine):
    """Has only types that a classic class may have. `code` is the body of the next call."""

    total: int = 0
    items: dict[int, Item]
    line: list[Item]
    first: Item | None = None
    heap: list[int]
    timers: Timers
    mail: Outbox[int]

    @command
    def run(self) -> int | None:
        return BODY[-1](self)

    @command(atomic=False)
    def run_and_keep(self) -> None:
        BODY[-1](self)

    @command(atomic=True)
    def run_alone(self) -> None:
        BODY[0](self)

    @command
    def push(self, value: int, *, fails: bool = False) -> None:
        heapq.heappush(self.heap, value)
        if fails:
            raise CommandError

    @command
    def store(self, one: Item, other: Item) -> None:
        self.line += [one, other]

    @query
    def read(self) -> int | None:
        return BODY[-1](self)


class Rich(Simple):
    seen: set[int]
    frozen: frozenset[int]
    last: deque[int] = deque(maxlen=3)  # noqa: RUF012 - each instance gets a copy
    waiting: deque[Item]
    counts: Counter[int]
    sums: defaultdict[int, int] = defaultdict(lambda: 7)  # noqa: RUF012 - each instance gets a copy
    lists: defaultdict[int, list[int]]
    order: OrderedDict[int, int]
    cache: OrderedDict[int, Item]
    groups: dict[int, Group]
    models: dict[int, Model]
    model: Model = Model()
    root: Node = Node()


BODY = []
NAMES = list(Rich._attributes)


def call(method, *bodies):
    BODY[:] = bodies
    return method()


def failing(change, error=CommandError):
    def body(state):
        change(state)
        raise error

    return body


def shown(state):
    values = {name: deepcopy(getattr(state, name, None)) for name in NAMES}
    for group in (values["groups"] or {}).values():
        group.members = sorted(group.members)
    return repr(
        {name: sorted(it) if isinstance(it, set | frozenset) else it for name, it in values.items()}
    )


STEPS = [
    compile(line, line, "exec")
    for line in """
s.total += n
s.items[n] = Item(n)
s.items[n].tags.append(n)
s.items[n] = replace(s.items[n], count=9)
s.items[n + 1] = s.items.pop(n)
s.line.append(s.items.pop(n))
s.line[0], s.line[-1] = s.line[-1], s.line[0]
s.line = [item for item in s.line if item.count != n]
s.first = s.line.pop()
s.first.count += 1
s.seen.add(n)
s.seen.remove(n)
s.seen |= {n, n + 1}
s.seen -= {n}
s.seen &= {n, 1, 2}
s.seen ^= {n, 1}
s.seen = s.seen | {n}
s.seen.clear()
s.frozen |= {n}
s.last.append(n)
s.last.appendleft(n)
s.last.pop()
s.last.rotate(n)
s.last.reverse()
s.last.remove(n)
s.last.insert(1, n)
s.last[0] = n
s.last += [n, n]
s.last.clear()
s.waiting.append(Item(n))
s.waiting.appendleft(s.items.pop(n))
s.line.append(s.waiting.popleft())
s.waiting.append(s.waiting.popleft())
s.waiting[0].tags.append(n)
for item in s.waiting: item.count += 1
s.counts[n] += 1
s.counts.update([n, n, 1])
s.counts.update({n: 2})
s.counts -= Counter([n])
del s.counts[n]
s.sums[n] += 1
del s.sums[n]
s.lists[n].append(n)
s.lists.pop(n)
s.order[n] = n
s.order.move_to_end(n)
s.order.move_to_end(n, last=False)
s.order.popitem(last=False)
s.cache[n] = Item(n)
s.cache[n] = Item(n); s.cache.move_to_end(n); s.cache[n].count += 1
s.cache.move_to_end(n, last=False)
s.cache[n].tags.append(n)
s.cache.popitem()
s.groups.setdefault(n, Group()).members.add(n)
s.groups[n].recent.append(s.total)
s.groups[n + 1] = s.groups.pop(n)
s.models[n] = Model()
s.models[n].tags.append(n)
s.model.tags.append(n)
s.root.children.append(Node())
s.root.children[n].children.append(Node())
""".strip().splitlines()
]


def perform(steps, state):
    for code, number in steps:
        with suppress(LookupError, ValueError, AttributeError):
            exec(code, globals(), {"s": state, "n": number})  # noqa: S102 - our own text


@pytest.mark.parametrize("seed", range(8))
def test_random_commands_equal_plain_python(seed):
    rng = Random(seed)
    machine = Rich()
    model = SimpleNamespace(**{name: deepcopy(getattr(machine, name)) for name in NAMES})

    def draw():
        return [(rng.choice(STEPS), rng.randrange(3)) for _ in range(rng.randrange(6))]

    for _ in range(150):
        steps, undone, later = draw(), draw(), draw()

        def body(state, steps=steps, later=later):
            perform(steps, state)
            with suppress(CommandError):
                state.run_alone()
            perform(later, state)

        inner = failing(partial(perform, undone))
        if rng.random() < 0.3:
            with pytest.raises(CommandError):
                call(machine.run, inner, failing(body))
        else:
            call(machine.run, inner, body)
            perform(steps + later, model)
        lines = [[(code.co_filename, n) for code, n in each] for each in (steps, undone, later)]
        assert shown(machine) == shown(model), lines


def change_everything(state):
    state.total = 1
    state.items[1] = Item()
    state.mail.put(1)
    state.timers.set("a", 1, Simple.run.call())


BOTH = pytest.mark.parametrize("cls", [Simple, Rich])


@BOTH
@pytest.mark.parametrize("error", [CommandError, KeyError, SystemExit])
def test_any_exception_undoes_a_command(cls, error):
    machine = cls()
    with pytest.raises(error):
        call(machine.run, failing(change_everything, error))
    assert (shown(machine), machine.mail.recorded(), machine.timers.recorded()) == (
        shown(cls()),
        [],
        {},
    )


@BOTH
@pytest.mark.parametrize(("error", "total"), [(CommandError, 1), (KeyError, 0)])
def test_atomic_false_keeps_changes_only_after_a_command_error(cls, error, total):
    machine = cls()
    with pytest.raises(error):
        call(machine.run_and_keep, failing(change_everything, error))
    assert machine.total == len(machine.mail.recorded()) == total


@BOTH
def test_a_result_of_the_wrong_type_undoes_a_command(cls):
    machine = cls()
    with pytest.raises(MisuseError, match=r"run returned 1\.5"):
        call(machine.run, lambda state: change_everything(state) or 1.5)
    assert machine.total == 0


@BOTH
@pytest.mark.parametrize("size", [3, 2000])
def test_a_push_on_a_heap_is_undone(cls, size):
    machine = cls()
    machine.heap = list(range(size))
    with pytest.raises(CommandError):
        machine.push(-1, fails=True)
    assert machine.heap == list(range(size))


@pytest.mark.parametrize(
    "code",
    [
        "s.first = s.items[0]",
        "s.items[1] = s.items[0]",
        "s.line.append(s.line[0])",
        "s.line[1] = s.line[0]",
        "s.line = [*s.line, s.items[0]]",
        "s.line += [Item()] * 2",
        "s.items[1] = s.items[2] = Item()",
        "s.items[1] = replace(s.items[0], count=1)",
        "s.line[0].tags = s.items[0].tags",
        "s.items[0].tags = s.heap",
        "s.waiting.append(s.waiting[0])",
        "s.line.append(s.waiting[0])",
        "s.waiting.extend([s.waiting.pop()] * 2)",
        "s.lists[0] = s.models[0].tags",
        "s.models[1] = s.model",
        "s.groups[0] = Group(s.seen)",
        "s.root.children.append(s.root)",
    ],
)
def test_one_object_in_two_places_fails_the_command(code):
    machine = Rich()
    machine.items[0] = Item()
    machine.line = [Item(1), Item(2)]
    machine.waiting.append(Item())
    machine.models[0] = Model()
    before = shown(machine)
    with pytest.raises(MisuseError, match=r"is stored in (both|two places)"):
        call(machine.run, lambda state: exec(code, globals(), {"s": state}))  # noqa: S102 - our own text
    assert shown(machine) == before


def test_arguments_are_copies_as_in_a_cluster():
    machine = Simple()
    item = Item()
    machine.store(item, item)
    machine.store(*machine.line)
    assert len({*map(id, machine.line), id(item)}) == 5


@pytest.mark.parametrize("place", [lambda state: state, lambda state: state.items[0]])
def test_an_attribute_that_is_not_state_fails_the_command(place):
    machine = Simple()
    machine.items[0] = Item()
    with pytest.raises(MisuseError, match="other is not"):
        call(machine.run, lambda state: setattr(place(state), "other", 1))
    assert not hasattr(place(machine), "other")


def test_a_command_may_use_but_not_assign_what_init_has_set():
    class Logging(Simple):
        runs_on_every_node = False

        def __init__(self):
            self.lines = []

    machine = Logging()
    call(machine.run, lambda state: state.lines.append("a"))
    with pytest.raises(MisuseError, match="lines is not state"):
        call(machine.run, lambda state: setattr(state, "lines", []))
    assert machine.lines == ["a"]


def test_a_change_of_a_class_attribute_without_an_annotation_fails_the_command():
    cls = type("Forgetful", (Simple,), {"orders": {"a": [1]}})
    with pytest.raises(MisuseError, match=r"Forgetful\.orders is not state"):
        call(cls().run, lambda state: state.orders["a"].append(2))
    assert cls.orders == {"a": [1]}


class Tally(TypedStateMachine):
    words: dict[str, int] = Counter("a")  # noqa: RUF012 - each instance gets a copy
    places: dict[str, list[int]]

    def __init__(self):
        self.places = defaultdict(list)

    @command
    def add(self, word: str) -> str:
        self.words[word] += 1
        self.places[word].append(1)
        return self.words.most_common()[0][0]


def test_the_initial_value_gives_the_kind_of_a_dict():
    tally = Tally()
    assert [tally.add("b"), tally.add("b")] == ["a", "b"]
    assert tally.places == {"b": [1, 1]}


def test_a_replay_sees_a_plain_dict_whatever_its_initial_value():
    (outcome,) = apply_next(Replica(Tally), plain(Tally.add.call("b").payload))
    assert outcome.answer.endswith(b"KeyError")


def test_a_query_leaves_no_key_in_a_defaultdict():
    machine = Rich()
    assert call(machine.read, lambda state: state.sums[1]) == 7
    assert not machine.sums


def test_attributes_pass_for_their_declared_types():
    machine = Rich()
    kinds = {
        "seen": set,
        "last": deque,
        "counts": Counter,
        "lists": defaultdict,
        "cache": OrderedDict,
    }
    for name, kind in kinds.items():
        value = getattr(machine, name)
        assert isinstance(value, kind)
        assert type(deepcopy(value)) is kind
        assert value == kind()


def test_asdict_copies_a_record_with_a_set():
    machine = Rich()
    call(machine.run, lambda state: state.groups.update({0: Group({1})}))
    assert asdict(machine.groups[0]) == {"members": {1}, "recent": deque()}


def test_a_direct_call_inside_a_replica_keeps_the_rules_of_its_log():
    class Wrapper(StateMachine):
        def __init__(self):
            self.inner = Simple()

        def apply(self, command):
            call(self.inner.run, failing(change_everything))

        def snapshot(self):
            return self.inner.snapshot()

        def restore(self, chunks):
            self.inner.restore(chunks)

    replica = Replica(Wrapper)
    apply_next(replica, plain(b"run"))
    assert replica.machine.inner.total == 1


def grow(state):
    number = state.total
    state.total += 1
    state.seen.add(number)
    state.counts[number] += 1
    state.lists[0].append(number)
    state.cache[number] = Item()
    state.cache.move_to_end(0)
    state.models[number] = Model()
    state.groups.setdefault(0, Group()).members.add(number)
    state.waiting.extend([Item(), Item()])
    state.items[number] = state.waiting.popleft()
    state.items[number] = replace(state.items[number], count=1)
    if number:
        state.line.append(state.items.pop(number - 1))


def test_the_work_of_a_small_command_does_not_grow_with_the_state():
    machine = Rich()

    def events_after(commands):
        for _ in range(commands):
            call(machine.run, grow)
        events = []
        sys.setprofile(lambda *_: events.append(None))
        try:
            call(machine.run, grow)
        finally:
            sys.setprofile(None)
        return len(events)

    assert events_after(10) * 1.1 > events_after(500)
