"""The blocking classes offer what the asynchronous ones do."""

import inspect

import pytest

from paxos import blocking, objects


@pytest.mark.parametrize("name", ["Counter", "Dict", "Election", "Queue", "Set"])
def test_nothing_public_is_missing(name: str) -> None:
    of_asyncio, of_threads = getattr(objects, name), getattr(blocking, name)
    for method, found in inspect.getmembers(of_asyncio, inspect.isfunction):
        if not method.startswith("_"):
            ours = getattr(of_threads, method)
            assert [*inspect.signature(ours).parameters] == [*inspect.signature(found).parameters]
