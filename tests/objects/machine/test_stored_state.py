"""Data from earlier versions of objects: results, snapshots, data directories and backups.

Release 0.4.0 has version 3, 0.5.0 has 4, 0.6.0 and 0.7.0 have 5, 0.8.0 has 6, and 0.9.0 has 7.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from objects.machine.test_job_machine import elapse, ready
from paxos import durable
from paxos._engine.cluster.identity import cluster_id_of
from paxos.log.entries import Commands, is_joiner
from paxos.objects import ObjectCluster, join, with_objects
from paxos.objects._machine.machine import Objects
from paxos.runtime import Address, read_membership, restore, serve_log
from paxos.state_machine import CommandError, UnknownCommandError
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import decode_description, encode_description
from runtime.event_loop import in_event_loop
from runtime.log_loopback import LogLoopback
from support.archives import unpack

FIXTURES = Path(__file__).parents[1] / "fixtures"
WRITTEN = json.loads((FIXTURES / "state-1.json").read_text())
SNAPSHOT = [bytes.fromhex(chunk) for chunk in WRITTEN["snapshot"]]
ORIGIN = json.loads((FIXTURES / "origin-0.4.0.json").read_text())

CLUSTER_IDS = {
    "0.4.0": "36b57ac65ccccc29",
    "0.5.0": "12ec60f0f11a2d90",
    "0.6.0": "1be25ece851d817e",
    "0.7.0": "2d3a06edb3f6d381",
    "0.8.0": "02f5a774c679186f",
    "0.9.0": "07114fa4c3b68524",
}
LAST_FENCING_TOKENS = {
    "0.4.0": 58927275104342,
    "0.5.0": 58932226273330,
    "0.6.0": 58932226181708,
    "0.7.0": 58939869244149,
    "0.8.0": 58943981415063,
    "0.9.0": 58943981525672,
}


def answer(objects: Objects, command: bytes) -> str:
    """Return the result in the format of the fixture."""
    try:
        return objects.apply(command).hex()
    except CommandError as error:
        return str(error)


def test_nodes_of_both_versions_have_equal_results_and_snapshots() -> None:
    objects = Objects()
    for command, answered in WRITTEN["commands"]:
        assert answer(objects, bytes.fromhex(command)) == answered
    assert [*objects.snapshot()] == SNAPSHOT


@pytest.mark.parametrize("version", range(2, Objects.version + 1))
def test_commands_of_each_version_replay_to_the_same_snapshot(version: int) -> None:
    written, objects = json.loads((FIXTURES / f"state-{version}.json").read_text()), Objects()
    objects.active_version = version
    for command, answered in written["commands"]:
        assert answer(objects, bytes.fromhex(command)) == answered
    assert [chunk.hex() for chunk in objects.snapshot()] == written["snapshot"]


@pytest.mark.parametrize(
    ("name", "version"), [("3", 3), ("4", 4), ("5", 5), ("0.7.0", 5), ("9", 9)]
)
def test_queries_of_each_version_keep_their_results(name: str, version: int) -> None:
    written = json.loads((FIXTURES / f"queries-{name}.json").read_text())
    objects = Objects()
    objects.active_version = version
    for command, answered in written["commands"]:
        assert answer(objects, bytes.fromhex(command)) == answered
    for query, answered in written["queries"]:
        assert objects.query(bytes.fromhex(query)).hex() == answered


def test_the_fixtures_have_every_command_and_query() -> None:
    called = set()
    for path in [*FIXTURES.glob("state-*.json"), *FIXTURES.glob("queries-*.json")]:
        written = json.loads(path.read_text())
        for call, _ in written["commands"] + written.get("queries", []):
            name, *_ = msgspec.msgpack.decode(bytes.fromhex(call))
            called.add(name)
    methods = {name for name in dir(Objects) if hasattr(getattr(Objects, name), "call")}
    assert called == methods


def test_a_log_with_an_origin_gives_the_digests_and_the_snapshot_of_release_0_4_0() -> None:
    replica = Replica(with_objects())
    for slot, (request, digest) in enumerate(ORIGIN["entries"]):
        replica.apply(slot, Commands((bytes.fromhex(request),)))
        assert replica.digest.hex() == digest
    taking = replica.snapshot()
    assert b"".join(taking).hex() == ORIGIN["stream"]
    assert encode_description(taking.description).hex() == ORIGIN["description"]


def test_a_snapshot_of_release_0_4_0_keeps_its_cluster_id() -> None:
    replica = Replica(with_objects())
    description = decode_description(bytes.fromhex(ORIGIN["description"]))
    replica.restore(description, [bytes.fromhex(ORIGIN["stream"])])
    assert cluster_id_of(replica, "shop") == ORIGIN["cluster_id"]


def test_a_snapshot_of_version_7_loads_with_its_failed_timer() -> None:
    written = json.loads((FIXTURES / "state-7.json").read_text())
    objects = Objects()
    objects.active_version = 7
    objects.restore(map(bytes.fromhex, written["with_failed_timer"]))
    ((query, answered),) = written["queries"]
    assert objects.query(bytes.fromhex(query)).hex() == answered


def test_a_snapshot_of_version_9_loads_with_its_hidden_keys() -> None:
    written = json.loads((FIXTURES / "state-9.json").read_text())
    objects = Objects()
    objects.active_version = 9
    objects.restore(map(bytes.fromhex, written["snapshot"]))
    assert objects.unconfirmed_gap().timers == 3
    for query, answered in written["queries"]:
        assert objects.query(bytes.fromhex(query)).hex() == answered


def test_a_snapshot_of_version_4_loads_with_its_running_suspects() -> None:
    written = json.loads((FIXTURES / "state-4.json").read_text())
    snapshot = [bytes.fromhex(chunk) for chunk in written["snapshot"]]
    objects = Objects()
    objects.active_version = 4
    objects.restore(snapshot)
    assert [*objects.snapshot()] == snapshot
    assert objects.running_suspects[13][1].is_last


def test_a_snapshot_of_version_5_loads_and_goes_on_ending_its_lease() -> None:
    written = json.loads((FIXTURES / "state-5.json").read_text())
    snapshot = [bytes.fromhex(chunk) for chunk in written["snapshot"]]
    objects = Objects()
    objects.active_version = 5
    objects.restore(snapshot)
    assert [*objects.snapshot()] == snapshot
    assert objects.size("bulk", "queue") == 200
    objects.tick(objects.now, 1)
    assert objects.size("bulk", "queue") == 203


def test_a_snapshot_of_version_5_loads_and_wakes_its_postponed_job() -> None:
    written = json.loads((FIXTURES / "postponed-5.json").read_text())
    snapshot = [bytes.fromhex(chunk) for chunk in written["snapshot"]]
    objects = Objects()
    objects.active_version = 5
    objects.restore(snapshot)
    assert [*objects.snapshot()] == snapshot
    objects.finish(1, 0)
    elapse(objects, 50)
    assert ready(objects) == [b"c"]


def test_a_snapshot_of_version_3_loads_and_continues_under_version_4() -> None:
    written = json.loads((FIXTURES / "state-3.json").read_text())
    snapshot = [bytes.fromhex(chunk) for chunk in written["snapshot"]]
    objects = Objects()
    objects.active_version = 3
    objects.restore(snapshot)
    assert [*objects.snapshot()] == snapshot
    objects.active_version = 4
    objects.open_lease(99, 1000)
    call = Objects.put_again.call("alive", "dict", b"key", b"1", 99, [98], True)
    assert call.decode(objects.apply(call.payload))


def test_a_snapshot_of_the_first_version_loads_and_accepts_commands() -> None:
    objects = Objects()
    objects.restore(SNAPSHOT)
    assert [*objects.snapshot()] == SNAPSHOT
    take: Any = Objects.take.call("jobs", "queue[int]", 1, 99)
    with pytest.raises(UnknownCommandError):
        objects.apply(take.payload)
    objects.active_version = 2
    token = take.decode(objects.apply(take.payload))
    assert token == objects.token > 5
    copy = Objects()
    copy.active_version = 2
    copy.restore([*objects.snapshot()])
    assert copy.token_of(1, 99) == token


@pytest.mark.long
@in_event_loop
async def test_a_data_directory_of_the_first_version_opens(one: LogLoopback) -> None:
    """The node activates the current version automatically."""
    unpack(FIXTURES / "node-1.tar.xz", one.root)
    async with join(one.cluster, "A", data_dir=one.root / "shop-A", timeout=60) as cluster:
        assert await cluster.dict[str, int]("stock").copy() == {"bolt": 3, "nut": 1}
        assert await cluster.counter("hits").add() == 8
        assert await cluster.set[str]("seen").copy() == {"a"}
        async with cluster.queue[str]("jobs").take() as job:
            assert job == "wash"
        async with cluster.lock("invoices") as held:
            assert held.fencing_token > 1


async def check_objects(cluster: ObjectCluster, release: str) -> None:
    stock = cluster.dict[str, int]("stock")
    assert await stock.copy() == {"bolt": 3, "nut": 1}
    assert await stock.ttl("bolt") == pytest.approx(86400, abs=3600)
    assert await cluster.counter("hits").add() == 151
    assert [job.item for job in await cluster.queue[str]("jobs").jobs("delayed")] == ["wash"]
    async with cluster.lock("invoices") as held:
        assert held.fencing_token > LAST_FENCING_TOKENS[release]


@pytest.mark.long
@pytest.mark.parametrize("release", CLUSTER_IDS)
@in_event_loop
async def test_a_data_directory_keeps_its_data_and_id(one: LogLoopback, release: str) -> None:
    """It has a snapshot, and later entries."""
    unpack(FIXTURES / f"node-{release}.tar.xz", one.root)
    async with join(one.cluster, "A", data_dir=one.root / "shop-A", timeout=60) as cluster:
        await check_objects(cluster, release)
        assert cluster.server.cluster_id == CLUSTER_IDS[release]


@pytest.mark.long
@pytest.mark.parametrize("release", CLUSTER_IDS)
@in_event_loop
async def test_a_backup_is_restored(one: LogLoopback, release: str) -> None:
    renamed = replace(one.cluster, name="shop-2")
    restore(FIXTURES / f"backup-{release}", renamed, "A", one.data_dir("restored"))
    async with join(renamed, "A", data_dir=one.data_dir("restored"), timeout=60) as cluster:
        await check_objects(cluster, release)


@pytest.mark.long
@pytest.mark.parametrize(("release", "members"), [("0.5.0", []), ("0.6.0", ["A"])])
@in_event_loop
async def test_a_restored_directory_starts_for_the_first_time(
    one: LogLoopback, release: str, members: list[str]
) -> None:
    unpack(FIXTURES / f"restored-{release}.tar.xz", one.root)
    data_dir = one.root / "shop-2-A"
    assert [*read_membership(data_dir).members] == members
    renamed = replace(one.cluster, name="shop-2")
    async with join(renamed, "A", data_dir=data_dir, timeout=60) as cluster:
        await check_objects(cluster, release)


def test_a_joined_directory_is_not_taken_for_that_of_an_initial_member(tmp_path: Path) -> None:
    unpack(FIXTURES / "joined-0.6.0.tar.xz", tmp_path)
    assert is_joiner(durable.inspect(tmp_path / "shop-B").owner.incarnation)


@pytest.mark.long
@in_event_loop
async def test_a_joined_directory_restarts_as_a_voting_member(one: LogLoopback) -> None:
    """B joined A between two additions to the counter. Every quorum needs both nodes."""
    unpack(FIXTURES / "joined-0.6.0.tar.xz", one.root)
    members = read_membership(one.root / "shop-B").members
    addresses = {node_id: Address.parse(members[node_id]) for node_id in "AB"}  # virtual ports
    both = replace(one.cluster, addresses=addresses, joining=frozenset("B"))
    async with (
        serve_log(both, one.root / "shop-A", with_objects()),
        join(both, "B", data_dir=one.root / "shop-B", timeout=60) as cluster,
    ):
        assert await cluster.counter("hits").add() == 3
