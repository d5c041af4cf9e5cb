"""Undo and the steps of a snapshot cost the same at two sizes of the state, ten times apart.

Work is counted as lines of Python that run, and bytes that are allocated at the peak.
"""

import heapq
import sys
import tracemalloc
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TypedDict
from unittest.mock import Mock

import pytest
from msgspec import Struct

from paxos.errors import MisuseError
from paxos.state_machine import Replica, TypedStateMachine
from paxos.state_machine._classic import chunking
from paxos.state_machine._replica import snapshots


class Job(Struct):
    tries: int = 0
    tags: list[str] = []


class Shop(Struct):
    stock: dict[int, int] = {}
    pages: dict[int, bytes] = {}


class Checked(Struct):
    rows: list[int] = []
    name: str = ""

    def __post_init__(self):
        self.name = self.name.strip()


class Entry(TypedDict):
    tries: int


class Large(TypedStateMachine):
    runs_on_every_node = True
    numbers: dict[int, int]
    rows: list[int]
    jobs: dict[int, Job]
    queue: list[Job]
    entries: dict[int, Entry]
    shops: dict[str, Shop]
    nested: dict[str, dict[int, int]]
    checked: Checked = Checked()
    total: int = 0


CONTENTS = {
    "numbers": lambda size: dict.fromkeys(range(size), 0),
    "rows": lambda size: [*range(size)],
    "jobs": lambda size: {key: Job() for key in range(size)},
    "queue": lambda size: [Job() for _ in range(size)],
    "entries": lambda size: {key: Entry(tries=0) for key in range(size)},
    "shops": lambda size: {"a": Shop(dict.fromkeys(range(size), 0))},
    "nested": lambda size: {"a": dict.fromkeys(range(size), 0)},
    "checked": lambda size: Checked([*range(size)]),
}


def fill(machine, **values):
    machine.run_kept(lambda: vars(machine).update(values))
    return machine


@pytest.fixture(scope="module")
def machines():
    return [
        fill(Large(), **{name: make(size) for name, make in CONTENTS.items()})
        for size in (1100, 11_000)
    ]


def work_of(run):
    lines = 0

    def trace(*_):
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    tracemalloc.start()
    sys.settrace(trace)
    try:
        run()
        return lines, tracemalloc.get_traced_memory()[1]
    finally:
        sys.settrace(before)
        tracemalloc.stop()


CHANGES = {
    "set a key": lambda it: it.numbers.update({5: 1}),
    "remove a key": lambda it: it.numbers.pop(5),
    "remove the last key": lambda it: it.numbers.popitem(),
    "move a key to the end": lambda it: it.numbers.update({5: it.numbers.pop(5)}),
    "remove a nested key": lambda it: it.nested["a"].pop(5),
    "remove a key in a struct": lambda it: it.shops["a"].stock.pop(5),
    "remove a large value": lambda it: it.shops.pop("a"),
    "remove a slice": lambda it: it.rows.__delitem__(slice(2, 5)),
    "set a field": lambda it: setattr(it.jobs[5], "tries", 1),
    "set a field to a wrong value": lambda it: setattr(it.jobs[5], "tries", "many"),
    "set a field in a list to a wrong value": lambda it: setattr(it.queue[-9], "tries", "many"),
    "add a wrong record": lambda it: it.jobs.update({5: Job(1 << 70)}),
    "replace a record in a list": lambda it: it.queue.__setitem__(3, Job()),
    "rotate a list": lambda it: (it.queue.append(Job()), it.queue.pop(0)),
    "read the first record": lambda it: next(iter(it.queue)).tags.append("a"),
    "change a typed dict": lambda it: it.entries[5].update(tries=1),
    "change a record with __post_init__": lambda it: it.checked.rows.__setitem__(5, 1),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_failed_command_costs_the_same_in_a_larger_state(machines, change):
    def fail(machine):
        with suppress(MisuseError):
            machine.run_kept(lambda: (CHANGES[change](machine), setattr(machine, "total", 1 << 70)))

    for machine in machines:
        fail(machine)  # the first removal from a dict makes a list of its keys
    small, large = (work_of(partial(fail, machine)) for machine in machines)
    assert large[0] == small[0]
    assert large[1] < small[1] + 10_000


SNAPSHOTS = {
    **{name: (name, CONTENTS[name]) for name in CONTENTS.keys() - {"checked"}},
    "large values": ("shops", lambda size: {"a": Shop({}, dict.fromkeys(range(size), bytes(900)))}),
}


@pytest.mark.parametrize("case", sorted(SNAPSHOTS))
def test_a_snapshot_step_costs_only_one_extra_shallow_copy_in_a_larger_state(case, monkeypatch):
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 64)
    monkeypatch.setattr(chunking, "ITEMS_PER_PART", 32)
    monkeypatch.setattr(chunking, "NESTED_ITEMS_PER_PART", 200 if case == "large values" else 70)
    monkeypatch.setattr(chunking, "PART_BYTES", 4000)
    name, make = SNAPSHOTS[case]

    def longest_step(size):
        replica, taking = Replica(Large), []
        fill(replica.machine, **{name: make(size)})
        steps = [work_of(lambda: taking.append(replica.snapshot()))]
        steps += [work_of(lambda: next(taking[0], None)) for _ in range(20)]
        return [max(column) for column in zip(*steps, strict=True)]

    small, large = longest_step(150), longest_step(1500)
    assert large[0] < 1.5 * small[0]
    assert large[1] < 1.5 * small[1] + 1500 * 16


@pytest.mark.parametrize("size", [100, 1000])
def test_a_snapshot_step_measures_only_the_values_that_fill_a_part(size, monkeypatch):
    measure = Mock(wraps=chunking.length_hint)
    monkeypatch.setattr(chunking, "length_hint", measure)
    monkeypatch.setattr(chunking, "ITEMS_PER_PART", 8)
    monkeypatch.setattr(chunking, "PART_BYTES", 4000)

    class Shops(TypedStateMachine):
        runs_on_every_node = True
        shops: dict[str, Shop]

    shop = Shop(pages=dict.fromkeys(range(size), bytes(900)))
    next(fill(Shops(), shops={"a": shop}).snapshot())
    assert 0 < measure.call_count < 100


def test_a_heap_of_records_may_change_while_a_snapshot_is_taken():
    @dataclass(order=True)
    class Task:
        due: int

    class Tasks(TypedStateMachine):
        runs_on_every_node = True
        heap: list[Task]

    machine = fill(Tasks(), heap=[Task(1), Task(2)])
    before, taking = [*machine.snapshot()], machine.snapshot()
    machine.run_kept(lambda: setattr(heapq.heappop(machine.heap), "due", 9))
    assert [*taking] == before


def test_an_abandoned_snapshot_keeps_no_copies():
    replica = Replica(Large)
    taking = replica.snapshot()
    taking.close()
    assert not vars(replica.machine)["(changes)"].journal.views
