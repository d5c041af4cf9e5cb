"""Real nodes and clients of 0.11.0, which speaks protocol 1, meet those of this code."""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

import time
from dataclasses import replace

import pytest

from paxos._wire.protocol import PROTOCOL
from releases import source_of
from support.hosts import ADMIN, Hosts, poll

pytestmark = pytest.mark.long

STEP = "To upgrade, take a backup, stop all nodes and clients"
NEW_ERROR = f"the other side speaks protocol 1, but this release speaks protocol {PROTOCOL}. {STEP}"
OLD_ERROR = f"the other side speaks protocol {PROTOCOL}, but this release speaks protocol 1. {STEP}"

TLS = '[tls]\nauthority = "ca.pem"\ncertificate = "{node}.pem"\nkey = "{node}.key"\n'
KINDS = "log", "log over TLS", "bootstrap", "decision"
MAX_LINES = 4
"""About the mismatch, in the log of a node that has had dozens of such connections."""


def old_paxos():
    return f"env PYTHONPATH={source_of('0.11.0')} python -m paxos"


def configure(hosts, kind):
    if kind == "log over TLS":
        hosts.configure(replace(hosts.settings, more=TLS))
        hosts.run("paxos certs")
        hosts.distribute("ca.pem", "{node}.pem", "{node}.key")
    if kind == "decision":
        for file in hosts.root.glob("*/cluster.toml"):
            lines = file.read_text().splitlines(keepends=True)
            file.write_text("".join(it for it in lines if not it.startswith(("mode", "limits"))))


def start(hosts, kind, node, paxos):
    directory = hosts.data_dir(node)
    if kind != "bootstrap":
        hosts.run(f"{paxos} init --node {node} {directory}", node)
    hosts.start(node, f"{paxos} node --node {node} {directory}")
    assert hosts.has_started(node, hosts.settings.nodes[node])


def failure_of(hosts, command):
    result = hosts.attempt(command, ADMIN)
    print(result.stdout + result.stderr)
    assert result.returncode != 0
    assert "Traceback" not in result.stderr
    return " ".join((result.stdout + result.stderr).split())


def write(kind, paxos, timeout):
    command = "decide tea" if kind == "decision" else "put tea hot"
    return f"{paxos} {command} --timeout {timeout}"


def check_no_flood(hosts, node):
    assert hosts.log_of(node).count("protocol") <= 2 * MAX_LINES  # a line names two protocols


@pytest.mark.parametrize("kind", KINDS)
def test_two_nodes_refuse_each_other_and_form_no_quorum(tmp_path, kind):
    with Hosts.of(tmp_path, "AB") as hosts:
        configure(hosts, kind)
        start(hosts, kind, "A", "paxos")
        start(hosts, kind, "B", old_paxos())
        poll(lambda: NEW_ERROR in hosts.log_of("A"))
        poll(lambda: OLD_ERROR in hosts.log_of("B"))

        failure_of(hosts, write(kind, "paxos", timeout=2))
        assert OLD_ERROR in failure_of(hosts, f"{old_paxos()} status")
        status = failure_of(hosts, "paxos status")
        if kind != "bootstrap":  # such a node of 0.11.0 closes the connection without a reply
            assert NEW_ERROR in status
        for node in "AB":
            check_no_flood(hosts, node)


@pytest.mark.parametrize("kind", ["log", "log over TLS", "decision"])
def test_a_new_client_of_an_old_node_fails_at_once(tmp_path, kind):
    with Hosts.of(tmp_path, "A") as hosts:
        configure(hosts, kind)
        start(hosts, kind, "A", old_paxos())
        started = time.monotonic()
        assert NEW_ERROR in failure_of(hosts, write(kind, "paxos", timeout=60))
        assert time.monotonic() - started < 30
        assert f"unsupported protocol version {PROTOCOL}" in hosts.log_of("A")
        check_no_flood(hosts, "A")


@pytest.mark.parametrize("kind", KINDS)
def test_an_old_client_of_a_new_node_is_told_the_upgrade_step(tmp_path, kind):
    with Hosts.of(tmp_path, "AB" if kind == "bootstrap" else "A") as hosts:
        configure(hosts, kind)
        start(hosts, kind, "A", "paxos")
        assert OLD_ERROR in failure_of(hosts, write(kind, old_paxos(), timeout=2))
        assert NEW_ERROR in hosts.log_of("A")
        check_no_flood(hosts, "A")
