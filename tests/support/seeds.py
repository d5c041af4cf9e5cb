"""A pytest plugin that derives the seeds of test clusters and of Hypothesis from `PAXOS_SEED`.

So the same command repeats a failure, and another seed tries other runs.
"""

import itertools
import os
import zlib
from collections.abc import Generator
from functools import wraps

import pytest
from hypothesis import HealthCheck, settings

from paxos.testing import AsyncLocalCluster

SEED = int(os.environ.get("PAXOS_SEED", "0"))


def seed_for(test: str, number: int) -> int:
    """Return the seed for one of the clusters of a test."""
    return zlib.crc32(f"{SEED} {test} {number}".encode())


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Seed Hypothesis, and remove its deadlines, which a busy host would miss."""
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = SEED
    settings.register_profile(
        "repeatable",
        parent=settings.get_profile("default"),  # if `CI` is set, the current one ignores the seed
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("repeatable")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Give a seed to each cluster that a test or its fixtures create without one."""
    initialize = AsyncLocalCluster.__init__
    numbers = itertools.count()

    @wraps(initialize)
    def initialize_with_seed(self, *args, seed=None, **kwargs):
        if seed is None:
            seed = seed_for(item.nodeid, next(numbers))
        initialize(self, *args, seed=seed, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AsyncLocalCluster, "__init__", initialize_with_seed)
        return (yield)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    if exitstatus == pytest.ExitCode.TESTS_FAILED:
        terminalreporter.write_line(f"To repeat these runs, set PAXOS_SEED={SEED}")
