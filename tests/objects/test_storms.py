"""The real client under seeded faults. `python -m load.storms` runs more seeds."""

import os

import pytest

from load.storms import run_seed
from variants import first_quick

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "1"))
SEEDS = int(os.environ.get("PAXOS_SEEDS", "10"))


@pytest.mark.parametrize("seed", first_quick(range(FIRST_SEED, FIRST_SEED + SEEDS)))
def test_the_load_sees_no_violation(seed: int) -> None:
    assert run_seed(seed).total() > 0


@pytest.mark.long
@pytest.mark.parametrize("seed", [55, 108])
def test_closing_a_client_is_not_reported_as_a_missed_change(seed: int) -> None:
    assert run_seed(seed)["Watches"] > 0


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_the_load_sees_no_violation_on_a_faulty_message_network(seed: int) -> None:
    assert run_seed(seed, on_messages=True).total() > 0


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(9), 8000002])  # the last one has a slow `timeout=0`
def test_the_load_sees_no_violation_in_a_cluster_that_keeps_filling_up(seed: int) -> None:
    assert run_seed(seed, fills_up=True)["full"] > 0
