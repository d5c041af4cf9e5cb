"""`TimeBudget`, with a clock that the test controls."""

from paxos._engine.pacing.budget import TimeBudget


class Clock:
    now = 100.0

    def __call__(self):
        return self.now


def test_only_the_time_inside_blocks_counts():
    clock = Clock()
    budget = TimeBudget(clock, seconds=1.0)
    spent = []
    for _ in range(4):
        with budget:
            clock.now += 0.25
        clock.now += 10.0
        spent.append(budget.is_spent())
    assert spent == [False, False, False, True]


def test_a_budget_runs_out_within_a_block():
    clock = Clock()
    budget = TimeBudget(clock, seconds=1.0)
    with budget:
        clock.now += 0.5
        assert not budget.is_spent()
        clock.now += 0.5
        assert budget.is_spent()


def test_an_overrun_is_not_carried_into_the_next_tick():
    clock = Clock()
    budget = TimeBudget(clock, seconds=1.0)
    with budget:
        clock.now += 10.0
    budget.renew()
    with budget:
        clock.now += 0.75
    assert not budget.is_spent()
