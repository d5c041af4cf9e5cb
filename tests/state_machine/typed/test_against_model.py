"""Random typed machines behave like a model that keeps plain values and deep-copies them.

Each seed draws the types of a state, and then commands, failures, queries, restarts and snapshots.
A command is a seed too: it walks from the machine to some value, and changes it in some way.
"""

import copy
from dataclasses import field, make_dataclass
from functools import cached_property, partial
from itertools import islice
from random import Random
from types import SimpleNamespace, UnionType
from typing import Annotated, NamedTuple, TypedDict, Union, get_args, get_origin, is_typeddict

import pytest
from msgspec import Meta, MsgspecError, Struct, defstruct
from msgspec.msgpack import decode, encode

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._classic import chunking, undo

KINDS = (
    *("dict", "dict", "dict", "list", "list", "short list", "tuple", "long tuple", "optional"),
    *("struct", "struct", "frozen struct", "computing struct", "dataclass", "slots dataclass"),
    *("frozen dataclass", "computing dataclass", "named tuple", "typed dict", "bytearray"),
)


def count_items(record):
    record.count = len(record.items)


def remember_count(record):
    record.counts = [len(record.items)]


def random_type(rng, depth):
    if not depth:
        return rng.choice([int, str, float])
    kind, inner = rng.choice(KINDS), random_type(rng, rng.choice([depth - 1, rng.randrange(depth)]))
    fields = [("number", float), ("inner", inner), ("items", list[int]), ("count", int)]
    cached = {"total": cached_property(lambda record: sum(record.items))}
    return {
        "dict": lambda: dict[rng.choice([int, str]), inner],
        "list": lambda: list[inner],
        "short list": lambda: Annotated[list[inner], Meta(min_length=1, max_length=4)],
        "tuple": lambda: tuple[int, inner],
        "long tuple": lambda: tuple[inner, ...],
        "optional": lambda: inner | None,
        "struct": lambda: defstruct("Plain", fields),
        "frozen struct": lambda: defstruct("Frozen", fields, frozen=True),
        "computing struct": lambda: defstruct(
            "Computing", fields, namespace={"__post_init__": count_items}
        ),
        "dataclass": lambda: make_dataclass("Data", fields, namespace=cached),
        "slots dataclass": lambda: make_dataclass("Slots", fields, slots=True),
        "frozen dataclass": lambda: make_dataclass("Frozen", fields, frozen=True, namespace=cached),
        "computing dataclass": lambda: make_dataclass(
            "Computing", [*fields, ("more", int, field(default=0))],
            namespace={"__post_init__": remember_count},
        ),
        "named tuple": lambda: NamedTuple("Row", fields),
        "typed dict": lambda: TypedDict("Entry", dict(fields)),
        "bytearray": lambda: bytearray,
    }[kind]()  # fmt: skip


def unwrapped(kind):
    while get_origin(kind) in {Annotated, Union, UnionType}:
        kind = get_args(kind)[0]
    return kind


def fields_of(kind):
    if issubclass(kind, Struct):
        return {name: kind.__annotations__[name] for name in kind.__struct_fields__}
    return kind.__annotations__


def random_value(rng, kind):
    if get_origin(kind) in {Union, UnionType} and rng.random() < 0.2:
        return None
    kind = unwrapped(kind)
    origin, inside, size = get_origin(kind), get_args(kind), rng.randint(1, 3)
    if origin is dict:
        return {random_value(rng, inside[0]): random_value(rng, inside[1]) for _ in range(size)}
    if origin is list or Ellipsis in inside:
        return origin([random_value(rng, inside[0]) for _ in range(size)])
    if origin is tuple:
        return tuple(random_value(rng, item) for item in inside)
    if kind in {int, float}:
        return rng.randrange(8)  # settling turns it into a float where needed
    if kind in {str, bytearray}:
        return kind(rng.randrange(8))
    return kind(**{name: random_value(rng, item) for name, item in fields_of(kind).items()})


def next_rank(rng, _):
    return rng.random()


DICT_READS = (
    lambda it, key: it[key],
    lambda it, key: it.get(key),
    lambda it, key: it.setdefault(key),
    lambda it, key: dict(it)[key],
    lambda it, key: {**it}[key],
    lambda it, key: it.copy()[key],
    lambda it, key: copy.copy(it)[key],
    lambda it, key: (it | {})[key],
    lambda it, key: ({} | it)[key],
    lambda it, key: dict(it.items())[key],
    lambda it, key: dict(reversed(it.items()))[key],
    lambda it, _: next(iter(it.values())),
    lambda it, _: next(reversed(it.values())),
    lambda it, key: it.pop(key),
    lambda it, _: it.popitem()[1],
)
LIST_READS = (
    lambda it, at: it[at],
    lambda it, at: it[-1 - at],
    lambda it, at: it[at:][0],
    lambda it, at: list(it)[at],
    lambda it, at: tuple(it)[at],
    lambda it, at: [*reversed(it)][at],
    lambda it, at: it.copy()[at],
    lambda it, at: copy.copy(it)[at],
    lambda it, at: it.__class__.__add__(it, [])[at],
    lambda it, at: ([] + it)[at],  # noqa: RUF005 - the operator is under test
    lambda it, at: (2 * it)[at],
    lambda it, at: sorted(it, key=lambda _: 0)[at],
    lambda it, at: it.pop(at),
)
DICT_CHANGES = (
    lambda it, key, new: it.__setitem__(key, new),
    lambda it, key, new: it.update({key: new}),
    lambda it, key, new: it.__ior__({key: new}),
    lambda it, key, new: it.setdefault(key, new),
    lambda it, key, new: it.__setitem__(key, it.pop(key, new)),
    lambda it, key, _: it.pop(key, None),
    lambda it, _, __: it and it.__delitem__(next(iter(it))),
    lambda it, key, new: (it.clear(), it.update({key: new})),
)
LIST_CHANGES = (
    lambda it, _, new: it.append(new),
    lambda it, at, new: it.insert(at, new),
    lambda it, _, new: it.__iadd__([new, new]),
    lambda it, at, new: it and it.__setitem__(at % len(it), new),
    lambda it, at, new: it.__setitem__(slice(at, at + 2), [new]),
    lambda it, _, new: it.__setitem__(slice(None, None, -2), [new] * len(it[::-2])),
    lambda it, at, _: it.__delitem__(slice(at, None)),
    lambda it, at, _: it.__delitem__(slice(at, None, 2)),
    lambda it, _, __: it and it.insert(0, it[-1]),
    lambda it, _, __: it and it.append(it.pop(0)),
    lambda it, _, __: it.reverse(),
    lambda it, at, _: it.sort(key=partial(next_rank, Random(at))),
    lambda it, _, __: it.__imul__(2 if len(it) < 3 else 1),
)


class Command:
    """Makes the same random changes to a machine and to its model."""

    def __init__(self, seed, types):
        self.rng, self.types = Random(seed), types
        self.read = []
        """The values that it has read, with their types. It may store them again elsewhere."""

        self.made, self.shares = [], False
        """The values that it has made, and whether they may refer to values of the state."""

    def run(self, state):
        for _ in range(self.rng.randint(1, 5)):
            self.change_field(state, self.types, is_frozen=False)
        self.made_as_left = repr(self.made)
        return repr(
            [getattr(value, "total", getattr(value, "counts", 0)) for _, value in self.read]
        )

    def new(self, kind):
        known = [value for other, value in self.read if other == kind]
        if known and self.rng.random() < 0.5:
            self.shares = True
            return self.rng.choice(known)
        self.made.append(random_value(self.rng, kind))
        return self.made[-1]

    def change_field(self, record, types, *, is_frozen):
        name = self.rng.choice([*types, *[name for name in types if name == "inner"] * 3])
        if is_frozen or self.rng.random() < 0.8:
            self.change(getattr(record, name), types[name])
        elif name == "number" and self.rng.random() < 0.3:
            record.number = (
                1 << 70
            )  # fails the command, unless the record is no longer in the state
        else:
            setattr(record, name, self.new(types[name]))

    def change(self, value, annotation):
        self.read.append((annotation, value))
        rng, kind = self.rng, unwrapped(annotation)
        origin, inside = get_origin(kind), get_args(kind)
        if value is None or kind in {int, str, float}:
            return
        goes_deeper = rng.random() < 0.6 and origin and value
        if kind is bytearray:
            value.append(1)
        elif origin is tuple:
            self.change(value[-1], inside[0 if Ellipsis in inside else -1])
        elif origin is dict and goes_deeper:
            self.change(rng.choice(DICT_READS)(value, rng.choice([*value])), inside[1])
        elif origin is dict:
            rng.choice(DICT_CHANGES)(value, random_value(rng, inside[0]), self.new(inside[1]))
        elif origin is list and goes_deeper:
            self.change(rng.choice(LIST_READS)(value, rng.randrange(len(value))), inside[0])
        elif origin is list:
            rng.choice(LIST_CHANGES)(value, rng.randint(-2, 3), self.new(inside[0]))
        elif is_typeddict(kind):
            value["number"] = rng.randrange(8)
            self.change(value["inner"], fields_of(kind)["inner"])
        else:
            is_frozen = kind.__name__ in {"Frozen", "Row"}
            self.change_field(value, fields_of(kind), is_frozen=is_frozen)


def machine_class(types, first, commands):
    def act(self, seed: int, end: str) -> str:
        commands.append(Command(seed, types))
        seen = commands[-1].run(self)
        if end == "refuse":
            raise CommandError(end)
        return {"return": seen}[end]

    def peek(self, seed: int) -> str:
        return act(self, seed, "return")

    def dump(self):
        return tuple(getattr(self, name) for name in types)

    dump.__annotations__["return"] = tuple[*types.values()]
    methods = {"act": command(act), "peek": query(peek), "dump": query(dump)}
    return type(
        "Machine",
        (TypedStateMachine,),
        {"runs_on_every_node": True, "__annotations__": types, **first, **methods},
    )


class Model:
    """Runs each command on a deep copy, and keeps the copy if a snapshot can hold it."""

    def __init__(self, types, first):
        self.types, self.whole = types, tuple[*types.values()]
        self.values = decode(encode([*first.values()]), type=self.whole)

    def act(self, seed, end):
        values = decode(encode(self.values), type=self.whole)
        state = SimpleNamespace(**dict(zip(self.types, values, strict=True)))
        seen = Command(seed, self.types).run(state)
        if end in {"return", "refuse"}:
            try:
                self.values = decode(encode([*vars(state).values()]), type=self.whole)
            except MsgspecError, OverflowError:
                return MisuseError
        return {"refuse": CommandError, "fail": KeyError}.get(end, seen)


def outcome_of(machine, seed, end):
    call = type(machine).peek.call(seed) if end == "query" else type(machine).act.call(seed, end)
    try:
        return call.decode((machine.query if end == "query" else machine.apply)(call.payload))
    except (CommandError, KeyError, MisuseError) as error:
        return type(error)


def restored(cls, chunks):
    machine = cls()
    machine.restore(chunks)
    return machine


def compare_with_model(seed, monkeypatch):
    print("seed", seed)  # noqa: T201 - shown if the test fails
    rng, commands, snapshots = Random(seed), [], []
    if seed % 2:  # small states take the paths of large ones
        monkeypatch.setattr(undo, "SMALL_DICT", 0)
        monkeypatch.setattr(chunking, "ITEMS_PER_PART", rng.randint(1, 3))
        monkeypatch.setattr(chunking, "NESTED_ITEMS_PER_PART", rng.randint(3, 9))
        monkeypatch.setattr(chunking, "PART_BYTES", rng.randint(1, 5))
    types = {name: random_type(rng, rng.randint(1, 4)) for name in "ab"}
    first = {name: random_value(rng, kind) for name, kind in types.items()}
    cls, model = machine_class(types, first, commands), Model(types, first)
    machine, dump = cls(), cls.dump.call().payload
    for _ in range(40):
        step = rng.getrandbits(32), rng.choice(["return", "return", "refuse", "fail", "query"])
        assert outcome_of(machine, *step) == model.act(*step)
        if rng.random() < 0.3:  # not always, because reading restores the order of dicts
            assert machine.query(dump) == encode(model.values)
        if rng.random() < 0.15:
            snapshots.append((machine.snapshot(), [], encode(model.values)))
        for stream, chunks, _ in snapshots:
            chunks.extend(islice(stream, rng.randrange(2)))
        if rng.random() < 0.05:
            machine = restored(cls, machine.snapshot())
    assert machine.query(dump) == encode(model.values)
    for stream, chunks, expected in snapshots:
        chunks.extend(stream)
        again = restored(cls, chunks)
        assert again.query(dump) == expected
        assert [*again.snapshot()] == chunks
    for done in commands:
        assert done.shares or repr(done.made) == done.made_as_left, "the library changed them"
    monkeypatch.undo()


@pytest.mark.parametrize(
    "seeds", [range(20), pytest.param(range(20, 600), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_a_machine_behaves_like_a_model_that_deep_copies(seeds, monkeypatch):
    for seed in seeds:
        compare_with_model(seed, monkeypatch)
