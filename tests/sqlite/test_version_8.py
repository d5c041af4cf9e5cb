"""What version 8 of the objects stores for a class with FTS5. Never edit these fixtures.

SQLite 3.54 wrote them. The data directory has a migration, a snapshot, and later calls.
"""

from dataclasses import replace

import pytest

from paxos.objects import join, with_objects
from paxos.runtime import restore
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query
from paxos.state_machine._inspection.checksums import DATABASE, Key, checksums_of
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
from sqlite.earlier import ClassicSQLite
from sqlite.test_stored_formats import FIXTURES, unpack_node


class Notes(SQLiteStateMachine):
    query_seconds = 60
    migrations = (
        "create table notes(id integer primary key, text unique)",
        """
        create virtual table ordinary using fts5(text);
        create virtual table external using fts5(text, content = notes, tokenize = porter);
        create virtual table contentless using fts5(text, content = '', prefix = 2);
        """,
    )

    @command(since=2)
    def add(self, text: str) -> None:
        rowid = self.db.execute("insert into notes(text) values (?)", [text]).lastrowid
        for table in "ordinary", "external", "contentless":
            self.db.execute(f"insert into {table}(rowid, text) values (?, ?)", [rowid, text])  # noqa: S608 - fixed names

    @query
    def search(self) -> list[str]:
        select = """
            select highlight(external, 0, '[', ']') from external('tea')
            where rowid in (select rowid from ordinary('t*'))
                and rowid in (select rowid from contentless('te*'))
            order by rowid
        """
        return [text for (text,) in self.db.execute(select)]


class ClassicNotes(Notes, ClassicSQLite):
    machine_name = "Notes"


async def check_notes(cluster, checksum):
    assert await cluster.ask(Notes.search.call()) == ["green [tea]", "two [teas]"]
    await cluster.call(Notes.add.call("[tea]"))
    assert len(await cluster.ask(Notes.search.call())) == 3
    if isinstance(cluster.server.machine.own, ClassicNotes):  # a boundary counts as a command
        checksums = checksums_of(cluster.server.replica.machine)
        assert checksums[Key(DATABASE, schema=0)] == checksum


@pytest.mark.parametrize("machine", [Notes, ClassicNotes])
@in_event_loop
async def test_a_data_directory_opens(tmp_path, machine):
    data_dir = unpack_node(tmp_path / "stored", "version-8")
    with log_loopback(tmp_path, "A") as log:
        async with join(log.cluster, "A", data_dir=data_dir, machine=machine) as cluster:
            await check_notes(cluster, checksum=2632021055)


def test_its_log_replays_with_the_results_in_its_record(tmp_path):
    trial = try_deploy(unpack_node(tmp_path, "version-8"), with_objects(Notes))
    assert trial.has_record
    assert trial.entries > 0
    assert trial.difference is None


@pytest.mark.parametrize("machine", [Notes, ClassicNotes])
@in_event_loop
async def test_a_backup_is_restored(tmp_path, machine):
    data_dir = tmp_path / "restored"
    with log_loopback(tmp_path, "A") as log:
        renamed = replace(log.cluster, name="shop-2")
        restore(FIXTURES / "backup-version-8", renamed, "A", data_dir)
        async with join(renamed, "A", data_dir=data_dir, machine=machine) as cluster:
            await check_notes(cluster, checksum=537205267)
