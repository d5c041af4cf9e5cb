"""Short commands in a process of their own, where they import only what they use."""

import json
import os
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
    """Runs `paxos` on a cluster that has an object of each kind."""
    directory = tmp_path_factory.mktemp("startup")

    def run(*words, stdout=subprocess.PIPE):
        command = [sys.executable, "-c", PROGRAM, *words]
        streams = {"stdout": stdout, "stderr": subprocess.PIPE}
        return subprocess.run(command, cwd=directory, text=True, check=False, timeout=30, **streams)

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
    done = paxos("objects", "get", "rows", "a")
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
    done = paxos("objects", *line.split())
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_a_dump_is_loaded_with_lazy_imports(paxos, tmp_path):
    file = tmp_path / "dump.jsonl"
    assert paxos("objects", "dump", str(file)).returncode == 0
    file.write_text(file.read_text().replace('"name":"', '"name":"copy of '))
    assert paxos("objects", "load", str(file)).returncode == 0
    assert json.loads(paxos("objects", "get", "copy of rows", "a").stdout) == [1]


@pytest.mark.long
@pytest.mark.parametrize("line", ["get nothing", "set rows a text", "get rows --cluster missing"])
def test_an_error_is_explained_with_lazy_imports(paxos, line):
    done = paxos("objects", *line.split())
    assert done.returncode == 1
    assert done.stderr.startswith("paxos: ")


@pytest.mark.long
def test_the_status_is_shown_with_lazy_imports(paxos):
    done = paxos("status", "--json")
    assert json.loads(done.stdout)["ok"]
    assert "paxos._engine.log_service" not in done.stderr.split()


@pytest.mark.long
def test_a_backup_that_is_taken_and_restored_with_lazy_imports_has_the_data(paxos, tmp_path):
    backup = str(tmp_path / "backup")
    file = tmp_path / "cluster.toml"
    data_dir = tmp_path / "A"
    assert paxos("backup", backup).returncode == 0
    with free_addresses(1) as (address,):
        file.write_text(f'cluster = "shop-2"\nmode = "log"\nnodes.A.address = "{address}"\n')
        done = paxos("restore", backup, "--cluster", str(file), "--node", "A", str(data_dir))
        assert done.returncode == 0, done.stderr
        with blocking.join(file, "A", data_dir=data_dir) as cluster:
            assert cluster.dict[str, list[int]]("rows").get("a") == [1]


def test_watching_the_status_ends_when_its_reader_has_gone(paxos):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        assert paxos("status", "--watch", stdout=pipe).returncode == 0
