"""The recipe of "Classic machines" for a bug, with its mistake, on three real processes."""

import json
from textwrap import indent

import pytest

from docs.manual import blocks_of
from docs.pages import ROOT
from support.hosts import ADMIN, TIMEOUT, Hosts, poll

pytestmark = pytest.mark.long

BLOCKS = blocks_of(ROOT / "docs/reference/classic-machines.md")
CALL = f"paxos call --timeout {TIMEOUT} --with shop.py:Shop"

SHOP = """
from paxos.state_machine import TypedStateMachine, command, query

class Shop(TypedStateMachine):
    runs_on_every_node = True
    cents: int = 0

    @query
    def billed(self) -> int:
        return self.cents

    @command
    def renew(self, plan: str) -> None:
        self.cents += {"basic": 900}[plan]
"""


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
    assert hosts.attempt("paxos try-deploy shop-A --with new.py:Shop", "A").returncode != 1
    for name in "ABC":
        start(hosts, name, source)
        hosts.wait_until_healthy()


def wait_until_equal(hosts):
    poll(lambda: hosts.attempt("paxos status").returncode == 0)


def test_a_bug_is_fixed_wrongly_and_then_correctly(hosts):
    (fix,) = BLOCKS["Fix a bug in a command"]
    old = SHOP
    start_cluster(hosts, old)
    assert "KeyError" in hosts.refusal(f"{CALL} renew pro")
    hosts.run(f"{CALL} renew basic")

    start(hosts, "C", old.replace("900", '900, "pro": 2900'))
    assert hosts.wait_for_exit("C") == 1
    assert "the replay differs from the first run" in hosts.log_of("C")
    start(hosts, "C", old)
    hosts.wait_until_healthy()

    deploy(hosts, old[: old.index("    @command")] + indent(fix, "    "))
    hosts.run("paxos activate 2")
    hosts.run(f"{CALL} renew pro")
    assert json.loads(hosts.run(f"{CALL} billed")) == 900 + 2900
    wait_until_equal(hosts)
