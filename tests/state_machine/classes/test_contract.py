"""What the library promises a typed machine: "The contract" in docs/reference/state-machines.md."""

import copy
import inspect
import json
import pickle  # noqa: TID251 - users pickle calls, as multiprocessing does
import signal
import sys
from dataclasses import dataclass
from functools import cache
from typing import Annotated

import pytest
from msgspec import Meta, Struct

from paxos.errors import MisuseError
from paxos.state_machine import MachineError, Replica, TypedStateMachine, command, query
from state_machine.machines import Journal, apply_next, plain


@dataclass
class Plan:
    price: int
    tags: list[str]


@cache
def default_plan():
    return Plan(10, [])


class Note(Struct):
    text: str = ""


class Billing(TypedStateMachine):
    plans: dict[str, Plan]
    notes: dict[str, Note | None]
    orders: list[Note]

    @query
    def price(self, customer: str) -> Annotated[int, Meta(ge=0)]:
        return self.plans.get(customer, default_plan()).price

    @command
    def sign_up(self, customer: str) -> list[Note]:
        self.plans.setdefault(customer, default_plan())
        return self.orders

    @command
    def run(self, name: str) -> None:
        getattr(self, name)()

    def repeat_an_order_and_overflow(self):
        self.orders[0].text = "paid"
        self.orders.insert(0, self.orders[0])
        self.plans["ada"] = Plan(1 << 70, [])

    def store_none_under_a_wrong_key(self):
        self.notes[1] = None

    def scribble_on_a_note_that_stays(self):
        self.notes["copy"] = note = self.orders[0]
        del self.notes["copy"]
        note.text = 1

    def leave_a_generator_open(self):
        def each():
            note = self.orders[0]
            try:
                yield note
            finally:
                note.text = "late"

        notes = each()
        next(notes)
        raise KeyError


def pickled(value):
    return pickle.loads(pickle.dumps(value))  # noqa: S301 - our own bytes


def test_the_classes_of_records_are_not_modified():
    assert not {"__setattr__", "__delattr__"} & {*vars(Plan), *vars(Note)}


def test_a_constant_created_by_a_query_is_not_rolled_back():
    default_plan.cache_clear()
    Billing().query(Billing.price.call("ada").payload)
    assert default_plan() == Plan(10, [])


def test_the_state_gets_a_copy_of_a_constant():
    machine, tags = Billing(), default_plan().tags
    machine.sign_up("ada")
    assert machine.plans["ada"] is not default_plan()
    assert default_plan().tags is tags


@pytest.mark.parametrize(
    "name",
    [
        "repeat_an_order_and_overflow",
        "store_none_under_a_wrong_key",
        "scribble_on_a_note_that_stays",
        "leave_a_generator_open",
    ],
)
def test_a_failed_command_leaves_nothing(name):
    replica = Replica(Billing)
    replica.machine.run_kept(lambda: replica.machine.orders.append(Note()))
    before = replica.state_digest()
    (outcome,) = apply_next(replica, plain(Billing.run.call(name).payload))
    assert outcome.answer.startswith(b"the state machine failed")
    assert replica.state_digest() == before


def test_a_record_is_validated_when_a_list_inside_it_changes():
    class Team(Struct):
        names: list[str] = []

        def __post_init__(self):
            if len(self.names) > 1:
                raise ValueError("too many")

    class Teams(TypedStateMachine):
        team: Team = Team()

    machine = Teams()
    with pytest.raises(MisuseError, match="too many"):
        machine.run_kept(lambda: machine.team.names.extend("ab"))


@pytest.mark.parametrize(
    "read",
    [
        *(list, repr, json.dumps),
        lambda it: [*pickled(it)],
        lambda it: [*reversed(it)],
        lambda it: [*it.values()],
        lambda it: [*it.copy()],
        lambda it: [*({} | it)],
        lambda it: it.popitem(),
    ],
)
def test_a_large_dict_keeps_its_order_when_a_removal_is_undone(read):
    class Stock(TypedStateMachine):
        items: dict[int, int]

    machine, expected = Stock(), {number: number for number in range(1500)}
    machine.items.update(expected)
    with pytest.raises(KeyError):
        machine.run_kept(lambda: [machine.items.pop(5), machine.items.pop(5)])
    assert read(machine.items) == read(expected)


def test_a_large_dict_is_stored_in_order_after_a_removal_is_undone():
    class Stock(TypedStateMachine):
        items: dict[int, int]
        saved: dict[int, int]

    machine = Stock()
    machine.items.update(dict.fromkeys(range(1500), 0))
    with pytest.raises(KeyError):
        machine.run_kept(lambda: [machine.items.pop(5), machine.items.pop(5)])
    machine.run_kept(lambda: setattr(machine, "saved", machine.items))
    assert [*machine.saved] == [*range(1500)]


@pytest.mark.parametrize("way", [copy.copy, copy.deepcopy, pickled])
def test_a_call_can_be_copied_and_pickled(way):
    price, sign_up = Billing.price.call("ada"), Billing.sign_up.call("ada")
    assert (way(price), way(sign_up)) == (price, sign_up)
    assert way(price).decode(b"\x07") == 7
    assert way(sign_up).decode(b"\x91\x80") == [Note()]


def test_a_helper_that_is_given_a_stack_frame_is_not_a_signal_handler():
    def require(_level, _frame):
        raise ValueError

    class Checked(Journal):
        def apply(self, command):
            require(signal.SIGTERM, inspect.currentframe())

    (outcome,) = apply_next(Replica(Checked), plain(b"x"))
    assert outcome.answer == b"the state machine failed with ValueError"


def exit_once(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit()


@pytest.mark.parametrize(
    ("number", "handler", "error"),
    [
        (signal.SIGTERM, exit_once, SystemExit),
        (signal.SIGINT, signal.default_int_handler, KeyboardInterrupt),
    ],
)
def test_an_untraceable_signal_stops_the_replica(number, handler, error):
    pending = [number]

    class Interrupted(Journal):
        def apply(self, command):
            while pending:
                signal.raise_signal(pending.pop())
            return command

    replica, before = Replica(Interrupted), signal.signal(number, handler)
    try:
        with pytest.raises(error):
            apply_next(replica, plain(b"x"))
    finally:
        signal.signal(number, before)
    with pytest.raises(MachineError):
        apply_next(replica, plain(b"x"))
