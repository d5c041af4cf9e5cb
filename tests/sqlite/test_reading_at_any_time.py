"""What the application reads while its node starts, runs long statements, or replaces its rows."""

import sqlite3
import threading
from contextlib import closing
from itertools import groupby

import pytest

from paxos._engine import log_service
from paxos.runtime import RefusedError
from paxos.runtime._recovery import recover
from paxos.sqlite._writing import transaction as _transaction
from paxos.state_machine import query
from paxos.state_machine._disk.stored import rows_of
from paxos.state_machine._once.reading import read_machine
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, in_real_time, until, with_threads
from sqlite.shop import Orders, open_shop

COUNT = """
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < 50000)
    select count(*) from numbers
"""

PADDING = "delete from orders where id < 0 -- " + "x" * 250_000

may_return = threading.Event()


class Impatient(Orders):
    query_seconds = 0.0001


class Stocked(Orders):
    migrations = ("create table orders(id, item); insert into orders values (1, 'tea')",)


class RandomlyStocked(Orders):
    migrations = ("create table orders(id, item); insert into orders values (random(), 'tea')",)


class Blocked(Orders):
    @query
    def block(self) -> None:
        self.items()
        may_return.wait()


def test_a_function_given_to_read_local_has_no_time_limit():
    with LocalCluster(Impatient) as cluster:
        read = cluster.program("A").read_local
        assert read(Impatient, lambda orders: orders.db.execute(COUNT).fetchall()) == [(50000,)]


@pytest.mark.parametrize(
    ("machine", "states"), [(Stocked, [["tea"]]), (RandomlyStocked, [[], ["tea"]])]
)
@in_event_loop
async def test_a_new_node_always_has_tables_but_no_row_that_may_differ(tmp_path, machine, states):
    seen = []
    async with open_shop(tmp_path, names="AB", machine=machine) as shop:
        node = shop.nodes["A"]

        def look():
            own = node.server.machine.own
            seen.append(own.items())
            seen.append([item for (item,) in own.db.execute("select item from orders")])
            seen.append(read_machine(own, lambda it: it.items()))

        look()
        node.server.on_applied(lambda _: look())
        await node.server.read_barrier()
        look()
    assert [state for state, _ in groupby(seen)] == states


@pytest.mark.long
@with_threads
async def test_an_abandoned_query_does_not_hold_back_the_wal(tmp_path):
    may_return.clear()
    async with open_shop(tmp_path, names="A", machine=Blocked, max_query_seconds=0.2) as shop:
        try:
            with pytest.raises(RefusedError, match="max_query_seconds"):
                await shop.nodes["A"].ask(Blocked.block.call())
            await shop.place("tea")
            assert await shop.items("A") == ["tea"]
            with closing(sqlite3.connect(shop.database("A"))) as connection:
                _, written, copied = connection.execute("pragma wal_checkpoint").fetchone()
            assert copied == written
        finally:
            may_return.set()


@pytest.mark.long
@in_real_time
async def test_a_restart_runs_no_statement_on_the_event_loop(tmp_path, monkeypatch):
    threads = []
    replay = _transaction.replay

    def replay_and_note(*arguments):
        threads.append(threading.current_thread())
        replay(*arguments)

    async with open_shop(tmp_path, names="A") as shop:
        await shop.place("tea", "milk")
        await shop.stop("A")
        shop.database("A").unlink()
        monkeypatch.setattr(_transaction, "replay", replay_and_note)
        await shop.start("A")
        assert shop.nodes["A"].server.machine.own.items() == ["tea", "milk"]
    assert threads
    assert threading.current_thread() not in threads


@pytest.mark.long
@in_real_time
async def test_a_snapshot_replaces_a_database_that_is_running_a_statement(tmp_path, monkeypatch):
    """The follower loses its messages, and so falls behind the others' logs."""
    monkeypatch.setattr(log_service, "MAX_DEFERRED", 0)
    monkeypatch.setattr(recover, "KEPT_BESIDE_STORAGE", 1)
    is_running = threading.Event()
    async with open_shop(tmp_path, snapshot_entries=20) as shop:
        await shop.place("tea")
        await shop.commit("ABC")
        leader = shop.nodes["A"].server.leader
        name = min(set("ABC") - {leader})
        server = shop.nodes[name].server
        rows = rows_of(server.replica.machine)

        def run_forever():
            is_running.set()
            rows.storage.guard.execute(COUNT.replace("where n < 50000", ""))

        monkeypatch.setattr(rows.storage, "begin", run_forever)
        await shop.place("milk", on=leader)
        await until(is_running.is_set)
        with monkeypatch.context() as patch:
            patch.setattr(server._service, "_must_defer", lambda _: True)
            store = shop.nodes[leader].server._store
            while store.first_kept <= server.node.log.chosen_below:
                await shop.nodes[leader].call(Orders.run.call(PADDING))
        await until(lambda: rows.is_closed)
        await shop.place("sugar", on=leader)
        assert await shop.items(name) == ["tea", "milk", "sugar"]
