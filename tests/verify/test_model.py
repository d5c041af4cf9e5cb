"""What a good exploration comes to: everything that its bounds allow."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.verify import Bounds, explore, separate_roles
from paxos.proof.verify.decision_model import SOMETIMES, DecisionModel

AB = ClusterModel(("A", "B"))
XY = (("A", "x"), ("B", "y"))
DUEL = Bounds(AB, XY, ballots=3)


def reached(bounds: Bounds) -> dict[str, bool]:
    return {each.id: each.reached for each in explore(bounds).sometimes}


@pytest.mark.long
def test_a_duel_reaches_every_coverage_goal_within_its_bounds() -> None:
    assert reached(DUEL) == dict.fromkeys(reached(DUEL), True)
    assert {"ballot-lost", "adopted"} <= set(reached(DUEL))


@pytest.mark.long
def test_a_crash_run_covers_lost_persists_group_commits_and_kept_votes() -> None:
    found = reached(Bounds(AB, XY, ballots=2, crashes=1))
    assert all(found[id] for id in ("persist-lost", "group-commit", "vote-kept"))


def test_adoption_in_the_last_ballot_is_covered() -> None:
    assert reached(separate_roles(2, 2, 2))["adopted"]


@pytest.mark.parametrize(
    ("bounds", "impossible"),
    [
        (DUEL, {"persist-lost", "group-commit", "vote-kept", "leadership-lost"}),
        (replace(DUEL, crashes=1, restarts=False), {"vote-kept", "leadership-lost"}),
        (replace(DUEL, ballots=1, crashes=1), {"ballot-lost", "adopted", "leadership-lost"}),
        (replace(DUEL, cluster=ClusterModel(("A", "B"), Kind.HEARTBEAT), crashes=1), set[str]()),
    ],
    ids=["no crash", "no restart", "one ballot", "heartbeats"],
)
def test_coverage_goals_outside_the_bounds_are_not_required(
    bounds: Bounds, impossible: set[str]
) -> None:
    assert set(SOMETIMES) - set(DecisionModel(bounds).sometimes) == impossible
