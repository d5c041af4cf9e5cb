import sys
from itertools import count

import pytest

from divergence.benches import Bench
from divergence.shops import COMMON
from paxos._own_files import imported
from paxos.objects import with_objects


@pytest.fixture
def shop(tmp_path_factory, monkeypatch):
    """Return a function that imports the class from a new file, with some edits."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    directory = tmp_path_factory.mktemp("code")
    numbers = count()

    def load(*edits):
        source = COMMON
        for old, new in edits:
            source = source.replace(old, new)
        file = directory / f"shop_{next(numbers)}.py"
        file.write_text(source)
        return with_objects(imported(file).Shop)

    return load


@pytest.fixture
def bench(tmp_path):
    bench = Bench(tmp_path)
    yield bench
    for node in list(bench.running.values()):
        node.kill()
