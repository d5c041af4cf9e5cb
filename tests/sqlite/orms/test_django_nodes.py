"""The library example on real nodes, compared with Django on a plain file."""

import shutil
import signal
import sqlite3
import subprocess
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from paxos.sqlite import export_backup
from sqlite.contents import contents_in
from support.hosts import ADMIN, ENVIRONMENT, Hosts, poll

pytestmark = pytest.mark.long

EXAMPLE = Path(__file__).parents[3] / "examples" / "library"
TIMES = ["django_migrations.applied", "auth_user.date_joined"]

FILE_SETTINGS = """
from settings import *
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "plain.sqlite"}}
"""
APP = """
import time
from pathlib import Path

import library
from django.db import connection
from paxos.sqlite import migration
from paxos.state_machine import command

def pause_after_drop(execute, sql, *rest):
    result = execute(sql, *rest)
    while sql == 'DROP TABLE "catalog_book"' and not Path("../go-on").exists():
        Path("../paused").touch()
        time.sleep(0.01)
    return result

class Library(library.Library):
    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @migration
    def migrate_with_pause(self) -> None:
        with connection.execute_wrapper(pause_after_drop):
            self.migrate()

class Pasted(Library):
    machine_name = "Library"
    migrations = [path.read_text() for path in sorted(Path(__file__).parent.glob("*.sql"))]

class ChangedOver(Library):
    machine_name = "Library"
    migrations = ["", ""]
"""
FILL = """
insert into catalog_book(title) values ('Emma'), ('Ulysses'), ('Walden');
delete from catalog_book where id = 2;
insert into catalog_loan(id, reader, since, book_id)
select printf('%032d', id), 'ann', '2030-01-0' || id, id from catalog_book;
"""


@pytest.fixture
def hosts(request, tmp_path):
    code = shutil.copytree(EXAMPLE, tmp_path / "code")
    (code / "app.py").write_text(APP)
    (code / "file_settings.py").write_text(FILE_SETTINGS)
    with Hosts.of(tmp_path, getattr(request, "param", "A")) as hosts:
        manage(hosts, "migrate catalog 0002")
        with closing(sqlite3.connect(code / "plain.sqlite")) as plain:
            plain.executescript(FILL)
        manage(hosts, "migrate")
        hosts.path(ADMIN, "fill.sql").write_text(FILL)
        yield hosts


def manage(hosts, arguments):
    return hosts.run(f"python manage.py {arguments} --settings file_settings", "code")


def start(hosts, name, nodes="A"):
    for node in nodes:
        hosts.start(node, f"paxos node --node {node} --with ../code/app.py:{name}")
    hosts.wait_until_healthy()


def call(arguments):
    return f"paxos call --with ../code/app.py:Library {arguments}"


def assert_like_the_file(hosts):
    expected = contents_in(hosts.path("code", "plain.sqlite"), TIMES)
    assert len(expected["rows of catalog_loan"]) == 2
    assert expected["rows of auth_permission"]
    hosts.run("rm -f last.*; paxos backup last.backup")
    export_backup(hosts.path(ADMIN, "last.backup"), hosts.path(ADMIN, "last.sqlite"))
    assert contents_in(hosts.path(ADMIN, "last.sqlite"), TIMES) == expected


@pytest.mark.parametrize("hosts", ["ABC"], indirect=True)
def test_its_rows_equal_those_of_a_file_after_a_crash_in_the_middle_of_a_rebuild(hosts):
    start(hosts, "Library", "ABC")
    hosts.run(call("migrate 'catalog 0002'") + "\n" + call('run "$(cat fill.sql)"'))
    command = call("migrate_with_pause").split()
    with subprocess.Popen(command, cwd=hosts.path(ADMIN), env=ENVIRONMENT) as caller:
        try:
            poll((hosts.root / "paused").exists)
            leader = max(hosts.statuses().values(), key=lambda status: status.leads).node_id
            hosts.stop(leader, by=signal.SIGKILL)
        finally:
            (hosts.root / "go-on").touch()
    assert caller.returncode == 0
    start(hosts, "Library", leader)
    hosts.run(f"paxos transfer {leader}")
    assert_like_the_file(hosts)
    hosts.run("paxos status")  # compares the replicas


def test_a_cluster_with_pasted_scripts_changes_over_and_so_does_its_earlier_backup(hosts):
    for number in ["0001", "0002"]:
        manage(hosts, f"sqlmigrate catalog {number} > {number}.sql")
    start(hosts, "Pasted")
    hosts.run(call('run "$(cat fill.sql)"') + "; paxos backup pasted.backup")
    hosts.stop("A")

    def change_over():
        start(hosts, "ChangedOver")
        assert "already exists" in hosts.refusal(call("migrate"))
        hosts.run(call("migrate 'catalog 0002 --fake'") + "\n" + call("migrate"))
        assert_like_the_file(hosts)
        assert "edited" not in hosts.log_of("A")

    change_over()
    hosts.lose("A")
    hosts.configure(replace(hosts.settings, name="shop2"))
    hosts.run("paxos restore ../admin/pasted.backup --node A shop2-A", "A")
    change_over()


def test_a_cluster_continues_from_a_file_that_django_has_made(hosts):
    program = "from app import *; from paxos.sqlite import *"
    hosts.run(f'python -c \'{program}; import_database("plain.sqlite", "made", Library)\'', "code")
    hosts.run("paxos restore ../code/made --node A shop-A", "A")
    start(hosts, "Library")
    assert "No migrations to apply" in hosts.run(call("migrate"))
    assert_like_the_file(hosts)
