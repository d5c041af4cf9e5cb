"""A node survives garbage, makes no promises to non-members, and exits if its disk fails."""

from __future__ import annotations

import json
import resource
import subprocess
import sys
from pathlib import Path
from select import select
from socket import SOCK_DGRAM, socket

import pytest

from examples.nodes import HOST, ROOT, example, free_ports
from paxos import Envelope, Identity, Prepare, Promise, ProposalID
from paxos.codec import decode_envelope, encode_envelope, envelope_to_json
from variants import first_quick

HIGH = ProposalID(1000, "high")
HIGHER = ProposalID(2000, "higher")


def prepare(sender: str, recipient: str, ballot: ProposalID) -> Envelope[Prepare]:
    return Envelope(Identity("example", sender, "first"), recipient, Prepare(ballot))


@pytest.mark.parametrize("program", first_quick(["udp.py", "threads.py"]))
def test_only_a_member_gets_a_promise_over_udp(program: str, tmp_path: Path) -> None:
    with (
        example(program, tmp_path, nodes=2) as cluster,
        socket(type=SOCK_DGRAM) as member,
        socket(type=SOCK_DGRAM) as unknown_peer,
    ):
        name, other = cluster.names
        member.bind((HOST, int(other)))
        cluster.start(name, "tea")
        node = (HOST, int(name))
        for noise in (b"", b"noise", b"\xff" * 60_000):
            member.sendto(noise, node)
        unknown_peer.sendto(encode_envelope(prepare(other, name, HIGHER)), node)
        member.sendto(encode_envelope(prepare(other, name, HIGH)), node)
        while not isinstance(answer := decode_envelope(member.recv(60_000)).message, Promise):
            pass  # it also asks whether it may lead
        assert answer.id == HIGH


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a test cannot make writes fail")
@pytest.mark.parametrize("program", first_quick(["udp.py", "threads.py"]))
def test_a_node_whose_disk_fails_exits_without_promising(program: str, tmp_path: Path) -> None:
    with example(program, tmp_path, nodes=2) as cluster, socket(type=SOCK_DGRAM) as member:
        name, other = cluster.names
        member.bind((HOST, int(other)))
        node = cluster.start(name, "tea")
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (0, 0))
        member.sendto(encode_envelope(prepare(other, name, HIGH)), (HOST, int(name)))
        assert "File too large" in node.says(r"(?:FullError|\d+): (.*)")
        assert node.process.wait() == 1
        while select([member], [], [], 0)[0]:
            assert not isinstance(decode_envelope(member.recv(60_000)).message, Promise)


@pytest.fixture(scope="module")
def http(tmp_path_factory: pytest.TempPathFactory):
    """A node that decides alone, and knows that it is tea."""
    with example("http_json.py", tmp_path_factory.mktemp("nodes"), nodes=1) as cluster:
        cluster.start(cluster.names[0], "tea").chosen()
        yield cluster


def test_a_client_gets_the_decision_whatever_it_proposes(http) -> None:
    answer = http.post(http.names[0], "/order", '{"drink": "coffee"}').getresponse()
    assert (answer.status, json.load(answer)) == (200, "tea")


@pytest.mark.parametrize(
    ("path", "body", "reason"),
    [
        ("/order", '{"drink": ', "Expecting value"),
        ("/order", json.dumps("x" * 3200), "an order of 3202 bytes: at most 3136 are allowed"),
        ("/envelope", "[]", "cannot decode"),
        (
            "/envelope",
            envelope_to_json(prepare("stranger", "B", HIGH)).decode(),
            "stranger is not another node of this cluster",
        ),
    ],
)
def test_an_invalid_request_is_refused(http, path: str, body: str, reason: str) -> None:
    answer = http.post(http.names[0], path, body).getresponse()
    assert answer.status == 400
    assert reason in json.load(answer)


@pytest.mark.parametrize("size", ["-1", "1000000000000"])
def test_a_body_of_impossible_size_is_not_waited_for(http, size: str) -> None:
    answer = http.post(http.names[0], "/order", None, {"Content-Length": size}).getresponse()
    assert (answer.status, json.load(answer)) == (400, f"{size} bytes: at most 7808 are read")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("init.py", "python init.py 7001"),
        ("udp.py {free} tea", "Check the path of the data directory"),
        pytest.param("init.py none/A", "none/A", marks=pytest.mark.long),
        pytest.param("udp.py 7001", "python udp.py 7001", marks=pytest.mark.long),
        pytest.param("threads.py A B tea", "python threads.py 7001", marks=pytest.mark.long),
        pytest.param("http_json.py 70000", "python http_json.py 7001", marks=pytest.mark.long),
        pytest.param("http_json.py {used}", "Address already in use", marks=pytest.mark.long),
    ],
)
def test_a_startup_error_exits_with_a_message(command: str, reason: str, tmp_path: Path) -> None:
    with socket() as listener:
        listener.bind((HOST, 0))
        listener.listen()
        words = command.format(free=free_ports(1)[0], used=listener.getsockname()[1]).split()
        ran = subprocess.run(
            [sys.executable, ROOT / "examples" / words[0], *words[1:]],
            cwd=tmp_path, capture_output=True, text=True, check=False,
        )  # fmt: skip
    assert ran.returncode == 1
    assert reason in ran.stderr
    assert "Traceback" not in ran.stderr
