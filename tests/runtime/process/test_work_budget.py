"""A `WorkBudget` spreads work over iterations of the event loop."""

import asyncio
import time
from collections import Counter

import pytest

from paxos.errors import MisuseError
from paxos.runtime import WorkBudget
from paxos.testing._virtual_loop import VirtualLoop, run_in_virtual_time


class BusyLoop(VirtualLoop):
    """A virtual loop on which computing takes time."""

    computed = 0.0

    def time(self):
        return super().time() + self.computed


def compute(seconds):
    asyncio.get_running_loop().computed += seconds


def run(main, loop_factory=BusyLoop):
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(main)


class Iterations:
    """Counts the iterations of the running loop."""

    def __init__(self):
        self.count = 0
        self._step()

    def _step(self):
        self.count += 1
        asyncio.get_running_loop().call_soon(self._step)


async def run_tasks(count, work):
    """Run tasks that are all ready at once. Return the iteration in which each did its work."""
    budget = WorkBudget()
    iterations = Iterations()
    worked = {}

    async def task(number):
        await budget.wait()
        worked[number] = iterations.count
        work()

    await asyncio.gather(*(task(number) for number in range(count)))
    return worked


@pytest.mark.parametrize(("seconds", "together"), [(0.02, 1), (0.003, 4), (0.0, 200)])
def test_an_iteration_starts_work_until_its_time_is_used_up(seconds, together):
    worked = run(run_tasks(200, lambda: compute(seconds)))
    assert set(Counter(worked.values()).values()) == {together}


@pytest.mark.parametrize("seconds", [0.02, 0.003, 0.0001])
def test_waiters_continue_in_order(seconds):
    assert list(run(run_tasks(200, lambda: compute(seconds)))) == list(range(200))


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
def test_real_loops_measure_real_time(module):
    def spin():
        until = time.monotonic() + 0.011
        while time.monotonic() < until:
            pass

    worked = run(run_tasks(4, spin), pytest.importorskip(module).new_event_loop)
    assert len(set(worked.values())) == 4


def test_real_time_does_not_count_on_the_virtual_loop():
    worked = run_in_virtual_time(run_tasks(20, lambda: sum(range(100_000))))
    assert len(set(worked.values())) == 1


@pytest.mark.parametrize("iterations", range(1, 6))
@pytest.mark.parametrize("cancelled", [1, 70])
def test_cancelled_waiters_do_not_block_the_others(iterations, cancelled):
    async def main():
        budget = WorkBudget()

        async def task():
            await budget.wait()
            compute(0.02)

        tasks = [asyncio.create_task(task()) for _ in range(80)]
        for _ in range(iterations):
            await asyncio.sleep(0)
        pending = [task for task in tasks if not task.done()]
        for task in pending[:cancelled]:
            task.cancel()
        _, stuck = await asyncio.wait(tasks, timeout=60)
        assert not stuck

    run(main())


def test_newcomers_do_not_starve_a_waiter():
    async def main():
        budget = WorkBudget()
        loop = asyncio.get_running_loop()

        def newcomer():
            loop.call_soon(newcomer)
            if budget.has_time():
                compute(0.02)

        newcomer()
        async with asyncio.timeout(0.1):
            await budget.wait()
        assert loop.time() < 0.1

    run(main())


def test_an_idle_budget_lets_the_loop_sleep():
    async def main():
        await WorkBudget().wait()
        await asyncio.sleep(5)  # virtual time advances only while no callback is scheduled
        return asyncio.get_running_loop().time()

    assert run(main()) == 5


@pytest.mark.parametrize("seconds", [0, -1, float("nan")])
def test_a_budget_must_be_positive(seconds):
    with pytest.raises(MisuseError, match="positive number of seconds"):
        WorkBudget(seconds)
