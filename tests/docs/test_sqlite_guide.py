"""The programs and commands in the two pages on SQLite."""

import re
import shlex
import signal
import sqlite3
from contextlib import closing

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from docs.pages import ROOT
from paxos.sqlite import SQLiteStateMachine, import_database
from paxos.state_machine import MachineError
from support.hosts import ADMIN, Hosts

GUIDE = (ROOT / "docs/your-class/sqlite.md").read_text()
REFERENCE = (ROOT / "docs/reference/sqlite.md").read_text()


def blocks(language, page=GUIDE):
    return re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)


@pytest.fixture
def hosts(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts:
        (cluster_file,) = blocks("toml")
        for port, address in enumerate(hosts.settings.nodes.values(), 7001):
            cluster_file = cluster_file.replace(f'"127.0.0.1:{port}"', f'"{address}"')
        assert ":700" not in cluster_file
        for host in (ADMIN, *"ABC"):
            hosts.path(host, "cluster.toml").write_text(cluster_file)
            hosts.path(host, "app.py").write_text(blocks("python")[0])
        yield hosts


@pytest.mark.long
@pytest.mark.timeout(400)
def test_an_order_survives_a_kill_of_all_nodes_and_reaches_a_plain_file(hosts):
    starts, order, compare, back_up = blocks("sh")

    def start_all():
        for node, command in zip("ABC", starts.splitlines(), strict=True):
            hosts.start(node, command)
        hosts.wait_until_healthy()

    start_all()
    assert hosts.run(order).split() == ["1", '"tea"']
    for node in "ABC":
        hosts.stop(node, by=signal.SIGKILL)
    start_all()
    hosts.run(compare)
    hosts.run(back_up)
    hosts.run("paxos status")  # compares the replicas
    with closing(sqlite3.connect(hosts.path(ADMIN, "shop.sqlite"))) as plain:
        assert plain.execute("select * from orders").fetchall() == [(1, "tea")]


SEARCH, ORMS = blocks("python", REFERENCE)


@pytest.fixture(scope="module")
def notes():
    namespace = {"__name__": __name__}
    exec(SEARCH, namespace)  # noqa: S102 - the manual's own code
    return namespace["notes"]


SYNTAX = st.sampled_from([*"\"'()*:^+-{} \0", "AND", "OR", "NOT", "NEAR", "tea"])


@given(st.text() | st.lists(SYNTAX).map("".join))
@example("")
@example("tea NOT " * 1000)
def test_the_search_accepts_any_text(notes, text):
    assert len(notes.search(text)) <= 1


@pytest.mark.parametrize("text", ["don't", "green-tea", '"boil', "TEA!", " tea ... green* "])
def test_the_search_finds_words_with_punctuation(notes, text):
    assert len(notes.search(text)) == 1


def test_the_search_uses_only_the_start_of_a_passage(notes):
    assert notes.search("tea " * 10 + "coffee " * 1500) == ["Don't boil green [tea]"]
    assert notes.search("tea" + "-" * 200 + "coffee") == ["Don't boil green [tea]"]


ORM_PROGRAM = """
import django
from django.conf import settings
from django.core.signals import request_finished
from django.db import OperationalError, models
from sqlalchemy import text
from paxos import blocking

{search}
DATABASES = {{"default": {{}}}}
{orms}
settings.configure(DATABASES=DATABASES)
django.setup()

class Note(models.Model):
    rowid = models.IntegerField(primary_key=True)
    text = models.TextField()

    class Meta:
        app_label = "notes"
        db_table = "notes"

with blocking.join("cluster.toml", "A", machine=Notes) as cluster:
    for count in 1, 2:
        cluster.call(Notes.add.call("tea"), timeout=60)
        with engine.connect() as connection:
            assert connection.scalar(text("select count(*) from notes('tea')")) == count
        found = Note.objects.using("replica").filter(text__regex="^t")
        assert [note.text for note in found] == ["tea"] * count
        request_finished.send(None)
    try:
        Note.objects.using("replica").all().delete()
    except OperationalError as error:
        print(error)
"""


@pytest.mark.long
def test_sqlalchemy_and_django_read_each_acknowledged_write(tmp_path):
    with Hosts.of(tmp_path, "A") as hosts:
        hosts.path("A", "orms.py").write_text(ORM_PROGRAM.format(search=SEARCH, orms=ORMS))
        assert "readonly" in hosts.run("python orms.py", "A")


FILE = """
    create table notes(id integer primary key autoincrement, text unique);
    create virtual table words using fts5(text, content = notes, content_rowid = id);
    create virtual table tags using fts5(name);
    create index by_length on notes(length(text));
    create view best as select rowid from words('tea') order by rank;
    create trigger added after insert on notes begin
        insert into words(rowid, text) values (new.id, new.text);
    end;
    insert into notes(text) values ('green tea');
    analyze;
"""


def import_with(migration, directory):
    machine = type("Notes", (SQLiteStateMachine,), {"migrations": [migration]})
    import_database(directory / "old.sqlite", directory / "backup", machine)


@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 37), reason="it lacks pragma_table_list")
@pytest.mark.parametrize("last_step", ["", "vacuum"])
def test_the_recipe_imports_a_file_with_full_text_search(tmp_path, last_step):
    (recipe,) = blocks("sh", REFERENCE)
    _, name, select = shlex.split(recipe)
    with closing(sqlite3.connect(tmp_path / name)) as old:
        old.executescript(FILE + last_step)
        migration = "\n".join(sql for (sql,) in old.execute(select))
    import_with(migration, tmp_path)
    assert (tmp_path / "backup").exists()


@pytest.mark.parametrize("create", ["CREATE TABLE '", "CREATE TABLE IF NOT EXISTS '"])
def test_the_output_of_schema_is_told_which_tables_to_remove(tmp_path, create):
    with closing(sqlite3.connect(tmp_path / "old.sqlite")) as old:
        old.executescript("create virtual table Tags using fts5(name); vacuum")
        migration = ";".join(sql for (sql,) in old.execute("select sql from sqlite_master"))
    with pytest.raises(MachineError, match="Remove the CREATE TABLE of tags_data, tags_idx"):
        import_with(migration.replace("CREATE TABLE '", create), tmp_path)
