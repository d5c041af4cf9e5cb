"""The single-decision commands: init, node, decide, status and inspect."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from paxos import Quorums
from paxos.cli import main
from paxos.runtime import Cluster, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses
from runtime.event_loop import with_threads
from support.command_line import Capture, serving, told, told_error


def write_cluster(directory: Path, names: str) -> Path:
    addresses = dict(zip(names, free_addresses(len(names)), strict=True))
    path = directory / "cluster.toml"
    write_cluster_file(path, Cluster("test", addresses, Quorums.majority(names)))
    return path


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    """A three-node cluster whose data directories exist."""
    path = write_cluster(tmp_path, "ABC")
    for name in "ABC":
        assert main(["init", str(tmp_path / name), "--node", name, "--cluster", str(path)]) == 0
    return path


@with_threads
async def test_a_manually_started_node_reaches_a_decision_with_its_peers(
    cluster: Path, capsys: Capture
) -> None:
    directory = str(cluster.parent / "A")
    command = [
        sys.executable,
        "-m",
        "paxos",
        "node",
        directory,
        "--cluster",
        str(cluster),
        "--json",
    ]
    async with serving(cluster, "B") as paxos:
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:  # noqa: ASYNC220 - it only starts
            capsys.readouterr()
            assert await paxos("decide", "tea", "--node", "B", "--timeout", "300", "--json") == 0
            chosen = told(capsys)
            id = chosen.pop("id")  # it depends on which node led first
            assert chosen == {"ok": True, "chosen": "tea", "yours": True}
            assert await paxos("decide", "coffee", "--node", "B", "--json") == 0
            assert told(capsys)["yours"] is False
            node.send_signal(signal.SIGTERM)
            out, _ = await asyncio.to_thread(node.communicate)
            assert (node.returncode, json.loads(out)["node"]) == (0, "A")
    assert main(["inspect", directory, "--json"]) == 0
    found = told(capsys)
    assert found["answer"] == "sound"
    assert found["accepted"] == {"id": id, "value": "tea"}


def wait_until_it_answers(cluster: Path) -> None:
    ask = ["status", "--node", "A", "--json", "--cluster", str(cluster)]
    while main(ask) != 0:  # bounded by the time limit that every test has
        pass


@with_threads
async def test_without_a_quorum_the_outcome_is_unknown(cluster: Path, capsys: Capture) -> None:
    async with serving(cluster, "A") as paxos:
        assert await paxos("decide", "tea", "--node", "A", "--timeout", "0.1") == 3
    said = capsys.readouterr().err
    assert "the outcome is unknown" in said
    assert "are enough nodes running?" in said


def test_propose_reports_that_nothing_was_proposed_if_all_nodes_are_down(
    cluster: Path, capsys: Capture
) -> None:
    assert main(["decide", "tea", "--cluster", str(cluster), "--json"]) == 1
    assert "nothing was proposed" in told_error(capsys)


@with_threads
async def test_status_fails_unless_all_nodes_reply(cluster: Path, capsys: Capture) -> None:
    async with serving(cluster, "A") as paxos:
        assert await paxos("status", "--node", "A") == 0
        assert await paxos("status") == 1
        said = capsys.readouterr()
        assert "B (127.0.0.1:" in said.out
        assert "paxos: no answer from B, C" in said.err
        async with serving(cluster, "BC"):
            assert await paxos("status") == 0


def test_init_refuses_a_directory_that_holds_a_store(cluster: Path, capsys: Capture) -> None:
    again = ["init", str(cluster.parent / "A"), "--node", "A", "--cluster", str(cluster)]
    assert main(again) == 1
    assert "holds a store" in capsys.readouterr().err


def test_init_refuses_a_node_that_the_cluster_does_not_have(cluster: Path, capsys: Capture) -> None:
    init = ["init", str(cluster.parent / "X"), "--node", "X", "--cluster", str(cluster)]
    assert main(init) == 1
    assert "not a node of this cluster: A, B, C" in capsys.readouterr().err
    assert not (cluster.parent / "X").exists()


def test_init_names_a_missing_parent_directory(cluster: Path, capsys: Capture) -> None:
    missing = cluster.parent / "missing"
    assert main(["init", str(missing / "A"), "--node", "A", "--cluster", str(cluster)]) == 1
    assert f"there is no directory {missing}" in capsys.readouterr().err


def test_init_reports_the_operating_system_error(cluster: Path, capsys: Capture) -> None:
    for directory, reason in (
        (cluster / "A", "Not a directory"),
        ("x" * 300, "File name too long"),
    ):
        assert main(["init", str(directory), "--node", "A", "--cluster", str(cluster)]) == 1
        assert capsys.readouterr().err == f"paxos: cannot create {directory}: {reason}\n"


def test_an_empty_path_is_a_usage_error(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["init", "", "--node", "A"])
    assert ended.value.code == 2
    assert "the name is empty" in capsys.readouterr().err


@pytest.mark.parametrize("json", [(), ("--json",)])
def test_a_directory_name_need_not_be_utf_8(
    cluster: Path, capsys: Capture, json: tuple[str, ...]
) -> None:
    directory = str(cluster.parent / os.fsdecode(b"donn\xe9es"))
    assert main(["init", directory, "--node", "A", "--cluster", str(cluster), *json]) == 0
    assert r"donn\udce9es" in capsys.readouterr().out
    assert main(["inspect", directory, *json]) == 0


def unread_pipe() -> int:
    reader, writer = os.pipe()
    os.close(reader)
    return writer


@pytest.mark.long
@pytest.mark.parametrize("output", [unread_pipe, lambda: os.open("/dev/full", os.O_WRONLY)])
def test_a_node_keeps_running_when_its_output_fails(
    output: Callable[[], int], cluster: Path
) -> None:
    directory = str(cluster.parent / "A")
    command = [sys.executable, "-m", "paxos", "node", directory, "--cluster", str(cluster)]
    writer = output()
    with subprocess.Popen(command, stdout=writer, stderr=subprocess.DEVNULL) as node:
        os.close(writer)
        wait_until_it_answers(cluster)
        node.send_signal(signal.SIGTERM)
        assert node.wait() == 0


@with_threads
async def test_a_node_of_another_cluster_reports_why_it_refuses(
    cluster: Path, capsys: Capture
) -> None:
    other = cluster.read_text().replace('"test"', '"other"')  # noqa: ASYNC240 - nothing else runs yet
    async with serving(cluster, "A") as paxos:
        cluster.write_text(other)  # noqa: ASYNC240 - the node does not mind
        assert await paxos("status", "--node", "A") == 1
    assert "this is cluster test" in capsys.readouterr().out


def test_a_node_without_its_data_directory_does_not_start(cluster: Path, capsys: Capture) -> None:
    assert main(["node", str(cluster.parent / "lost"), "--cluster", str(cluster)]) == 1
    said = capsys.readouterr().err
    assert "run: paxos init --node A" in said
    assert 'first add mode = "log" to' in said


def test_inspect_reports_a_fresh_store(cluster: Path, capsys: Capture) -> None:
    capsys.readouterr()
    assert main(["inspect", str(cluster.parent / "A"), "--json"]) == 0
    found = told(capsys)
    assert (found["answer"], found["promised"], found["accepted"]) == ("fresh", "none", None)


def test_inspect_reports_damage_and_its_location(cluster: Path, capsys: Capture) -> None:
    state = cluster.parent / "A" / "state"
    image = bytearray(state.read_bytes())
    image[-100] ^= 1  # in the slot that was written last
    state.write_bytes(image)
    assert main(["inspect", str(cluster.parent / "A"), "--json"]) == 1
    assert "damaged at byte" in told_error(capsys)


def test_inspect_reports_a_missing_directory(tmp_path: Path, capsys: Capture) -> None:
    assert main(["inspect", str(tmp_path / "none"), "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["answer"] == "lost"


def test_a_missing_cluster_file_is_reported(tmp_path: Path, capsys: Capture) -> None:
    assert main(["status", "--cluster", str(tmp_path / "none.toml")]) == 1
    assert "none.toml" in capsys.readouterr().err


@pytest.mark.parametrize(
    "command",
    ["demo", "init", "node", "decide", "status", "inspect", "rules", "replay", "sim", "explore"],
)
def test_every_command_has_help_with_an_example(command: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main([command, "--help"])
    assert ended.value.code == 0
    assert f"example: paxos {command}" in " ".join(capsys.readouterr().out.split())


def test_invalid_arguments_exit_with_two(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["decree"])
    assert ended.value.code == 2
    assert "invalid choice" in capsys.readouterr().err


@with_threads
async def test_a_binary_value_can_be_proposed(cluster: Path, capsys: Capture) -> None:
    """A shell can pass any bytes, which Python decodes to surrogates."""
    async with serving(cluster, "AB") as paxos:
        capsys.readouterr()
        assert await paxos("decide", os.fsdecode(b"\xff"), "--json") == 0
    assert told(capsys)["chosen"] == {"hex": "ff"}


@pytest.mark.parametrize("seconds", ["nan", "-1", "0", "inf", "soon"])
def test_an_invalid_timeout_is_a_usage_error(seconds: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["decide", "tea", f"--timeout={seconds}"])
    assert ended.value.code == 2
    assert "--timeout" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("command", "said"),
    [
        (["decide", "tea"], "interrupted: the request may still take effect"),
        (["status"], "interrupted"),
    ],
)
def test_an_interrupted_request_has_an_unknown_outcome(
    cluster: Path,
    capsys: Capture,
    monkeypatch: pytest.MonkeyPatch,
    command: list[str],
    said: str,
) -> None:
    def interrupted(main: Coroutine[Any, Any, None]) -> None:
        main.close()
        raise KeyboardInterrupt

    monkeypatch.setattr(asyncio, "run", interrupted)
    assert main([*command, "--cluster", str(cluster)]) == 3
    assert capsys.readouterr().err == f"paxos: {said}\n"
