"""A leader on a tree, and an exact comparison with plain Python."""

import dataclasses
from collections import deque
from copy import deepcopy
from datetime import UTC, datetime

import attrs
from msgspec import Struct, structs
from pydantic import BaseModel

from paxos.state_machine import MachineMethod
from paxos.state_machine._evaluation.blueprint import blueprint_of
from paxos.state_machine._evaluation.evaluator import Context, Evaluator
from paxos.state_machine._tree.tree import Tree

CONTEXT = Context(1, datetime(2030, 1, 1, tzinfo=UTC), lambda _: None)


class Leader:
    """Runs one class on a tree, which leaders with other classes can share."""

    def __init__(self, cls, leaf_bytes=512, tree=None):
        self.blueprint = blueprint_of(cls())
        self.tree = tree or Tree()
        self.evaluator = Evaluator(self.blueprint, leaf_bytes)

    def call(self, call):
        self.last = self.evaluator.command(self.tree.root, call.payload, CONTEXT)
        self.changes = self.tree.apply(self.last.changes)
        if self.last.error:
            raise self.last.error
        return call.decode(self.last.result)

    def ask(self, call, reads=None):
        return call.decode(self.evaluator.query(self.tree.root, call.payload, CONTEXT, reads))

    def read(self, function):
        return self.evaluator.read(self.tree.root, function, CONTEXT)

    def state(self):
        return self.read(lambda machine: state_of(machine, self.blueprint.hints))


def plain_python(cls):
    """Return an object with a machine's methods and initial state, and no part of the library."""
    members = {}
    for base in reversed(cls.__mro__):
        if not base.__module__.startswith(("paxos", "abc", "builtins")):
            members |= {k: v for k, v in vars(base).items() if not k.startswith("_")}
    for name, member in members.items():
        if isinstance(member, MachineMethod):
            members[name] = member.function
    plain = type(cls.__name__, (), members)()
    blueprint = blueprint_of(cls())
    vars(plain).update(deepcopy(blueprint.initial), **blueprint.others)
    return plain


def state_of(machine, names):
    return {name: exact(getattr(machine, name)) for name in names}


def exact(value):
    """Return a value that is equal only if the types and the order of keys are."""
    kind = value.__class__.__name__
    if isinstance(value, dict):
        return kind, [(exact(key), exact(item)) for key, item in value.items()]
    if isinstance(value, set | frozenset):
        return kind, sorted(repr(exact(item)) for item in value)
    if isinstance(value, list | tuple | deque):
        return kind, getattr(value, "maxlen", None), [exact(item) for item in value]
    if isinstance(value, Struct):
        return kind, exact(structs.asdict(value))
    if isinstance(value, BaseModel):
        return kind, exact(dict(value))
    if dataclasses.is_dataclass(value):
        return kind, [exact(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if attrs.has(type(value)):
        return kind, exact(attrs.astuple(value, recurse=False))
    return repr(value)
