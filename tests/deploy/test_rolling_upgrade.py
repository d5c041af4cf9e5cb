"""Real nodes and clients of the previous release, beside those of this one."""

import json
import signal
from dataclasses import replace

import pytest

from releases import LATEST, source_of
from runtime.loopback import free_addresses
from support.hosts import Hosts, poll

pytestmark = pytest.mark.long

NODES = ("A", "B", "C")
NEW = "paxos"
ASKS_FOR_NEWER_CODE = "install newer code"


@pytest.fixture
def old():
    return f"env PYTHONPATH={source_of(LATEST)} python -m paxos"


@pytest.fixture
def hosts(tmp_path, old):
    """A running cluster of the previous release."""
    with Hosts.of(tmp_path, NODES) as hosts:
        for node in NODES:
            hosts.start(node, f"{old} node --node {node}")
        hosts.wait_until_healthy()
        write(hosts, old, "first")
        yield hosts


def restart(hosts, node, program):
    if node in hosts.processes:
        hosts.stop(node)
    hosts.start(node, f"{program} node --node {node}")
    hosts.wait_until_healthy()


def status_of(hosts):
    return json.loads(hosts.attempt("paxos status --json").stdout)


def levels_of(hosts):
    return {node.get("format_level") for node in status_of(hosts)["nodes"].values()}


def upgrade(hosts):
    for node in NODES:
        restart(hosts, node, NEW)
    poll(lambda: levels_of(hosts) == {2})


def restore(hosts, backup, program, name):
    """Stop the cluster, and start one with this name from a backup."""
    hosts.stop(*hosts.processes)
    hosts.configure(replace(hosts.settings, name=name))
    hosts.distribute(backup)
    for node in NODES:
        hosts.run(f"{program} restore {backup} --node {node} {name}-{node}", node)
        hosts.start(node, f"{program} node --node {node}")


def write(hosts, program, key):
    hosts.run(f"{program} objects set keys {key} written --type 'dict[str, str]'")


def keys_in(hosts, program):
    return set(json.loads(hosts.run(f"{program} objects get keys")))


def refusal_of(hosts, node, program):
    hosts.start(node, f"{program} node --node {node}")
    assert hosts.wait_for_exit(node) != 0
    return hosts.log_of(node)


def test_each_node_can_go_back_until_all_members_run_the_new_release(hosts, old):
    restart(hosts, "A", NEW)
    restart(hosts, "B", NEW)
    assert "the upgrade awaits C." in hosts.run("paxos status")
    write(hosts, NEW, "second")

    hosts.stop("B", by=signal.SIGKILL)
    restart(hosts, "C", NEW)
    write(hosts, old, "third")
    assert status_of(hosts)["upgrade_awaits"] == ["B"]
    hosts.run("paxos backup before")

    for node in "B", "A", "C":
        restart(hosts, node, old)
    hosts.run(f"{old} status")
    assert keys_in(hosts, old) == {"first", "second", "third"}

    restore(hosts, "before", old, "by-old")
    hosts.wait_until_healthy()
    assert keys_in(hosts, NEW) == {"first", "second", "third"}
    restore(hosts, "before", NEW, "by-new")
    poll(lambda: levels_of(hosts) == {2})
    assert keys_in(hosts, old) == {"first", "second", "third"}


def test_after_the_switch_the_previous_release_refuses_the_data_but_its_clients_work(hosts, old):
    upgrade(hosts)
    write(hosts, old, "second")
    hosts.run(f"{old} status")
    hosts.stop("C")
    assert ASKS_FOR_NEWER_CODE in refusal_of(hosts, "C", old)  # at the entry

    restart(hosts, "C", NEW)
    hosts.run("paxos backup --node C new")
    hosts.stop("C")
    assert ASKS_FOR_NEWER_CODE in refusal_of(hosts, "C", old)  # at the snapshot
    assert "is a backup of format 2" in hosts.attempt(f"{old} inspect new").stderr

    restart(hosts, "C", NEW)
    hosts.run(f"{old} backup old")
    hosts.run("paxos status")
    restore(hosts, "old", NEW, "by-new")
    hosts.wait_until_healthy()
    assert keys_in(hosts, old) == {"first", "second"}
    restore(hosts, "old", old, "by-old")
    poll(lambda: ASKS_FOR_NEWER_CODE in "".join(map(hosts.log_of, NODES)))


def test_a_node_of_the_previous_release_cannot_be_added_after_the_switch(hosts, old):
    upgrade(hosts)
    with free_addresses(1) as (address,):
        hosts.configure(hosts.settings.with_joiner("D", address))
        hosts.start("D", f"{old} node --node D")
        hosts.attempt("paxos members --add D --timeout 10")
        assert hosts.wait_for_exit("D") != 0
        assert ASKS_FOR_NEWER_CODE in hosts.log_of("D")
        assert len(status_of(hosts)["nodes"]["A"]["members"]) == len(NODES)


COUNTER = """
from paxos.state_machine import TypedStateMachine, command

class Counter(TypedStateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1
"""

BULK_WORK = """
from paxos import blocking

with blocking.connect() as cluster:
    cluster.transact(lambda tx: [tx.queue[int]("jobs").put(number) for number in range(9)])
    jobs = cluster.queue[int]("jobs").receive_many(9)
    for job in jobs:
        job.ack(wait=job is jobs[-1])
    print(len(jobs), cluster.queue[int]("jobs").size())
"""


def test_a_new_client_adds_the_objects_to_old_nodes_and_uses_their_commands(tmp_path, old):
    counter, work = tmp_path / "counter.py", tmp_path / "work.py"
    counter.write_text(COUNTER)
    work.write_text(BULK_WORK)
    with Hosts.of(tmp_path, NODES) as hosts:
        for node in NODES:
            hosts.start(node, f"{old} node --node {node} --with {counter}:Counter")
        hosts.wait_until_healthy()
        hosts.run(f"{old} call --with {counter}:Counter add")
        assert hosts.run(f"python {work}").split() == ["9", "0"]
