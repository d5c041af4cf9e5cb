"""A follower notices if a statement writes other values than on the leader, and nothing else."""

# ruff: noqa: S608 - the tests build their own SQL

import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from paxos import MisuseError
from paxos.sqlite._steps.changes import decode, encode
from paxos.sqlite._writing.replay import MismatchError, replay
from sqlite.recorder import Node, Pair
from support.seeds import SEED

FIXTURE = Path(__file__).parent / "fixtures" / "statements-with-checksums.hex"
"""A migration and a command, one on each line. SQLite 3.54 has written them."""

WIDE = ", ".join(f"c{number}" for number in range(250))

SCHEMA = f"""
    create table t(id integer primary key, x, y real, "a ""b" text, kept as (abs(y)) stored);
    insert into t(id, x) values (1, 1), (2, 2);
    create table keyed(name primary key, x) without rowid;
    create table bag(x); insert into bag values (1), (2), (3); delete from bag where x = 1;
    create table copy(x);
    create table wide({WIDE});
    create table child(parent references t on update cascade, x);
    insert into child values (1, 0);
    create table source(x);
    create trigger forward after insert on source begin insert into bag values (round(1)); end;
    create table computed(x, shown as (round(x)));
"""


@pytest.fixture
def pair(tmp_path):
    with closing(Pair(tmp_path)) as pair:
        pair.migrate(SCHEMA)
        yield pair


@pytest.fixture
def mixed(pair):
    """As in another build, `round` has other results on the follower."""
    pair.follower.guard.connection.create_function("round", 1, lambda x: x + 1, deterministic=True)
    return pair


def script(*statements):
    def command(db):
        for sql in statements:
            with suppress(sqlite3.IntegrityError):
                db.execute(sql)

    return command


@pytest.mark.parametrize(
    "sql",
    [
        "insert into t(x) values (round(1))",
        "update t set y = round(1) / 3",
        """update t set "a ""b" = round(1)""",
        "update t set x = cast(round(1) as blob)",
        "update t set x = 0 where id = round(1)",
        "delete from bag where x = round(2)",
        "replace into t(id, x) values (2, round(1))",
        "insert into t(id) values (1) on conflict(id) do update set x = round(5)",
        "insert into keyed values ('a', round(1))",
        "insert into wide(c249) values (round(1))",
        "insert into source values (0)",
        "insert into copy select x from bag order by x = round(2)",
        "with new(x) as (select round(1)) insert into copy select x from new",
    ],
)
def test_other_values_are_a_mismatch(mixed, sql):
    with pytest.raises(MismatchError, match="it writes other values"):
        mixed.run(sql)


def test_other_values_are_found_in_any_run_of_an_executemany(mixed):
    insert = "insert into copy values (case ?1 when 5 then round(?1) end)"
    with pytest.raises(MismatchError, match="it writes other values"):
        mixed.do(lambda db: db.executemany(insert, [[number] for number in range(300)]))


@pytest.mark.parametrize(
    "first",
    [
        ["create table new(x)"],
        ["create table new(x, y)", "insert into new values (1, 2)", "alter table new drop y"],
        ["alter table copy rename to new"],
        ["create table new(x)", "savepoint s", "delete from bag", "rollback to s"],
    ],
)
def test_other_values_are_found_after_a_change_of_the_schema(mixed, first):
    mixed.run("update t set x = 0")
    with pytest.raises(MismatchError, match="it writes other values"):
        mixed.do(script(*first, "insert into new values (round(1))"))


def test_a_mismatch_names_its_statement_and_both_releases_but_no_value(mixed):
    command = script("delete from bag", "update t set x = round(1234) || 'secret'")
    kind, changes = decode(mixed.leader.record(command)[1])
    changes.release = "3.0.1"
    with pytest.raises(MismatchError) as caught:
        mixed.follower.replay(encode(kind, changes))
    assert str(caught.value) == (
        "`update t set x = round(` differs from the leader's run: it writes other values. This "
        f"node has SQLite {sqlite3.sqlite_version}, and the leader had 3.0.1. Restart it with "
        "that release, or run `paxos repair`"
    )


@pytest.mark.parametrize(
    "statements",
    [
        ["update t set x = round(1)", "update t set x = 0"],
        ["insert into copy values (round(1))", "delete from copy"],
        ["savepoint a", "update t set x = round(1)", "savepoint b", "rollback to a", "release a"],
        ["insert into t(id, x) values (7, round(1)), (1, 0)"],
        ["insert into t(id) select x + 5 from bag order by x = round(2) returning id"],
        [
            """insert into keyed select 'sum', x from bag where true order by x = round(2)
            on conflict(name) do update set x = x + excluded.x"""
        ],
    ],
    ids=["overwritten", "deleted", "rolled back", "aborted", "reordered", "summed"],
)
def test_a_difference_that_leaves_equal_rows_is_no_mismatch(mixed, statements):
    _, changes = mixed.leader.record(script(*statements))
    kind, decoded = decode(changes)
    for statement in decoded.statements:
        statement.rowid = None  # it is compared by itself
    mixed.follower.replay(encode(kind, decoded))
    assert mixed.follower.dump() == mixed.leader.dump()


def test_a_column_that_is_not_stored_is_not_compared(mixed):
    mixed.follower.replay(mixed.leader.record(script("insert into computed values (1)"))[1])
    assert mixed.rows("select x from computed") == [(1,)]


def test_a_stored_generated_column_is_compared_when_it_is_written(mixed):
    mixed.run("create table new(x, kept as (round(x)) stored)")
    with pytest.raises(MismatchError, match="it writes other values"):
        mixed.run("insert into new values (1)")


@pytest.mark.parametrize("sql", ["update new set x = 1", "delete from new"])
def test_a_generated_column_that_a_copy_has_computed_again_is_no_mismatch(pair, sql):
    pair.migrate("create table new(x, kept as (json_array(x)) stored)")
    pair.run("insert into new values (json('[1]'))")
    pair.follower.guard.execute("update new set x = x")  # like a snapshot, it has only the text
    assert pair.rows("select kept from new") != pair.leader.rows("select kept from new")
    pair.run(sql)


def test_the_layout_of_a_full_text_index_is_not_compared(pair):
    pair.migrate("create virtual table notes using fts5(text)")
    pair.follower.guard.execute("insert into notes(notes, rank) values ('pgsz', 64)")
    words = " ".join(f"word{number}" for number in range(100))
    pair.follower.replay(pair.leader.record(script(f"insert into notes values ('{words}')"))[1])
    pages = "select count(*) from notes_data"
    assert pair.rows(pages) != pair.leader.rows(pages)


def test_text_that_is_not_utf_8_can_be_written(pair):
    command = script("insert into copy values (cast(x'ff' as text))", "update copy set x = x || 1")
    pair.follower.replay(pair.leader.record(command)[1])
    assert pair.rows("select hex(x) from copy") == [("FF31",)]


@pytest.mark.parametrize("has_checksums", [False, True])
def test_a_follower_has_triggers_only_for_an_entry_with_checksums(pair, has_checksums):
    """With a trigger, this statement gives other rowids, which `Pair` would notice."""
    pair.migrate("create index i on bag(x); create index j on copy(x)")
    pair.leader.has_checksums = not has_checksums
    pair.run("update t set x = 0")
    pair.leader.has_checksums = has_checksums
    pair.run("insert into copy select * from bag")
    assert pair.rows("select rowid from copy") == ([(1,), (2,)] if has_checksums else [(2,), (3,)])


def test_an_entry_without_checksums_has_the_fields_of_format_level_1(pair):
    pair.leader.has_checksums = False
    pair.run("update t set x = 0")
    assert pair.changes[:3] == b"\1\0\x93"


def test_triggers_that_were_undone_with_a_command_are_created_again(pair):
    def fail(db):
        db.execute("update t set x = 0")
        raise KeyError

    with pytest.raises(KeyError):
        pair.do(fail)
    pair.run("update t set x = 5")
    assert decode(pair.changes)[1].checksums != [0]


def tables_with_triggers(node):
    select = "select tbl_name from sqlite_temp_master where type = 'trigger'"
    return {table for (table,) in node.rows(select)}


REACH = """
    create table a(id integer primary key, name unique);
    create table b(id primary key references a on delete cascade on update cascade);
    create table c(id references b on delete set null);
    create table log(x);
    create trigger note after update on c begin insert into LOG values (old.id); end;
    create view shown as select * from a;
    create trigger hide instead of delete on shown begin delete from a where id = old.id; end;
    insert into a values (1, 'one'); insert into b values (1); insert into c values (1);
"""


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("insert into A values (2, 'two')", {"a"}),
        ("insert into copy select * from bag", {"copy"}),
        ("delete from bag", {"bag"}),
        ("insert into source values (0)", {"source", "bag"}),
        ("update t set id = 7 where id = 1", {"t", "child"}),
        ("insert into t(id) values (1) on conflict do update set id = 7", {"t", "child"}),
        ("delete from a", {"a", "b", "c", "log"}),
        ("delete from shown", {"a", "b", "c", "log"}),
        ("replace into a values (2, 'one')", {"a", "b", "c", "log"}),
    ],
)
def test_only_the_tables_that_a_statement_can_write_get_triggers(pair, sql, tables):
    pair.migrate(REACH)
    pair.run(sql)
    assert tables_with_triggers(pair.leader) == tables
    assert tables_with_triggers(pair.follower) == tables


def test_a_function_of_the_application_gives_no_other_table_triggers(pair):
    def command(db):
        db.create_function("double", 1, lambda x: 2 * x)
        db.execute("insert into copy values (double(2))")

    pair.do(command)
    assert tables_with_triggers(pair.leader) == tables_with_triggers(pair.follower) == {"copy"}


def test_a_write_to_a_missing_table_creates_no_triggers(pair):
    def command(db):
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            db.execute("insert into missing values (1)")

    pair.do(command)
    assert tables_with_triggers(pair.leader) == set()


def test_with_a_full_text_index_all_tables_get_triggers_at_once(pair):
    pair.migrate("create virtual table notes using fts5(text)")
    pair.run("insert into notes values ('word')")
    assert tables_with_triggers(pair.leader) > {"t", "bag", "copy"}


STEPS = [
    "insert or ignore into a values (abs(random() % 4), random() % 4)",
    "replace into a values (abs(random() % 4), random() % 4)",
    "insert or ignore into b select id from a",
    "insert into c select * from b",
    "update or ignore a set id = id + 1",
    "delete from shown where id % 2",
    "delete from log",
    "delete from copy",
    "insert into copy select * from bag",
    "insert into source values (0)",
    "insert into missing values (0)",
    "create table if not exists new(x)",
    "create trigger if not exists more after delete on copy begin insert into log values (1); end",
    "drop trigger if exists more",
    "savepoint s",
    "rollback to s",
    "rollback to s",
]


@pytest.mark.parametrize("seed", range(3))
def test_a_checksum_does_not_depend_on_which_triggers_a_node_had_before(pair, seed):
    random = Random(SEED + seed)
    pair.migrate(REACH, "create index i on bag(x); create index j on copy(x)")

    def command(db):
        for sql in ["savepoint s", *random.choices(STEPS, k=5)]:
            with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
                db.execute(sql)
        if random.random() < 0.2:
            raise KeyError

    for _ in range(30):
        node = random.choice([pair.leader, pair.follower])
        random.choice([node.reconnect, node.commit, node.begin])()
        if random.random() < 0.3:
            guard = pair.follower.guard
            guard.use(lambda _, it=guard: it.row_triggers.look_up())
            guard.use(lambda _, it=guard: it.row_triggers.create(it.schema.ordinary_tables))
        with suppress(KeyError):
            pair.do(command)


def test_a_rollback_to_other_triggers_with_the_same_newest_table_is_noticed(mixed):
    command = script(
        "delete from copy",
        "savepoint s",
        "create table new(x)",
        "delete from bag",
        "delete from copy",
        "rollback to s",
        "insert into bag values (round(1))",
    )
    with pytest.raises(MismatchError, match="it writes other values"):
        mixed.do(command)


def test_a_cursor_survives_the_creation_of_the_triggers(pair):
    def copy(db):
        for row in db.execute("select x from bag"):
            db.execute("insert into copy values (?)", row)

    pair.do(copy)
    assert pair.rows("select x from copy") == [(2,), (3,)]


def test_a_command_that_is_set_aside_keeps_its_checksums(pair):
    def rows():
        yield [1]
        pair.leader.suspend()
        yield [2]

    pair.do(lambda db: db.executemany("insert into copy values (?)", rows()))
    assert len(decode(pair.changes)[1].checksums) == 2


@pytest.mark.parametrize("function", ["_paxos_new_row", "_PAXOS_OLD_ROW"])
def test_a_command_cannot_change_the_sum(pair, function):
    with pytest.raises(MisuseError, match="belongs to the library"):
        pair.run(f"select {function}(1)")


def test_an_accepted_difference_lets_the_rest_of_its_command_run(mixed):
    statements = "delete from bag where x <= round(2)", "insert into copy values (round(1))"
    _, changes = mixed.leader.record(script(*statements))
    differences = []
    mixed.follower.begin()
    replay(mixed.follower.guard, changes, differences.append)
    assert "changes 2 rows instead of 1" in str(differences[0])
    assert mixed.rows("select x from copy") == [(2,)]


def test_a_write_that_fails_only_here_is_never_accepted(mixed):
    _, changes = mixed.leader.record(script("insert into t(id) values (round(0))"))
    mixed.follower.begin()
    with pytest.raises(MismatchError, match="SQLITE_CONSTRAINT"):
        replay(mixed.follower.guard, changes, lambda _: None)


def test_stored_checksums_still_match(tmp_path):
    steps = [bytes.fromhex(line) for line in FIXTURE.read_text().split()]
    assert all(decode(steps[1])[1].checksums)
    node = Node(tmp_path / "file")
    for step in steps:
        node.replay(step)
    rows = node.rows("select name, x from keyed")
    node.guard.close()
    assert rows == [("é", b"\xff")]
