"""A command runs on the leader only, and the other nodes run its SQL."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import datetime
from uuid import UUID, uuid4

import pytest

from paxos import FaultError, MisuseError
from paxos.runtime import RefusedError
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, command, query
from paxos.state_machine._evaluation.execution import MAX_SAVED_ITEMS
from paxos.state_machine._trust import Doubt
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, in_real_time, until, with_threads
from sqlite.shop import Orders, open_shop

ENDLESS = """
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers)
    insert into orders(item) select max(n) from numbers
"""

SLOW = """
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < 2e6)
    insert into orders(item) select count(*) from numbers
"""


class Tickets(SQLiteStateMachine):
    migrations = (
        "create table tickets(id, luck default (random()), at default current_timestamp)",
    )

    @command
    def issue(self) -> UUID:
        ticket = uuid4()
        self.db.execute("insert into tickets(id) values (?)", [ticket])
        return ticket

    @command(atomic=True)
    def reject(self) -> None:
        self.issue()
        raise CommandError("sold out")

    @command(atomic=False)
    def reject_and_keep(self) -> None:
        self.issue()
        raise CommandError("sold out")

    @command
    def issue_after_a_rejection(self) -> None:
        with pytest.raises(CommandError):
            self.reject()
        self.issue()

    @command(atomic=True)
    def issue_for(self, seats: list[int]) -> None:
        self.issue()

    @command
    def issue_for_each(self, groups: list[list[int]]) -> None:
        for seats in groups:
            self.issue_for(seats)

    @query
    def rows(self) -> list[tuple[str, int, str]]:
        return self.db.execute("select * from tickets").fetchall()


@pytest.fixture
def cluster():
    with LocalCluster(Tickets) as cluster:
        yield cluster


def rows_on(cluster, name):
    return cluster.program(name).read_local(Tickets, lambda tickets: tickets.rows())


def test_all_nodes_store_the_same_random_values_and_time(cluster):
    ticket = cluster.call(Tickets.issue.call())
    cluster.crash("A", "B", "C")
    cluster.start("A", "B", "C")
    ((stored, _, at),) = rows = rows_on(cluster, "A")
    assert [rows_on(cluster, name) for name in "BC"] == [rows, rows]
    assert stored == str(ticket)
    assert datetime.fromisoformat(at).year > 2020


@pytest.mark.parametrize(("method", "count"), [(Tickets.reject, 0), (Tickets.reject_and_keep, 1)])
def test_only_atomic_false_keeps_the_sql_of_a_rejected_command(cluster, method, count):
    with pytest.raises(CommandError, match="sold out"):
        cluster.call(method.call())
    assert [len(rows_on(cluster, name)) for name in "ABC"] == [count] * 3


def test_an_inner_atomic_command_is_undone_by_itself(cluster):
    cluster.call(Tickets.issue_after_a_rejection.call())
    assert [len(rows_on(cluster, name)) for name in "ABC"] == [1] * 3


def test_inner_atomic_commands_with_large_arguments_run_their_sql_once(cluster):
    groups = [list(range(MAX_SAVED_ITEMS // 2))] * 5
    plain = Tickets()
    plain.issue_for_each(groups)
    cluster.call(Tickets.issue_for_each.call(groups))
    assert len(plain.rows()) == len(cluster.ask(Tickets.rows.call())) == 5


def test_a_leader_that_is_cut_off_shows_nothing_that_is_not_chosen(cluster):
    cluster.call(Tickets.issue.call())
    leader = cluster.leader
    others = sorted({"A", "B", "C"} - {leader})
    cluster.cut(leader, *others)
    with pytest.raises((FaultError, TimeoutError)):
        cluster.program(leader).call(Tickets.issue.call(), timeout=0.1)
    seen = cluster.program(leader).read_local(Tickets, lambda it: it.rows(), stale=True)
    assert len(seen) == 1


def test_a_function_given_to_read_local_cannot_write(cluster):
    with pytest.raises(MisuseError, match="only a command"):
        cluster.program("A").read_local(Tickets, lambda tickets: tickets.issue())
    assert rows_on(cluster, "A") == []


def test_a_first_migration_that_fails_stops_no_node():
    class Misspelled(Tickets):
        migrations = ("create tabel tickets(id)",)
        machine_name = "Tickets"

    with LocalCluster(Misspelled) as cluster:
        with pytest.raises(RefusedError, match=r"migration 1 .*syntax error"):
            cluster.call(Tickets.issue.call())
        cluster.stop("A", "B", "C")
        cluster.start("A", "B", "C", machine=Tickets)
        assert cluster.call(Tickets.issue.call())


@pytest.mark.long
@with_threads
async def test_an_endless_statement_costs_one_call(tmp_path):
    async with open_shop(tmp_path, max_command_seconds=0.5) as shop:
        await shop.place("before")
        with pytest.raises(CommandError, match="max_command_seconds"):
            await shop.nodes["A"].call(Orders.run.call(ENDLESS))
        await shop.place("after")
        assert [await shop.items(name) for name in "ABC"] == [["before", "after"]] * 3


@pytest.mark.long
@in_real_time
async def test_a_long_statement_blocks_no_event_loop(tmp_path):
    async with open_shop(tmp_path, max_command_seconds=120) as shop:
        await shop.place("before")
        node = shop.nodes["A"]
        slow = asyncio.create_task(node.call(Orders.run.call(SLOW), timeout=120))
        on_leader = 0
        while not slow.done():
            on_leader = await node.counter("visits").add(1)
        on_followers = on_leader
        reads = asyncio.gather(*(shop.items(name) for name in "ABC"))
        while not reads.done():
            on_followers = await node.counter("visits").add(1)
        assert await reads == [["before", "2000000"]] * 3
        assert 10 < on_leader < on_followers - 10


@pytest.mark.long
@in_event_loop
async def test_a_node_whose_statement_differs_stops_serving_and_keeps_voting(tmp_path, caplog):
    async with open_shop(tmp_path) as shop:
        await shop.place("tea", "milk")
        await shop.commit("C")
        await shop.stop("C")
        shop.edit("C", "delete from orders where item = 'tea'")
        await shop.nodes["A"].call(Orders.run.call("delete from orders"))
        await shop.start("C")
        server = shop.nodes["C"].server
        await until(lambda: Doubt.DAMAGED in server.replica._executor.trust.doubts)
        await shop.stop("B")
        await shop.place("sugar")
        assert await shop.items("A") == ["sugar"]
        with closing(sqlite3.connect(shop.database("C"))) as connection:
            assert connection.execute("select item from orders").fetchall() == [("milk",)]
    assert sqlite3.sqlite_version in caplog.text
    assert "paxos repair" in caplog.text
