"""Fixtures for the simulator's tests."""

import pytest

from paxos.proof.sim.log import plan, sharing
from paxos.proof.sim.log._failing_jobs import FailingJobs


@pytest.fixture
def as_recorded(monkeypatch):
    """For a seed that stands for one situation, which these later additions would change."""
    earlier = [activity for activity in sharing.ACTIVITIES if activity is not FailingJobs]
    monkeypatch.setattr(sharing, "ACTIVITIES", earlier)
    monkeypatch.setattr(plan, "CURRENT_BEHAVIOR", 4)
    monkeypatch.setattr(sharing, "SHARE_WITH_DOWNTIME", 0)
