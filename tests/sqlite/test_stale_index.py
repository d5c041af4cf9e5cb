"""A query on a full-text index that does not match its content fails by itself."""

# ruff: noqa: S608 - the tests build their own SQL

import sqlite3
import threading
from contextlib import closing
from functools import partial
from random import Random

import pytest

from paxos import PaxosError, blocking
from paxos.runtime._recovery.repair import repair
from paxos.sqlite._disk import file_check as _file_check
from paxos.state_machine import CommandError, MachineError, command
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._trust import Doubt
from runtime.event_loop import with_threads
from sqlite.node import Node
from sqlite.shop import open_shop
from sqlite.solo import App, app
from support.hosts import ADMIN, TIMEOUT, Hosts, poll
from support.seeds import SEED
from variants import first_quick

ADD = "insert into t(rowid, body) values (new.id, new.body);"
REMOVE = "insert into t(t, rowid, body) values ('delete', old.id, old.body);"


def schema(options):
    return f"""
        create table notes(id integer primary key, body);
        create view bodies as select id, body from notes;
        create virtual table t using fts5(body, {options});
        create virtual table tags using fts5(body);
        create trigger added after insert on notes begin {ADD} end;
        create trigger removed after delete on notes begin {REMOVE} end;
        create view hits as select rowid as id, body, rank as score from t('tea');
        create view kinds as select 'note' as kind, * from hits order by kind, score;
        insert into tags values ('tea');
    """


EXTERNAL = schema("content = notes, content_rowid = id")
KINDS = {
    "external": EXTERNAL,
    "on a view": schema("content = bodies, content_rowid = id, prefix = 2"),
    "without sizes": schema("content = notes, content_rowid = id, columnsize = 0"),
    "without positions": schema("content = notes, content_rowid = id, detail = none"),
    "contentless": schema("content = ''"),
}

FILL = "insert into notes values (1, 'green tea'), (2, 'black tea'), (3, 'tea pot'), (4, 'milk')"
TAG = "insert into tags values ('more tea')"
REPLACED = "replace into notes values (1, 'green beans'); delete from notes where id = 1"
MISTAKES = {
    "replaced": REPLACED,
    "updated": "update notes set body = 'jam' where id = 2; delete from notes where id = 2",
    "shortened": "update notes set body = ''",
    "lost": "drop trigger removed; delete from notes where id < 3",
    "wrong values": "insert into t(t, rowid, body) values ('delete', 3, 'milk')",
    "indexed twice": "insert into t(rowid, body) values (3, 'tea tea'), (9, 'tea')",
}

MISSED = "select 'note' as kind, rowid from t('tea') order by kind, rank"
"""No rewrite keeps FTS5 from sorting here, because SQLite skips the constant."""

WITH_DATE = f"select *, date('now') from ({MISSED} limit 9)"


def generated_query(rng, depth=2):
    """Return a query whose columns are kind, id, text and score."""
    if depth == 0:
        return _source(rng)
    inner = generated_query(rng, depth - 1)
    other = generated_query(rng, rng.randrange(depth))
    terms = ", ".join(rng.choices(["kind", "score", "score", "+score", "null", "id"], k=depth))
    order = f"order by {terms} {rng.choice(['', 'desc', 'nulls last'])}"
    compound = rng.choice(["union", "union all", "except", "intersect"])
    rest = "'' as kind, 0 as id, '' as text"
    return rng.choice([
        f"select * from ({inner}) {order}",
        f"select * from ({inner}) {order} limit 2",
        f"select * from ({inner}) where kind = 'note' order by kind, score",
        f"select kind, id, text, score from ({inner}) group by {terms}",
        f"select kind, id, text, {rng.choice(['min', 'max'])}(score) as score from ({inner})",
        f"select distinct {rest}, score from ({inner})",
        f"select {rest}, score from (select distinct score from ({inner}))",
        f"select * from ({inner}) {compound} select * from ({other}) order by 1, 4",
        f"select kind, count(*) over ({order}) as id, text, score from ({inner})",
        f"select kind, sum(id) over (partition by {terms}) as id, text, score from ({inner})",
        f"select {rest}, sum(1) over (order by score range 1 preceding) as score from ({inner})",
        f"select * from ({other}) where id in (select id from ({inner}) {order} limit 2)",
        f"with found as ({inner}) select kind, id, date('now') as text, score from found {order}",
    ])  # fmt: skip


def _source(rng):
    text = rng.choice(["''", "body", "highlight(t, 0, '', '')", "snippet(t, 0, '', '', '', 2)"])
    search = rng.choice(["t('tea')", "t where t match 'te* OR milk'", "main.\"T\"('green OR pot')"])
    return rng.choice([
        f"select 'note' as kind, rowid as id, {text} as text, rank as score from {search}",
        f"select 'note' as kind, rowid as id, {text} as text, rank as score from {search}",
        "select 'tag' as kind, rowid as id, body as text, rank as score from tags('tea')",
        "select 'note' as kind, id, body as text, score from hits",
        "select kind, id, body as text, score from kinds",
    ])  # fmt: skip


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr(_file_check, "MIN_PAUSE", 0)
    monkeypatch.setattr(_file_check, "PAUSE_FACTOR", 0)


@pytest.fixture
def stale(tmp_path):
    node = Node(tmp_path, [EXTERNAL])
    node.run(FILL)
    node.run(REPLACED)
    yield node
    node.kill()


def ask(node, sql):
    return node.look(lambda db: db.execute(sql).fetchall())


def finish_check(storage):
    poll(lambda: not storage._file_check.is_pending)


@pytest.mark.parametrize("sql", [MISSED, WITH_DATE, "select * from kinds"])
def test_a_failed_search_keeps_the_earlier_commands_and_names_the_remedy(stale, sql):
    with pytest.raises(MachineError, match="'rebuild'"):
        ask(stale, sql)
    finish_check(stale.storage)
    assert stale.rows("select id from notes") == [(2,), (3,), (4,)]
    stale.run("insert into t(t) values ('rebuild')")
    assert ask(stale, sql) != "[]"


def test_a_search_outside_of_a_query_is_protected_too(stale):
    with pytest.raises(PaxosError, match="'rebuild'"):
        stale.rows(MISSED)
    stale.run("insert into notes values (5, 'jam')")


def test_a_search_sees_the_latest_command(stale):
    for number in 5, 6:
        stale.run(f"insert into notes values ({number}, 'jam')")
        assert ask(stale, "select max(rowid) from t('jam')") == f"[({number},)]"


def test_a_search_leaves_the_other_cursors_of_its_query_open(stale):
    def join(db):
        notes = db.execute("select body from notes where id > 2")
        return [db.execute("select count(*) from t(?)", note).fetchone()[0] for note in notes]

    assert stale.look(join) == "[1, 1]"


def test_a_search_that_fails_in_a_row_factory_stops_no_node(stale):
    def with_matches(db):
        notes = db.execute("select 'green-tea'")
        notes.row_factory = lambda _, row: db.execute("select rowid from t(?)", row).fetchall()
        return notes.fetchall()

    with pytest.raises(MachineError, match="no such column: tea"):
        stale.look(with_matches)
    stale.run("insert into notes values (5, 'jam')")


def test_a_query_may_use_a_sort_that_is_refused_in_a_command(stale):
    assert ask(stale, "select count(*) from (select distinct rank from t('milk'))") == "[(1,)]"


def test_a_node_that_may_not_commit_searches_inside_its_transaction(stale):
    stale.doubt(Doubt.UNCHECKED_ROWS)
    with pytest.raises(MachineError, match="'rebuild'"):
        ask(stale, "select rowid from t('tea') order by rank")
    assert stale.guard.connection.in_transaction
    stale.run("insert into notes values (5, 'jam')")


def test_the_file_is_checked_on_another_thread_and_not_for_each_search(stale, monkeypatch):
    threads = []
    monkeypatch.setattr(_file_check, "MIN_PAUSE", 3600)
    monkeypatch.setattr(_file_check, "damage_in", lambda *_: threads.append(threading.get_ident()))
    for _ in range(5):
        with pytest.raises(MachineError, match="'rebuild'"):
            ask(stale, MISSED)
        poll(lambda: threads)
    assert len(threads) == 1
    assert threads != [threading.get_ident()]


@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 37), reason="it has no STRICT tables")
def test_a_value_that_quick_check_dislikes_on_all_nodes_stops_none(stale):
    stale.run("create table prices(text any, cents integer as (text)) strict")
    try:
        stale.run("insert into prices values ('free')")
    except CommandError:
        pytest.skip("this SQLite checks the type of a generated column")
    with pytest.raises(MachineError, match="'rebuild'"):
        ask(stale, MISSED)
    finish_check(stale.storage)
    stale.run("insert into notes values (5, 'jam')")


def test_the_check_finds_a_damaged_record_in_an_intact_page(tmp_path):
    path = tmp_path / "file"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("create table t(a); insert into t values ('tea')")
    path.write_bytes(path.read_bytes().replace(b"\x13tea", b"\x63tea"))  # its type and length
    with closing(sqlite3.connect(path)) as reader:
        assert "malformed" in str(_file_check.damage_in(reader, lambda: False))


def overwrite_root_of(path, table):
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("pragma wal_checkpoint(truncate)")
        ((page,),) = connection.execute(
            "select rootpage from sqlite_master where name = ?", [table]
        )
    with path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 4096)


@pytest.mark.parametrize("table", ["notes", "t_data", "t_idx", "t_docsize"])
def test_a_damaged_page_that_a_search_finds_stops_the_next_command(stale, table):
    stale.run("insert into t(t) values ('rebuild')")
    stale.receipts.commit()
    overwrite_root_of(stale.storage._path, table)
    stale.guard.execute("pragma shrink_memory")
    with pytest.raises(MachineError, match="'rebuild'"):
        ask(stale, "select body from t('tea') order by rank")
    finish_check(stale.storage)
    with pytest.raises(MachineError, match=r"malformed.*paxos repair"):
        stale.run("select 1")


def test_a_database_that_was_started_anew_is_still_checked_for_damage(stale, monkeypatch):
    checked = threading.Event()
    monkeypatch.setattr(_file_check, "damage_in", lambda *_: checked.set())
    stale.storage.start_empty()
    stale.storage.context.check_file()
    finish_check(stale.storage)
    assert checked.is_set()


def outcome_of(machine, sql):
    try:
        return machine.read(sql)
    except (PaxosError, sqlite3.OperationalError) as error:
        reason = str(error)
    is_misplaced = "cannot be used here" in reason or "unable to use function" in reason
    assert "'rebuild'" in reason or is_misplaced, f"seed {SEED}: {sql}"
    return "failed"


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
@pytest.mark.parametrize("script", first_quick(KINDS.values(), 1), ids=KINDS)
def test_generated_queries_leave_a_replica_as_if_they_had_not_run(tmp_path, script, mistake):
    rng = Random(f"{SEED} {script} {mistake}")
    asked, quiet = Node(tmp_path / "asked", [script]), Node(tmp_path / "quiet", [script])
    for write in FILL, mistake, *[TAG] * 60:
        asked.run(write)
        quiet.run(write)
        outcome_of(asked.machine.own, generated_query(rng, rng.randrange(1, 3)))
    finish_check(asked.storage)
    asked.storage.raise_if_damaged()
    assert asked.replica.state_digest() == quiet.replica.state_digest(), f"seed {SEED}"


@pytest.mark.long
@pytest.mark.small_segments
@pytest.mark.parametrize("script", KINDS.values(), ids=KINDS)
@with_threads
async def test_generated_queries_stop_no_node_and_agree_also_after_a_repair(tmp_path, script):
    rng = Random(f"{SEED} {script}")
    machine = app(script)

    async def write_and_search():
        for _ in range(20):
            await shop.nodes["A"].call(App.run.call(TAG))
            sql = generated_query(rng, rng.randrange(1, 3))
            search = partial(outcome_of, sql=sql)
            answers = {await node.read_local(App, search) for node in shop.nodes.values()}
            try:
                answers.add(await shop.nodes["B"].ask(App.read.call(sql)))
            except PaxosError:
                answers.add("failed")
            assert len(answers) == 1, f"seed {SEED}: {sql}"
        for node in shop.nodes.values():
            storage = scripted_storage_of(node.server.machine)
            finish_check(storage)
            storage.raise_if_damaged()
        assert len({node.server.replica.state_digest() for node in shop.nodes.values()}) == 1

    async with open_shop(tmp_path, machine=machine) as shop:
        for write in FILL, rng.choice(list(MISTAKES.values())):
            await shop.nodes["A"].call(App.run.call(write))
        await write_and_search()
        await shop.until_all_are_listed()
        await shop.stop("C")
        await repair(shop.cluster, tmp_path / "C", "A", timeout=30)
        await shop.start("C", machine)
        await write_and_search()


# Real processes.

PROGRAM = '''
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

class App(SQLiteStateMachine):
    migrations = ["""{schema}"""]
    query_seconds = 60

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @query
    def read(self, sql: str) -> str:
        return repr(self.db.execute(sql).fetchall())

    @command
    def keep_best(self) -> None:
        self.db.execute("{sql}").fetchall()
'''


def start_all(hosts):
    for node in hosts.settings.nodes:
        hosts.path(node, "app.py").write_text(PROGRAM.format(schema=EXTERNAL, sql=MISSED))
        hosts.start(node, f"paxos node --node {node} --with app.py:App")
    hosts.wait_until_healthy()
    return blocking.connect(hosts.path(ADMIN, "cluster.toml"), timeout=TIMEOUT)


@pytest.mark.long
def test_a_damaged_page_stops_its_node_even_without_a_command(tmp_path):
    with Hosts.of(tmp_path, "A") as hosts:
        with start_all(hosts) as cluster:
            cluster.call(App.run.call(FILL))
            # So much that no comparison reaches the damage first.
            cluster.call(App.run.call("insert into notes values (5, hex(zeroblob(999999)))"))
        hosts.stop("A")
        (path,) = hosts.data_dir("A").glob("database/*.sqlite")
        overwrite_root_of(path, "t_docsize")
        with start_all(hosts) as cluster:
            assert cluster.ask(App.read.call("select max(id) from notes")) == "[(5,)]"
            with pytest.raises(PaxosError):  # the node may stop before it replies
                cluster.ask(App.read.call(MISSED), timeout=5)
        assert hosts.processes["A"].wait(TIMEOUT) != 0
        assert "paxos repair" in hosts.log_of("A")


class Edited(App):
    @command
    def keep_best(self) -> None: ...


@pytest.mark.long
def test_a_command_that_sorts_a_stale_index_costs_one_call(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts, start_all(hosts) as cluster:
        cluster.call(App.run.call(FILL))
        cluster.call(Edited.keep_best.call())
        cluster.call(App.run.call(REPLACED))
        with pytest.raises(CommandError, match="'rebuild'"):
            cluster.call(Edited.keep_best.call())
        cluster.call(App.run.call("insert into t(t) values ('rebuild')"))
        cluster.call(Edited.keep_best.call())
        assert cluster.ask(App.read.call("select id from notes")) == "[(2,), (3,), (4,)]"
        assert [process.poll() for process in hosts.processes.values()] == [None] * 3
