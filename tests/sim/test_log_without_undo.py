"""The simulator compares every command that validates first with a node that keeps its undo log."""

import pytest

from objects.machine.test_validates_first import declared
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log import sharing
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.log.sharing import has_downtime, has_extra_activities
from paxos.proof.sim.outcome import simulate

OF_CLOCKS = {"elapse_at", "record_clocks"}


@pytest.mark.long
def test_the_simulator_runs_every_command_that_validates_first(monkeypatch):
    names = declared(Objects.version)
    missing = {name for name in names if getattr(Objects, name).kind == "command"}
    applied_call = sharing._applied_call

    def record(command, outcome):
        call = applied_call(command, outcome)
        missing.discard(call.name)
        return call

    monkeypatch.setattr(sharing, "_applied_call", record)
    for seed in range(1000):
        plan = draw_log_plan(seed, LogSimOptions())
        # Clients that keep evicting each other's sessions get few commands through, and slowly.
        has_enough_sessions = plan.cluster.sessions >= 100
        is_useful = has_downtime(plan) if missing <= OF_CLOCKS else has_extra_activities(plan)
        if missing and has_enough_sessions and plan.sharing and is_useful:
            assert simulate(seed, LogSimOptions(plan="long")).broken is None, f"seed {seed}"
    assert not missing
