"""`LocalCluster` compares its replicas, and runs deploys and machines of bytes."""

import subprocess
import sys
import warnings
from collections.abc import Iterable
from textwrap import dedent
from typing import Annotated
from uuid import uuid4

import pytest
from msgspec import Struct

from paxos.errors import MisuseError, PaxosError
from paxos.runtime import RefusedError
from paxos.state_machine import Since, StateMachine, TypedStateMachine, command
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time
from variants import first_quick


class Order(Struct):
    item: str


class Orders(TypedStateMachine):
    orders: list[Order]

    @command
    def place(self, item: str) -> int:
        self.orders.append(Order(item))
        return len(self.orders)

    @command
    def store_random(self) -> None:
        self.orders.append(Order(uuid4().hex))

    @command
    def return_random(self) -> str:
        return uuid4().hex


class ClassicOrders(Orders):
    """Only the replicas of such a class can differ."""

    machine_name = "Orders"
    runs_on_every_node = True


class WithNotes(Orders):
    machine_name = "Orders"
    version = 2
    notes: Annotated[list[str], Since(2)]

    @command(since=2)
    def note(self, text: str) -> None:
        self.notes.append(text)


class WideOrder(Struct):
    item: str
    count: int = 1


class WithWideOrders(TypedStateMachine):
    machine_name = "Orders"
    orders: list[WideOrder]

    @command
    def place(self, item: str) -> int:
        self.orders.append(WideOrder(item))
        return len(self.orders)


class Shouts(ClassicOrders):
    @command
    def place(self, item: str) -> int:
        return super().place(item.upper())


class Text(StateMachine):
    text = b""

    def apply(self, command: bytes) -> bytes:
        self.text += uuid4().bytes if command == b"random" else command
        return b"done"

    def query(self, query: bytes) -> bytes:
        return self.text

    def snapshot(self) -> Iterable[bytes]:
        return [self.text]

    def restore(self, chunks: Iterable[bytes]) -> None:
        (self.text,) = chunks


@pytest.mark.parametrize("lag", first_quick(["last write", "none", "cut"]))
@pytest.mark.parametrize(
    ("method", "text"),
    [(Orders.store_random, "contents of orders"), (Orders.return_random, "return_random in slot")],
)
def test_a_difference_is_named_at_once_even_if_nodes_lag(method, text, lag, recwarn):
    with LocalCluster(ClassicOrders) as cluster:
        if lag == "cut":
            cluster.cut(next(node for node in cluster.running if node != cluster.leader))
        cluster.call(method.call())
        if lag == "none":
            cluster.sleep(2)
        with pytest.raises(AssertionError, match=rf"{text}.*\(A and B, A and C, B and C\)"):
            cluster.check_replicas()
    assert not recwarn  # it has been reported


def test_random_values_make_no_difference_if_commands_run_once(recwarn):
    with LocalCluster(Orders) as cluster:
        cluster.call(Orders.store_random.call())
        cluster.call(Orders.return_random.call())
        cluster.check_replicas()
    assert not recwarn


@pytest.mark.long
@pytest.mark.parametrize("writes", range(10))
def test_a_difference_is_found_during_a_snapshot(writes):
    with LocalCluster(ClassicOrders, snapshot_entries=10) as cluster:
        for _ in range(writes):
            cluster.call(Orders.place.call("tea"))
            cluster.check_replicas()
        cluster.call(Orders.store_random.call())
        with pytest.raises(AssertionError, match="A and B, A and C, B and C"):
            cluster.check_replicas()


@pytest.mark.parametrize(
    ("ending", "action"), [("stop", "error"), ("crash", "always"), ("close", "error")]
)
def test_stopping_warns_once_and_never_raises(ending, action, caplog):
    with warnings.catch_warnings(record=True) as shown, LocalCluster(ClassicOrders) as cluster:
        warnings.simplefilter(action)
        cluster.call(Orders.store_random.call())
        if ending != "close":
            getattr(cluster, ending)(cluster.leader)
            assert shown
    (warning,) = shown
    assert "the contents of orders differ" in str(warning.message)
    assert str(warning.message) in caplog.messages


@pytest.mark.long
def test_a_check_does_not_change_the_run_of_a_seed():
    async def run(seed: int | None, *, checks: bool) -> tuple[int, list[float]]:
        times: list[float] = []
        async with AsyncLocalCluster(Orders, seed=seed, snapshot_entries=10) as cluster:
            for _ in range(12):
                await cluster.call(Orders.place.call("tea"))
                if checks:
                    cluster.check_replicas()
                times.append(cluster.now)
        return cluster.seed, times

    seed, times = run_in_virtual_time(run(None, checks=False))
    assert run_in_virtual_time(run(seed, checks=True)) == (seed, times), seed


@pytest.mark.parametrize("new", [WithNotes, WithWideOrders])
@pytest.mark.long
def test_a_rolling_upgrade_raises_no_alarm(new, recwarn):
    with LocalCluster(Orders) as cluster:
        for node in "ABC":
            cluster.call(Orders.place.call("tea"))
            cluster.stop(node)
            cluster.start(node, machine=new)
            cluster.check_replicas()
        cluster.activate(new.version)
        assert cluster.call(new.place.call("tea")) == 4
    assert not recwarn


@pytest.mark.long
def test_a_version_is_activated_once_all_nodes_have_kept_its_class():
    with LocalCluster(Orders) as cluster:
        cluster.stop("A", "B")
        cluster.start("A", "B", machine=WithNotes)
        with pytest.raises(RefusedError, match="C knows version"):
            cluster.activate(2)
        cluster.stop("B", "C")
        cluster.start("B")
        cluster.start("C", machine=WithNotes)
        cluster.activate(2)
        assert cluster.call(WithNotes.note.call("rusty")) is None


@pytest.mark.long
def test_a_changed_command_is_found_even_if_all_nodes_restart_together():
    with LocalCluster(ClassicOrders) as cluster:
        cluster.call(Orders.place.call("tea"))
        cluster.stop(*"ABC")
        cluster.start(*"ABC", machine=Shouts)
        with pytest.raises(AssertionError, match=r"after a restart.*orders"):
            cluster.check_replicas()


@pytest.mark.long
def test_nodes_keep_their_class_if_a_new_one_cannot_start():
    class Empty(TypedStateMachine):
        machine_name = "Orders"
        runs_on_every_node = True

    with LocalCluster(ClassicOrders) as cluster:
        cluster.call(Orders.place.call("tea"))
        cluster.sleep(2)
        cluster.stop(*"ABC")
        with pytest.raises(MisuseError, match='machine_name = "Orders"'):
            cluster.start("A", machine=Text)
        with pytest.raises(PaxosError, match="place"):
            cluster.start(*"ABC", machine=Empty)
        cluster.start(*"ABC")
        assert cluster.call(Orders.place.call("tea")) == 2


@pytest.mark.paxos_cluster(machine=Text)
def test_a_machine_of_bytes_gets_only_its_own_commands(paxos_cluster):
    assert paxos_cluster.command(b"\xc1a") == b"done"
    paxos_cluster.connect("other").close()
    paxos_cluster.crash(*"ABC")
    paxos_cluster.start(*"ABC")
    assert paxos_cluster.query(b"") == b"\xc1a"


@pytest.mark.paxos_cluster(machine=Text)
def test_machines_of_bytes_are_compared(paxos_cluster):
    paxos_cluster.command(b"random")
    with pytest.raises(AssertionError, match="the contents of Text differ"):
        paxos_cluster.check_replicas()


@pytest.mark.long
def test_pytest_shows_the_warning_of_the_fixture_even_if_warnings_are_errors(tmp_path):
    source = dedent("""
        import uuid, pytest
        from paxos.state_machine import TypedStateMachine, command

        class Tickets(TypedStateMachine):
            runs_on_every_node = True

            @command
            def issue(self) -> str:
                return uuid.uuid4().hex

        @pytest.mark.paxos_cluster(machine=Tickets)
        def test_issue(paxos_cluster):
            assert paxos_cluster.call(Tickets.issue.call())
    """)
    (tmp_path / "test_tickets.py").write_text(source)
    arguments = [sys.executable, "-m", "pytest", "-W", "error", "-p", "no:asyncio"]
    output = subprocess.check_output(arguments, cwd=tmp_path, text=True)
    assert "1 passed, 1 warning" in output
    assert "the results of issue in slot" in output
