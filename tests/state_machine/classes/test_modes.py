"""Which classes run once, and what a replica does with one that cannot be classic."""

import inspect
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pytest
from msgspec import msgpack

from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import (
    Outbox,
    Replica,
    StateMachine,
    Timers,
    TypedStateMachine,
    command,
    query,
)
from paxos.state_machine._calls.sessions import StartRecords, encode_request
from paxos.state_machine._classes.collisions import warnings_of
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._classes.mode import Mode, mode_of, why_classic, why_not_classic
from paxos.state_machine._declarations.methods import traits_of
from paxos.testing import LocalCluster
from state_machine.machines import Journal, apply_next, plain, restarted


class Listed(TypedStateMachine):
    machine_name = "Tags"
    tags: list[str]

    @command
    def add(self, tag: str) -> None:
        self.tags.append(tag)


class Tags(TypedStateMachine):
    tags: set[str]

    @command
    def add(self, tag: str) -> None:
        self.tags.add(tag)

    @query
    def count(self) -> int:
        return len(self.tags)


class Slotted(Listed):
    __slots__ = ("cache",)


class Overriding(Listed):
    def snapshot(self):
        return super().snapshot()


class Database(SQLiteStateMachine):
    migrations = ("CREATE TABLE items (name TEXT)",)


def flagged(base, flag, **members):
    return type(base.__name__, (base,), {"runs_on_every_node": flag, **members})


def set_cache(self):
    self.cache = {}


@pytest.mark.parametrize(
    ("cls", "mode"),
    [
        (Listed, Mode.ONCE),
        (Tags, Mode.ONCE),
        (flagged(Listed, True), Mode.FLAGGED),
        (flagged(Listed, True, __init__=set_cache), Mode.FLAGGED),
        (flagged(Listed, False, __init__=set_cache), Mode.ONCE),
        (flagged(Slotted, False), Mode.ONCE),
        (flagged(Overriding, False), Mode.ALWAYS_CLASSIC),
        (Database, Mode.ONCE),
        *[(cls, Mode.ALWAYS_CLASSIC) for cls in (Journal, Objects, KeyValues, EmptyMachine)],
    ],
)
def test_the_mode_of_a_class(cls, mode):
    machine = cls()
    assert mode_of(machine) is mode
    assert bool(why_classic(machine)) == (mode is not Mode.ONCE)


def test_an_attribute_that_is_not_state_needs_the_flag():
    with pytest.raises(MisuseError, match=r"cache is not annotated.*runs_on_every_node"):
        flagged(Listed, None, __init__=set_cache)()


def test_a_slot_needs_the_flag():
    with pytest.raises(MisuseError, match=r"cache is not annotated.*runs_on_every_node"):
        Slotted()


def test_an_attribute_from_a_factory_needs_the_flag():
    def make():
        machine = Listed()
        set_cache(machine)
        return machine

    with pytest.raises(MisuseError, match=r"cache is not annotated.*runs_on_every_node"):
        Replica(make)


def test_a_class_with_a_database_is_not_advised_to_run_on_every_node():
    with pytest.raises(MisuseError, match=r"cache is not in the database.*= False`$"):
        flagged(Database, None, __init__=set_cache)()


def test_a_classic_class_may_not_have_a_set():
    with pytest.raises(MisuseError, match="a set has no order"):
        flagged(Tags, True)


def test_a_class_that_runs_once_is_not_inspected_as_a_classic_one():
    class Shop(TypedStateMachine):
        stock: dict[str, int]
        timers: Timers
        mail: Outbox[str]

        @command
        def add(self, item: str) -> None:
            self.stock[item] = 1
            self.mail.put(item)
            self.timers.set(item, 60, Shop.add.call(item))

    shop = Shop()
    assert type(shop.stock) is dict
    shop.add("tea")
    with LocalCluster(machine=Shop) as cluster:
        client = cluster.connect("client")
        client.call(Shop.add.call("tea"))
        cluster.sleep(1)
        cluster.stop("A")
        cluster.start("A")
        client.call(Shop.add.call("jam"))
        cluster.sleep(1)
    assert traits_of(Shop.add).positions is None


@dataclass
class Line:
    items: list[str]
    weight: float = 1


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (float, 1),
        (dict[str, int], {"b": 1, "a": 2}),
        (dict[str, int], Counter("abb")),
        (dict[str, list[int]], defaultdict(list, a=[1])),
        (list[Line], [Line(["tea"])] * 2),
        (datetime, datetime(2027, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=1)))),
        (dict[datetime, int], {datetime(2027, 3, 1, tzinfo=timezone(timedelta(hours=1))): 1}),
        (Decimal, Decimal("1.50")),
        (tuple[int, list[int]], (1, [2])),
        (bytearray, bytearray(b"a")),
    ],
)
@pytest.mark.parametrize("is_assigned", [False, True])
def test_a_replay_starts_from_the_state_of_a_class_with_the_flag(annotation, value, is_assigned):
    members = {"__annotations__": {"value": annotation}, "value": value}
    if is_assigned:
        members["__init__"] = lambda self: setattr(self, "value", value)
    once, classic = (flagged(TypedStateMachine, flag, **members)() for flag in (False, True))
    assert [*once.snapshot()] == [*classic.snapshot()]
    assert repr(once.value) == repr(classic.value)


def test_a_later_change_of_an_initial_value_reaches_no_instance():
    tags = ["a"]
    cls = flagged(Listed, False, tags=tags)
    tags.append("b")
    assert cls().tags == ["a"]


def test_a_replayed_command_stores_the_call_of_another_class_by_position():
    class Other(TypedStateMachine):
        @command
        def note(self, text: str) -> None:
            pass

    class Planner(TypedStateMachine):
        planned: bytes = b""

        @command
        def plan(self) -> None:
            self.planned = Other.note.call("a").payload

    replica = Replica(Planner)
    apply_next(replica, plain(Planner.plan.call().payload))
    assert msgpack.decode(replica.machine.planned) == ["note", "a"]


def test_a_failure_of_the_objects_has_nothing_to_undo_in_a_tree():
    replica = Replica(with_objects(Listed))
    apply_next(replica, Commands((encode_request(StartRecords()),)))
    replica.machine.run_undone(lambda: None)
    assert replica.machine.own.tags == []


def test_the_source_of_a_class_that_runs_once_is_not_read(monkeypatch):
    monkeypatch.setattr(inspect, "getsourcelines", pytest.fail)

    class Counting(TypedStateMachine):
        calls = 0

        @command
        def add(self) -> None:
            type(self).calls += 1

    assert not [*warnings_of(Counting)]


class Wrapper(StateMachine):
    machine_name = "Tags"

    def __init__(self):
        self.inner = Tags()

    def apply(self, command):
        return self.inner.apply(command)

    def snapshot(self):
        return self.inner.snapshot()

    def restore(self, chunks):
        self.inner.restore(chunks)


@pytest.mark.parametrize("make", [Tags, Wrapper])
def test_a_replica_cannot_replay_a_call_of_a_class_with_a_set(make):
    assert "Tags.tags" in why_not_classic(Tags)
    with pytest.raises(FaultError, match=r"Tags\.tags"):
        apply_next(Replica(make), plain(Listed.add.call("a").payload))


@pytest.mark.parametrize("make", [Tags, Wrapper])
def test_a_class_with_a_set_refuses_a_classic_snapshot_with_data(make):
    old = Replica(Listed)
    apply_next(old, plain(Listed.add.call("a").payload))
    with pytest.raises(FaultError, match=r"Tags\.tags"):
        restarted(old, make)


def test_a_class_with_a_set_loads_its_own_snapshot_before_its_first_record():
    call = Tags.count.call()
    assert call.decode(restarted(Replica(Tags), Tags).query(call.payload).value()) == 0


def test_a_plain_instance_with_a_set_runs_encoded_calls_and_has_snapshots():
    tags = Tags()
    tags.apply(Tags.add.call("a").payload)
    copy = Tags()
    copy.restore(tags.snapshot())
    assert copy.tags == {"a"}
