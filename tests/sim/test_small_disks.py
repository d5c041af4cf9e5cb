"""Simulated disks can have a size."""

import pytest

from paxos._engine.capacity.snapshot_schedule import SetTight
from paxos.proof.scenario import trace
from paxos.proof.scenario.transcript import LineError
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.player import play

pytestmark = pytest.mark.long


def overwrite(behavior, size):
    writes = 60 * f"ask A fill k {size}\nrun 0.05\nmeasure A\n"
    return play(f"cluster log A behavior={behavior}\ntimeout A\nrun 0.5\nspace A 14000\n{writes}")


@pytest.mark.parametrize("size", [10, 500, 800])
def test_a_node_compacts_its_log_before_the_disk_is_full(size):
    assert overwrite(3, size).broken == []


def test_a_node_of_an_earlier_row_fills_its_disk():
    with pytest.raises(LineError, match="No space left"):
        overwrite(2, 500)


def test_the_invariants_hold_while_disks_are_tight():
    events = []
    for seed in range(3):
        assert simulate(seed, LogSimOptions(plan="space"), listen=events.append).broken is None, (
            seed
        )
    assert SetTight in {type(event.job) for event in events if isinstance(event, trace.JobBegan)}
