"""States explored per second on one core, compared with a plain search of the published spec.

The plain search stores tuples and sets, and has four actions. The explorer runs the library's own
classes, checks all invariants after each step, and stores full states. Many of those correspond to
one state of the specification.
"""

from typing import Any

import pytest

from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.verify import Bounds, Progress, SearchPlan, explore, separate_roles
from verify.published import explore as explore_published

STATES = 100_000
"""Enough states to measure the speed, including the time to fill the cache of transitions."""

SEPARATE_ROLES = separate_roles(3, 2, 3)
NODES = Bounds(ClusterModel(("A", "B", "C")), (("A", "x"), ("B", "y")), ballots=2, crashes=1)

pytestmark = pytest.mark.benchmark(group="states explored", min_rounds=3)


def enough(progress: Progress) -> str | None:
    return "enough" if progress.states >= STATES else None


@pytest.mark.long
def test_plain_python(benchmark: Any) -> None:
    benchmark.extra_info["is_baseline"] = True
    reached = benchmark(explore_published, acceptors=3, values=2, ballots=2)
    benchmark.extra_info["count"] = len(reached.states)
    assert len(reached.states) == 3_921


@pytest.mark.long
def test_separate_roles(benchmark: Any) -> None:
    plan = SearchPlan(symmetry=False, watch=enough)
    states = benchmark(lambda: explore(SEPARATE_ROLES, plan).progress.states)
    benchmark.extra_info.update(count=states, wanted_rate=100_000)


@pytest.mark.long
def test_separate_roles_with_symmetry(benchmark: Any) -> None:
    """Each state represents up to six states, one for each permutation of the three acceptors."""
    states = benchmark(lambda: explore(SEPARATE_ROLES, SearchPlan(watch=enough)).progress.states)
    benchmark.extra_info["count"] = states


@pytest.mark.long
def test_nodes(benchmark: Any) -> None:
    """Most of the time goes into transitions that are not cached yet."""
    states = benchmark(lambda: explore(NODES, SearchPlan(watch=enough)).progress.states)
    benchmark.extra_info["count"] = states
