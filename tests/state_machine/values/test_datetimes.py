"""A value keeps its offset, and a key goes by the instant, also in the hour that repeats."""

from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pytest
from msgspec import Struct, msgpack
from pydantic import create_model

from objects.shared_node import node, shared_node
from paxos import MisuseError
from paxos.state_machine import Since, TypedStateMachine, command
from state_machine.evaluation.tree_kit import Leader
from state_machine.values import places

__all__ = ["node", "shared_node"]

NIGHT = datetime(2030, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=1)))
FIRST = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
SECOND = FIRST.replace(fold=1)


@dataclass(frozen=True)
class Slot:
    start: datetime


@dataclass
class Station:
    slots: dict[datetime, int]


def run(annotation, initial, steps, leaf_bytes):
    """Run each step on an attribute in a command of its own, and return their results."""
    results = []

    class Machine(TypedStateMachine):
        value: annotation = initial

        @command
        def step(self, number: int) -> None:
            results.append(steps[number](self.value))

    leader = Leader(Machine, leaf_bytes)
    for number in range(len(steps)):
        leader.call(Machine.step.call(number))
    return results


@pytest.mark.parametrize("leaf_bytes", [0, 512])
@pytest.mark.parametrize(
    ("annotation", "initial", "slots_in", "key_of"),
    [
        (dict[datetime, int], {}, lambda it: it, lambda it: it),
        (Counter[datetime], Counter(), lambda it: it, lambda it: it),
        (dict[datetime, int] | None, {}, lambda it: it, lambda it: it),
        (dict[tuple[str, datetime], int], {}, lambda it: it, lambda it: ("a", it)),
        (dict[Slot, int], {}, lambda it: it, Slot),
        (dict[str, dict[datetime, int]], {"a": {}}, lambda it: it["a"], lambda it: it),
        (list[Station], [Station({})], lambda it: next(iter(it)).slots, lambda it: it),
    ],
)
def test_a_key_of_the_state_goes_by_the_instant(annotation, initial, slots_in, key_of, leaf_bytes):
    def book(start, number):
        return lambda value: slots_in(value).setdefault(key_of(start), number)

    steps = [book(FIRST, 1), book(SECOND, 2), book(FIRST, 3), book(SECOND.astimezone(UTC), 4)]
    assert run(annotation, initial, steps, leaf_bytes) == [1, 2, 1, 2]


def test_an_item_of_a_set_goes_by_the_instant():
    steps = [lambda it: it.add(SECOND), lambda it: (FIRST in it, SECOND in it)]
    assert run(set[datetime], set(), steps, 512) == [None, (False, True)]


def test_a_model_cannot_have_one_instant_twice():
    model = create_model("Model", slots=dict[datetime, int])
    steps = [lambda it: it.slots.setdefault(FIRST, 1)] * 2
    with pytest.raises(MisuseError, match="two of its keys are the same instant"):
        run(model, model(slots={}), steps, 512)


def test_the_key_of_a_shared_dict_goes_by_the_instant(node):
    slots = node.dict[datetime, str]("slots")
    slots.set(FIRST, "ann")
    slots.set(SECOND, "bob")
    assert [slots.get(it) for it in (FIRST, SECOND.astimezone(UTC))] == ["ann", "bob"]


@pytest.mark.parametrize("stored", [SECOND, SECOND.astimezone(UTC)])
def test_compare_and_set_goes_by_the_instant(node, stored):
    shared = node.dict[str, Slot]("slots")
    shared.set("a", Slot(stored))
    assert not shared.compare_and_set("a", Slot(FIRST), Slot(NIGHT))
    assert shared.compare_and_set("a", Slot(SECOND), Slot(NIGHT))


def test_an_offset_is_text_that_msgspec_alone_decodes():
    _, data = msgpack.decode(places.ObjectValue(Slot).write(Slot(NIGHT)))
    assert msgpack.decode(data, type=Slot).start.isoformat() == "2030-03-01T00:30:00+01:00"


def test_an_offset_with_seconds_becomes_utc():
    place = places.Argument(datetime)
    moment = datetime(1880, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert repr(place.read(place.write(moment))) == repr(moment.astimezone(UTC))


@pytest.mark.parametrize("place", [places.ObjectValue, places.State, places.Argument])
def test_where_text_would_stay_text_a_datetime_becomes_utc(place):
    model = create_model("Model", typed=datetime, untyped=Any)
    found = place(model)
    read = found.read(found.write(model(typed=NIGHT, untyped=NIGHT)))
    assert (read.typed.day, read.untyped.day, read.untyped) == (1, 28, NIGHT)


def test_an_argument_with_an_offset_omits_a_field_of_a_later_version():
    class Visit(Struct):
        at: datetime
        note: Annotated[str, Since(2)] = ""

    payload = places.Argument(Visit).write(Visit(NIGHT))
    assert msgpack.decode(payload) == {"take": {"value": {"at": NIGHT.isoformat()}}}
