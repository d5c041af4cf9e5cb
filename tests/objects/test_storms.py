"""The real client under seeded faults. `python -m load.storms` runs more seeds."""

import pytest

from load.storms import run_seed
from variants import first_quick


@pytest.mark.parametrize("seed", first_quick(range(1, 37)))
def test_the_load_sees_no_violation(seed: int) -> None:
    assert run_seed(seed).total() > 0


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_the_load_sees_no_violation_on_a_faulty_message_network(seed: int) -> None:
    assert run_seed(seed, on_messages=True).total() > 0
