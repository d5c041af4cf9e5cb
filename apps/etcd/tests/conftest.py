"""All tests here belong to `make test-long`."""

import pytest

from etcd_cluster import RealCluster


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
