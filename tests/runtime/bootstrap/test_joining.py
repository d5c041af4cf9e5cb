"""A joining node, while it saves its binding and afterward."""

import asyncio

import pytest

from operations.sequences import run_procedure
from paxos import Quorums
from paxos.cli._client.commands import change_members
from paxos.runtime import Cluster, create_store, serve_log
from paxos.runtime._peers.standing_driver import StandingDriver
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_event_loop, until
from runtime.loopback import free_addresses


@pytest.fixture
def cluster():
    with free_addresses(2) as free:
        addresses = dict(zip("AD", free, strict=True))
        yield Cluster(
            "shop", addresses, Quorums.majority(["A"]), is_log=True, joining=frozenset("D")
        )


@in_event_loop
async def test_a_node_stops_while_its_binding_is_being_saved(cluster, tmp_path, monkeypatch):
    saved = StandingDriver._saved
    completions = []
    monkeypatch.setattr(StandingDriver, "_saved", lambda *arguments: completions.append(arguments))
    create_store(cluster, "A", tmp_path / "A")
    async with (
        asyncio.timeout(30),
        serve_log(cluster, tmp_path / "A", KeyValues),
        serve_log(cluster, tmp_path / "D", KeyValues, node_id="D") as joining,
    ):
        await until(lambda: completions)
        stop = joining.world.stop

        def stop_before_the_disk_answers():
            stop()
            saved(*completions.pop())

        monkeypatch.setattr(joining.world, "stop", stop_before_the_disk_answers)
    assert not completions


def test_a_node_that_has_joined_no_longer_expects_a_removed_initial_member(caplog):
    async def procedure(operator):
        site = operator.site
        a, b, never_started, d = (site.new_node(name, port) for port, name in enumerate("ABCD", 1))
        file = site.settings(operator.cluster_name, [a, b, never_started, d], joining="D")
        for node in (a, b, d):
            create_store(file, node.name, node.path)
            operator.start(node, file)
        await site.until(lambda: d.server and d.server.status().chosen_below, "D catches up")
        await change_members(file, 10, add=["D"], remove=["C"])

        foreign = site.new_node("C", 5)
        other_file = site.settings(operator.cluster_name, [foreign, d])
        create_store(other_file, "C", foreign.path)
        operator.start(foreign, other_file)
        await site.until(lambda: "D refuses C: two clusters" in caplog.text, "D refuses C")
        assert foreign.server.status().chosen_below == 0

    run_procedure(procedure)
