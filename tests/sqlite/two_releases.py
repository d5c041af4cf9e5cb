"""A real node that hands its full-text index to another release of SQLite."""

import json
import platform
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest

from paxos import blocking
from releases import source_of
from runtime.loopback import free_addresses
from support.hosts import ADMIN, TIMEOUT, Hosts
from support.seeds import SEED

WORDS = ["tea", "coffee", "milk", "honey", "bread", "butter", "jam", "salt"]
SEARCHES = [*WORDS, "b*", "tea NOT jam", '"milk honey"']

APP = """
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

ADD = "insert into {0}(rowid, text) values (new.id, new.text);"
REMOVE = "insert into {0}({0}, rowid, text) values ('delete', old.id, old.text);"
SCHEMA = '''
    create table notes(id integer primary key, text);
    create virtual table ordinary using fts5(text);
    create virtual table external using fts5(text, content = notes, content_rowid = id, prefix = 1);
    create virtual table contentless using fts5(text, content = '');
''' + f'''
    create trigger added after insert on notes begin
        {ADD.format("ordinary")} {ADD.format("external")} {ADD.format("contentless")}
    end;
    create trigger changed after update on notes begin
        update ordinary set text = new.text where rowid = new.id;
        {REMOVE.format("external")} {ADD.format("external")}
        {REMOVE.format("contentless")} {ADD.format("contentless")}
    end;
'''

class Notes(SQLiteStateMachine):
    migrations = [SCHEMA]
    query_seconds = 60

    @command
    def save(self, notes: list[tuple[int, str]]) -> None:
        upsert = "insert into notes values (?, ?) on conflict do update set text = excluded.text"
        self.db.executemany(upsert, notes)

    @query
    def search(self, table: str, searches: list[str]) -> list[list[int]]:
        select = f"select rowid from {table}(?) order by rowid"
        return [[id for (id,) in self.db.execute(select, [search])] for search in searches]
"""
app = {"__name__": __name__}
exec(APP, app)  # noqa: S102 - the nodes run the same text
Notes = app["Notes"]

SAVE_BATCHES = """
import json
from app import Notes
from paxos import blocking

with blocking.connect("cluster.toml", timeout=60) as cluster, open("batches.json") as batches:
    for notes in json.load(batches):
        cluster.call(Notes.save.call([tuple(note) for note in notes]))
"""

WITH = "--with app.py:Notes"
EARLIER = f"env LD_PRELOAD=/usr/lib/{platform.machine()}-linux-gnu/libsqlite3.so.0"
"""The prefix of a command that gives this Python the SQLite of Debian."""


@pytest.fixture(scope="module")
def later():
    """The prefix of a command that leaves this Python its own SQLite."""
    check = "import sqlite3; exit(sqlite3.sqlite_version_info >= (3, 44))"
    earlier = subprocess.run([*EARLIER.split(), sys.executable, "-c", check], check=False)
    if earlier.returncode or sqlite3.sqlite_version_info < (3, 44):
        pytest.skip("this needs SQLite 3.44 or later in Python, and an earlier one in the system")
    return "env"


class Holder:
    """A cluster of one node, and the notes that it must have."""

    def __init__(self, hosts, spare_addresses, rng, releases):
        self.hosts = hosts
        self.rng = rng
        self.node = "A"
        self.release = ""
        self.notes = {}
        self._spare_addresses = list(spare_addresses)
        self._releases = releases
        for host in ADMIN, *"ABCD":
            hosts.path(host, "app.py").write_text(APP)

    def any_release(self):
        return self.rng.choice(self._releases)

    def launch(self, node, release):
        self.hosts.start(node, f"{release} python -m paxos node --node {node} {WITH}")

    def start(self, release):
        self.release = release
        self.launch(self.node, release)
        self.hosts.wait_until_healthy()

    def connect(self):
        return blocking.connect(self.hosts.path(ADMIN, "cluster.toml"), timeout=TIMEOUT)

    def new_notes(self, ids):
        rare = [f"w{self.rng.randrange(9999)}" for _ in range(8 * len(ids))]
        notes = [
            (number, " ".join([*self.rng.sample(WORDS, 3), *rare[position :: len(ids)]]))
            for position, number in enumerate(ids)
        ]
        self.notes.update(notes)
        return notes

    def save(self, cluster, ids):
        cluster.call(Notes.save.call(self.new_notes(ids)))

    def save_without_marks(self, release, batches):
        """Start the node and a client of Plain Paxos 0.10.0, which does not mark an index."""
        prefix = f"{release} PYTHONPATH={source_of('0.10.0')}"
        self.launch(self.node, prefix)
        notes = [self.new_notes(ids) for ids in batches]
        self.hosts.path(ADMIN, "batches.json").write_text(json.dumps(notes))
        self.hosts.run(f"{prefix} python -c '{SAVE_BATCHES}'")

    def fill(self):
        with self.connect() as cluster:
            self.save(cluster, range(1, self.rng.randrange(600, 900)))

    def edit_and_search(self):
        with self.connect() as cluster:
            self.check(cluster)
            for _ in range(self.rng.randrange(25, 40)):
                self.save(cluster, self.rng.choices(range(1, 21), k=self.rng.randrange(10, 40)))
                self.check(cluster)

    def check(self, cluster):
        with closing(sqlite3.connect(":memory:")) as fresh:
            fresh.execute("create virtual table t using fts5(text)")
            fresh.executemany("insert into t(rowid, text) values (?, ?)", self.notes.items())
            select = "select rowid from t(?) order by rowid"
            expected = [[row[0] for row in fresh.execute(select, [it])] for it in SEARCHES]
        for table in "ordinary", "external", "contentless":
            assert cluster.ask(Notes.search.call(table, SEARCHES)) == expected, f"seed {SEED}"

    # The ways to hand the index to another release.

    def restart(self, release):
        self.hosts.stop(self.node)
        self.start(release)

    def kill(self, release):
        self.hosts.stop(self.node, by=signal.SIGKILL)
        self.start(release)

    def backup(self, release):
        self.hosts.run("paxos backup copy.backup", self.node)
        self.hosts.stop(self.node)
        self._restore("copy.backup", release)

    def backup_of_the_directory(self, release):
        self.hosts.stop(self.node, by=signal.SIGKILL)
        directory = self.hosts.data_dir(self.node)
        self.hosts.run(
            f"{release} paxos backup copy.backup --data-dir {directory} {WITH}", self.node
        )
        self._restore("copy.backup", release)

    def export_and_import(self, release):
        self.hosts.run("paxos backup copy.backup; rm -f plain imported.backup", self.node)
        self.hosts.stop(self.node)
        for call in (
            "export_backup('copy.backup', 'plain')",
            ("import_database('plain', 'imported.backup', Notes)"),
        ):
            program = f"from app import Notes; from paxos.sqlite import *; {call}"
            self.hosts.run(f'{self.any_release()} python -c "{program}"', self.node)
        self._restore("imported.backup", release)

    def new_member(self, release):
        self._retire_for(self.add(release), release)

    def repair(self, release):
        other = self.add(self.release)
        self.hosts.stop(other)
        directory = self.hosts.data_dir(other)
        self.hosts.run(f"{self.any_release()} paxos repair {directory} --from {self.node}", other)
        self.launch(other, release)
        self.hosts.wait_until_healthy()
        self._retire_for(other, release)

    def _restore(self, backup, release):
        name = f"{self.hosts.settings.name}-next"
        self.hosts.configure(replace(self.hosts.settings, name=name))
        restore = f"paxos restore {backup} --node {self.node} {self.hosts.data_dir(self.node)}"
        self.hosts.run(f"{self.any_release()} {restore}", self.node)
        self.start(release)

    def add(self, release):
        other = chr(ord(self.node) + 1)
        self.hosts.configure(self.hosts.settings.with_joiner(other, self._spare_addresses.pop()))
        self.launch(other, release)
        self.hosts.run(f"paxos members --add {other} --timeout 60")
        return other

    def _retire_for(self, other, release):
        self.hosts.remove(self.node)
        self.node = other
        self.release = release


@pytest.fixture
def holder(tmp_path, later, request):
    rng = Random(f"{SEED} {request.node.name}")
    with Hosts.of(tmp_path, "A") as hosts, free_addresses(3) as spare_addresses:
        yield Holder(hosts, spare_addresses, rng, [EARLIER, later])


def hand_over_and_back(holder, later, hand_over):
    holder.start(EARLIER)
    holder.fill()
    holder.edit_and_search()
    for release in later, EARLIER:
        hand_over(holder, release)
        holder.edit_and_search()
