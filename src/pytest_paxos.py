"""The `paxos_cluster` pytest fixture: an in-process cluster for one test.

pytest loads this plugin on every run. To keep that fast, it lives outside the `paxos` package, and
imports the package only for tests that use the fixture.
"""

from __future__ import annotations  # for `inspect.signature`, as a type is not imported

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    from paxos.testing import LocalCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the `--paxos-seed` option."""
    parser.getgroup("paxos").addoption(
        "--paxos-seed", type=int, help="seed of the paxos_cluster fixture, to reproduce a run"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the `paxos_cluster` marker."""
    config.addinivalue_line(
        "markers",
        "paxos_cluster(machine=..., nodes=..., ...): arguments of this test's `LocalCluster`",
    )


def pytest_pycollect_makeitem(collector: pytest.Collector, name: str, obj: object) -> None:
    """Reject `@pytest.mark.paxos_cluster(Inventory)` on a test.

    pytest treats a lone class argument as the object to mark. The class would then be called with
    the test function, and the test would silently not run.
    """
    cls = type(obj)
    marks = vars(cls).get("pytestmark")  # pytest allows one mark, or a list
    if not isinstance(marks, list):
        marks = [marks]
    mark_names = [getattr(mark, "name", "") for mark in cast("list[object]", marks)]
    if name.startswith("test") and "paxos_cluster" in mark_names:
        raise collector.CollectError(
            f"{name} would not run: write paxos_cluster(machine={cls.__name__})"
        )


@pytest.fixture
def paxos_cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """Three real nodes in this process, in virtual time, and their shared objects.

    With the marker `paxos_cluster(listen=True)`, they run in real time, and `$PAXOS_CLUSTER` is
    their URL. So an application's own `connect()` reaches them.
    """
    from paxos.testing import LocalCluster  # noqa: PLC0415 - see the module docstring

    marker = request.node.get_closest_marker("paxos_cluster")
    args = () if marker is None else marker.args
    kwargs = {} if marker is None else dict(marker.kwargs)
    kwargs.setdefault("seed", request.config.getoption("--paxos-seed"))
    with LocalCluster(*args, **kwargs) as cluster, pytest.MonkeyPatch.context() as patch:
        if kwargs.get("listen"):
            patch.setenv("PAXOS_CLUSTER", cluster.url)
            patch.delenv("PAXOS_TOKEN", raising=False)  # it belongs to another cluster
        print(f"To reproduce this cluster's run: --paxos-seed {cluster.seed}")  # noqa: T201 - pytest shows it if the test fails
        yield cluster
