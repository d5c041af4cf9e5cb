"""The blocking classes have the methods and the documentation of the asynchronous ones."""

import inspect
import subprocess
import sys
from pathlib import Path

import pytest

from paxos import blocking, objects

NAMED_CLASSES = ["Counter", "Dict", "Election", "Queue", "ReadWriteLock", "Set"]


@pytest.mark.parametrize("name", [*NAMED_CLASSES, "AcquiredLock", "ReceivedJob"])
def test_every_public_method_has_a_blocking_version(name: str) -> None:
    of_asyncio, of_threads = getattr(objects, name), getattr(blocking, name)
    for method, found in inspect.getmembers(of_asyncio, inspect.isfunction):
        if not method.startswith("_"):
            ours = getattr(of_threads, method)
            assert [*inspect.signature(ours).parameters] == [*inspect.signature(found).parameters]


@pytest.mark.parametrize("name", [*NAMED_CLASSES, "ObjectCluster"])
def test_a_method_has_the_docstring_of_its_asynchronous_version(name: str) -> None:
    of_asyncio, of_threads = getattr(objects, name), getattr(blocking, name)
    for method, found in inspect.getmembers(of_threads, inspect.isfunction):
        if hasattr(of_asyncio, method) and not method.startswith("_") and method != "close":
            assert found.__doc__ == getattr(of_asyncio, method).__doc__, method


@pytest.mark.parametrize("name", [*NAMED_CLASSES, "ObjectCluster", "Transaction"])
def test_a_blocking_class_names_its_asynchronous_class(name: str) -> None:
    assert getattr(blocking, name).asynchronous is getattr(objects, name)


USER_PROGRAM = """
from paxos import blocking


def next_number(cluster: blocking.ObjectCluster) -> int:
    with cluster.lock("invoices"):
        return cluster.counter("numbers").add()


def misspell(cluster: blocking.ObjectCluster) -> None:
    cluster.counter("numbers").ad()  # type: ignore[attr-defined]
"""


@pytest.mark.long
def test_mypy_accepts_a_return_under_a_lock_and_rejects_a_misspelled_method(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(USER_PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "app.py"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr
