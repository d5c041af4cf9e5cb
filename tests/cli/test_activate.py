"""`paxos activate` enables a new version of the commands once all nodes support it."""

from __future__ import annotations

from pathlib import Path

from cli.test_members import log_of
from paxos import __version__
from paxos.objects import connect
from paxos.objects._machine.machine import Objects
from runtime.event_loop import with_threads
from support.command_line import Capture, serving, told, told_error


@with_threads
async def test_a_version_is_activated_if_all_nodes_support_it(
    tmp_path: Path, capsys: Capture
) -> None:
    cluster = log_of(tmp_path, "A")
    capsys.readouterr()
    async with serving(cluster, "A") as paxos:
        assert await paxos("activate", "1", "--json") == 0
        assert told(capsys)["version"] == 1
        assert await paxos("activate", "2", "--json") == 1
        assert "on all nodes first: A knows version 1" in told_error(capsys)
        assert await paxos("status", "--json") == 0
        status = told(capsys)["nodes"]["A"]
        assert (status["version"], status["active_version"]) == (1, 1)
        assert (status["objects"], status["active_objects"]) == (Objects.version,) * 2
        assert status["library_version"] == __version__
        assert len(bytes.fromhex(status["cluster_id"])) == 8


@with_threads
async def test_a_node_serves_objects_beside_keys_and_values(
    tmp_path: Path, capsys: Capture
) -> None:
    file = log_of(tmp_path, "A")
    async with serving(file, "A") as paxos:
        assert await paxos("put", "tea", "hot") == 0
        async with connect(file) as cluster:
            assert await cluster.counter("hits").add() == 1
        capsys.readouterr()
        assert await paxos("get", "tea") == 0
        assert await paxos("status") == 0
        assert "hot" in (printed := capsys.readouterr().out)
        version = f"1 with objects {Objects.version}"
        assert f"version: {version} (code: {version})" in " ".join(printed.split())
