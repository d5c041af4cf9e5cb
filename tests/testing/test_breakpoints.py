"""A developer may stay at a breakpoint for longer than any time limit."""

import pdb  # noqa: T100 - the subject of these tests
import time
from io import StringIO

import pytest

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.testing import LocalCluster
from paxos.testing._virtual_threads import VirtualDiskThread

LIMIT = 0.3

pytestmark = [pytest.mark.long, pytest.mark.no_cover]


class Developer(StringIO):
    def readline(self):
        time.sleep(2 * LIMIT)  # only real time can pass a limit
        return "continue\n"


def pause():
    pdb.Pdb(stdin=Developer(), stdout=StringIO(), readrc=False, backend="monitoring").set_trace()


class Shop(TypedStateMachine):
    @command
    def sell(self) -> int:
        pause()
        return 1

    @query
    def look(self) -> int:
        pause()
        return 1

    @command
    def spin(self) -> None:
        pause()
        while True:
            pass


class Orders(SQLiteStateMachine):
    migrations = ("create table orders(item)",)
    query_seconds = LIMIT

    @command
    def sell(self) -> int:
        self.db.create_function("pause", 0, pause)
        self.db.execute("insert into orders values (pause())")
        pause()
        return self.db.execute("select count(*) from orders").fetchone()[0]

    @query
    def look(self) -> int:
        cursor = self.db.execute("select 1 union all select 2")
        pause()
        return cursor.fetchone()[0] + self.db.execute("select count(*) from orders").fetchone()[0]


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    """Once the event loop stops waiting, virtual time reaches any limit immediately."""
    pacing = VirtualDiskThread.pacing_of_code(LIMIT)
    monkeypatch.setattr(VirtualDiskThread, "pacing_of_code", staticmethod(lambda _: pacing))


@pytest.mark.parametrize("machine", [Shop, Orders])
def test_a_call_of_a_local_cluster_goes_on_after_a_breakpoint(machine):
    with LocalCluster(machine) as cluster:
        assert cluster.ask(machine.look.call()) == 1
        assert cluster.call(machine.sell.call()) == 1


def test_a_call_of_a_plain_instance_goes_on_after_a_breakpoint():
    orders = Orders()
    assert (orders.look(), orders.sell()) == (1, 1)


def test_the_time_after_a_breakpoint_counts():
    with LocalCluster(Shop) as cluster, pytest.raises(CommandError, match="max_command_seconds"):
        cluster.call(Shop.spin.call(), timeout=60)
