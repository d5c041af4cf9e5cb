"""The swarm test finds planted bugs: see `swarm/__init__.py`, and `test_swarm_seeds.py`."""

import os

import pytest

from operations.swarm.mutants import CRASHING_DATABASE, MUTANTS
from operations.swarm.run import SwarmError, run_seed
from operations.swarm.sqlite_syncs import CAN_OBSERVE

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not CAN_OBSERVE, reason="this Python hides the symbols of SQLite"),
]

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))


def run_seeds(switches, seeds):
    for seed in range(FIRST_SEED, FIRST_SEED + seeds):
        run_seed(seed, switches, actions=3)


@pytest.mark.parametrize("kind", ["", "once"], ids=["classic", "once"])
def test_a_database_survives_power_cuts(kind):
    run_seeds(frozenset(f"{kind} {CRASHING_DATABASE}".split()), seeds=5)


@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_is_found(mutant):
    with mutant.plant(), pytest.raises(SwarmError, match=mutant.failure):
        run_seeds(mutant.switches, seeds=30)
