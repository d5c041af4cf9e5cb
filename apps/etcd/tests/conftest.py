"""All tests here belong to `make test-long`."""

from contextlib import ExitStack, closing

import pytest

from etcd_cluster import RealCluster, StaticCluster


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.long)


@pytest.fixture
def new_cluster(tmp_path):
    """A factory for clusters of real processes, which are killed after the test."""
    clusters = []

    def make(*arguments, **options):
        clusters.append(RealCluster(tmp_path, *arguments, **options))
        return clusters[-1].start_all()

    yield make
    for cluster in clusters:
        cluster.close()


@pytest.fixture
def static_cluster(tmp_path):
    """A factory for clusters that start with etcd's flags. Each gets a directory of this name."""
    with ExitStack() as stack:

        def make(name, *arguments, **options):
            cluster = StaticCluster(tmp_path / name, *arguments, **options)
            return stack.enter_context(closing(cluster)).start_all()

        yield make
