"""Finding the memory limit of a process, and starting within it."""

import gc
import subprocess
import sys
import tracemalloc
import weakref

import pytest

from paxos import Quorums
from paxos._engine.capacity.quota import quota_for
from paxos.objects import join
from paxos.objects._machine.machine import Objects
from paxos.runtime import Address, Cluster, read_membership, serve_log
from paxos.runtime._capacity.memory_monitor import advising_on_memory
from paxos.runtime._capacity.process_memory import cgroup_limits
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._replica.snapshots import SnapshotError
from runtime.event_loop import in_event_loop

MIB = 1 << 20


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/", {"memory.max": "500"}, [500]),
        ("0::/", {"memory.max": "max"}, []),
        ("0::/pod/app", {"pod/app/memory.max": "max", "pod/memory.high": "400"}, [400]),
        ("3:cpu:/a\n2:memory:/a", {"memory/a/memory.limit_in_bytes": "300"}, [300]),
        ("2:memory:/docker/1f", {"memory/memory.limit_in_bytes": "200"}, [200]),
        ("", {}, []),
    ],
)
def test_the_limits_of_a_cgroup_and_its_ancestors_are_found(tmp_path, groups, files, expected):
    contents = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (contents | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert [limit.size for limit in cgroup_limits(tmp_path)] == expected


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse such low limits")
@pytest.mark.parametrize(("name", "size"), [("RLIMIT_DATA", 256 * MIB), ("RLIMIT_AS", 512 * MIB)])
def test_a_resource_limit_sets_the_quota(name, size):
    program = (
        "import resource; from paxos.runtime import memory_quota; "
        f"resource.setrlimit(resource.{name}, ({size}, {size})); print(memory_quota())"
    )
    assert int(subprocess.check_output([sys.executable, "-c", program])) == 72 * MIB


def test_an_unknown_limit_means_no_quota():
    assert quota_for(0) == 0


def test_a_node_that_cannot_load_its_state_says_how_much_memory_it_needs():
    with (
        pytest.raises(SnapshotError, match=r"may use 256\.0 MiB\. Give it at least 1096\.0 MiB"),
        advising_on_memory(400 * MIB, 50 * MIB, limit=256 * MIB),
    ):
        raise SnapshotError("cannot be restored") from MemoryError()


def test_a_restore_holds_the_state_only_once_and_frees_it_without_the_collector():
    objects = Objects()
    for _ in range(100):
        objects.append("jobs", "queue", bytes(200_000))
    chunks = list(objects.snapshot())
    gc.disable()
    tracemalloc.start()
    try:
        Objects().restore(chunks)
        left, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert peak < 1.3 * sum(map(len, chunks))
    assert left < MIB


@in_event_loop
async def test_inspecting_a_log_does_not_hold_its_chosen_entries(tmp_path):
    cluster = Cluster("shop", {"A": Address("127.0.0.1", 7000)}, Quorums.majority("A"), is_log=True)
    async with (
        serve_log(cluster, tmp_path, KeyValues, node_id="A") as server,
        server.client() as client,
    ):
        for _ in range(50):
            await client.call(KeyValues.put.call("key", "x" * 200_000))
    tracemalloc.start()
    try:
        assert read_membership(tmp_path).members.keys() == {"A"}
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 * MIB


@in_event_loop
async def test_a_running_node_frees_the_state_that_a_snapshot_replaces(tmp_path):
    settings = Cluster(
        "shop", {"A": Address("127.0.0.1", 7000)}, Quorums.majority("A"), is_log=True
    )
    async with join(settings, node="A", data_dir=tmp_path) as cluster:
        await cluster.counter("hits").add(1)
        replica = cluster.server.replica
        old = weakref.ref(replica.machine.objects)
        snapshot = replica.snapshot()
        chunks = list(snapshot)
        replica.restore(snapshot.description, chunks)
        assert old() is None
