"""A log belongs to one state machine, because another would misread its commands."""

from __future__ import annotations

from typing import ClassVar

import pytest

from paxos import MisuseError
from paxos.objects import with_objects
from paxos.runtime import LogClient, serve_log
from paxos.runtime._recovery.recover import OtherMachineError
from paxos.state_machine import StateMachine, TypedStateMachine
from paxos.state_machine._classes.application import name_of
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback


class Orders(TypedStateMachine):
    """Another machine."""


class Book(Ledger):
    """What was called Ledger before."""

    machine_name: ClassVar[str] = "Ledger"


@in_event_loop
async def test_a_log_is_not_opened_for_another_machine(log_of_one: LogLoopback) -> None:
    """As `paxos node` would open the directory of somebody's own service."""
    async with log_of_one.serving("A"), log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
    with pytest.raises(
        MisuseError, match=r"state of Ledger, not of Orders: start the node with Ledger$"
    ):
        async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Orders):
            pass


@in_event_loop
async def test_a_renamed_class_keeps_working_under_its_old_name(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 1
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Book),
        LogClient(log_of_one.cluster) as client,
    ):
        assert await client.ask(Book.count.call("tea")) == 1


@in_event_loop
async def test_nodes_with_different_machines_never_form_a_quorum(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    other = serve_log(log_of_three.cluster, log_of_three.data_dir("B"), Orders)
    async with log_of_three.serve("A") as a, other as b:
        await until(lambda: "A and B differ: machine Ledger and Orders" in caplog.text)
        await until(lambda: "B and A differ: machine Orders and Ledger" in caplog.text)
        assert [a.leads, b.leads] == [False, False]


@in_event_loop
async def test_a_node_started_with_the_wrong_machine_can_switch(
    log_of_three: LogLoopback,
) -> None:
    """The others did not listen to it, so nothing is chosen there."""
    async with serve_log(log_of_three.cluster, log_of_three.data_dir("B"), Orders):
        pass
    async with log_of_three.serving("AB"), log_of_three.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 1


@in_event_loop
async def test_a_cluster_with_only_an_id_may_change_its_machine(
    log_of_one: LogLoopback,
) -> None:
    cluster, data_dir = log_of_one.cluster, log_of_one.data_dir("new")
    async with serve_log(cluster, data_dir, Orders, node_id="A") as first:
        await until(lambda: bool(first.cluster_id))
    async with serve_log(cluster, data_dir, Ledger) as second, second.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 1
        assert second.cluster_id == first.cluster_id


@in_event_loop
async def test_a_node_that_has_accepted_one_command_keeps_its_machine(
    log_of_three: LogLoopback,
) -> None:
    """Its disk may not know yet that the command is chosen."""
    async with log_of_three.serving("AB"), log_of_three.client() as client:
        await client.call(Ledger.add.call("tea"))
    for name in "AB":
        with pytest.raises(MisuseError, match="holds the state of Ledger, not of Orders"):
            async with serve_log(log_of_three.cluster, log_of_three.data_dir(name), Orders):
                pass


class Plain(StateMachine):
    """A machine without typed methods may have attributes of any name."""

    _attributes = ("names", "prices")

    def apply(self, command: bytes) -> bytes:
        return command

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: object) -> None:
        """There is nothing to restore."""


@in_event_loop
async def test_a_machine_without_typed_methods_is_served(log_of_one: LogLoopback) -> None:
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Plain) as server:
        await until(lambda: server.leads)
        async with log_of_one.client() as client:
            assert await client.command(b"tea") == b"tea"


@in_event_loop
async def test_the_built_in_store_refuses_the_records_of_its_namesake(log_of_one) -> None:
    class KeyValues(Ledger):
        """A user's class."""

    async with log_of_one.serving("A", KeyValues), log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
    with pytest.raises(MisuseError, match="start the node with your own class of that name"):
        async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), with_objects()):
            pass


def test_a_name_that_does_not_fit_a_handshake_is_refused() -> None:
    with pytest.raises(MisuseError, match="set a machine_name of at most 64 characters"):
        name_of(type("M" * 65, (Orders,), {})())


def test_the_error_for_another_machine_does_not_advise_taking_its_name(tmp_path):
    error = OtherMachineError(tmp_path, found="KeyValues", wanted="Bank")
    assert "machine_name" not in str(error)
