"""The two recipes of "Classic machines", with their mistakes, on three real processes."""

import asyncio
import json
import re
import signal
from textwrap import indent

import pytest

from docs.manual import blocks_of
from docs.pages import ROOT
from paxos.runtime import LogClient
from support.hosts import ADMIN, TIMEOUT, Hosts, poll

pytestmark = pytest.mark.long

BLOCKS = blocks_of(ROOT / "docs/reference/classic-machines.md")
CALL = f"paxos call --timeout {TIMEOUT} --with shop.py:Shop"


@pytest.fixture
def hosts(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts:
        yield hosts


def start(hosts, name, source):
    if name in hosts.processes:
        hosts.stop(name)
    for host in name, ADMIN:
        hosts.path(host, "shop.py").write_text(source)
    hosts.start(name, f"paxos node --node {name} --with shop.py:Shop")


def start_cluster(hosts, source):
    for name in "ABC":
        start(hosts, name, source)
    hosts.wait_until_healthy()


def deploy(hosts, source):
    hosts.path("A", "new.py").write_text(source)
    hosts.run("paxos try-deploy shop-A --with new.py:Shop --old shop.py:Shop", "A")
    for name in "ABC":
        start(hosts, name, source)
        hosts.wait_until_healthy()


def elect_a(hosts):
    async def transfer():
        async with LogClient(hosts.cluster) as client:
            await client.transfer_leadership("A", timeout=TIMEOUT)

    hosts.wait_until_healthy()
    asyncio.run(transfer())


def wait_until_equal(hosts):
    poll(lambda: hosts.attempt("paxos status").returncode == 0)


def test_a_bug_is_fixed_wrongly_and_then_correctly(hosts):
    old, refusal, fix, activate = BLOCKS["Fix a bug in a command"]
    start_cluster(hosts, old)
    assert "KeyError" in hosts.refusal(f"{CALL} renew pro")
    hosts.run(f"{CALL} renew basic")

    start(hosts, "C", old.replace("900", '900, "pro": 2900'))
    assert hosts.wait_for_exit("C") == 1
    assert re.search(re.sub(r"\d+", r"\\d+", refusal.strip()), hosts.log_of("C"))
    start(hosts, "C", old)
    hosts.wait_until_healthy()

    deploy(hosts, old[: old.index("    @command")] + indent(fix, "    "))
    hosts.run(activate)
    hosts.run(f"{CALL} renew pro")
    assert json.loads(hosts.run(f"{CALL} billed")) == 900 + 2900
    wait_until_equal(hosts)


def test_a_column_is_added_wrongly_and_then_correctly(hosts):
    old, fix, activate = BLOCKS["Add a column"]
    new = old[: old.index("    migrations")] + indent(fix, "    ")
    start_cluster(hosts, old)
    hosts.run(f"{CALL} place tea")

    start(hosts, "C", new.replace("self.active_version >= 2", "True"))
    elect_a(hosts)
    hosts.run(f"{CALL} place milk")
    poll(lambda: "have diverged" in hosts.log_of("C"))
    assert "have diverged" in hosts.refusal("paxos status")
    hosts.stop("C", by=signal.SIGKILL)
    start(hosts, "C", old)
    poll(lambda: re.search("has installed a snapshot|has repaired", hosts.log_of("C")))
    wait_until_equal(hosts)

    deploy(hosts, new)
    hosts.run(activate)
    hosts.run(f"{CALL} place jam")
    orders = json.loads(hosts.run(f"{CALL} orders"))
    assert orders == [["tea", None], ["milk", None], ["jam", "new"]]
    wait_until_equal(hosts)
