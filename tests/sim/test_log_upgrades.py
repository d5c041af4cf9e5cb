"""The switch of formats in the simulator."""

import pytest

from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from sim.mutant_search import SEEDS


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS[:10])
def test_a_rolling_upgrade_switches_once_all_members_are_upgraded(seed):
    assert simulate(seed, LogSimOptions(plan="upgrade")).broken is None
