"""The bootstrap rule in every order of messages, crashes and lost disks."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos._engine.cluster.bootstrap import Bootstrapper
from paxos.errors import MisuseError
from paxos.immutable import replace
from paxos.proof.rules.bootstrap import VotesBeforeAllJoin
from paxos.proof.verify.bootstrap import (
    BootstrapBounds,
    BootstrapModel,
    NodeState,
    explore_bootstrap,
    file_of,
    has_quorum,
)

ABC, BC, ABCD = ("A", "B", "C"), ("B", "C"), ("A", "B", "C", "D")


@pytest.mark.parametrize(
    "bounds",
    [
        BootstrapBounds(lost=1),
        BootstrapBounds(lost=0, edited=BC),
        pytest.param(BootstrapBounds(lost=0, edited=ABCD), marks=pytest.mark.long),
        pytest.param(BootstrapBounds(lost=2), marks=pytest.mark.long),
        pytest.param(BootstrapBounds(lost=1, rounds=2), marks=pytest.mark.long),
        pytest.param(BootstrapBounds(lost=1, edited=ABCD), marks=pytest.mark.long),
        pytest.param(BootstrapBounds(lost=2, edited=BC), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_no_second_log_begins_while_a_disk_of_the_first_one_exists(bounds: BootstrapBounds) -> None:
    assert explore_bootstrap(bounds).way == ()


def test_without_the_rule_a_second_log_forgets_the_first_one() -> None:
    assert explore_bootstrap(BootstrapBounds(lost=2), VotesBeforeAllJoin).way == (
        "A0 joins A0+B0+C0",
        "A0 may vote",
        "B0 joins A0+B0+C0",
        "B0 may vote",
        "the log of A0+B0+C0 decides something",
        "A loses its disk",
        "A1 joins A1+B0+C0",
        "A1 may vote",
        "C0 joins A1+B0+C0",
        "C0 may vote",
        "the log of A1+B0+C0 decides something",
        "a second log decides something, while B still has a disk of the first one",
    )


@pytest.mark.parametrize(
    ("bounds", "file"),
    [
        (BootstrapBounds(lost=0), ABC),
        (BootstrapBounds(lost=0, edited=BC), ABC),
        pytest.param(BootstrapBounds(lost=0, edited=ABCD), ABCD, marks=pytest.mark.long),
        pytest.param(BootstrapBounds(lost=1), ABC, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_bootstrap_completes_with_equal_files_unless_a_late_message_splits_the_members(
    bounds: BootstrapBounds, file: tuple[str, ...]
) -> None:
    """A late message can let one vote in a list that another has given up at that moment."""
    model = BootstrapModel(bounds)
    for point in (walk := model.walk()):
        end = settled(_with_file(model.nodes_of(point), file))
        assert has_begun(end) or are_divided(end), walk.way_to(point)


def are_divided(nodes: list[NodeState]) -> bool:
    """Whether one votes in a list that another will never vote in."""
    plans = [each.record.plan for each in nodes if each.votes]
    return any(
        plan is not None and each.record.is_in(plan) and each.record.round > plan.round
        for each in nodes
        for plan in plans
    )


def _with_file(nodes: Iterable[NodeState], file: tuple[str, ...]) -> list[NodeState]:
    return [node._replace(record=replace(node.record, initial_members=file)) for node in nodes]


def settled(nodes: list[NodeState]) -> list[NodeState]:
    """Exchange replies between the members, without faults, until nothing changes."""
    at, quiet = 0, 0
    while quiet < len(nodes):
        node = nodes[at]
        after = node if node.votes else _next(node, [each for each in nodes if each is not node])
        quiet = quiet + 1 if after == node else 0
        nodes = [*nodes[:at], after, *nodes[at + 1 :]]
        at = (at + 1) % len(nodes)
    return nodes


def _next(node: NodeState, others: list[NodeState]) -> NodeState:
    bootstrapper = Bootstrapper(node.record, file_of(node.record.initial_members))
    try:
        for each in others:
            bootstrapper.receive(each.answer)
    except MisuseError:
        return node  # it comes too late
    if bootstrapper.may_vote:
        return node._replace(votes=True)
    return node if bootstrapper.to_save is None else node._replace(record=bootstrapper.to_save)


def has_begun(nodes: list[NodeState]) -> bool:
    """Whether a quorum votes in one log."""
    return any(
        has_quorum(nodes, each.record.plan)
        for each in nodes
        if each.votes and each.record.plan is not None
    )
