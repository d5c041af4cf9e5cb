"""Real nodes of an earlier release are stopped, and start again with this code and their data."""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

import asyncio
import json
import re
import shutil
import signal
from contextlib import closing
from http.client import HTTPConnection

import pytest

from deploy import payments
from deploy.payments import Payments
from paxos import __version__
from paxos.objects._machine.machine import Objects
from paxos.runtime import LogClient
from releases import LATEST, RELEASES, source_of
from runtime.event_loop import in_real_time
from runtime.loopback import free_addresses
from runtime.object_load import client_of, object_load
from runtime.server.test_log_processes import keys_of, until_equal
from support.hosts import TIMEOUT, Hosts, Settings, poll

pytestmark = pytest.mark.long

NODES = ("A", "B", "C")
CLIENT = "client"
PAYMENTS = 12
PAUSE = 0.5
TIMING = "[timing]\nwindow = 2\ninterval = 0.2\n"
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
    """Three nodes that serve metrics, and a client."""

    def __init__(self, root, addresses):
        addresses = sorted(addresses, key=lambda address: address.port)
        super().__init__(root, Settings("shop", dict(zip(NODES, addresses[:3], strict=True))))
        self.http = dict(zip(NODES, addresses[3:], strict=True))
        for host in (*NODES, CLIENT):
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

    def pay(self, python):
        """Run a client for a while, and return the payments that were acknowledged."""
        self.start(CLIENT, f"{python} payments.py {PAUSE}")
        poll(lambda: self.log_of(CLIENT).count(";") >= PAYMENTS)
        self.stop_cleanly(CLIENT)
        return re.findall(r"(\d+:\d+);", self.log_of(CLIENT))

    def check_log(self, node):
        for line in map(json.loads, self.log_of(node).splitlines()):
            if line["level"] != "info":
                print(line["message"])
                assert EXPECTED.search(line["message"])

    def check_no_alarm(self):
        """Check the metrics and `paxos status`, and return the status of each node."""
        for node in NODES:
            metrics = self.metrics(node)
            assert "paxos_divergence" in metrics
            assert [name for name in ALARMS if metrics.get(name)] == []
        status = json.loads(self.run("paxos status --json"))
        return status["nodes"]


@pytest.fixture
def site(tmp_path):
    with free_addresses(6) as addresses, closing(Site(tmp_path, addresses)) as site:
        yield site


def python_of(release):
    return f"env PYTHONPATH={source_of(release)} python"


def upgrade(site):
    """Upgrade while timers are pending and C lags. Return the payments of both releases."""
    for node in NODES:
        site.start_node(node, python_of(LATEST))
    for node in NODES:
        site.wait_until_ready(node)
    site.stop_cleanly("C")
    paid = site.pay(python_of(LATEST))
    site.stop("A", "B")

    for node in NODES:
        site.start_node(node, "python")
    for node in NODES:
        site.wait_until_ready(node)
    return paid + site.pay("python")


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


@in_real_time
async def test_a_database_and_its_timers_survive_an_upgrade_without_an_alarm(site):
    paid = sorted(await asyncio.to_thread(upgrade, site))
    assert sorted(await take_receipts(site, len(paid))) == paid
    for node in NODES:
        assert sorted(await rows_on(site, node)) == [(name, 1) for name in paid]
    for node, status in site.check_no_alarm().items():
        assert status["library_version"] == __version__
        assert status["active_objects"] == Objects.version
        assert site.metrics(node).keys() >= ALARMS
        site.check_log(node)


WITHOUT_OBJECTS = "0.1.0", "0.2.0"
KEYS = 250
"""Enough for a snapshot, so that the others trim what the member that is down has missed."""

WRITE_KEYS = """
import asyncio, pathlib, sys
from paxos.runtime import LogClient, read_cluster_file
try:
    from paxos.cli._cluster.key_values import KeyValues
except ImportError:  # in the first release
    from paxos.demo.key_values import KeyValues

async def main():
    async with LogClient(read_cluster_file(pathlib.Path("cluster.toml"))) as client:
        for key in range(int(sys.argv[1]), int(sys.argv[2])):
            await client.call(KeyValues.put.call(str(key), ""))

asyncio.run(main())
"""
WRITE_OBJECTS = """
import asyncio, pathlib
from paxos.objects import connect

async def main():
    async with connect(pathlib.Path("cluster.toml")) as cluster:
        await cluster.dict[str, int]("stock").set("tea", 3)
        await cluster.queue[str]("orders").put("tea")

asyncio.run(main())
"""


def run_and_stop(hosts, release):
    """Leave the directories of a release: C is far behind, and B has crashed."""
    python = python_of(release)
    for node in NODES:
        directory = hosts.data_dir(node)
        hosts.run(f"{python} -m paxos init --node {node} {directory}", node)
        hosts.start(node, f"{python} -m paxos node {directory}")
    assert hosts.has_started("C", hosts.settings.nodes["C"])
    hosts.run(f"{python} -c '{WRITE_KEYS}' 0 20")
    if release not in WITHOUT_OBJECTS:  # the oldest objects need all members for their first write
        hosts.run(f"{python} -c '{WRITE_OBJECTS}'")
    hosts.stop("C", by=signal.SIGKILL)
    hosts.run(f"{python} -c '{WRITE_KEYS}' 20 {KEYS}")
    hosts.stop("B", by=signal.SIGKILL)
    hosts.stop("A")


@pytest.mark.parametrize("release", RELEASES)
@in_real_time
async def test_an_upgrade_loses_nothing_even_if_a_member_is_down(tmp_path, release):
    with Hosts.of(tmp_path, NODES) as hosts:
        await asyncio.to_thread(run_and_stop, hosts, release)
        hosts.start("A")
        hosts.start("B")
        if release in WITHOUT_OBJECTS:  # adding objects to a log needs all members
            assert len(await hosts.read_keys()) == KEYS
            hosts.start("C")
        else:
            async with object_load(hosts.cluster):
                hosts.start("C")
            async with client_of(hosts.cluster) as cluster:
                assert await cluster.dict[str, int]("stock").get("tea") == 3
                assert await cluster.queue[str]("orders").pop() == "tea"
        await until_equal(hosts.cluster)
        for node in NODES:
            assert await keys_of(hosts.cluster, node) == (set(map(str, range(KEYS))), KEYS)
        hosts.run("paxos status")  # fails if a node has found a difference
        assert "diverged" not in hosts.all_logs()
