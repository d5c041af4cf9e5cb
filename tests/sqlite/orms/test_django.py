"""Runs the tests that configure Django, each group in a process of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.hosts import Hosts

HERE = Path(__file__).parent
EXAMPLE = HERE.parents[2] / "examples" / "library"
PYTEST = ["-m", "pytest", "-q", "-pno:cacheprovider"]


def run(*arguments, cwd=None, code=0):
    environment = os.environ | {"PAXOS_ORMS": "django"}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("marks", ["not long", pytest.param("long", marks=pytest.mark.long)])
def test_django_works_in_commands_and_queries(marks):
    run(*PYTEST, "-m", marks, HERE / "test_orms.py", HERE / "django_checks.py")


@pytest.mark.long
def test_the_example_passes_its_own_tests():
    run(*PYTEST, "--disable-plugin-autoload", cwd=EXAMPLE)


@pytest.mark.long
def test_makemigrations_needs_no_database_and_finds_nothing_to_do():
    run("-Werror", "manage.py", "makemigrations", "--check", cwd=EXAMPLE)


@pytest.mark.long
def test_manage_py_cannot_migrate_and_says_what_can():
    assert "use `paxos call`" in run("manage.py", "migrate", cwd=EXAMPLE, code=1)


@pytest.mark.long
@pytest.mark.parametrize("processes", ["1", "2"])
def test_the_test_runner_of_django_works(processes):
    arguments = ["runner_checks", "--parallel", processes, "--pythonpath", HERE]
    assert "Ran 7 tests" in run("manage.py", "test", *arguments, cwd=EXAMPLE)


OWN_BACKEND = """
import django.conf, django.db
from paxos.sqlite import SQLiteStateMachine, connect
from paxos.state_machine import command

options = {{"factory": {factory}}}
database = {{"ENGINE": "django.db.backends.sqlite3", "NAME": "unused", "OPTIONS": options}}
django.conf.settings.configure(DATABASES={{"default": database}})

class Shop(SQLiteStateMachine):
    @command
    def use(self) -> None:
        django.db.connection.cursor()
"""
LINE_TO_WRITE = 'DATABASES["default"] = {"ENGINE": "paxos.sqlite.django"}'


@pytest.mark.long
def test_a_node_refuses_connect_as_the_factory_of_djangos_own_backend(tmp_path):
    with Hosts.of(tmp_path, "A") as hosts:
        hosts.path("A", "app.py").write_text(OWN_BACKEND.format(factory="connect"))
        refusal = hosts.attempt("paxos node --node A --with app.py:Shop", "A")
        assert refusal.returncode
        assert LINE_TO_WRITE in refusal.stderr
        assert "Traceback" not in refusal.stderr


@pytest.mark.long
def test_a_factory_that_wraps_connect_is_refused_at_its_first_use():
    program = OWN_BACKEND.format(factory="lambda *_, **options: connect(**options)")
    assert LINE_TO_WRITE in run("-c", f"{program}\nShop().use()", code=1)
