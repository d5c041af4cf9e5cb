"""The procedures of "Classic machines" and "Repair a node", as written, on real processes."""

import asyncio
import json
import signal
from dataclasses import replace

import pytest

from divergence.banks import PUT, Bank
from docs.manual import blocks_of
from docs.pages import ROOT
from paxos.runtime import LogClient
from support.hosts import TIMEOUT, Hosts, poll

pytestmark = pytest.mark.long

BLOCKS = blocks_of(ROOT / "docs/reference/classic-machines.md")
(TRY,) = BLOCKS["Try a deploy"]
ACCEPT, ACKNOWLEDGE = BLOCKS["A replay differs"]
(SNAPSHOTS,) = BLOCKS["Retire a command"]
REPAIRS = blocks_of(ROOT / "docs/operate/repair-a-node.md")
(REPAIR,) = REPAIRS["Copy the state of another member"]
(RECOVER,) = REPAIRS["Kept copies"]

BANK = """
import os
from paxos.state_machine import TypedStateMachine, command, query

class Bank(TypedStateMachine):
    runs_on_every_node = True
    cents: dict[str, int]

    @command
    def put(self, owner: str, cents: int) -> None:
        self.cents[owner] = self.cents.get(owner, 0) + cents

    @query
    def balances(self) -> dict[str, int]:
        return self.cents
"""
RENAMED = BANK.replace("def put", "def deposit")
DOUBLING = BANK.replace("+ cents", "+ 2 * cents")
NONDETERMINISTIC = BANK.replace("+ cents", "+ os.getpid()")


@pytest.fixture
def hosts(tmp_path, request):
    names = request.param
    with Hosts.of(tmp_path, names) as hosts:
        yield hosts


def deploy(hosts, names, source, file="bank.py"):
    for name in names:
        hosts.path(name, file).write_text(source)
        hosts.start(name, f"paxos node --node {name} --with {file}:Bank")


def put(hosts):
    async def call():
        async with LogClient(hosts.cluster) as client:
            await client.call(PUT, timeout=TIMEOUT)

    asyncio.run(call())


def balances(hosts, name):
    async def ask():
        async with LogClient(hosts.cluster, node_id=name, pinned=True) as client:
            return await client.ask(Bank.balances.call(), timeout=TIMEOUT)

    return asyncio.run(ask())


def wait_for_status(hosts):
    poll(lambda: hosts.attempt("paxos status").returncode == 0)


@pytest.mark.parametrize("hosts", ["A"], indirect=True)
def test_a_trial_reports_each_edit_and_changes_nothing(hosts):
    deploy(hosts, "A", BANK)
    put(hosts)
    put(hosts)
    new = hosts.path("A", "new.py")
    new.write_text(RENAMED)
    refusal = hosts.refusal(TRY, "A")
    assert "cannot decode the command put" in refusal
    hosts.stop("A")
    before = hosts.run("cksum shop-A/*", "A")
    new.write_text(BANK)
    assert "No difference found" in hosts.run(TRY, "A")
    new.write_text(DOUBLING)
    assert "the contents of cents differ" in hosts.refusal(TRY, "A")
    assert hosts.run("cksum shop-A/*", "A") == before

    hosts.path("A", "shop-A/results").unlink()
    assert hosts.attempt(TRY, "A").returncode == 3


@pytest.mark.parametrize("hosts", ["A"], indirect=True)
def test_a_loss_can_be_accepted(hosts):
    deploy(hosts, "A", BANK)
    put(hosts)
    hosts.stop("A", by=signal.SIGKILL)
    deploy(hosts, "A", RENAMED, "new.py")
    assert hosts.wait_for_exit("A") == 1
    assert "cannot decode the command put" in hosts.log_of("A")

    hosts.configure(replace(hosts.settings, more=ACCEPT))
    deploy(hosts, "A", RENAMED, "new.py")
    assert balances(hosts, "A") == {}
    assert "the replay on A has diverged" in hosts.refusal("paxos status")
    hosts.run(ACKNOWLEDGE)
    wait_for_status(hosts)


@pytest.mark.parametrize("hosts", ["ABC"], indirect=True)
def test_a_repair_gives_all_nodes_the_state_of_the_chosen_one(hosts):
    deploy(hosts, "ABC", NONDETERMINISTIC)
    put(hosts)
    chosen = balances(hosts, "A")
    poll(lambda: "the replicas on A, B and C have diverged" in hosts.log_of("A"))
    status = json.loads(hosts.attempt("paxos status --json").stdout)
    assert status["nodes"]["A"]["divergence"]["other_side"] == ["B", "C"]
    assert "not harmless" in hosts.refusal(ACKNOWLEDGE)
    assert "stop its node first" in hosts.refusal(REPAIR, "C")
    for name in "CB":
        hosts.stop(name)
        repair = REPAIR.replace("shop-C", f"shop-{name}")
        assert "Its own snapshot and log are in" in hosts.run(repair, name)
        kept = hosts.run("cksum shop-?/earlier-state/*", name)
        assert "already holds an earlier copy" in hosts.run(repair, name)
        assert hosts.run("cksum shop-?/earlier-state/*", name) == kept
        assert "must be running" in hosts.refusal(ACKNOWLEDGE)
        deploy(hosts, name, NONDETERMINISTIC)
        assert balances(hosts, name) == chosen
    wait_for_status(hosts)
    hosts.run(RECOVER.replace("shop-A", "shop-C"), "C")

    hosts.run(SNAPSHOTS)
    hosts.stop(*"ABC")
    deploy(hosts, "ABC", RENAMED, "new.py")
    wait_for_status(hosts)
    assert balances(hosts, "A") == chosen
