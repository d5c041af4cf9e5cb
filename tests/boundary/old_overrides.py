"""Classes with a database that override a method, and a program for the releases that allow it."""

import asyncio
import shutil
import sys
from dataclasses import replace
from itertools import chain
from pathlib import Path

from boundary.write_old_data import running, settings_of
from paxos._engine.divergence import monitor
from paxos.objects import with_objects
from paxos.runtime import LogClient, create_backup, restore, serve_log
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

OWN_CHUNK = b"my own data"


class Notes(SQLiteStateMachine):
    migrations = ("create table notes(text); create table copies(text unique)",)

    @command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes values (?)", [text])

    @command
    def copy_all(self) -> None:
        self.db.execute("insert or ignore into copies select text from notes")

    @query
    def counts(self) -> tuple[int, int]:
        counts = "select (select count(*) from notes), (select count(*) from copies)"
        return self.db.execute(counts).fetchone()


class CopyingNotes(Notes):
    """Its command writes what the override of `apply` has written."""

    machine_name = "Notes"

    @command
    def add(self, text: str) -> None:
        super().add(text)
        self.copy_all()


class MigratedNotes(Notes):
    machine_name = "Notes"
    migrations = (*Notes.migrations, "")


def with_apply():
    class Applying(Notes):
        machine_name = "Notes"

        def apply(self, command):
            answer = super().apply(command)
            self.copy_all()
            return answer

    return with_objects(Applying)


def with_snapshot(base, before=(), after=()):
    """Return a class that adds these chunks to its snapshots, until version 2 is active."""

    class Framing(base):
        machine_name = "Notes"

        def snapshot(self):
            if self.active_version >= 2:
                return super().snapshot()
            return chain(before, super().snapshot(), after)

        def restore(self, chunks):
            super().restore(chunk for chunk in chunks if chunk != OWN_CHUNK)

    return with_objects(Framing)


async def notes(root, make, *, lagging="", killed=None):
    async with running(root, make) as (client, _, stop):
        await client.call(Notes.add.call("tea"))
        await create_backup(settings_of(root), root / "backup", node_id="A")
        if lagging:
            await stop(lagging)
        await client.call(Notes.add.call("milk"))
        if killed is not None:
            shutil.copytree(root, killed)


async def write_all(root):
    monitor.CHECK_DELAY = 600  # so the kill comes before a commit
    await asyncio.gather(
        notes(root / "stopped", with_apply(), killed=root / "killed"),
        notes(root / "lagging", with_apply(), lagging="C"),
        notes(root / "before", with_snapshot(Notes, before=[OWN_CHUNK])),
        notes(root / "after", with_snapshot(Notes, after=[OWN_CHUNK])),
    )


async def catch_up(root):
    """Follow the advice for a removed `apply`."""
    async with running(root, with_apply()):
        await create_backup(settings_of(root), root / "backup", node_id="A")


async def renew_backup(root):
    """Follow the upgrade steps for a backup that has chunks of its class."""
    cluster = replace(settings_of(root), name="renewed")
    restore(root / "backup", cluster, "A", root / "renewed")
    make = with_snapshot(MigratedNotes, **{root.name: [OWN_CHUNK]})
    async with serve_log(cluster, root / "renewed", make), LogClient(cluster) as client:
        await client.activate_version(2)
        await create_backup(cluster, root / "new backup")


async def check_notes(root):
    async with running(root, with_snapshot(Notes, **{root.name: [OWN_CHUNK]})) as (client, _, _):
        assert await client.ask(Notes.counts.call()) == (2, 0)


if __name__ == "__main__":
    actions = {"write": write_all, "catch up": catch_up, "renew": renew_backup, "read": check_notes}
    asyncio.run(actions[sys.argv[1]](Path(sys.argv[2])))
