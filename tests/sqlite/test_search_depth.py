"""A search that is nested too deeply fails one call, with any release of SQLite."""

# ruff: noqa: S608 - the tests build their own SQL

import sqlite3
from contextlib import closing

import pytest

from paxos.state_machine import CommandError
from sqlite.solo import Solo

SCHEMA = """
    create virtual table notes using fts5(body);
    create table people(id integer primary key, notes, match, end);
    create view texts as select body as text from notes;
    create view teas as select body from notes where notes match 'tea';
    insert into notes values ('green tea'), ('black tea'), ('coffee');
    insert into people values (1, 'tea', 1, 'green');
"""

TOO_DEEP = "too many NOT operators"

READS = [
    "select body from notes where notes match ?",
    "select body from notes where body MATCH?1 order by rank limit 5",
    "select body from notes n where (n.notes) match (?) and rowid > 0",
    "select body from notes where main.notes.body match /* ) */ ? -- and",
    "select body from notes where match(?, notes)",
    "select body from notes where rowid = 9 or rowid in (select rowid from notes(?))",
    "select body from notes(?)",
    "select body from main.[Notes](?, 'bm25(2.0)') order by rank",
    "select body from people, notes(?)",
    "select body from (notes(?))",
    "select body from people p join notes n on n.notes = ? left join people q on q.id = p.id",
    "select body from notes where notes = ?",
    'select body from notes as n where n."notes" == ? union all select 1',
    "select body from notes where notes match '' || ? || ' OR x' group by body",
    "select body from notes where notes match case when 1 and 1 then ? else '' end;",
    "select body from notes where notes match cast(? as blob)",
    "select body from notes where notes match replace(lower(?), 'not', 'NOT')",
    "with saved(end) as (values (?)) select body from saved, notes where notes match end",
    "with saved(search) as (select ?) select body from notes((select search from saved))",
    "select text from texts where text match ?",
    "select body, date('2030-01-01') from notes(?)",
    "select 1 where 'green tea' in notes(?)",
    "select body from notes where rowid in (select 1) and ((notes) = ?)",
    "select 1 union select body from notes where notes = ?",
]

WRITES = [
    "delete from notes where notes match ?",
    "update or replace notes set body = 'x' where notes = ?",
    "insert into people(notes) select body from notes(?)",
]


def chain(count):
    return "tea" + " NOT black" * count


def rows_of(sql, parameters=()):
    return lambda db: db.execute(sql, parameters).fetchall()


def plain_rows(sql, parameters=()):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(SCHEMA)
        return repr(connection.execute(sql, parameters).fetchall())


@pytest.fixture
def solo():
    return Solo(SCHEMA)


@pytest.mark.parametrize("sql", READS + WRITES)
def test_a_deep_search_fails_a_command(solo, sql):
    with pytest.raises(CommandError, match=TOO_DEEP):
        solo.do(rows_of(sql, [chain(251)]))


@pytest.mark.parametrize("sql", READS)
def test_a_deep_search_fails_a_query(solo, sql):
    with pytest.raises(CommandError, match=TOO_DEEP):
        solo.look(rows_of(sql, [chain(251)]))


@pytest.mark.parametrize("sql", READS)
def test_the_deepest_search_answers_like_plain_sqlite(solo, sql):
    assert solo.do(rows_of(sql, [chain(250)])) == plain_rows(sql, [chain(250)]) != "[]"


@pytest.mark.parametrize("sql", WRITES)
def test_the_deepest_search_changes_its_row(solo, sql):
    assert solo.do(lambda db: db.execute(sql, [chain(250)]).rowcount) == "1"


@pytest.mark.parametrize(
    "script",
    [
        f"select * from notes('{chain(251)}')",
        f"create table found as select * from notes('{chain(251)}')",
        f"create view found as select * from notes('{chain(251)}')",
        f"update people set notes = '{chain(251)}'; select * from people p, notes(p.notes)",
        "select * from notes('tea' || replace(hex(zeroblob(200000)), '00', ' NOT x'))",
    ],
    ids=["literal", "new table", "view", "stored", "enough to overflow the stack"],
)
def test_a_deep_search_without_a_parameter_is_undone(solo, script):
    with pytest.raises(CommandError, match=TOO_DEEP):
        solo.run(f"delete from notes; {script}")
    assert solo.do(rows_of("select count(*) from notes")) == "[(3,)]"


@pytest.mark.parametrize("name", ["search", "limit", "match", "notes"])
def test_a_named_parameter_is_checked_in_each_row(solo, name):
    sql = f"delete from notes where notes = :{name}"
    with pytest.raises(CommandError, match=TOO_DEEP):
        solo.do(lambda db: db.executemany(sql, [{name: "x"}, {name: chain(251)}]))


@pytest.mark.parametrize("nesting", [0, 1, 40, 90])
def test_no_accepted_search_is_too_deep_for_sqlite(solo, nesting):
    def search(count):
        return "(" * nesting + "tea " + chain(count) + " AND tea OR x)" * nesting + " AND tea OR x"

    select = "select body from notes(?) where body match 'green'"
    assert solo.look(rows_of(select, [search(250 - 2 * nesting)])) == "[('green tea',)]"
    with pytest.raises(CommandError, match=TOO_DEEP):
        solo.look(rows_of(select, [search(251 - 2 * nesting)]))


@pytest.mark.parametrize(
    "search",
    [f'"{chain(300)}"', "tea" + " OR NOTE OR not OR éNOT" * 300, "tea" + " OR (x)" * 300, 7],
    ids=["phrase", "words", "groups", "number"],
)
def test_a_long_flat_search_is_accepted(solo, search):
    assert solo.look(rows_of(READS[0], [search])) == plain_rows(READS[0], [search])


@pytest.mark.parametrize(
    "sql",
    [
        "insert into notes values (?)",
        "insert into main.notes(body) select ? from notes('tea')",
        "update notes set body = ? where notes match 'tea'",
        "update people set notes = ? where id in (select rowid from notes('tea'))",
        "update people set end = 1, notes = ? where notes = 'tea'",
        "select id, notes from people where notes = ?1 or notes in (?1) or ?1 = notes",
        "select body from notes, people p where p.notes = ?1 or body = ?1 or ?1 = p.notes",
        "select body from notes where notes match 'tea' and body != ?",
        "select body from notes where notes match '\"' || ? || '\"'",
        "select (select match from people where not match or match = ?) as match from notes",
        "select id from people where (match) and (select count(id) as match from people) != ?",
        "with a as (select 1), notes(body) as (select ?) select length(body) from notes",
    ],
)
def test_a_document_with_many_nots_is_accepted(solo, sql):
    assert solo.do(rows_of(sql, [chain(300)])) == plain_rows(sql, [chain(300)])


@pytest.mark.parametrize(
    "sql",
    [
        "select id from people where notes in ('tea') and id in (select rowid from notes('tea'))",
        "select id from people where 'tea' = notes union select rowid from notes('coffee')",
        "with a as (select rowid from notes('tea')) select id from people where notes in ('tea')",
        "select * from notes('tea') where rowid in (select id from people where notes in ('tea'))",
        "update people set end = notes where id in (select rowid from notes('tea')) returning end",
        """insert into people(id) select rowid from notes('green') where true
            on conflict do update set end = notes returning end""",
        "select body from notes('tea') where bm25(notes) in (select rank from notes('tea'))",
        "select body from notes('tea') order by bm25(notes) = 0 desc, rowid",
        "select (-match + 1) from people",
        "select match.id from (select id from people where id) match order by 1",
        "select (select count(*) from notes where notes match 'tea')",
    ],
)
def test_sql_that_resembles_a_search_has_the_names_and_rows_of_plain_sqlite(solo, sql):
    def answer(db):
        cursor = db.execute(sql)
        return cursor.description, cursor.fetchall()

    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(SCHEMA)
        assert solo.do(answer) == repr(answer(connection))


@pytest.mark.parametrize(
    "script",
    [
        "create table pets(owner references people(id) match simple)",
        "create table pets(id); alter table pets add owner references people(id) match full",
        "create table match(day); create index days on match(day)",
        "create table hits as select (select count(*) from notes('tea'))",
        "create view hits as select body from notes('tea'), people p where p.notes = body",
        """create trigger gone after delete on people begin
            delete from notes where rowid = old.id;
            delete from people where notes = old.notes;
        end""",
    ],
    ids=["foreign key", "new column", "index", "table from a search", "view", "trigger"],
)
def test_a_definition_is_stored_as_in_plain_sqlite(solo, script):
    select = "select sql from sqlite_master where name in ('pets', 'days', 'hits', 'gone')"
    solo.run(script)
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(SCHEMA + script)
        assert solo.rows(select) == connection.execute(select).fetchall() != []


@pytest.mark.parametrize("term", ["? = notes", "? == notes.notes", "notes in (?, 'x')"])
def test_a_search_in_an_unusual_form_is_refused(solo, term):
    with pytest.raises(CommandError, match="use MATCH"):
        solo.do(rows_of(f"select * from notes where {term}", ["tea"]))


@pytest.mark.parametrize(
    "script",
    [
        "create view found as select body from people p, notes(p.notes)",
        """create trigger found after insert on people begin
            delete from notes where notes match 'body:' || new.notes;
        end""",
    ],
    ids=["view", "trigger"],
)
def test_a_definition_cannot_compute_a_search(solo, script):
    with pytest.raises(CommandError, match="found is refused, because its search is not a literal"):
        solo.run(script)


def test_a_view_that_searches_needs_no_function_of_the_library(solo):
    definition = solo.rows("select sql from sqlite_master where name = 'teas'")
    assert definition == [("CREATE VIEW teas as select body from notes where notes match 'tea'",)]


@pytest.mark.parametrize(
    "event",
    [
        "update on people",
        "update of id, notes on people when old.notes is distinct from new.notes",
    ],
)
def test_a_trigger_that_maintains_the_index_is_no_search(solo, event):
    solo.run(f"""
        create trigger changed after {event} begin
            insert into notes(body) values (old.notes);
            update notes set body = new.notes where rowid = new.id;
            delete from notes where rowid != new.id and body = new.notes;
            insert into notes(notes) values ('rebuild');
        end;
        update people set notes = '{chain(300)}';
    """)
    assert solo.rows("select body from notes where rowid = 1") == [(chain(300),)]
