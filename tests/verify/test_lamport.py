"""Separate roles reach exactly the states of Lamport's published specification."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.proof.verify import Bounds, separate_roles, specification
from paxos.proof.verify.lamport import TLC_COUNTS, SpecState, projected
from variants import first_quick
from verify import published
from verify.searches import searched, without

SIZES = {(1, 1, 1): 4, (2, 1, 2): 12, (2, 2, 2): 12, (3, 2, 2): 16}
"""Acceptors, values, ballots: the depth. TLC counts the states of the longest way, so one more."""

SMALL = [(2, 1, 2), pytest.param((2, 2, 2), marks=pytest.mark.long)]


def reached(bounds: Bounds) -> tuple[set[SpecState], int]:
    """The states of the specification that our classes come to, and the depth of their graph."""
    graph, depth = projected(searched(bounds))
    return set(graph), depth


def specified(acceptors: int, values: int, ballots: int) -> tuple[set[SpecState], int]:
    found = published.explore(acceptors, values, ballots)
    return {tuple(state) for state in found.states}, found.depth


@pytest.mark.parametrize("size", first_quick(SIZES, 3), ids=str)
def test_the_implementation_reaches_exactly_the_states_of_the_specification(
    size: tuple[int, int, int],
) -> None:
    ours, depth = reached(separate_roles(*size))
    assert (len(ours), depth) == (TLC_COUNTS.get(size, 5), SIZES[size])
    assert (ours, depth) == specified(*size)


@pytest.mark.long
@pytest.mark.parametrize("size", [(3, 1, 2), (2, 3, 2), (4, 1, 2), (2, 2, 3), (3, 1, 3)], ids=str)
def test_larger_models_also_match_the_specification(size: tuple[int, int, int]) -> None:
    assert reached(separate_roles(*size)) == specified(*size)


@pytest.mark.parametrize("size", SMALL, ids=str)
def test_nacks_and_decisions_do_not_change_the_specification_states(
    size: tuple[int, int, int],
) -> None:
    assert reached(separate_roles(*size, hints=True)) == reached(separate_roles(*size))


@pytest.mark.parametrize("size", SMALL, ids=str)
def test_unobservable_steps_do_not_change_the_specification_states(
    size: tuple[int, int, int],
) -> None:
    every_step = replace(separate_roles(*size), every_step=True)
    assert reached(every_step) == reached(separate_roles(*size))


@pytest.mark.parametrize("size", SMALL, ids=str)
def test_crashes_do_not_change_the_specification_states(size: tuple[int, int, int]) -> None:
    ours, _ = reached(separate_roles(*size, crashes=1))
    assert ours == specified(*size)[0]


@pytest.mark.parametrize(("size", "wrong"), [((2, 1, 2), 196), ((2, 2, 2), 385)], ids=str)
def test_answering_a_duplicate_prepare_from_current_state_leaves_the_specification(
    size: tuple[int, int, int], wrong: int
) -> None:
    """It breaks no invariant: nothing but the exact count shows it."""
    found = specification(without("equal-prepare-equal-answer", separate_roles(*size)))
    assert found.exhausted
    assert found.distinct == wrong


def test_a_stopped_search_is_not_exhaustive() -> None:
    found = specification(separate_roles(2, 1, 2), watch=lambda _: "enough")
    assert not found.exhausted
    assert found.stopped == "enough"
