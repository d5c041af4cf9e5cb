"""Deploying a class whose commands run once is: edit, and restart."""

import logging
from typing import Annotated

import pytest

from boundary.kit import Nodes
from paxos.errors import MisuseError
from paxos.objects import with_objects
from paxos.runtime import LogClient
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine import (
    StoredAs,
    Timers,
    TypedStateMachine,
    UnknownCommandError,
    command,
    query,
)
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop


class Till(TypedStateMachine):
    cents: int = 0
    timers: Timers

    @command
    def sell(self) -> int:
        self.cents += 300
        return self.cents

    @command
    def remind(self) -> None:
        self.timers.set("later", 1000, Till.sell.call())

    @query
    def total(self) -> int:
        return self.cents


class Repriced(TypedStateMachine):
    machine_name = "Till"
    balance: Annotated[int, StoredAs("cents")] = 0

    @command
    def sell(self, times: int = 1) -> int:
        self.balance += 450 * times
        return self.balance

    @query
    def total(self) -> int:
        return self.balance


class Renamed(TypedStateMachine):
    machine_name = "Till"
    balance: int = 0


@pytest.mark.parametrize("snapshot_entries", [5, 1000])
@pytest.mark.parametrize("end", [LocalCluster.stop, LocalCluster.crash])
def test_an_edit_and_its_rollback_keep_all_results_without_an_alarm(end, snapshot_entries, caplog):
    with LocalCluster(Till, snapshot_entries=snapshot_entries) as cluster:
        cluster.call(Till.remind.call())
        expected = 0
        for machine, price in (Till, 300), (Repriced, 450), (Till, 300):
            for node in "ABC":
                end(cluster, node)
                cluster.start(node, machine=machine)
                cluster.sleep(2)
            for _ in range(8):
                expected += price
                assert cluster.call(Till.sell.call()) == expected
            cluster.sleep(3)
            cluster.check_replicas()
    assert [each.message for each in caplog.records if each.levelno >= logging.ERROR] == []


def test_a_command_that_the_leader_lacks_fails_and_changes_nothing():
    with LocalCluster(Repriced) as cluster:
        with pytest.raises(UnknownCommandError, match="remind"):
            cluster.call(Till.remind.call())
        assert cluster.ask(Till.total.call()) == 0


def test_an_undeclared_rename_refuses_to_start_and_prints_the_line_to_write():
    with LocalCluster(Till) as cluster:
        cluster.call(Till.sell.call())
        cluster.sleep(2)
        cluster.stop("A")
        with pytest.raises(MisuseError, match=r'StoredAs\("cents"\)'):
            cluster.start("A", machine=Renamed)


@pytest.mark.parametrize(("machine", "is_safe"), [(Repriced, True), (Renamed, False)])
@in_event_loop
async def test_a_trial_checks_only_the_stored_types(machine, is_safe, tmp_path):
    settings = 'cluster = "shop"\nmode = "log"\nnodes.A.address = "127.0.0.1:7001"\n'
    (tmp_path / "cluster.toml").write_text(settings)
    async with Nodes(tmp_path) as nodes:
        await nodes.start("A", Till)
        async with LogClient(nodes.cluster) as client:
            await client.call(Till.sell.call())
    trial = try_deploy(tmp_path / "A", with_objects(machine))
    assert (not trial.problems, trial.doubts) == (is_safe, [])


class WithoutTimers(TypedStateMachine):
    machine_name = "Till"
    cents: int = 0


@pytest.mark.parametrize(("machine", "warnings"), [(Till, 0), (WithoutTimers, 1)])
@in_event_loop
async def test_timers_that_no_command_can_cancel_cause_a_warning(
    machine, warnings, tmp_path, caplog
):
    settings = 'cluster = "shop"\nmode = "log"\nnodes.A.address = "127.0.0.1:7001"\n'
    (tmp_path / "cluster.toml").write_text(settings)
    async with Nodes(tmp_path) as nodes:
        await nodes.start("A", Till)
        await nodes.call(Till.remind.call())
        await nodes.stop("A")
        await nodes.start("A", machine)
    assert caplog.text.count("no attribute timers, but its pending timers") == warnings
