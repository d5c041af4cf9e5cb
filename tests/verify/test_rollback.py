"""The detection of stale data directories, in every order of copies, restarts and contact."""

import pytest

from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos.proof.rules import members
from paxos.proof.verify.rollback import RollbackBounds, explore_rollback

REFUSED = "A is refused, although no copy of it has voted in this cluster"


class ForgetsRecords(PeerDisks):
    def start(self, run, began):
        if self._lineage and self._lineage[-1].run != run:  # a real restart
            self._known = {}
        return super().start(run, began)


class ForgetsItsRetirement(PeerDisks):
    def encode(self):
        was_outdated, self.is_outdated = self.is_outdated, False
        data = super().encode()
        self.is_outdated = was_outdated
        return data


@pytest.mark.parametrize(
    "bounds",
    [
        RollbackBounds(copies=1, writes=1, restarts=1),
        pytest.param(RollbackBounds(copies=1, writes=2, restarts=1), marks=pytest.mark.long),
        pytest.param(RollbackBounds(copies=2, writes=2, restarts=1), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_originals_are_accepted_and_recorded_rollbacks_are_refused(bounds):
    assert explore_rollback(bounds).way == ()


@pytest.mark.parametrize(
    ("mutant", "bounds", "violation"),
    [
        (members.AcceptsStalePeers, (1, 1, 0), "A1 goes on, although it lacks"),
        (members.VotesWhileStale, (1, 1, 0), "A1 goes on, although it lacks"),
        (members.RejectsOriginalOfCopy, (1, 1, 0), REFUSED),
        (members.ComparesLengths, (1, 2, 0), "goes on, although it lacks"),
        (members.RecordsInheritedBatches, (1, 1, 1), REFUSED),
        (members.ReportsPeerWhileStale, (2, 2, 0), "is refused, although no copy of it has voted"),
        (ForgetsRecords, (1, 1, 1), "A1 goes on, although it lacks"),
        (ForgetsItsRetirement, (1, 1, 0), "A1 votes again, although it has retired"),
    ],
)
def test_the_search_finds_a_mutant(mutant, bounds, violation):
    assert violation in explore_rollback(RollbackBounds(*bounds), mutant).way[-1]
