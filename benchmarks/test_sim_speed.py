"""Effects simulated per second on one core, with random scheduling, faults and all invariants."""

from typing import Any

import pytest

from paxos.proof.scenario.cluster import Kind
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import SimOptions

WANTED = 20_000

pytestmark = pytest.mark.benchmark(group="simulated effects", min_rounds=3)

SEEDS = range(40)


@pytest.mark.long
@pytest.mark.parametrize("kind", list(Kind))
def test_seeds(benchmark: Any, kind: Kind) -> None:
    options = SimOptions(kind=kind)

    def run() -> int:
        outcomes = [simulate(seed, options) for seed in SEEDS]
        assert all(outcome.broken is None for outcome in outcomes)
        return sum(outcome.effects for outcome in outcomes)

    effects = benchmark(run)
    benchmark.extra_info.update(count=effects, wanted_rate=WANTED)
