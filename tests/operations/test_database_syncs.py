"""A power cut must not let edited code rerun the calls from before a migration or a restart."""

import asyncio

import pytest

from operations.swarm.features import ACTIONS, Action
from operations.swarm.operator import COMPARISON_SECONDS, VERDICT_SECONDS
from operations.swarm.run import run_seed
from operations.swarm.sqlite_syncs import CAN_OBSERVE
from paxos.runtime import RefusedError
from paxos.runtime._data_dir.results import RESULTS_FILE

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not CAN_OBSERVE, reason="this Python hides the symbols of SQLite"),
]


@pytest.mark.parametrize("tags", ["", "objects", "objects unique_marks"], ids=repr)
@pytest.mark.parametrize("is_killed_first", [False, True])
def test_an_edit_after_a_power_cut_does_not_change_the_rows_before_a_migration(
    monkeypatch, tags, is_killed_first
):
    async def procedure(operator):
        (node,) = operator.members
        await operator.deploy(operator.release | {"v2", *tags.split()})
        for _ in range(2):
            await operator.clients.order("basic")
            await operator.clients.call(operator.clients.shop.mark.call(0))
        if is_killed_first:  # before its snapshot begins
            monkeypatch.setattr(node.server._service._schedule, "_begin", lambda _now: None)
        async with operator.admin() as client:
            try:
                await client.activate_version(2)
            except RefusedError:
                assert "unique_marks" in tags
        if is_killed_first:
            await operator.end(node, way="kills")
            operator.start(node)
            await operator.until_ready()
        await asyncio.sleep(COMPARISON_SECONDS)
        operator.site.disks.sync_path(node.path / RESULTS_FILE)
        operator.site.cut_power(node)
        node.release |= {"other_price"}
        node.may_refuse = True
        async with operator.expecting_alarms():
            operator.start(node)
            await operator.happens(lambda: node.refusal or node.is_ready, VERDICT_SECONDS)
            node.may_refuse = False
            await operator.deploy(operator.release)

    monkeypatch.setitem(ACTIONS, "procedure", Action(procedure, needs="", weight=1))
    switches = frozenset({"sqlite", "once", "one_node", "procedure", *tags.split()})
    assert run_seed(0, switches, actions=1)["procedure"]


@pytest.mark.parametrize("edit", ["reworded", "other_price", "rejects_all"])
def test_a_power_cut_does_not_rerun_the_calls_from_before_a_restart(monkeypatch, edit):
    async def procedure(operator):
        (node,) = operator.members
        await operator.clients.order("basic")
        await operator.clients.order("rejected")
        await asyncio.sleep(COMPARISON_SECONDS)
        await operator.end(node, way="kills")
        node.release |= {edit}
        operator.start(node)
        await operator.until_ready()
        operator.site.cut_power(node)
        operator.start(node)
        await operator.until_ready()
        await operator.deploy(operator.release)

    monkeypatch.setitem(ACTIONS, "procedure", Action(procedure, needs="", weight=1))
    switches = frozenset({"sqlite", "once", "one_node", "procedure"})
    assert run_seed(0, switches, actions=1)["procedure"]
