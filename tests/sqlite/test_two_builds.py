"""Real nodes whose builds of SQLite round differently, and each way back to equal rows."""

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from paxos import blocking
from sqlite.two_releases import EARLIER, later
from support.hosts import ADMIN, TIMEOUT, Hosts, poll

__all__ = ["later"]  # a fixture

pytestmark = [pytest.mark.long, pytest.mark.timeout(200)]

APP = """
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

class Shop(SQLiteStateMachine):
    migrations = ["create table items(price real); insert into items values (19.99), (9.99)"]

    @command
    def halve(self) -> list[float]:
        self.db.execute("update items set price = round(price * 0.5, 2)")
        return self.prices()

    @command
    def add(self, price: float) -> None:
        self.db.execute("insert into items values (?)", [price])

    @query
    def prices(self) -> list[float]:
        return [price for (price,) in self.db.execute("select price from items order by rowid")]
"""
app = {"__name__": __name__}
exec(APP, app)  # noqa: S102 - the nodes run the same text
Shop = app["Shop"]

DIFFERS = "it writes other values"


@pytest.fixture
def hosts(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts:
        for host in ADMIN, *"ABC":
            hosts.path(host, "app.py").write_text(APP)
        yield hosts


def start(hosts, nodes, release):
    for node in nodes:
        hosts.start(node, f"{release} python -m paxos node --node {node} --with app.py:Shop")


def connect(hosts):
    return blocking.connect(hosts.path(ADMIN, "cluster.toml"), timeout=TIMEOUT)


def stored_prices(hosts, node):
    (path,) = (hosts.data_dir(node) / "database").glob("*.sqlite")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return [price for (price,) in database.execute("select price from items order by rowid")]


def halve_on_a(hosts, later):
    """Return the acknowledged prices, once B and C have refused them."""
    start(hosts, "A", later)
    start(hosts, "BC", EARLIER)
    hosts.wait_until_healthy()
    hosts.run("paxos transfer A")
    with connect(hosts) as cluster:
        prices = cluster.call(Shop.halve.call())
    poll(lambda: all(DIFFERS in hosts.log_of(node) for node in "BC"))
    return prices


def check_goes_on(hosts, nodes, prices):
    with connect(hosts) as cluster:
        cluster.call(Shop.add.call(1.0))
        assert cluster.ask(Shop.prices.call()) == [*prices, 1.0]
    for node in nodes:
        poll(lambda node=node: stored_prices(hosts, node) == [*prices, 1.0])


def accept_changes(hosts):
    for node in "ABC":
        with hosts.path(node, "cluster.toml").open("a") as file:
            file.write("\n[divergence]\naccept_changed_replay = true\n")


def test_the_only_node_with_the_right_rows_serves_and_repairs_the_others(hosts, later):
    prices = halve_on_a(hosts, later)
    check_goes_on(hosts, "A", prices)
    for node in "BC":
        hosts.stop(node)
        hosts.run(f"paxos repair {hosts.data_dir(node)} --from A", node)
        start(hosts, node, EARLIER)
        hosts.wait_until_healthy()
    hosts.stop("A")
    check_goes_on(hosts, "BC", [*prices, 1.0])


def test_a_restart_with_the_leaders_release_restores_the_rows_without_that_node(hosts, later):
    prices = halve_on_a(hosts, later)
    hosts.stop(*"ABC", by=signal.SIGKILL)
    start(hosts, "BC", later)
    check_goes_on(hosts, "BC", prices)


def test_nodes_that_have_all_upgraded_before_a_replay_can_accept_their_own_rows(hosts, later):
    start(hosts, "ABC", EARLIER)
    hosts.wait_until_healthy()
    with connect(hosts) as cluster:
        acknowledged = cluster.call(Shop.halve.call())
    hosts.stop(*"ABC")
    for node in "ABC":  # as if a power cut had lost the commits
        for file in (hosts.data_dir(node) / "database").iterdir():
            file.unlink()
    start(hosts, "ABC", later)
    poll(lambda: all(DIFFERS in hosts.log_of(node) for node in "ABC"))
    hosts.stop(*"ABC")
    accept_changes(hosts)
    start(hosts, "ABC", later)
    with connect(hosts) as cluster:
        prices = cluster.ask(Shop.prices.call())
    assert prices != acknowledged
    check_goes_on(hosts, "ABC", prices)
    assert "because of accept_changed_replay" in hosts.log_of("A")


def test_the_setting_accepts_no_later_command(hosts, later):
    accept_changes(hosts)
    halve_on_a(hosts, later)
    assert "accept_changed_replay" not in hosts.log_of("B")


@pytest.mark.parametrize("order", [1, -1], ids=["later leads", "earlier leads"])
def test_sql_that_means_the_same_in_both_builds_raises_no_alarm(tmp_path, later, order):
    tests = Path(__file__).parents[1]
    for role, release in zip(["lead", "follow"], [later, EARLIER][::order], strict=True):
        program = [*release.split(), sys.executable, "-m", "sqlite.random_writes", role, tmp_path]
        subprocess.run(program, cwd=tests, check=True)
