"""The founding rule in every order of messages, crashes and lost disks."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos.engine.bootstrap import Bootstrapper
from paxos.errors import MisuseError
from paxos.immutable import replace
from paxos.proof.rules.founding import VotesUnjoined
from paxos.proof.verify.founding import (
    FounderNode,
    FoundingBounds,
    FoundingModel,
    Place,
    Step,
    explore_founding,
    file_of,
    has_quorum,
    places,
    way_to,
)

ABC, BC, ABCD = ("A", "B", "C"), ("B", "C"), ("A", "B", "C", "D")


@pytest.mark.parametrize(
    "bounds",
    [
        FoundingBounds(lost=1),
        FoundingBounds(lost=0, edited=BC),
        pytest.param(FoundingBounds(lost=0, edited=ABCD), marks=pytest.mark.long),
        pytest.param(FoundingBounds(lost=2), marks=pytest.mark.long),
        pytest.param(FoundingBounds(lost=1, rounds=2), marks=pytest.mark.long),
        pytest.param(FoundingBounds(lost=1, edited=ABCD), marks=pytest.mark.long),
        pytest.param(FoundingBounds(lost=2, edited=BC), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_no_second_log_begins_while_a_disk_of_the_first_one_exists(bounds: FoundingBounds) -> None:
    assert explore_founding(bounds).way == ()


def test_without_the_rule_a_second_log_forgets_the_first_one() -> None:
    assert explore_founding(FoundingBounds(lost=2), VotesUnjoined).way == (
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
        (FoundingBounds(lost=0), ABC),
        (FoundingBounds(lost=0, edited=BC), ABC),
        pytest.param(FoundingBounds(lost=0, edited=ABCD), ABCD, marks=pytest.mark.long),
        pytest.param(FoundingBounds(lost=1), ABC, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_once_all_files_are_equal_a_log_begins_unless_a_late_message_has_divided_the_founders(
    bounds: FoundingBounds, file: tuple[str, ...]
) -> None:
    """A late message can let one vote in a list that another has given up at that moment."""
    model, before = FoundingModel(bounds), dict[Place, Step | None]()
    for place in places(model, before):
        end = settled(_with_file(model.nodes_of(place), file))
        assert has_begun(end) or are_divided(end), way_to(place, before)


def are_divided(nodes: list[FounderNode]) -> bool:
    """Whether one votes in a list that another will never vote in."""
    founded = [each.record.founding for each in nodes if each.votes]
    return any(
        founding is not None and each.record.is_in(founding) and each.record.round > founding.round
        for each in nodes
        for founding in founded
    )


def _with_file(nodes: Iterable[FounderNode], file: tuple[str, ...]) -> list[FounderNode]:
    return [node._replace(record=replace(node.record, founders=file)) for node in nodes]


def settled(nodes: list[FounderNode]) -> list[FounderNode]:
    """Let the founders hear each other, without faults, until nothing changes."""
    at, quiet = 0, 0
    while quiet < len(nodes):
        node = nodes[at]
        after = node if node.votes else _next(node, [each for each in nodes if each is not node])
        quiet = quiet + 1 if after == node else 0
        nodes = [*nodes[:at], after, *nodes[at + 1 :]]
        at = (at + 1) % len(nodes)
    return nodes


def _next(node: FounderNode, others: list[FounderNode]) -> FounderNode:
    founder = Bootstrapper(node.record, file_of(node.record.founders))
    try:
        for each in others:
            founder.receive(each.answer)
    except MisuseError:
        return node  # it comes too late
    if founder.may_vote:
        return node._replace(votes=True)
    return node if founder.to_save is None else node._replace(record=founder.to_save)


def has_begun(nodes: list[FounderNode]) -> bool:
    """Whether a quorum votes in one log."""
    return any(
        has_quorum(nodes, each.record.founding)
        for each in nodes
        if each.votes and each.record.founding is not None
    )
