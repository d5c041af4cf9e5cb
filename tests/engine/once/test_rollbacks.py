"""After a rollback, code that cannot read the state leaves the leadership to code that can."""

import asyncio
import sys

import pytest

from engine.once.deploy_kit import nodes_in, release
from paxos._engine.events import Outputs
from paxos._engine.leadership import fitness
from paxos.cli._status.replies import details_of, statuses_of
from paxos.cli._status.user_class import class_findings
from paxos.errors import MisuseError
from paxos.heartbeat import NEVER
from paxos.runtime import LogClient, RefusedError
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, until

FILL = (
    "    @command\n    def pay",
    """    @command
    def fill(self, count: int) -> None:
        for _ in range(count):
            self.write()

    @command
    def pay""",
)
FLOAT = ("cost: int", "cost: float")


def restart(cluster, nodes, machine):
    for node in nodes:
        cluster.stop(node)
        cluster.start(node, machine=machine)
        cluster.sleep(3)


@pytest.mark.parametrize("orders", [1, pytest.param(3000, marks=pytest.mark.long)])
def test_the_leadership_moves_to_the_one_member_that_can_read_the_state(orders):
    old = release(FILL)
    new = release(FILL, FLOAT)
    with LocalCluster(old) as cluster:
        cluster.call(old.fill.call(orders))
        restart(cluster, "ABC", new)
        cluster.call(new.write.call())
        restart(cluster, "ABC", old)
        fit = next(node for node in "ABC" if node != cluster.leader)
        restart(cluster, fit, new)
        cluster.sleep(10)
        for _ in range(5):
            assert cluster.leader == fit
            cluster.sleep(2)


def test_without_such_a_member_the_leader_stays_and_serves_the_objects(caplog):
    old = release()
    new = release(FLOAT)
    with LocalCluster(old) as cluster:
        cluster.call(old.write.call())
        restart(cluster, "ABC", new)
        cluster.call(new.write.call())
        restart(cluster, "ABC", old)
        leader = cluster.leader
        for number in range(1, 10):
            assert (cluster.counter("hits").add(), cluster.leader) == (number, leader)
            cluster.sleep(2)
    assert caplog.text.count("write `cost: float` in Order") == 3


def test_a_failed_read_reveals_what_the_schema_does_not():
    strict = release()
    loose = release(("max_length=3", "max_length=9"), ('"abc"', '"abcdef"'))
    pay = ('self.timers.cancel("paid")', "self.orders[0]")
    with LocalCluster(loose) as cluster:
        cluster.call(loose.write.call())
        restart(cluster, "ABC", release(pay))
        fit = next(node for node in "ABC" if node != cluster.leader)
        restart(cluster, fit, loose)
        for _ in range(2):  # each of the others may lead once
            if cluster.leader != fit:
                with pytest.raises(MisuseError, match="cannot read a stored value"):
                    cluster.call(strict.pay.call())
                cluster.sleep(10)
        assert cluster.leader == fit


def test_code_that_fits_its_schema_searches_nothing(monkeypatch):
    searched = []
    search = fitness.search

    def spy(layout, root, names):
        searched.extend(names)
        return search(layout, root, names)

    monkeypatch.setattr(fitness, "search", spy)
    old = release()
    with LocalCluster(old) as cluster:
        cluster.call(old.write.call())
        restart(cluster, "ABC", release(FLOAT))
        cluster.call(old.write.call())
        searched.clear()
        restart(cluster, "ABC", release(FLOAT))
    assert searched == []


@in_event_loop
async def test_a_search_with_a_slow_validator_leaves_time_for_heartbeats(tmp_path):
    validator = 'note: str = ""\n    def __post_init__(self):\n        runs.append(1)'
    edits = FILL, ('note: str = ""', validator), ("class Status", "runs = []\nclass Status")
    old = release(*edits)
    new = release(*edits, ("item: str", "item: str | None"))
    runs = sys.modules[old.__module__].runs

    def clock():
        return 0.002 * len(runs)

    async with nodes_in(tmp_path) as nodes:
        for machine in old, new:
            await nodes.start("A", machine)
            await nodes.call(machine.fill.call(150))
            await nodes.stop("A")
        await nodes.start("A", old)
        await nodes.call(old.pay.call())
        runs.clear()
        searcher = fitness.Fitness(nodes.servers["A"].replica, None, Outputs(), clock)
        searcher.review(clock())
        spent = clock()
        searcher.review(spent)  # it pauses, however often it is asked
        assert 0 < clock() == spent < 0.05
        while searcher.due < NEVER:
            searcher.advance(searcher.due, leads=False)
        assert (len(runs), searcher.problem) == (300, "")


@in_event_loop
async def test_a_follower_sends_the_queries_that_it_cannot_read_to_the_leader(tmp_path):
    old = release()
    new = release(FLOAT)
    async with nodes_in(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", old)
        await nodes.call(old.pay.call())
        await nodes.stop(*"ABC")
        await nodes.start("AB", new)
        await nodes.call(new.write.call())
        await nodes.start("C", old)
        await asyncio.sleep(3)
        async with LogClient(nodes.cluster, node_id="C") as client:
            assert await client.ask(old.read.call()) == []
        async with LogClient(nodes.cluster, node_id="C") as client:
            assert await anext(client.watch(old.read.call())) == []
        with pytest.raises(RefusedError, match="cannot read a stored value"):
            await nodes.ask(old.read.call(), "C")  # this client is pinned


async def findings(nodes):
    """Return the notices and the problems of `paxos status`."""
    statuses = await statuses_of(nodes.cluster, "ABC")
    return class_findings("ABC", statuses, await details_of(nodes.cluster, statuses))


@in_event_loop
async def test_the_status_warns_of_a_follower_and_fails_for_a_leader(tmp_path):
    old = release()
    new = release(FLOAT)
    async with nodes_in(tmp_path, "ABC") as nodes:
        await nodes.start("ABC", old)
        await nodes.call(old.pay.call())
        await nodes.stop("A", "B")
        await nodes.start("AB", new)
        await nodes.stop("C")
        await nodes.call(new.pay.call())
        await nodes.start("C", old)
        await asyncio.sleep(3)
        assert await findings(nodes) == ([], [])

        await nodes.call(new.write.call())
        await asyncio.sleep(3)
        text = "cannot read a stored value of orders[key].cost: write `cost: float` in Order"
        assert await findings(nodes) == ([f"the code on C {text}"], [])

        await nodes.stop("A", "B")
        await nodes.start("AB", old)
        await until(lambda: any(server.leads for server in nodes.servers.values()), timeout=30)
        await asyncio.sleep(3)
        notices, (problem,) = await findings(nodes)
        assert (len(notices), problem.endswith(text)) == (2, True)
