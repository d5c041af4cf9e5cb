"""Full-text search with FTS5."""

# ruff: noqa: S608 - the tests build their own SQL

import re
import sqlite3
from contextlib import closing
from random import Random

import pytest

from paxos import MisuseError
from paxos.sqlite import export_backup, import_database
from paxos.state_machine import CommandError, MachineError, Replica
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.migrations import scripted_storage_of, try_migrations
from paxos.state_machine._inspection.checksums import checksums_of
from paxos.testing import LocalCluster
from sqlite.solo import App, Solo, app
from state_machine.replicas import run
from variants import first_quick

SOURCE = "create table source(id integer primary key, title, body);"
TRIGGERS = """
    create trigger added after insert on source begin
        insert into t(rowid, title, body) values (new.id, new.title, new.body);
    end;
    create trigger removed after delete on source begin
        insert into t(t, rowid, title, body) values ('delete', old.id, old.title, old.body);
    end;
"""
ORDINARY_TRIGGERS = """
    create trigger added after insert on source begin
        insert into t(rowid, title, body) values (new.id, new.title, new.body);
    end;
    create trigger removed after delete on source begin delete from t where rowid = old.id; end;
"""


def schema(options="", triggers=TRIGGERS):
    return f"{SOURCE} create virtual table t using fts5(title, body{options}); {triggers}"


ORDINARY = schema(triggers=ORDINARY_TRIGGERS)
EXTERNAL = schema(", content = source, content_rowid = 'id'")
KINDS = {
    "ordinary": ORDINARY,
    "external": EXTERNAL,
    "contentless": schema(", content = ''"),
    "without sizes": schema(", content = source, columnsize = 0, prefix = '2 3'"),
    "with sizes": schema(", content = source, columnsize = 1"),
    "stemmed": schema(", content = source, tokenize = 'porter unicode61', detail = column"),
    "own name": EXTERNAL.replace("source", "t_content"),
}
each_kind = pytest.mark.parametrize("script", KINDS.values(), ids=KINDS)

WORDS = ["tea", "teas", "pot", "kettle", "émile", "brewing"]

SEARCHES = [
    "select rowid, bm25(t, 2.0) from t where t match 'tea OR pot' order by rank, rowid",
    "select rowid, rank from t('te*') order by rank limit 5",
    "select highlight(t, 0, '<', '>') from t where title match 'kettle' order by rowid",
    "select snippet(t, -1, '<', '>', '…', 2), date('2030-01-01') from t('emile') order by rowid",
]


def writes(script, count=30):
    table = "t_content" if "content = t_content" in script else "source"
    rng = Random(0)
    for number in range(count):
        title, body = (" ".join(rng.choices(WORDS, k=size)) for size in (2, 5))
        yield f"insert into {table}(title, body) values ('{title}', '{body}')"
        if number % 4 == 3:
            yield f"delete from {table} where id = {rng.randrange(number)}"


def plain(script, path=":memory:"):
    connection = sqlite3.connect(path, isolation_level=None)
    connection.executescript(";".join([script, *writes(script)]))
    return closing(connection)


def answers(database):
    return [database.execute(select).fetchall() for select in SEARCHES]


def filled(script, **options):
    solo = Solo(script, **options)
    for write in writes(script):
        solo.run(write)
    return solo


@each_kind
def test_commands_queries_and_copies_answer_like_plain_sqlite(script):
    solo = filled(script)
    copy = app(script)()
    copy.restore(solo.machine.own.snapshot())
    with plain(script) as expected:
        assert solo.do(answers) == solo.look(answers) == repr(answers(expected))
        assert answers(copy.db) == answers(expected)


@each_kind
def test_a_copy_has_the_chunks_of_its_original(script):
    filled(script).check_copy()


@each_kind
def test_a_failed_command_leaves_nothing_in_the_index(script):
    solo = filled(script)
    before = solo.look(answers)
    with pytest.raises(CommandError):
        solo.run(f"{next(writes(script))}; select missing")
    assert solo.look(answers) == before


@pytest.mark.parametrize("script", first_quick(KINDS.values(), 2), ids=KINDS)
def test_commits_and_restarts_change_no_result(script, tmp_path):
    steady = filled(script)
    restarted = Solo(script, directory=tmp_path)
    for write in writes(script):
        restarted.run(write)
        receipts_of(restarted.machine.own).commit()
        restarted.kill()
        restarted = Solo(script, directory=tmp_path, log=restarted.log)
    assert restarted.do(answers) == steady.do(answers)


def test_a_command_does_not_see_the_changes_of_an_earlier_one():
    solo = filled(ORDINARY)
    solo.run("insert into t(title) values ('tea')")
    history = "select changes(), last_insert_rowid()"
    assert solo.do(lambda db: db.execute(history).fetchone()) == "(1, 0)"


def comparisons(solo):
    return [checksums_of(solo.machine), solo.replica.state_digest()]


@each_kind
def test_comparisons_skip_the_layout_of_the_index(script):
    one, other = filled(script), filled(script)
    other.guard.execute("insert into t(t) values ('optimize')")  # as another release may differ
    assert list(one.replica.snapshot()) != list(other.replica.snapshot())
    assert comparisons(one) == comparisons(other)


@pytest.mark.parametrize("shadow", ["t_content", "t_docsize", "t_config"])
def test_comparisons_include_the_other_shadow_tables(shadow):
    one, other = filled(ORDINARY), filled(ORDINARY)
    other.guard.execute(f"delete from {shadow}")
    for own, theirs in zip(comparisons(one), comparisons(other), strict=True):
        assert own != theirs


# Refusals.

REFUSED_IN_COMMANDS = {
    "create virtual table u using fts5(a)": "use a migration",
    "insert into t(t) values ('optimize')": "'optimize' is refused: use a migration",
    "insert into t(t, rank) values ('merge', -9)": "'merge' is refused: use a migration",
    "insert into main.\"T\" as u(rank, [t]) select 'bm25(2)', 'Rank'": "'rank' is refused",
    "insert into t(t) values ('rebuild'), ('optimize')": "'optimize' is refused",
}

REFUSED_EVERYWHERE = {
    "insert into t(t) values ('integrity-check')": "'integrity-check' is refused",
    "insert into t(t, rank) values ('secure-delete', 1)": "'secure-delete' is refused",
    "insert into t(t) select title from source": "unless it is a literal",
    "insert into t(t) with c(x) as (select 'optimize') select x from c": "unless it is a literal",
    "insert into t(rank, t) select * from (select 9, 'merge')": "unless it is a literal",
    "insert into t(t) values ('opti' || 'mize')": "unless it is a literal",
    "create trigger g after insert on source begin insert into t(t) values ('optimize'); end": (
        "'optimize' is refused"
    ),
    "select count(*) from t_data": "t_data is refused",
    "select * from source, 'T_IDX'": "t_idx is refused",
    "create view v as select id from t_data; select count(*) from v": "t_data is refused",
    "delete from t_data": "a change of t_data",
    "update t_content set c0 = ''": "a change of t_content",
    "insert into t_config values ('pgsz', 64)": "a change of t_config",
    "drop table t_docsize": "a change of t_docsize",
    "alter table t_idx rename to u": "a change of t_idx",
    "create index i on t_content(c0)": "a change of t_content",
    "create trigger g after insert on t_data begin select 1; end": "a change of t_data",
    "create trigger g after insert on source begin delete from t_idx; end;"
    "insert into source default values": "a change of t_idx",
    "pragma main.data_version": "data_version is refused",
    "insert into t(rowid) values (9223372036854775807)": "the rowid",
    "update t set rowid = 9223372036854775807 where rowid = (select min(id) from source)": (
        "the rowid"
    ),
    "select distinct t.rank as r from t('tea')": r"write \+rank",
    "select distinct r from (select rank as r from t('tea'))": r"write \+rank",
    "select rank from t('tea') union select 1": r"write \+rank",
    "select rank from t('tea') except select 1": r"write \+rank",
    "select [rank] from t('tea') intersect select 1": r"write \+rank",
    "select sum(1) over (order by rank range between current row and 1 following) from t('tea')": (
        r"write \+rank"
    ),
    "select sum(1) over (order by rank range 1 preceding) from t('tea')": r"write \+rank",
    "create view v as select distinct rank from t('tea')": r"write \+rank",
    "select bm25(id) from source": r"bm25\(\) cannot be used here",
    "create virtual table u using fts4(a)": "refused for fts4",
    "create virtual table u using rtree(id, low, high)": "refused for rtree",
    "create virtual table u using fts5vocab(t, row)": "refused for fts5vocab",
}

REFUSED_IN_MIGRATIONS = {
    "create virtual table temp.u using fts5(a)": "refused for temp.u",
    "create virtual table _paxos_u using fts5(a)": "refused for main._paxos_u",
    "create virtual table u using fts5(a, tok = ascii)": "option tok is refused",
    "create virtual table u using fts5(a, content = '', contentless_delete = 1)": (
        "option.* .?contentless_delete"
    ),
    "create virtual table u using fts5(a, locale = 1)": "option.* .?locale",
    "create view v as select 1 from u('a') order by rank; create virtual table u using fts5(a)": (
        "create it after the FTS5 table"
    ),
    "insert into t(t, rank) values ('crisismerge', 1000)": "'crisismerge' of t is refused",
}


@pytest.mark.parametrize(("sql", "reason"), (REFUSED_IN_COMMANDS | REFUSED_EVERYWHERE).items())
def test_unsafe_sql_fails_its_command_even_if_that_catches_the_error(sql, reason):
    solo = filled(ORDINARY)
    before = solo.look(answers)
    for _ in "compiled", "cached":
        with pytest.raises(CommandError, match=reason):
            solo.call(App.hide.call(sql))
    assert solo.look(answers) == before


@pytest.mark.parametrize(("sql", "reason"), (REFUSED_IN_MIGRATIONS | REFUSED_EVERYWHERE).items())
def test_unsafe_sql_fails_its_migration(sql, reason):
    solo = Solo(f"{ORDINARY} insert into source default values", sql)
    assert re.search(reason, solo.migrate())
    assert solo.version == 1


@pytest.mark.parametrize(
    "sql",
    [
        "insert into words(words) values ('optimize')",
        "select * from words_data",
        "select * from blocks",
        "select distinct rank from words('tea')",
    ],
)
def test_the_rules_ignore_the_case_of_a_name(sql):
    solo = Solo("create virtual table Words using fts5(a)")
    solo.guard.execute("create view Blocks as select id from Words_data")
    solo.guard.forget_schema()
    with pytest.raises(CommandError, match="is refused"):
        solo.run(sql)


ALLOWED_IN_MIGRATIONS = [
    "insert into t(t) values ('optimize'); insert into t(t, rank) values ('merge', 9)",
    "insert into t(t, rank) values ('rank', 'bm25(9, 1)'), ('automerge', 8)",
    'insert into t(t) values ("rebuild")',
    "insert into t(t, rank) values ('crisismerge', 100), ('pgsz', 1000)",
    "select distinct +rank from t('tea'); select distinct rank + 1 from t('tea')",
    "select distinct title from t('tea') where rank < 0",
    "select rank from t('tea') union all select 1",
    "create view v as select 1 order by 1; create view w as select 1 from v, t order by rank",
    "alter table t rename to u; insert into u(title) values ('tea')",
    "create trigger g after update on source begin select bm25(t) from t('tea'); end",
    "drop trigger added; drop trigger removed; drop table t",
    "alter table source add t_data; update source set t_data = 't_idx'",
    "create table if not exists 't_data'(id integer primary key, block blob)",  # from `.schema`
    "create table tag(tag); insert into tag(tag) select c0 from t_content",
    "create virtual table u using FTS5('a,b' unindexed, c); insert into u select * from t",
]


@pytest.mark.parametrize("sql", ALLOWED_IN_MIGRATIONS)
def test_a_migration_maintains_an_index(sql, caplog):
    solo = Solo(ORDINARY, sql)
    solo.run(";".join(writes(ORDINARY)))
    assert scripted_storage_of(solo.machine).why_unfit(2) == ""
    assert try_migrations(solo.machine).failure == ""
    assert solo.migrate() == ""
    solo.check_copy()
    assert "can make commands fail" not in caplog.text


# An index that does not match its content.

MISTAKES = {
    "a lost row": "drop trigger removed; delete from source",
    "wrong values": "insert into t(t, rowid, title) select 'delete', max(id), '' from source",
}
VIEW = "create view ranked as select title, rank as score from t('te* OR pot OR k* OR b*');"
RANKED = [
    "select title from t('te* OR pot OR k* OR b*') order by rank",
    "select title from t('te* OR pot OR k* OR b*') order by t.\"rank\" desc limit 99",
    "select title, rank from t('te* OR pot OR k* OR b*') order by 2;",
    "select * from (select title, rank as r from t('te* OR pot OR k* OR b*') order by r limit 99)",
    "select title from ranked order by score",
    "select title, bm25(t) from t('te* OR pot OR k* OR b*')",
    *(
        select.format("t('te* OR pot OR k* OR b*')")
        for select in [
            "select title from {} order by (main.t.rank) collate binary desc nulls last",
            "select title, rank as range from {} order by range",
            "select title, rank from {} group by rank having count(*)",
            "select title, rank from {} group by 2 order by 2",
            "select title, rank from {} union select '', 1 order by 2",
            "select title, rank from {} union all select '', 1 order by rank",
            "select distinct title, +rank from {} order by rank",
            "select title, max(rank) from {}",
            "select title, min(distinct (t.rank)) from {}",
            "select title, max(r) from (select title, rank r from {})",
            "select title, max(score) from ranked",
            "select title, count(*) over (partition by rank) from {}",
            "select title, count(*) over (order by rank) from {}",
            "select title, count(*) over (order by rank rows 1 preceding) from {}",
            "select title, count(*) over (order by rank range unbounded preceding) from {}",
            "select title, count(*) over (order by +rank range 1 preceding) from {}",
        ]
    ),
]


@pytest.mark.parametrize("select", RANKED)
def test_a_sort_by_rank_has_the_rows_of_plain_sqlite(select):
    with plain(EXTERNAL + VIEW) as expected:
        rows = filled(EXTERNAL + VIEW).look(lambda db: db.execute(select).fetchall())
        assert rows == repr(expected.execute(select).fetchall())


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
@pytest.mark.parametrize("select", first_quick(RANKED, 6))
@pytest.mark.parametrize("method", [Solo.do, Solo.look])
def test_a_stale_index_fails_only_the_call_until_it_is_rebuilt(mistake, select, method):
    solo = filled(EXTERNAL + VIEW)
    solo.run(mistake)
    with pytest.raises((CommandError, MachineError), match="does not match its content"):
        method(solo, lambda db: db.execute(select).fetchall())
    solo.run("insert into t(t) values ('rebuild')")
    receipts_of(solo.machine.own).commit()
    method(solo, lambda db: db.execute(select).fetchall())


def test_deleting_a_row_that_was_never_indexed_fails_only_its_command():
    solo = Solo(EXTERNAL.replace(SOURCE, f"{SOURCE} insert into source values (1, 'tea', '');"))
    with pytest.raises(CommandError, match="'rebuild'"):
        solo.call(App.hide.call("delete from source"))
    assert solo.rows("select id from source") == [(1,)]


# Versions and builds.


@pytest.mark.parametrize("objects", [7, 8])
def test_a_later_migration_needs_version_8(objects):
    solo = Solo("", ORDINARY, objects=objects)
    assert ("it cannot be copied" in solo.migrate()) == (objects == 7)


@pytest.mark.parametrize(
    "sql",
    ["select bm25(1)", "pragma main.data_version", "create virtual table u using fts5(a)"],
)
def test_a_command_before_version_8_keeps_its_refusal(sql):
    released = "differs between nodes$|describe the tables are allowed$|cannot be copied$"
    with pytest.raises(CommandError, match=released):
        Solo("", objects=7).run(sql)


def test_the_first_migration_needs_no_version():
    replica = Replica(app(ORDINARY))
    run(replica, App.run.call("insert into t(title) values ('tea'); select bm25(t) from t('tea')"))
    assert replica.machine.read("select title from t('tea')") == "[('tea',)]"


def test_a_member_objects_if_its_sqlite_lacks_a_tokenizer():
    solo = Solo("", "create virtual table t using fts5(a, tokenize = future)")
    assert "no such tokenizer" in scripted_storage_of(solo.machine).why_unfit(2)


def test_a_node_whose_sqlite_cannot_read_a_table_does_not_start(tmp_path):
    solo = filled(ORDINARY, directory=tmp_path)
    solo.guard.execute("update t_config set v = 99 where k = 'version'")
    receipts_of(solo.machine.own).commit()
    solo.kill()
    with pytest.raises(MachineError, match="cannot use the database"):
        Solo(ORDINARY, directory=tmp_path)


@pytest.mark.long
def test_a_cluster_adds_an_index_to_its_rows():
    second = EXTERNAL.replace(SOURCE, "") + "insert into t(t) values ('rebuild')"
    with LocalCluster(app(SOURCE)) as cluster:
        cluster.call(App.run.call("insert into source values (1, 'tea', 'pot')"))
        for node in list(cluster.running):
            cluster.stop(node)
            cluster.start(node, machine=app(SOURCE, second))
        cluster.sleep(2)
        cluster.activate(2)
        cluster.crash(cluster.leader)
        assert cluster.ask(App.read.call("select title from t('pot')")) == "[('tea',)]"
        cluster.check_replicas()


# Files.


@each_kind
def test_a_file_is_imported_and_exported_with_its_index(script, tmp_path):
    with plain(script, tmp_path / "old") as old:
        expected = answers(old)
    import_database(tmp_path / "old", tmp_path / "backup", app(script))
    export_backup(tmp_path / "backup", tmp_path / "new")
    with closing(sqlite3.connect(tmp_path / "new")) as new:
        new.execute("insert into t(t) values ('integrity-check')")
        assert answers(new) == expected


UNFIT_FILES = {
    schema(
        ", tokenize = porter", ORDINARY_TRIGGERS
    ): "other columns or options in the FTS5 table t",
    ORDINARY.replace("fts5(title, body", "fts5(body, title"): "other columns or options",
    f"{ORDINARY} insert into t_config values ('secure-delete', 0)": "'secure-delete' of t",
    f"{ORDINARY} insert into t_content values (999, 'tea', '')": "the index of t is damaged",
}


@pytest.mark.parametrize(("script", "reason"), UNFIT_FILES.items(), ids=UNFIT_FILES.values())
def test_a_file_with_another_index_is_refused(script, reason, tmp_path):
    with plain(script, tmp_path / "old"), pytest.raises(MisuseError, match=reason):
        import_database(tmp_path / "old", tmp_path / "backup", app(ORDINARY))
