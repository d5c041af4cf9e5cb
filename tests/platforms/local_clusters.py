"""A user's tests, which `checks.py` runs with pytest."""

import asyncio
import gc
import tempfile

import pytest

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query
from paxos.testing import LocalCluster, run_in_virtual_time


class Orders(SQLiteStateMachine):
    migrations = ("create table orders(item text)",)

    @command
    def place(self, item: str) -> None:
        self.db.execute("insert into orders values (?)", [item])

    @query
    def count(self) -> int:
        return self.db.execute("select count(*) from orders").fetchone()[0]


def test_the_fixture_survives_a_power_cut(paxos_cluster):
    stock = paxos_cluster.dict[str, int]("stock")
    stock.set("tea", 3)
    paxos_cluster.crash("A", "B", "C")
    paxos_cluster.start("A", "B", "C")
    assert stock.get("tea") == 3


def test_a_database_catches_up_and_restarts_from_a_snapshot():
    with LocalCluster(Orders, seed=1, snapshot_entries=20) as cluster:
        cluster.crash("C")
        for _ in range(200):
            cluster.call(Orders.place.call("tea"))
        cluster.start("C")
        cluster.check_replicas()
        cluster.crash("A", "B", "C")
        cluster.start("A", "B", "C")
        assert cluster.ask(Orders.count.call()) == 200


def test_a_database_is_copied():
    original = Orders()
    original.place("tea")
    copy = Orders()
    copy.restore(original.snapshot())
    assert copy.count() == 1


def test_temporary_databases_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    Orders().place("tea")
    with LocalCluster(Orders, seed=1) as cluster:
        cluster.call(Orders.place.call("tea"))
    del cluster
    gc.collect()
    assert list(tmp_path.iterdir()) == []


def test_a_virtual_timer_does_not_fire_early():
    async def sleep():
        await asyncio.gather(asyncio.sleep(0.001), asyncio.sleep(0.002))
        return asyncio.get_running_loop().time()

    assert run_in_virtual_time(sleep()) == pytest.approx(0.002)
