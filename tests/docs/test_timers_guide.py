"""The guide to timers, on real processes, followed by a deploy."""

import json
import re
import signal
import time

import pytest

from docs.pages import ROOT
from support.hosts import ADMIN, Hosts, poll

GUIDE = (ROOT / "docs/your-class/timers.md").read_text()

NEW_COMMAND = """
    @command
    def reschedule(self, bike: str, seconds: float) -> None:
        self.timers.set(bike, seconds, Rentals.overdue.call(bike))  # replaces its timer
"""


def blocks(language):
    return re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)


def save(hosts, name, text):
    for host in (ADMIN, *"ABC"):
        hosts.path(host, name).write_text(text)


@pytest.fixture
def hosts(tmp_path):
    with Hosts.of(tmp_path, "ABC", name="bikes") as hosts:
        (cluster_file,) = blocks("toml")
        for port, address in enumerate(hosts.settings.nodes.values(), 7001):
            cluster_file = cluster_file.replace(f'"127.0.0.1:{port}"', f'"{address}"')
        assert ":700" not in cluster_file
        save(hosts, "cluster.toml", cluster_file)
        yield hosts


@pytest.mark.long
@pytest.mark.timeout(400)
def test_each_mail_is_sent_once_despite_a_killed_leader_and_an_upgrade(hosts):
    app, test, worker = blocks("python")
    starts, rent = blocks("sh")
    commands = dict(zip((*"ABC", ADMIN), starts.splitlines(), strict=True))

    def sent():
        return re.findall(r"sending: (\w+) is overdue", hosts.log_of(ADMIN))

    save(hosts, "app.py", app)
    save(hosts, "test_app.py", test)
    save(hosts, "worker.py", worker)
    assert "2 passed" in hosts.run("pytest")

    for node in "ABC":
        hosts.start(node, commands[node])
    hosts.wait_until_healthy()
    hosts.start(ADMIN, commands[ADMIN])
    started = time.monotonic()
    rented = json.loads(hosts.run(rent).replace("null", ""))
    assert list(rented) == ["blue", "red"]

    hosts.wait_until_healthy()
    leader = next(node for node, status in hosts.statuses().items() if status.leads)
    hosts.stop(leader, by=signal.SIGKILL)
    poll(sent)
    assert time.monotonic() - started >= 20
    hosts.start(leader, commands[leader])
    hosts.wait_until_healthy()

    save(hosts, "app.py", app + NEW_COMMAND)
    for node in "ABC":
        hosts.stop(node)
        hosts.start(node, commands[node])
        hosts.wait_until_healthy()
    hosts.run("paxos call --with app.py:Rentals reschedule blue 1")
    poll(lambda: "blue" in sent())
    assert sent() == ["red", "blue"]
    assert json.loads(hosts.run(rent.splitlines()[-1])) == rented
    hosts.run("paxos status")  # compares the replicas
