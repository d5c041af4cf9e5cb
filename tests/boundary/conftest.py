"""Data directories that release 0.11.0 has written."""

import shutil
from contextlib import ExitStack
from dataclasses import replace

import pytest

from boundary.kit import TIMING, Nodes, run_old_release
from paxos import Quorums
from paxos.runtime import Cluster, write_cluster_file
from runtime.loopback import free_addresses

MEMBERS = dict.fromkeys(["shop", "lagging", "tally", "stamps", "objects"], "ABC") | {"alone": "A"}


def write_with_old_release(root, clusters, program, release="0.11.0"):
    """Yield the root, once the program has filled a directory for each cluster."""
    with ExitStack() as stack:
        for name, members in clusters.items():
            free = stack.enter_context(free_addresses(len(members)))
            addresses = dict(zip(members, free, strict=True))
            cluster = Cluster(
                name, addresses, Quorums.majority(members), timing=TIMING, is_log=True
            )
            (root / name).mkdir()
            write_cluster_file(root / name / "cluster.toml", cluster)
        result = run_old_release("write", root, program, release)
        assert result.returncode == 0, result.stderr
        yield root


@pytest.fixture(scope="session")
def old_data(tmp_path_factory):
    yield from write_with_old_release(tmp_path_factory.mktemp("old"), MEMBERS, "write_old_data")


@pytest.fixture
def old(old_data, tmp_path):
    """Return the stopped nodes of a set of `write_old_data.py`."""

    def copy(name, **settings):
        root = shutil.copytree(old_data / name, tmp_path / name)
        nodes = Nodes(root, has_objects=name not in {"tally", "killed", "alone"})
        nodes.cluster = replace(nodes.cluster, **settings)
        return nodes

    return copy
