"""`paxos objects` in a process of its own, which imports only what the action uses."""

import json
import subprocess
import sys

import pytest

from paxos import blocking
from runtime.loopback import free_addresses

MAX_MODULES = 440
"""Each hundred modules add about a fifth to the time of a short command."""

PROGRAM = """
import sys
from paxos.cli import main
code = main()
print(*sys.modules, file=sys.stderr)
sys.exit(code)
"""


@pytest.fixture(scope="module")
def paxos(tmp_path_factory):
    """Runs `paxos objects` on a cluster that has an object of each kind."""
    directory = tmp_path_factory.mktemp("startup")

    def run(*words):
        command = [sys.executable, "-c", PROGRAM, "objects", *words]
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)

    file = directory / "cluster.toml"
    with free_addresses(1) as (address,):
        file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(file, "A") as cluster:
            cluster.dict[str, list[int]]("rows").set("a", [1])
            cluster.set[str]("names").add("ann")
            cluster.counter("visits").add(3)
            cluster.queue[str]("jobs").put("mail")
            yield run


def test_reading_a_key_imports_few_modules(paxos):
    done = paxos("get", "rows", "a")
    modules = done.stderr.split()
    assert json.loads(done.stdout) == [1]
    assert "rich" not in modules
    assert len(modules) <= MAX_MODULES


@pytest.mark.long
@pytest.mark.parametrize(
    "line",
    [
        "list",
        "get rows",
        "get names",
        "get visits",
        "get jobs",
        "set rows b [2]",
        "set other a 1 --type dict[str,int]",
        "delete rows b",
    ],
)
def test_each_action_finds_what_it_imports_lazily(paxos, line):
    done = paxos(*line.split())
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_a_dump_is_loaded_with_lazy_imports(paxos, tmp_path):
    file = tmp_path / "dump.jsonl"
    assert paxos("dump", str(file)).returncode == 0
    file.write_text(file.read_text().replace('"name":"', '"name":"copy of '))
    assert paxos("load", str(file)).returncode == 0
    assert json.loads(paxos("get", "copy of rows", "a").stdout) == [1]


@pytest.mark.long
@pytest.mark.parametrize("line", ["get nothing", "set rows a text", "get rows --cluster missing"])
def test_an_error_is_explained_with_lazy_imports(paxos, line):
    done = paxos(*line.split())
    assert done.returncode == 1
    assert done.stderr.startswith("paxos: ")
