"""A list that `heapq` changes is the same with or without a restart."""

import cProfile
import heapq
import sys
from contextlib import nullcontext
from heapq import heappush as push
from random import Random
from types import ModuleType
from typing import Annotated

import pytest
from msgspec import Meta, Struct

from paxos import MisuseError
from paxos.objects import with_objects
from paxos.state_machine import CommandError, TypedStateMachine, command
from paxos.state_machine._classic import heaps
from paxos.state_machine._types.versions import version_of


class Job(Struct, order=True):
    due: float


class Shelf(Struct):
    times: list[float] = []

    def put(self, time):
        push(self.times, time)


class Scheduler(TypedStateMachine):
    runs_on_every_node = True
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
    runs_on_every_node = True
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
        runs_on_every_node = True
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
        runs_on_every_node = True
        rows: list[list[float]]

        @command
        def add(self) -> None:
            push(self.rows, [1])

    machine = Rows()
    machine.add()
    machine.run_undone(lambda: machine.rows[0].append(2.0))
    assert repr(machine.rows) == "[[1.0]]"


# Values that no snapshot can hold.


class Retry(Struct, order=True):
    due: int
    backoff: Annotated[int, Meta(ge=0)] = 1


class Lane(Struct):
    heap: list[Retry] = []
    numbers: list[int] = []


def change_after_the_push(heap, bad):
    retry = heapq.heappop(heap)
    push(heap, retry)
    retry.backoff = bad


def change_the_last_of_six(heap, bad):
    retries = [heapq.heappop(heap) for _ in range(6)]
    retries[-1].backoff = bad
    for retry in reversed(retries):
        push(heap, retry)


def push_before_others(heap, bad):
    for number in range(100):
        push(heap, Retry(5000 + number, 1 if number else bad))


def replace_the_top(heap, bad):
    heapq.heapreplace(heap, Retry(5000, bad))


def push_and_raise(heap, bad):
    push(heap, Retry(5000, bad))
    raise KeyError


def push_and_reject(heap, bad):
    push(heap, Retry(5000, bad))
    raise CommandError("this would keep valid changes")


MISTAKES = [
    change_after_the_push,
    change_the_last_of_six,
    push_before_others,
    replace_the_top,
    push_and_raise,
    push_and_reject,
]
HEAPS = {
    "attribute": lambda machine: machine.heap,
    "field": lambda machine: machine.lane.heap,
    "field in a dict": lambda machine: machine.lanes["a"].heap,
}


def machine_with(heap_of, items, change):
    """Return a machine with this heap, whose command `run` calls `change`."""

    class Retries(TypedStateMachine):
        runs_on_every_node = True
        heap: list[Retry]
        lane: Lane = Lane()
        lanes: dict[str, Lane] = {"a": Lane()}  # noqa: RUF012 - each machine gets a copy
        short: Annotated[list[int], Meta(max_length=1)]
        runs: int = 0

        @command
        def run(self) -> None:
            heapq.heapify([])  # `change` is hidden in a closure
            self.runs += 1
            change(self)

    machine = Retries()
    machine.run_kept(lambda: heap_of(machine).extend(items))
    return machine


@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("heap_of", HEAPS.values(), ids=HEAPS)
@pytest.mark.parametrize("bad", [1 << 64, -1, "text"])
def test_a_command_that_corrupts_a_small_heap_changes_nothing(mistake, heap_of, bad):
    machine = machine_with(heap_of, map(Retry, range(9)), lambda it: mistake(heap_of(it), bad))
    before = [*machine.snapshot()]
    with pytest.raises((MisuseError, KeyError)):
        machine.run()
    assert [*machine.snapshot()] == before


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_command_that_corrupts_a_large_heap_leaves_a_valid_one(mistake):
    items = [Retry(due) for due in range(1500)]
    machine = machine_with(HEAPS["attribute"], items, lambda it: mistake(it.heap, 1 << 64))
    with pytest.raises((MisuseError, KeyError)):
        machine.run()
    copy = type(machine)()
    copy.restore(machine.snapshot())
    expected = items[1:] if mistake is replace_the_top else items
    assert [heapq.heappop(copy.heap) for _ in expected] == expected


@pytest.mark.parametrize(
    ("heap_of", "bad"),
    [
        (lambda it: it.short, 2),
        (lambda it: it.lane.numbers, 1 << 64),
        (lambda it: it.lanes["a"].numbers, 0.5),
    ],
)
def test_an_invalid_push_of_a_number_is_undone(heap_of, bad):
    machine = machine_with(heap_of, [1], lambda it: push(heap_of(it), bad))
    with pytest.raises(MisuseError):
        machine.run()
    assert heap_of(machine) == [1]


def test_an_invalid_heap_that_the_command_discards_does_not_matter():
    def change(machine):
        push(machine.heap, Retry(1 << 64))
        machine.heap = []

    machine = machine_with(HEAPS["attribute"], [], change)
    machine.run()
    assert machine.runs == 1


def test_another_failure_keeps_a_valid_push_so_that_old_logs_replay_alike():
    machine = machine_with(HEAPS["attribute"], [], lambda it: push_and_raise(it.heap, 1))
    with pytest.raises(KeyError):
        machine.run()
    assert machine.heap == [Retry(5000)]


@pytest.mark.parametrize("seed", range(12))
def test_any_item_that_passes_through_a_large_heap_is_checked(seed):
    random = Random(seed)
    heap_of = [*HEAPS.values()][seed % 3]

    def change(machine):
        heap = heap_of(machine)
        held = [heapq.heappop(heap) for _ in range(150)]
        held += [Retry(0) for _ in range(150)]
        for retry in held:
            retry.due = random.randrange(2000, 3000)
            random.choice([push, heapq.heapreplace, heapq.heappushpop])(heap, retry)
        random.choice(held).backoff = 1 << 64

    machine = machine_with(heap_of, map(Retry, range(1100)), change)
    with pytest.raises(MisuseError):
        machine.run()
    type(machine)().restore(machine.snapshot())


@pytest.mark.parametrize("count", [9, 1100])
def test_an_invalid_item_that_heapify_has_moved_is_removed(count):
    def change(machine):
        machine.heap.append(Retry(-1, -1))
        heapq.heapify(machine.heap)

    machine = machine_with(HEAPS["attribute"], map(Retry, range(count)), change)
    with pytest.raises(MisuseError):
        machine.run()
    assert Retry(-1, -1) not in machine.heap


@pytest.mark.parametrize("count", [9, 1100])
def test_invalid_items_from_an_earlier_release_can_be_popped_one_by_one(count):
    machine = machine_with(HEAPS["attribute"], [], lambda it: heapq.heappop(it.heap))
    list.extend(machine.heap, [Retry(due, -1) for due in range(count)])
    machine.run()
    assert len(machine.heap) == count - 1


@pytest.mark.parametrize(("objects_version", "is_checked"), [(0, True), (4, False), (5, True)])
def test_heaps_are_checked_only_once_all_nodes_do(objects_version, is_checked):
    own = type(machine_with(HEAPS["attribute"], [], lambda it: push(it.heap, Retry(0.5))))
    machine = with_objects(own)()
    machine.active_version = version_of(objects_version, 1)
    with pytest.raises(MisuseError) if is_checked else nullcontext():
        machine.apply(own.run.call().payload)
    assert machine.own.heap == ([] if is_checked else [Retry(0.5)])


@pytest.mark.parametrize("profiler", [nullcontext, cProfile.Profile])
def test_a_command_leaves_the_profiler_as_it_was(profiler):
    items = map(Retry, range(1100))
    machine = machine_with(HEAPS["attribute"], items, lambda it: replace_the_top(it.heap, -1))
    with profiler():
        before = sys.getprofile()
        with pytest.raises(MisuseError):
            machine.run()
        assert sys.getprofile() is before
