"""Real nodes with SQLite, timers and shared objects are upgraded as docs/operate/upgrade.md says.

On an idle host, `PAXOS_WRITES=500` runs it at full speed and with the default timeouts. Each client
then makes at least that many payments between two steps.
"""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

import asyncio
import json
import os
import random
import re
import shutil
from contextlib import closing
from http.client import HTTPConnection

import pytest

from deploy import payments
from deploy.payments import Payments
from paxos import __version__
from paxos.objects.machine import Objects
from paxos.runtime import LogClient
from releases import LATEST, source_of
from runtime.event_loop import in_real_time
from runtime.loopback import free_addresses
from runtime.object_load import client_of, object_load
from support.hosts import TIMEOUT, Hosts, Settings, poll

NODES = ("A", "B", "C")
CLIENTS = ("old-client", "new-client")
WRITES = int(os.environ.get("PAXOS_WRITES", "8"))
HAS_IDLE_HOST = "PAXOS_WRITES" in os.environ
PAUSE = 0 if HAS_IDLE_HOST else 0.5
TIMING = "" if HAS_IDLE_HOST else "[timing]\nwindow = 2\ninterval = 0.2\n"
"""Beside other tests, starved nodes of any release would rightly warn of repeated elections."""

ALARMS = {
    "paxos_divergence",
    "paxos_dropped_uses_total",
    "paxos_failed_timers",
    "paxos_headroom_low",
    "paxos_timer_failures_total",
}
"""The metrics that must stay at zero, however busy the host is."""

EXPECTED = re.compile("bootstrap|cannot reach|node stalled|its disk took|a slow command")
"""The warnings of any first start or restart, and those of a busy host."""


class Site(Hosts):
    """Three nodes that serve metrics, and a client of each release."""

    def __init__(self, root, addresses):
        addresses = sorted(addresses, key=lambda address: address.port)
        super().__init__(root, Settings("shop", dict(zip(NODES, addresses[:3], strict=True))))
        self.http = dict(zip(NODES, addresses[3:], strict=True))
        for host in (*NODES, *CLIENTS):
            shutil.copy(payments.__file__, self.path(host))
            text = str(self.settings) + TIMING
            if host in NODES:
                offset = self.http[host].port - self.settings.nodes[host].port
                text += f"[http]\nport_offset = {offset}\n"
            self.path(host, "cluster.toml").write_text(text)

    def start_node(self, node, python):
        options = "--with payments.py:Payments --log-format json"
        self.start(node, f"{python} -m paxos node --node {node} {options}")

    def stop_cleanly(self, host):
        self.processes[host].terminate()
        assert self.wait_for_exit(host) == 0

    def get(self, node, path):
        """Return the body of a successful reply, or an empty string."""
        address = self.http[node]
        with closing(HTTPConnection(address.host, address.port, TIMEOUT)) as connection:
            connection.request("GET", path)
            reply = connection.getresponse()
            return reply.read().decode() if reply.status == 200 else ""

    def wait_until_ready(self, node):
        assert self.has_started(node, self.http[node]), self.log_of(node)
        poll(lambda: self.get(node, "/readyz"))

    def metrics(self, node):
        samples = re.findall(r"^(paxos_\w+).* (\S+)$", self.get(node, "/metrics"), re.MULTILINE)
        return {name: float(value) for name, value in samples}

    def paid_by(self, client):
        return re.findall(r"(\d+:\d+);", self.log_of(client))

    def wait_for_payments(self):
        wanted = {client: len(self.paid_by(client)) + WRITES for client in CLIENTS}
        poll(lambda: all(len(self.paid_by(client)) >= wanted[client] for client in CLIENTS))

    def check_log(self, node):
        for line in map(json.loads, self.log_of(node).splitlines()):
            if line["level"] != "info":
                print(line["message"])
                assert EXPECTED.search(line["message"])

    def check_no_alarm(self, python):
        """Check the metrics and `paxos status`, and return the status of each node."""
        for node in NODES:
            metrics = self.metrics(node)
            assert "paxos_divergence" in metrics
            assert [name for name in ALARMS if metrics.get(name)] == []
        status = json.loads(self.run(f"{python} -m paxos status --json"))
        return status["nodes"]


@pytest.fixture
def site(tmp_path):
    with free_addresses(6) as addresses, closing(Site(tmp_path, addresses)) as site:
        yield site


def upgrade(site, old_python):
    site.start("old-client", f"{old_python} payments.py {PAUSE}")
    site.start("new-client", f"python payments.py {PAUSE}")
    site.wait_for_payments()
    poll(lambda: all(status.snapshot_below for status in site.statuses().values()))
    before = site.check_no_alarm(old_python)
    assert {status["library_version"] for status in before.values()} == {LATEST}

    for node in random.sample(NODES, len(NODES)):  # the transcript shows the order
        site.stop_cleanly(node)
        site.check_log(node)
        site.start_node(node, "python")
        site.wait_until_ready(node)
        site.wait_for_payments()
        site.check_no_alarm("python")

    # Nodes compare their states at a snapshot, so wait for one under the new version.
    poll(lambda: all(it.active_version == it.version for it in site.statuses().values()))
    slot = max(status.applied_below for status in site.statuses().values())
    poll(lambda: all(status.snapshot_below > slot for status in site.statuses().values()))
    for client in CLIENTS:
        site.stop_cleanly(client)


async def take_receipts(site, count):
    receipts = []
    async with client_of(site.cluster) as cluster:
        queue = cluster.queue[str]("receipts")
        while len(receipts) < count:
            jobs = await cluster.receive_many([queue], 100, timeout=TIMEOUT)
            receipts += [job.item for job in jobs]
            await asyncio.gather(*[job.ack() for job in jobs])
        assert await queue.pop() is None
    return receipts


async def rows_on(site, node):
    rows = []
    async with LogClient(site.cluster, node_id=node, pinned=True) as client:
        while page := await client.ask(Payments.rows_after.call(len(rows)), timeout=TIMEOUT):
            rows += page
    return rows


@pytest.mark.long
@in_real_time
async def test_an_upgrade_from_the_latest_release_raises_no_alarm_and_loses_nothing(site):
    old_python = f"env PYTHONPATH={source_of(LATEST)} python"
    for node in NODES:
        site.start_node(node, old_python)
    for node in NODES:
        site.wait_until_ready(node)
    async with object_load(site.cluster):
        await asyncio.to_thread(upgrade, site, old_python)

    paid = sorted(name for client in CLIENTS for name in site.paid_by(client))
    print(len(paid), "payments")
    assert sorted(await take_receipts(site, len(paid))) == paid
    for node in NODES:
        assert sorted(await rows_on(site, node)) == [(name, 1) for name in paid]
    for node, status in site.check_no_alarm("python").items():
        assert status["library_version"] == __version__
        assert status["active_objects"] == Objects.version
        assert site.metrics(node).keys() >= ALARMS
        site.check_log(node)
