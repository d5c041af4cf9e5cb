"""Each place where a value crosses the library. This file also runs on 0.12.0."""

from copy import deepcopy

from msgspec import msgpack

from paxos.objects._node.effect_host import queues_of
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command
from paxos.state_machine._calls.error_details import describe_error, rebuild_error
from paxos.state_machine._tree.nodes import join, split
from paxos.state_machine._tree.tree import Tree
from state_machine.evaluation.tree_kit import Leader


class RefusedError(Exception):
    """A place has left the value out."""


def machine(methods=(), /, **attributes):
    commands = {method.__name__: command(method) for method in methods}
    namespace = {"__annotations__": attributes, "__module__": __name__}
    return type("Machine", (TypedStateMachine,), namespace | commands)


def annotated(function, name, returns=None, **parameters):
    function.__name__ = name
    function.__annotations__ = parameters | {"return": returns}
    return function


class ObjectValue:
    def __init__(self, annotation):
        self.coder = StoredCoder(annotation)

    def write(self, value):
        return msgpack.encode([self.coder.kind, self.coder.encode(value)])

    def read(self, data):
        kind, encoded = msgpack.decode(data)
        assert kind == self.coder.kind
        return self.coder.decode(encoded)


class ObjectKey(ObjectValue):
    def write(self, value):
        given = self.coder.encode(value, is_key=True)
        return msgpack.encode([self.coder.kind, self.coder.canonical(given)])


class State:
    def __init__(self, annotation, leaf_bytes=512):
        def store(machine):
            machine.values.append(deepcopy(self.value))

        self.leaf_bytes = leaf_bytes
        self.cls = machine([annotated(store, "store")], values=list[annotation])

    def write(self, value):
        self.value = value
        leader = Leader(self.cls, self.leaf_bytes)
        leader.call(self.cls.store.call())
        return msgpack.encode({key: join(node) for key, node in leader.tree.root.items()})

    def read(self, data):
        stored = msgpack.decode(data)
        root = {key: split(leaf, self.leaf_bytes, 1) for key, leaf in stored.items()}
        root[msgpack.encode("__schema__")] = stored[msgpack.encode("__schema__")]
        return Leader(self.cls, self.leaf_bytes, Tree(root)).read(lambda it: it.values[0])


class Argument:
    def __init__(self, annotation):
        def take(_machine, value):
            self.value = value

        def plan(machine):
            machine.timers.set("key", 1, self.cls.take.call(self.value))

        methods = [annotated(take, "take", value=annotation), annotated(plan, "plan")]
        self.cls = machine(methods, timers=Timers)

    def write(self, value):
        return self.cls.take.call(value).payload

    def read(self, data):
        leader = Leader(self.cls)
        plan = self.cls.plan.call()
        self.value = None
        leader.call(type(plan)("take", "command", data, plan.answers))
        return self.value


class Timer(Argument):
    def write(self, value):
        self.value = value
        leader = Leader(self.cls)
        leader.call(self.cls.plan.call())
        return leader.last.effects[0].payload


class Result:
    def __init__(self, annotation):
        self.cls = machine([annotated(lambda _: self.value, "give", annotation)])

    def write(self, value):
        self.value = value
        leader = Leader(self.cls)
        leader.call(self.cls.give.call())
        return leader.last.result

    def read(self, data):
        return self.cls.give.call().decode(data)


class Job(ObjectValue):
    def __init__(self, annotation):
        super().__init__(annotation)
        put = annotated(lambda machine: machine.jobs.put(self.value), "put")
        self.cls = machine([put], jobs=Outbox[annotation])

    def write(self, value):
        self.value = value
        leader = Leader(self.cls)
        leader.call(self.cls.put.call())
        queue = queues_of(self.cls)["jobs"]
        kind = queue.kind.removeprefix("queue[").removesuffix("]")
        return msgpack.encode([kind, queue.stored_form(leader.last.effects[0].job)])


class ErrorAttribute:
    def __init__(self, annotation):
        self.base = type("BaseError", (CommandError,), {})
        namespace = {"__annotations__": {"value": annotation}, "__module__": "shop"}
        self.cls = type("ShopError", (self.base,), namespace)

    def write(self, value):
        error = self.cls("no")
        error.value = value
        data = describe_error(error, self.base, "no")
        self.read(data)
        return data

    def read(self, data):
        error = rebuild_error(data, self.base, "no")
        if not hasattr(error, "value"):
            raise RefusedError
        return error.value


class Classic:
    """The argument and the snapshot of a class that runs on every node."""

    def __init__(self, annotation):
        store = annotated(lambda it, value: it.values.append(value), "store", value=annotation)
        namespace = {"__annotations__": {"values": list[annotation]}, "runs_on_every_node": True}
        self.cls = type("Machine", (TypedStateMachine,), namespace | {"store": command(store)})

    def write(self, value):
        payload = self.cls.store.call(value).payload
        instance = self.cls()
        instance.apply(payload)
        return msgpack.encode([payload, list(instance.snapshot())])

    def read(self, data):
        payload, chunks = msgpack.decode(data)
        instance = self.cls()
        instance.restore(chunks)
        instance.apply(payload)
        restored, replayed = deepcopy(instance.values)
        assert restored == replayed
        return restored


PLACES = [ObjectValue, ObjectKey, State, Argument, Timer, Result, Job, ErrorAttribute, Classic]
