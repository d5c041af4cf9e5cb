"""Migrations whose entry carries their scripts, on one replica."""

# ruff: noqa: S608 - the tests compose their own SQL

import pytest

from paxos.sqlite._disk import fork_delay as _fork_delay
from paxos.sqlite._writing import trials as _trials
from paxos.sqlite._writing.scripts import checksum_of
from paxos.state_machine import ActivateVersion, CommandError, MachineError
from paxos.state_machine._calls.sessions import NO_REQUEST, Migrate, decode_request
from paxos.state_machine._disk.migrations import (
    scripted_storage_of,
    try_migrations,
)
from paxos.state_machine._replica.executor import OutdatedError
from sqlite.solo import Solo, app

OFF = "PRAGMA foreign_keys = OFF;"
COPY = "create table next(id integer primary key, name not null); insert into next select * from p;"
REBUILD = f"{COPY} drop table p; alter table next rename to p;"
CHILDREN = [(1, 1), (2, 2)]
UNIQUE = "create unique index names on p(name);"


def family(action=""):
    return f"""create table p(id integer primary key, name);
        create table c(id integer primary key, p references P {action});
        insert into p values (1, 'same'), (2, 'same'); insert into c values (1, 1), (2, 2);"""


CASCADE = family("on delete cascade")

KEEPING = {
    "bare": (family(), REBUILD),
    "restrict": (family("on delete restrict on update cascade"), REBUILD),
    "deferred": (family("deferrable initially deferred"), f"BEGIN; {REBUILD} COMMIT; -- done"),
    "pragma": (CASCADE, f"{OFF} {REBUILD} pragma foreign_key_check; pragma foreign_keys = on"),
    "late pragma": (CASCADE, f"begin; pragma main.foreign_keys('0'); {REBUILD} end; vacuum;"),
    "saved": (
        CASCADE,
        f"create temp table s as select * from c; {REBUILD} replace into c select * from s",
    ),
    "child first": (family(), "delete from p; insert into p values (1, 1), (2, 2)"),
    "renamed first": (
        CASCADE,
        f"""{OFF} pragma legacy_alter_table = on; alter table p rename to old;
        create table p(id integer primary key); insert into p select id from old; drop table old""",
    ),
    "dangling between": (
        CASCADE,
        f"{OFF} {COPY} drop table p",
        f"{OFF} alter table next rename to p",
    ),
    "saved, and column renamed": (
        family("on delete set null"),
        f"""create temp table s as select * from c; {REBUILD} replace into c select * from s;
        alter table c rename p to q""",
    ),
    "dump": (f"{OFF} begin transaction; {CASCADE} commit;", ""),
}


@pytest.mark.parametrize("scripts", KEEPING.values(), ids=KEEPING)
def test_a_script_of_a_tool_keeps_the_child_rows_and_their_key(scripts):
    solo = Solo(*scripts)
    assert scripted_storage_of(solo.machine).why_unfit(len(scripts)) == ""
    assert try_migrations(solo.machine).failure == ""
    assert solo.migrate() == ""
    assert solo.version == len(scripts)
    assert solo.rows("select * from c") == CHILDREN
    with pytest.raises(CommandError, match="IntegrityError"):
        solo.run("insert into c values (3, 3)")
    solo.check_copy()


LOSING = {
    "cascade": (CASCADE, REBUILD),
    "null": (family("on delete set null"), REBUILD),
    "default": (family("on delete set default default 1"), REBUILD),
    "quoted": (CASCADE, REBUILD.replace("table p;", 'TABLE IF EXISTS main."P" /**/;')),
    "other rows": (CASCADE, f"{REBUILD} insert into c values (3, 1), (4, 2)"),
    "renamed child": (CASCADE, f"{REBUILD} alter table c rename to d"),
    "renamed column": (family("on delete set null"), f"{REBUILD} alter table c rename p to q"),
    "copied child": (CASCADE, f"{REBUILD} create table d as select * from c; drop table c"),
    "grandchild": (
        f"{CASCADE} create table g(c references c on delete cascade); insert into g values (1)",
        KEEPING["saved"][1],
    ),
    "joined child": (
        CASCADE,
        f'{REBUILD} create table d(id); insert into d select "C".id from p join "C"; drop table c',
    ),
    "default, and column renamed": (
        family("on delete set default default 1"),
        f"{REBUILD} alter table c rename p to q",
    ),
    "one row": (CASCADE, f"{REBUILD} replace into c values (1, 1)"),
    "swapped parents": (CASCADE, f"{REBUILD} replace into c values (1, 2), (2, 1)"),
    "own child": (
        f"{family()} update p set name = 1",
        REBUILD.replace("not null", "references p on delete cascade"),
    ),
}


@pytest.mark.parametrize(("first", "second"), LOSING.values(), ids=LOSING)
def test_a_rebuild_that_loses_children_is_refused_with_a_line_that_helps(first, second):
    solo = Solo(first, second)
    assert OFF in solo.migrate()
    assert solo.rows("select * from c") == CHILDREN
    assert Solo(first, OFF + second).migrate() == ""


def test_a_rebuild_may_change_the_other_columns_of_the_children_that_it_restores():
    script = f"{KEEPING['saved'][1]}; update c set note = 'new'"
    assert Solo(f"{CASCADE} alter table c add note", script).migrate() == ""


def test_a_rebuild_leaves_no_index_of_the_library():
    solo = Solo(*KEEPING["saved"])
    assert solo.migrate() == ""
    assert solo.rows("select name from sqlite_master where type = 'index'") == []


def test_a_rebuild_that_loses_one_of_two_equal_children_is_refused():
    equal = "create table d(p references p on delete cascade); insert into d values (1), (1)"
    assert OFF in Solo(family() + equal, f"{REBUILD} insert into d values (1)").migrate()


@pytest.mark.parametrize(
    "script",
    [
        "delete from p",
        "drop table p; drop table c",
        f"delete from c; {REBUILD}",
        f"update c set p = null; {REBUILD}",
        f"{REBUILD} create table d as select 1 as c from p; drop table c",
    ],
)
def test_a_script_may_delete_children_on_purpose(script):
    assert Solo(CASCADE, script).migrate() == ""


@pytest.mark.parametrize("has_run_commands", [False, True])
def test_an_entry_without_scripts_keeps_the_effect_of_a_cascading_rebuild(has_run_commands):
    solo = Solo(CASCADE, REBUILD)
    if has_run_commands:
        solo.run("")
    solo.append(ActivateVersion(2, 0))
    assert solo.rows("select * from c") == []


def test_a_new_plain_instance_keeps_the_effect_of_a_cascading_rebuild():
    plain = app(CASCADE, REBUILD)()
    assert plain.read("select * from c") == "[]"


@pytest.mark.parametrize("activate", [Solo.migrate, lambda it: it.append(ActivateVersion(2, 0))])
def test_a_migration_can_turn_the_foreign_keys_off_after_an_uncommitted_command(activate):
    solo = Solo(CASCADE, OFF + REBUILD)
    solo.run("insert into c values (3, 1)")
    activate(solo)
    assert solo.version == 2
    assert solo.rows("select * from c") == [*CHILDREN, (3, 1)]


def test_a_plain_instance_that_has_run_commands_refuses_to_lose_children():
    plain = app(CASCADE, REBUILD)()
    plain.active_version = 1
    plain.run("insert into c values (3, 1)")
    plain.active_version = 2
    with pytest.raises(MachineError, match=OFF):
        plain.read("select 1")


@pytest.mark.parametrize(
    "schema",
    [
        pytest.param(family(), marks=pytest.mark.long),
        CASCADE.replace("p references", "p int references"),
    ],
)
def test_a_rebuild_takes_linear_time_without_an_index_on_the_key(schema, monkeypatch):
    monkeypatch.setattr(_fork_delay, "PAUSE_STEPS", 100)

    def steps_for(count):
        solo = Solo(schema, KEEPING["saved"][1])
        solo.run(f"""
            with recursive n(i) as (select 3 union all select i + 1 from n where i < {count})
            insert into p select i, i from n; replace into c select id, id from p""")
        steps = []
        monkeypatch.setattr(_fork_delay.ForkDelay, "_pause", lambda _: steps.append(1))
        assert solo.migrate() == ""
        return len(steps)

    assert steps_for(1000) < 12 * steps_for(100)


FAILING = {
    UNIQUE: "UNIQUE",
    "alter tabel p": "syntax error",
    "select missing from p": "no such column",
    "update p set name = json(name)": "malformed JSON",
    "update p set id = name": "mismatch",
    "update or rollback p set id = 1": "UNIQUE",
    "update p set name = random()": "random() is refused",
    "alter table p add y as (json(name))": "could not be restored",
    "delete from p": "has no parent",
    f"{OFF} drop table p": "has no parent",
    f"{OFF} insert into c values (9, 9); alter table c rename to d": "has no parent",
    "alter table c add q references p default 9": "has no parent",
    """create table n(p references p); insert into n values (9);
        alter table c rename to old; alter table n rename to c""": "has no parent",
    f"""{OFF} pragma legacy_alter_table = on; alter table p rename to old;
        create table p(id integer primary key); drop table old""": "has no parent",
    "create table N(p references P); insert into N values (9)": "has no parent",
    "pragma ignore_check_constraints = on": "PRAGMA ignore_check_constraints is refused",
    "rollback": "ROLLBACK is refused",
    "release _paxos_migration": "SAVEPOINT is refused",
    "create temp table _paxos(x)": "is refused",
    "select '\0';": "null character",
}


@pytest.mark.parametrize(("script", "cause"), FAILING.items())
def test_a_failed_migration_changes_nothing(script, cause):
    solo = Solo(family(), f"create table new(x); {script}")
    solo.run("insert into c values (3, 1)")
    before = list(solo.machine.own.snapshot())[1:]
    assert cause in solo.migrate()
    assert solo.version == 1
    assert list(solo.machine.own.snapshot())[1:] == before
    with pytest.raises(CommandError, match="IntegrityError"):
        solo.run("insert into c values (4, 4)")


@pytest.mark.parametrize(("pragma", "version"), [("", 1), (OFF, 2)])
def test_migrations_fail_together_unless_they_switch_the_foreign_keys(pragma, version):
    solo = Solo(family(), f"{pragma} create table new(x)", UNIQUE)
    assert "migration 3" in solo.migrate()
    assert solo.version == version
    assert len(solo.rows("select * from sqlite_master where name = 'new'")) == version - 1


def test_a_local_error_in_a_migration_stops_the_node():
    solo = Solo(family(), "update p set name = zeroblob(100000)")
    solo.guard.execute("pragma max_page_count = 10")
    with pytest.raises(MachineError, match="disk is full"):
        solo.migrate()


def test_a_migration_leaves_nothing_on_the_connection():
    temporary = "create temp table p(id integer primary key autoincrement)"
    solo = Solo(family(), temporary, temporary)
    assert solo.migrate() == ""
    assert solo.rows("select * from sqlite_temp_master") == []


@pytest.mark.parametrize("later", [(), (UNIQUE,), ("create index names on p(name)",)])
@pytest.mark.parametrize("directory", ["same", "new"])
def test_a_refused_entry_stays_refused_whatever_the_code_says_now(tmp_path, later, directory):
    solo = Solo(family(), UNIQUE, directory=tmp_path / "same")
    assert solo.migrate()
    solo.run("update p set name = id")
    solo.machine.own.open_reader().close()
    solo.kill()
    again = Solo(family(), *later, directory=tmp_path / directory, log=solo.log)
    assert again.version == 1
    assert again.replica.digest == solo.replica.digest


@pytest.mark.parametrize("commits", range(6))
def test_a_kill_at_any_commit_of_an_activation_applies_it_once(tmp_path, commits, monkeypatch):
    scripts = (CASCADE, OFF + REBUILD, "insert into c values (null, 1)", OFF + UNIQUE)
    solo = Solo(*scripts, directory=tmp_path)
    solo.run("insert into c values (null, 2)")
    storage = scripted_storage_of(solo.machine)
    allowed = [storage.commit] * commits
    monkeypatch.setattr(storage, "commit", lambda *arguments: allowed.pop()(*arguments))  # noqa: PLW0108 - one for each call
    with pytest.raises(MachineError):
        solo.migrate()
    again = Solo(*scripts, directory=tmp_path, log=solo.log)
    assert again.version == 3
    assert again.replica.state_digest() == Solo(*scripts, log=solo.log).replica.state_digest()


def test_a_migration_that_stops_every_node_can_be_rejected(tmp_path, caplog):
    caplog.set_level("INFO")
    endless = "with recursive n(i) as (select 1 union all select i from n) select i from n"
    solo = Solo(family(), f"create table big as {endless}", directory=tmp_path)
    solo.run("insert into c values (3, 1)")
    solo.guard.execute("pragma max_page_count = 20")
    with pytest.raises(MachineError, match="disk is full"):
        solo.migrate()
    corrected = f"-- rejects {caplog.messages[-1].split()[-1]}\ncreate table big as select * from c"
    again = Solo(family(), corrected, directory=tmp_path, log=solo.log)
    assert again.version == 1
    assert again.migrate() == ""
    assert again.rows("select * from big") == [*CHILDREN, (3, 1)]
    assert Solo(family(), corrected, log=again.log).replica.digest == again.replica.digest


STORED_REQUEST = bytes.fromhex(
    "0194a76d69677261746502c423"
    "789c9bb82bb92835b12455a124312907482a24162b14a7e6a4269728180200a3730a6100"
)
"""Never edit these bytes."""


def test_a_stored_request_runs_its_own_script():
    solo = Solo("", "create table t as select 'edited'")
    solo.append(decode_request(STORED_REQUEST))
    assert solo.rows("select * from t") == [(1,)]


def test_older_code_stops_at_a_migration_that_succeeds():
    with pytest.raises(OutdatedError, match="install newer code"):
        Solo("").append(decode_request(STORED_REQUEST))


def test_a_damaged_request_does_nothing():
    assert Solo("", "").append(Migrate(2, b"junk", 0)) == NO_REQUEST


WARNINGS = {
    "create trigger t after delete on p begin select total_changes(); end": "total_changes()",
    "create table t(x default (date('now'))); create index i on t(date(x))": "CURRENT_TIMESTAMP",
}


@pytest.mark.parametrize(("script", "text"), WARNINGS.items())
def test_a_default_or_trigger_that_would_be_refused_gives_a_warning(script, text):
    harmless = "create table snippet(random, a default current_date, b default 'random()');"
    solo = Solo(family(), harmless + script)
    (warning,) = try_migrations(solo.machine).warnings
    assert text in warning


def test_a_warning_is_not_repeated_for_a_later_migration():
    solo = Solo(f"{family()}; {next(iter(WARNINGS))}", "create table u(x)")
    assert try_migrations(solo.machine).warnings == []


@pytest.mark.parametrize(("table", "count"), [("T", 1), ("u", 0)])
def test_a_trigger_is_warned_of_only_if_its_table_has_an_index_on_the_function(table, count):
    schema = "create table T(x); create table u(x); create index i on T(date(x))"
    trigger = f"create trigger g after delete on u begin update {table} set x = date('now'); end"
    assert len(try_migrations(Solo(schema, trigger).machine).warnings) == count


@pytest.mark.parametrize("value", ["OFF", "0", "false", "'no'"])
def test_each_spelling_turns_the_foreign_keys_off(value):
    solo = Solo(CASCADE, f"pragma foreign_keys = {value}; {REBUILD}")
    assert solo.migrate() == ""
    assert solo.rows("select * from c") == CHILDREN


@pytest.mark.parametrize(
    ("action", "script", "children"),
    [
        ("on delete cascade", "pragma foreign_keys = on; delete from p where id = 1", [(2, 2)]),
        ("on delete set null", "delete from p where id = 1", [(1, None), (2, 2)]),
        ("on update cascade", "update p set id = 3 where id = 1", [(1, 3), (2, 2)]),
    ],
)
def test_a_migration_runs_the_actions_of_foreign_keys(action, script, children):
    solo = Solo(family(action), script)
    assert solo.migrate() == ""
    assert solo.rows("select * from c") == children


def test_a_migration_runs_the_actions_of_a_key_that_it_creates():
    solo = Solo("", f"{CASCADE} delete from p where id = 1")
    assert solo.migrate() == ""
    assert solo.rows("select * from c") == [(2, 2)]


@pytest.mark.parametrize(
    "scripts", [(f"{OFF} {CASCADE} delete from p",), (CASCADE, f"{OFF} delete from p")]
)
def test_the_last_migration_of_a_new_cluster_may_leave_no_orphan(scripts):
    with pytest.raises(MachineError, match="has no parent"):
        Solo(*scripts).append(ActivateVersion(len(scripts), 0))


def test_an_earlier_migration_of_a_new_cluster_may_leave_an_orphan_to_a_later_one():
    solo = Solo(CASCADE, f"{OFF} delete from p", "insert into p values (1, 1), (2, 2)")
    solo.append(ActivateVersion(3, 0))
    assert solo.rows("select * from c") == CHILDREN


def test_a_new_cluster_finds_the_orphan_of_an_earlier_migration():
    solo = Solo(CASCADE, f"{OFF} delete from p", "")
    with pytest.raises(MachineError, match="has no parent"):
        solo.append(ActivateVersion(3, 0))


def test_a_migration_sees_neither_the_history_nor_the_settings_of_an_earlier_one():
    first = "insert into p values (7, 7), (8, 8); pragma legacy_alter_table = on"
    second = """create table seen as select last_insert_rowid(), changes();
        create view v as select id from p; alter table p rename to q"""
    solo = Solo(family(), first, second)
    assert solo.migrate() == ""
    assert solo.rows("select distinct seen.* from seen, v") == [(0, 1)]


def test_a_rejection_names_one_script_of_one_version():
    logged = Solo("", "create table t(x)", "create table u(x)")
    logged.migrate()
    first, second = (checksum_of(it).hex() for it in logged.machine.own.migrations[1:])

    def version_with(*scripts):
        return Solo("", *scripts, log=logged.log).version

    assert version_with(f"-- rejects {first}", "") == 1
    assert version_with("", f"-- rejects {second}") == 1
    assert version_with(f"-- rejects {second}", f"-- rejects {first}") == 3


# Trials.


def test_a_trial_runs_every_batch_on_the_uncommitted_rows_and_changes_nothing():
    solo = Solo(family(), f"{OFF} create table new(x)", "create unique index i on c(p)")
    assert try_migrations(solo.machine).failure == ""
    solo.run("insert into c values (3, 1)")
    assert "migration 3 would fail" in try_migrations(solo.machine).failure
    assert solo.rows("select * from sqlite_master where name = 'new'") == []


@pytest.mark.parametrize("objects", [6, 8])
def test_a_trial_refuses_to_lose_children(objects):
    solo = Solo(CASCADE, REBUILD, objects=objects)
    assert OFF in try_migrations(solo.machine).failure
    assert solo.rows("select * from c") == CHILDREN


@pytest.mark.parametrize(
    ("objects", "script"), [(6, "begin; commit"), (7, "create virtual table t using fts5(a)")]
)
def test_a_trial_assumes_the_newest_rules(objects, script):
    solo = Solo("", script, objects=objects)
    assert scripted_storage_of(solo.machine).why_unfit(2) == ""
    assert try_migrations(solo.machine).failure == ""


def test_a_member_checks_a_script_again_once_its_tables_have_changed():
    solo = Solo(family(), UNIQUE, "select missing")
    storage = scripted_storage_of(solo.machine)
    assert storage.why_unfit(2) == ""
    assert "migration 3" in storage.why_unfit(3)
    assert "migration 3" in storage.why_unfit(3)
    assert storage.why_unfit(2) == ""
    solo.run("alter table p rename name to title")
    assert "no such column" in storage.why_unfit(2)


def test_a_member_does_not_object_to_a_script_that_only_its_lack_of_rows_would_fail():
    solo = Solo(family(), "create table n(x not null); insert into n select max(id) from p")
    assert scripted_storage_of(solo.machine).why_unfit(2) == ""


def test_a_member_does_not_object_to_a_script_that_takes_too_long_to_check(monkeypatch):
    monkeypatch.setattr(_trials, "SCHEMA_STEPS", 1000)
    numbers = "with recursive n(i) as (select 1 union all select i + 1 from n where i < 1000)"
    solo = Solo("", f"create table big as {numbers} select i from n; select missing")
    assert scripted_storage_of(solo.machine).why_unfit(2) == ""
