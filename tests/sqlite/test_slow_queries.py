"""By default, only `max_query_seconds` limits a query, and commands do not wait for it."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import count
from threading import Event

import pytest

from paxos import blocking
from paxos.errors import PaxosError
from paxos.sqlite import SQLiteStateMachine
from paxos.sqlite._reading import reader
from paxos.state_machine import command, query
from support.hosts import Hosts

PATIENCE = 60

COUNT = """
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers limit ?)
    select count(*) from numbers
"""

has_begun = Event()


class Feed(SQLiteStateMachine):
    migrations = ("create table posts(text)",)

    @command
    def post(self, text: str) -> None:
        self.db.execute("insert into posts values (?)", [text])

    @query
    def total(self, limit: int) -> int:
        self.db.execute("select * from posts").fetchone()
        has_begun.set()
        return self.db.execute(COUNT, [limit]).fetchone()[0]


def test_the_time_in_sql_has_no_limit_of_its_own(monkeypatch):
    clock = count(step=1000).__next__
    monkeypatch.setattr(reader, "monotonic", clock)
    monkeypatch.setattr(reader, "thread_time", clock)
    assert Feed().total(10_000) == 10_000


@pytest.mark.long
def test_commands_go_on_while_an_endless_query_runs_out_of_time(tmp_path):
    has_begun.clear()
    with Hosts.of(tmp_path, "A") as hosts, ThreadPoolExecutor() as pool:
        hosts.configure(replace(hosts.settings, top="limits.max_query_seconds = 5\n"))
        with blocking.join(hosts.path("A", "cluster.toml"), "A", machine=Feed) as cluster:
            endless = pool.submit(cluster.ask, Feed.total.call(-1), timeout=PATIENCE)
            assert has_begun.wait(PATIENCE)
            for _ in range(20):  # enough for several commits
                cluster.call(Feed.post.call(200_000 * "x"))
            assert not endless.done()
            with pytest.raises(PaxosError, match="max_query_seconds"):
                endless.result()
            assert cluster.ask(Feed.total.call(3)) == 3
