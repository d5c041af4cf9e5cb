"""The data of an earlier release gets the current objects, even while a member is down."""

from pathlib import Path

import pytest

from objects.upgrades import upgrade_without_c
from paxos.runtime import read_cluster_file
from replay.test_released_logs import OBJECTS_VERSIONS
from runtime.event_loop import in_event_loop
from runtime.log_loopback import LogLoopback

pytestmark = pytest.mark.long


@pytest.mark.parametrize("release", OBJECTS_VERSIONS)
@pytest.mark.parametrize("cluster_file", ["ABC"], indirect=True)
@in_event_loop
async def test_new_calls_work_and_all_members_end_alike(in_release, cluster_file, release):
    in_release(release, "fill", cluster_file)
    path = Path(cluster_file)
    log = LogLoopback(read_cluster_file(path), path.parent)
    for node_id in "ABC":
        path.with_name(f"shop-{node_id}").rename(log.data_dir(node_id))
    await upgrade_without_c(log)
