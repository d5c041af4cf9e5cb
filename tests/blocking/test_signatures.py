"""The blocking classes have the methods and the documentation of the asynchronous ones."""

import inspect

import pytest

from paxos import blocking, objects


@pytest.mark.parametrize("name", ["Counter", "Dict", "Election", "Queue", "ReadWriteLock", "Set"])
def test_every_public_method_has_a_blocking_version(name: str) -> None:
    of_asyncio, of_threads = getattr(objects, name), getattr(blocking, name)
    for method, found in inspect.getmembers(of_asyncio, inspect.isfunction):
        if not method.startswith("_"):
            ours = getattr(of_threads, method)
            assert [*inspect.signature(ours).parameters] == [*inspect.signature(found).parameters]


@pytest.mark.parametrize(
    "name", ["Counter", "Dict", "Election", "ObjectCluster", "Queue", "ReadWriteLock", "Set"]
)
def test_a_method_has_the_docstring_of_its_asynchronous_version(name: str) -> None:
    of_asyncio, of_threads = getattr(objects, name), getattr(blocking, name)
    for method, found in inspect.getmembers(of_threads, inspect.isfunction):
        if hasattr(of_asyncio, method) and not method.startswith("_") and method != "close":
            assert found.__doc__ == getattr(of_asyncio, method).__doc__, method
