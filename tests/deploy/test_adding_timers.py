"""A class that has run on release 0.7.0 gains timers and an outbox, and is then restored."""

import signal

import pytest

from paxos import blocking
from releases import source_of
from support.hosts import ADMIN, Hosts, poll

OLD = """
from typing import Annotated
from paxos.state_machine import *

class Shop(TypedStateMachine):
    orders: int = 0

    @command
    def order(self, seconds: float) -> int:
        self.orders += 1
        if self.active_version >= 2:
            self.timers.set(self.orders, seconds, Shop.remind.call(self.orders))
        return self.orders
"""
NEW = f"""{OLD}
    version = 2
    timers: Annotated[Timers, Since(2)]
    mail: Annotated[Outbox[int], Since(2)]

    @command(since=2)
    def remind(self, order: int) -> None:
        self.mail.put(order)
"""
NODE = """
import signal, sys
from app import Shop
from paxos import blocking

with blocking.join("cluster.toml", sys.argv[1], machine=Shop):
    signal.pause()
"""
FIRST_ORDER = """
from app import Shop
from paxos import blocking

with blocking.connect("cluster.toml", timeout=60) as cluster:
    print(cluster.call(Shop.order.call(0)))
"""


@pytest.fixture
def hosts(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts:
        hosts.path(ADMIN, "app.py").write_text(NEW)
        yield hosts


@pytest.mark.long
@pytest.mark.timeout(400)
def test_timers_can_be_added_in_a_rolling_deploy_and_fire_after_a_restore(hosts):
    def launch(code, nodes, path=""):
        for node in nodes:
            if node in hosts.processes:
                hosts.stop(node, by=signal.SIGKILL)
            hosts.path(node, "app.py").write_text(code)
            hosts.path(node, "node.py").write_text(NODE)
            hosts.start(node, f"env PYTHONPATH={path} python node.py {node}")

    def deploy(code, nodes):
        launch(code, nodes)
        hosts.wait_until_healthy()

    def order(seconds):
        return int(hosts.run(f"paxos call --with app.py:Shop order {seconds}"))

    def next_mail():
        with (
            blocking.connect(hosts.cluster) as cluster,
            cluster.queue[int]("mail").take(timeout=60) as number,
        ):
            return number

    launch(OLD, "ABC", source_of("0.7.0"))
    assert hosts.run(f"PYTHONPATH={source_of('0.7.0')} python -c '{FIRST_ORDER}'", "A") == "1\n"
    hosts.stop(*"ABC", by=signal.SIGKILL)
    deploy(OLD, "ABC")
    poll(lambda: "the class may be edited" in hosts.run("paxos status"))
    deploy(NEW, "AB")
    hosts.run("paxos transfer A")
    assert order(0) == 2
    deploy(OLD, "A")  # nothing was activated, so it can still roll back
    deploy(NEW, "AC")
    hosts.run("paxos activate 2")
    assert order(0) == 3
    assert next_mail() == 3

    assert order(15) == 4
    hosts.restore_as("shop2")
    deploy(NEW, "ABC")
    assert next_mail() == 4
    hosts.run("paxos status")  # compares the replicas
