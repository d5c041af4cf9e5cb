"""Data from earlier versions of objects: results, snapshots, and a data directory."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

from paxos.objects import join
from paxos.objects.machine import Objects
from paxos.state_machine import CommandError, UnknownCommandError
from runtime.event_loop import in_event_loop
from runtime.log_loopback import LogLoopback

FIXTURES = Path(__file__).parent / "fixtures"
WRITTEN = json.loads((FIXTURES / "state-1.json").read_text())
SNAPSHOT = [bytes.fromhex(chunk) for chunk in WRITTEN["snapshot"]]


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


@pytest.mark.parametrize("version", [2, 3, 4])
def test_commands_of_each_version_replay_to_the_same_snapshot(version: int) -> None:
    written, objects = json.loads((FIXTURES / f"state-{version}.json").read_text()), Objects()
    objects.active_version = version
    for command, answered in written["commands"]:
        assert answer(objects, bytes.fromhex(command)) == answered
    assert [chunk.hex() for chunk in objects.snapshot()] == written["snapshot"]


def test_a_snapshot_of_version_4_loads_with_its_running_suspects() -> None:
    written = json.loads((FIXTURES / "state-4.json").read_text())
    snapshot = [bytes.fromhex(chunk) for chunk in written["snapshot"]]
    objects = Objects()
    objects.active_version = 4
    objects.restore(snapshot)
    assert [*objects.snapshot()] == snapshot
    assert objects.running_suspects[13][1].is_last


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
    with tarfile.open(FIXTURES / "node-1.tar.xz") as packed:
        packed.extractall(one.root, filter="data")
    async with join(one.cluster, "A", folder=one.root / "shop-A", timeout=60) as cluster:
        assert await cluster.dict[str, int]("stock").copy() == {"bolt": 3, "nut": 1}
        assert await cluster.counter("hits").add() == 8
        assert await cluster.set[str]("seen").copy() == {"a"}
        async with cluster.queue[str]("jobs").take() as job:
            assert job == "wash"
        async with cluster.lock("invoices") as held:
            assert held.fencing_token > 1
