"""`paxos state` and `paxos sql`, on a node, its data directory and its backup."""

import asyncio
import json
import re
import shlex
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import ClassVar

import pytest

from docs.pages import ROOT
from paxos.cli import main
from paxos.objects import with_objects
from paxos.runtime import serve_log, write_cluster_file
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import with_threads
from runtime.log_loopback import log_loopback

GUIDE = (ROOT / "docs/your-class/debug.md").read_text()


@dataclass
class Order:
    item: str
    status: str


class Shop(TypedStateMachine):
    orders: dict[int, Order]
    next_id: int = 0

    @command
    def fill(self) -> None:
        self.orders = {number: Order("tea", "new") for number in range(2000)}
        self.orders[1042].status = "canceled"
        self.next_id = 2000

    @query
    def status(self) -> str:
        return self.orders[1042].status


class Tables(SQLiteStateMachine):
    migrations: ClassVar = [
        """
        create table orders(id integer primary key, item text, status text not null);
        create table lines(id integer references orders deferrable initially deferred);
        """
    ]

    @command
    def fill(self) -> None:
        rows = [(number, "canceled" if number == 1042 else "new") for number in range(2000)]
        self.db.executemany("insert into orders values (?, 'tea', ?)", rows)

    @query
    def status(self) -> str:
        return self.db.execute("select status from orders where id = 1042").fetchone()[0]


class Shell:
    """Runs command lines beside a node."""

    def __init__(self, log, capsys):
        self.log = log
        self._capsys = capsys

    @asynccontextmanager
    async def serving(self, cls):
        async with (
            serve_log(self.log.cluster, self.log.data_dir("A"), with_objects(cls)),
            self.log.client() as self.client,
        ):
            if hasattr(cls, "fill"):
                await self.client.call(cls.fill.call())
            yield

    async def run(self, line, code=0):
        assert await asyncio.to_thread(main, shlex.split(line)) == code, self._capsys.readouterr()
        out, err = self._capsys.readouterr()
        return err if code else out


@pytest.fixture
def shell(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with log_loopback(tmp_path, "A") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        yield Shell(log, capsys)


@pytest.mark.parametrize(("cls", "name"), [(Shop, "state"), (Tables, "sql")])
@with_threads
async def test_the_guide_shows_what_the_commands_print(shell, cls, name):
    examples = re.findall(rf"    \$ paxos ({name}.*)\n((?:    [^$].*\n)*)", GUIDE)
    assert len(examples) >= 2
    async with shell.serving(cls):
        await shell.run("backup shop.backup")
        for line, expected in examples:
            words, _, wanted = line.partition(" | grep ")
            printed = [each for each in (await shell.run(words)).splitlines() if wanted in each]
            assert printed == [each[4:] for each in expected.splitlines()]


@pytest.mark.parametrize(
    ("cls", "line"),
    [
        (Shop, "state --set paid orders 1042 status"),
        (Tables, "sql --write \"update orders set status = 'paid'\""),
    ],
)
@with_threads
async def test_a_correction_wakes_a_watch_and_a_dry_run_changes_nothing(shell, cls, line):
    async with shell.serving(cls), aclosing(shell.client.watch(cls.status.call())) as statuses:
        await shell.run(f"{line} --dry-run")
        assert await anext(statuses) == "canceled"
        change = asyncio.ensure_future(anext(statuses))
        await shell.run(line)
        assert await change == "paid"


@pytest.mark.parametrize("was_added", [False, True], ids=["from the start", "added later"])
@pytest.mark.parametrize(
    ("cls", "line"), [(Shop, "state orders --json"), (Tables, "sql 'select * from orders'")]
)
@pytest.mark.long
@with_threads
async def test_a_directory_and_a_backup_show_what_the_cluster_does(shell, cls, line, was_added):
    if was_added:
        async with serve_log(shell.log.cluster, shell.log.data_dir("A"), with_objects()):
            await shell.run("objects set config tea hot --type 'dict[str, str]'")
    async with (
        serve_log(shell.log.cluster, shell.log.data_dir("A"), with_objects(cls)),
        shell.log.client() as client,
    ):
        await client.activate_version(1)
        await client.call(cls.fill.call())
        live = await shell.run(line)
        assert "canceled" in live
        assert await shell.run(f"{line} --from A") == live
        await shell.run("backup shop.backup")  # which takes a snapshot
    for source in ("A", "shop.backup"):
        assert await shell.run(f"{line} --from {source}") == live


@with_threads
async def test_a_value_is_valid_json_that_no_terminal_obeys(shell):
    text = "\x1b[2J\x9b\u202e\n"
    async with shell.serving(Shop):
        printed = await shell.run(f"state --set '{json.dumps(text)}' orders 1 item")
        printed += await shell.run("state orders 1")
        assert printed.isascii()
        assert "\x1b" not in printed
        assert json.loads(await shell.run("state orders 1 item --json"))["result"] == text


@with_threads
async def test_a_write_reports_its_own_rows(shell):
    counts = {
        "with one as (select 1) delete from orders where id in one returning id": 1,
        "update orders set item = 'milk' where id < 10": 9,
        "select 1": 0,
        "delete from orders where id = -1": 0,
    }
    async with shell.serving(Tables):
        for sql, count in counts.items():
            assert json.loads(await shell.run(f'sql --json --write "{sql}"'))["changed"] == count


@with_threads
async def test_dropping_a_table_is_not_reported_as_no_change(shell):
    async with shell.serving(Tables):
        out = await shell.run("sql --write --dry-run 'drop table orders'")
        assert out.startswith("The schema would change\n")


@pytest.mark.long
@with_threads
async def test_a_large_result_is_complete(shell):
    async with shell.serving(Tables):
        printed = await shell.run("sql 'select a.id, b.id from orders a, orders b where b.id < 20'")
    assert len(set(printed.splitlines())) == 40_000
    assert json.loads(printed.splitlines()[0]).keys() == {"id", "id_"}


MISTAKES = {
    Shop: {
        "state orders 5000": "orders[5000] does not exist",
        "state --set 1": "needs a path",
        "state --delete": "needs a path",
        "state orders 1 --dry-run": "add --set or --delete",
        "state --delete orders 1 --from A": "omit --from",
        "state --from nowhere": "does not exist",
        "state --from cluster.toml": "is not a backup",
        "sql 'select 1'": "use `paxos state`",
    },
    Tables: {
        "state": "use `paxos sql`",
        "sql ''": "is empty",
        "sql selct": "syntax error",
        "sql 'delete from orders'": "add --write",
        "sql --write 'delete from orders; select 1'": "one statement",
        "sql --write 'update orders set status = null'": "NOT NULL",
        "sql --write --dry-run 'insert into lines values (-1)'": "FOREIGN KEY",
        "sql --write \"attach ':memory:' as other\"": "ATTACH is refused",
    },
    KeyValues: {
        "state": "whose commands run on the leader only",
        "state --set 1 writes": "whose commands run on the leader only",
        "state --from A": "runs on every node",
    },
}


@pytest.mark.parametrize("cls", MISTAKES)
@with_threads
async def test_a_mistake_gets_its_reason(shell, cls):
    async with shell.serving(cls):
        for line, reason in MISTAKES[cls].items():
            assert reason in await shell.run(line, code=1)
