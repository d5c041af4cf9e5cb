"""A search sees each state once, and the way that it tells to one can be gone."""

from __future__ import annotations

import subprocess
import sys
from itertools import pairwise

import pytest

from paxos.proof.verify import Bounds, SearchPlan, explore
from paxos.proof.verify.counterexample import path_to
from paxos.proof.verify.search import Progress
from verify.searches import ALL, CRASHING, DUELLING, SEPARATE, searched

every_cluster = pytest.mark.parametrize("bounds", ALL.values(), ids=ALL)


@pytest.mark.long
@every_cluster
def test_every_successor_of_a_state_is_seen_once(bounds: Bounds) -> None:
    search = searched(bounds)
    states = [state for level in search.levels for state in level]
    assert len(states) == len(set(states)) == len(search.seen) == search.progress.states
    for state in search.seen:
        assert {successor for successor, _ in search.table.successors(state)} <= search.seen


@every_cluster
def test_each_search_level_is_exactly_one_step_deeper(bounds: Bounds) -> None:
    search, nearer = searched(bounds), set[int]()
    for level, following in pairwise(search.levels):
        nearer |= set(level)
        steps = {new for state in level for new, _ in search.table.successors(state)}
        assert set(following) == steps - nearer


def test_a_path_leads_step_by_step_from_the_start() -> None:
    search = searched(CRASHING)
    path = path_to(search, search.levels[-1][0])
    assert path[0] == search.table.start()
    assert len(path) == len(search.levels)
    for here, there in pairwise(path):
        assert there in {successor for successor, _ in search.table.successors(here)}


def test_a_stopped_search_is_not_exhaustive() -> None:
    result = explore(SEPARATE, SearchPlan(watch=lambda _: "enough"))
    assert result.stopped == "enough"
    assert not result.exhausted


@pytest.mark.long
def test_progress_reports_increase_monotonically() -> None:
    told: list[tuple[int, int, int]] = []

    def watch(progress: Progress) -> None:
        told.append((progress.states, progress.transitions, progress.bytes))

    searched(DUELLING, watch=watch)
    assert len(told) > 10
    assert told == sorted(told)


@pytest.mark.long
def test_results_do_not_depend_on_the_hash_seed() -> None:
    program = (
        "from verify.searches import *\n"
        "for bounds in ALL.values():\n"
        "    search = searched(bounds)\n"
        "    print(search.levels, sorted(search.table.reached))\n"
        "    print([*search.table.encoding.bits], search.table.encoding.locals)"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": ":".join(sys.path)},
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(outputs) == 1
