"""The swarm test passes with the seeds from `PAXOS_SEED` on, which change with the source code."""

import os

import pytest

from operations.swarm.run import run_seed
from operations.swarm.sqlite_syncs import CAN_OBSERVE
from variants import first_quick

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))


@pytest.mark.skipif(not CAN_OBSERVE, reason="this Python hides the symbols of SQLite")
@pytest.mark.parametrize("seed", first_quick(range(FIRST_SEED, FIRST_SEED + 180), quick=5))
def test_a_random_mix_violates_nothing(seed):
    run_seed(seed)
