"""The manual's procedures work for each kind of cluster, with a new node of each kind."""

import signal
from dataclasses import replace

import pytest

from deploy.mixed_hosts import KINDS, MixedHosts
from deploy.test_manual import (
    BACK_UP,
    NEW_NODE,
    REPLACE,
    RESTORE,
    START_NEW_NODE,
    START_RESTORED,
    for_node,
    run_on,
)
from docs.manual import commands_in
from support.hosts import ADMIN, TIMEOUT, poll

pytestmark = pytest.mark.long

INVENTORY = """
from paxos.state_machine import TypedStateMachine, command

class Inventory(TypedStateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count
"""


@pytest.fixture(params=KINDS)
def hosts(request, tmp_path):
    with MixedHosts.of_kind(tmp_path, request.param) as hosts:
        hosts.start_all()
        hosts.check()
        yield hosts


def start_new_node(hosts, node):
    """Follow the first two steps of "Replace a lost node"."""
    section = NEW_NODE.replace("10.0.0.4:7000", str(hosts.spare[node])).replace(".D", f".{node}")
    for host in (ADMIN, node):
        hosts.path(host, "cluster.toml").write_text(f"{hosts.settings}{section}")
    run_on(hosts, node, START_NEW_NODE.replace(" D", f" {node}"))
    return hosts.settings.with_joiner(node, hosts.spare[node])


def change_members(hosts, options):
    change, status = commands_in(REPLACE)
    change = change.replace("--add D --remove C", options)
    run_on(hosts, ADMIN, f"{change} --timeout {TIMEOUT / 2}\n{status}")


@pytest.mark.parametrize("new_kind", KINDS)
def test_add_replace_and_restore(hosts, new_kind):
    hosts.kinds |= dict.fromkeys("DE", new_kind)

    # The first host hangs, so a new node that asks only that one gets no answer.
    hosts.processes["A"].send_signal(signal.SIGSTOP)
    with_d = start_new_node(hosts, "D")
    hosts.lose("A")
    change_members(hosts, "--add D --remove A")
    hosts.configure(with_d.without("A"))
    hosts.check()

    with_e = start_new_node(hosts, "E")
    change_members(hosts, "--add E")
    hosts.configure(with_e)
    hosts.stop("B")  # both new members must vote
    hosts.check()

    hosts.run(BACK_UP)
    for node in "CDE":
        hosts.lose(node)
    hosts.configure(replace(hosts.settings.without("B"), name="shop-2", joining=frozenset()))
    hosts.distribute("shop.backup")
    for node in "CDE":
        run_on(hosts, node, for_node(node, RESTORE + START_RESTORED))
    hosts.check()


@pytest.fixture(params=[False, True], ids=["class from the start", "class added later"])
def inventory(request, tmp_path):
    """One node with a class, and a cluster file that lets D join it."""
    with MixedHosts.of_kind(tmp_path, "join", nodes="A") as hosts:
        if request.param:
            hosts.start_all()
            hosts.check()
            hosts.stop("A")
        hosts.kinds |= dict.fromkeys("AD", "node")
        for host in (ADMIN, "A"):
            hosts.path(host, "shop.py").write_text(INVENTORY)
        hosts.start("A", "paxos node --node A --with shop.py:Inventory")
        hosts.wait_until_healthy()
        hosts.run("paxos call --with shop.py:Inventory add")
        hosts.configure(hosts.settings.with_joiner("D", hosts.spare["D"]))
        yield hosts


@pytest.mark.parametrize("kind", KINDS)
def test_a_node_without_the_class_of_the_cluster_is_refused(inventory, kind):
    inventory.kinds["D"] = kind
    inventory.start("D")
    poll(lambda: 'write machine = "app.py:' in inventory.log_of("D"))
    assert inventory.attempt("paxos members --add D --timeout 2").returncode != 0
    inventory.stop("D")
    assert inventory.run("paxos members").split()[::2] == ["A"]
    assert inventory.run("paxos call --with shop.py:Inventory add") == "2\n"


def test_a_node_with_the_class_of_the_cluster_is_added(inventory):
    inventory.path("D", "shop.py").write_text(INVENTORY)
    inventory.start("D", "paxos node --node D --with shop.py:Inventory")
    members = inventory.run(f"paxos members --add D --timeout {TIMEOUT / 2}")
    assert members.split()[::2] == ["A", "D"]
    assert inventory.run("paxos call --with shop.py:Inventory add") == "2\n"
