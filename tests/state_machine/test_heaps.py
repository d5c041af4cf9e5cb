"""A list that `heapq` changes is the same with or without a restart."""

import heapq
from heapq import heappush as push
from types import ModuleType

import pytest
from msgspec import Struct

from paxos.state_machine import CommandError, TypedStateMachine, command
from paxos.state_machine._typed import heaps


class Job(Struct, order=True):
    due: float


class Shelf(Struct):
    times: list[float] = []

    def put(self, time):
        push(self.times, time)


class Scheduler(TypedStateMachine):
    jobs: list[Job]
    pairs: list[tuple[float, str]]
    named: dict[str, list[Job]]
    shelf: Shelf = Shelf()

    @command
    def fill(self, count: int) -> None:
        self.jobs = [Job(float(due)) for due in range(count)]
        self.named["a"] = self.jobs

    @command
    def again(self) -> None:
        job = heapq.heappop(self.jobs)
        job.due = 5
        heapq.heappush(self.jobs, job)

    @command
    def again_in_a_dict(self) -> None:
        reschedule(self.named["a"])

    @command
    def again_and_reject(self) -> None:
        self.again()
        raise CommandError("the change is kept")

    @command
    def push_a_tuple(self) -> None:
        self._push((5, "a"))

    @command
    def push_in_a_record(self) -> None:
        self.shelf.put(5)

    @command
    def schedule(self, due: float, name: str) -> None:
        self._push((due, name))

    def _push(self, pair):
        push(self.pairs, pair)


def reschedule(jobs):
    job = heapq.heappop(jobs)
    job.due = 5
    heapq.heappush(jobs, job)


def restored(machine):
    copy = Scheduler()
    copy.restore(machine.snapshot())
    return copy


def state_of(machine):
    return repr([machine.jobs, machine.pairs, machine.named, machine.shelf])


@pytest.mark.parametrize("count", [1, 20, heaps.SMALL_HEAP + 1])
@pytest.mark.parametrize(
    "name", ["again", "again_in_a_dict", "again_and_reject", "push_a_tuple", "push_in_a_record"]
)
def test_items_pushed_by_heapq_are_normalized_after_the_command(name, count):
    machine = Scheduler()
    machine.fill(count)
    before = state_of(machine)
    try:
        machine.apply(getattr(Scheduler, name).call().payload)
    except CommandError:
        assert name == "again_and_reject"
    assert before != state_of(machine) == state_of(restored(machine))


def test_a_change_that_was_not_normalized_does_not_prevent_a_snapshot():
    machine = Scheduler()
    machine.fill(1)
    machine.run_kept(lambda: reschedule(machine.jobs))
    assert repr(restored(machine).jobs) == "[Job(due=5.0)]"


def test_a_command_without_heapq_is_not_checked():
    assert not heaps.uses_heapq(Scheduler, Scheduler.fill.function)


def test_a_command_with_heapq_gets_its_arguments():
    machine = Scheduler()
    machine.schedule(5, name="a")
    assert repr(machine.pairs) == "[(5.0, 'a')]"


helpers = ModuleType("helpers")
helpers.postpone = reschedule


class Indirect(TypedStateMachine):
    jobs: list[Job]

    @staticmethod
    def static(jobs):
        reschedule(jobs)

    @classmethod
    def shared(cls, jobs):
        reschedule(jobs)

    @command
    def by_a_static_method(self) -> None:
        self.static(self.jobs)

    @command
    def by_a_class_method(self) -> None:
        self.shared(self.jobs)

    @command
    def by_a_module(self) -> None:
        helpers.postpone(self.jobs)


@pytest.mark.parametrize("name", ["by_a_static_method", "by_a_class_method", "by_a_module"])
def test_heapq_is_noticed_in_a_helper(name):
    machine = Indirect()
    machine.run_kept(lambda: machine.jobs.append(Job(1.0)))
    getattr(machine, name)()
    assert repr(machine.jobs) == "[Job(due=5.0)]"


def test_a_small_heap_is_normalized_in_full():
    class Times(TypedStateMachine):
        times: list[float]

        @command
        def fill(self) -> None:
            for time in range(heaps.SMALL_HEAP):
                push(self.times, time)

    machine = Times()
    machine.fill()
    assert machine.times == [*range(heaps.SMALL_HEAP)]
    assert {type(time) for time in machine.times} == {float}


def test_a_normalized_item_is_tracked_like_any_other():
    class Rows(TypedStateMachine):
        rows: list[list[float]]

        @command
        def add(self) -> None:
            push(self.rows, [1])

    machine = Rows()
    machine.add()
    machine.run_undone(lambda: machine.rows[0].append(2.0))
    assert repr(machine.rows) == "[[1.0]]"
