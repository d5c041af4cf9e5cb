"""The pytest fixture `paxos_cluster`: a whole cluster for one test.

pytest loads this module in each run, so it stands beside the package, and imports it only for tests
that use the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    from paxos.testing import LocalCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that repeats a test."""
    parser.getgroup("paxos").addoption(
        "--paxos-seed", type=int, help="repeat what happened in the paxos_cluster of this seed"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Describe the marker."""
    config.addinivalue_line(
        "markers",
        "paxos_cluster(machine=..., nodes=..., ...): what `LocalCluster` gets for this test",
    )


def pytest_pycollect_makeitem(collector: pytest.Collector, name: str, obj: object) -> None:
    """Refuse `@pytest.mark.paxos_cluster(Inventory)` above a test.

    pytest takes a class without other arguments for what is to be marked. So the class would be
    called with the test, which would not run.
    """
    made_of = type(obj)
    marks = vars(made_of).get("pytestmark")  # pytest allows one mark, or a list
    listed = cast("list[object]", marks if isinstance(marks, list) else [marks])
    if name.startswith("test") and "paxos_cluster" in (getattr(m, "name", "") for m in listed):
        raise collector.CollectError(
            f"{name} would not run: write paxos_cluster(machine={made_of.__name__})"
        )


@pytest.fixture
def paxos_cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """Three real nodes in this process, in virtual time, and their shared objects."""
    from paxos.testing import LocalCluster  # noqa: PLC0415 - see above

    marker = request.node.get_closest_marker("paxos_cluster")
    given = {} if marker is None else dict(marker.kwargs)
    given.setdefault("seed", request.config.getoption("--paxos-seed"))
    with LocalCluster(*(() if marker is None else marker.args), **given) as cluster:
        print(f"To repeat what happened in the cluster: --paxos-seed {cluster.seed}")  # noqa: T201 - pytest shows it if the test fails
        yield cluster
