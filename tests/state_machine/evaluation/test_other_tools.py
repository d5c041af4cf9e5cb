"""Running a class does not disturb the tools that share `sys.monitoring` with it."""

import cProfile

from hypothesis import find, settings
from hypothesis import strategies as st

from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._evaluation.handled_errors import watch_type_errors


def test_hypothesis_explains_a_failure_without_a_warning() -> None:
    watch_type_errors(Evaluator._run)
    assert find(st.integers(), lambda number: number > 3, settings=settings(database=None)) == 4


def test_a_profiler_can_start() -> None:
    watch_type_errors(Evaluator._run)
    with cProfile.Profile() as profile:
        sorted([2, 1])
    assert profile.getstats()
