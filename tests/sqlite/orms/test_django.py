"""Runs the tests that configure Django, each group in a process of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
EXAMPLE = HERE.parents[2] / "examples" / "library"
PYTEST = ["-m", "pytest", "-q", "-pno:cacheprovider"]


def run(*arguments, cwd=None):
    environment = os.environ | {"PAXOS_ORMS": "django"}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("marks", ["not long", pytest.param("long", marks=pytest.mark.long)])
def test_django_works_in_commands_and_queries(marks):
    run(*PYTEST, "-m", marks, HERE / "test_orms.py", HERE / "django_checks.py")


@pytest.mark.long
def test_the_example_passes_its_own_tests():
    run(*PYTEST, "--disable-plugin-autoload", cwd=EXAMPLE)


@pytest.mark.long
def test_the_scripts_of_the_example_are_those_of_its_models():
    run("manage.py", "makemigrations", "--check", cwd=EXAMPLE)
    for number in ["0001", "0002"]:
        script = (EXAMPLE / f"catalog/migrations/{number}.sql").read_text()
        assert run("manage.py", "sqlmigrate", "catalog", number, cwd=EXAMPLE) == script
