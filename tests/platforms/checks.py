"""What a student or a client needs on any platform. Each check starts Python as a user would.

With `PAXOS_WINE_PYTHON`, that interpreter runs under Wine, and only real nodes run on this one.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from paxos.runtime._sockets.listen import free_addresses

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
WINE_PYTHON = os.environ.get("PAXOS_WINE_PYTHON")
PYTHON = ["wine", WINE_PYTHON] if WINE_PYTHON else [sys.executable]
IS_WINDOWS = bool(WINE_PYTHON) or sys.platform == "win32"
PIPES = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "errors": "replace"}
SOLUTION = (ROOT / "examples/multi_paxos.py").read_text(encoding="utf-8")
WITH_HOLES = SOLUTION.replace("self.propose(slot, NO_OP)", "pass").replace("MultiPaxos", "Mine")

only_on_windows = pytest.mark.skipif(not IS_WINDOWS, reason="this platform runs nodes")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    directory = tmp_path / "Zoë's course"
    directory.mkdir()
    monkeypatch.chdir(directory)


@pytest.fixture
def cluster_file():
    addresses = zip("ABC", free_addresses(3), strict=True)
    nodes = [f'nodes.{name}.address = "{address}"' for name, address in addresses]
    write("cluster.toml", "\n".join(['cluster = "shop"', 'mode = "log"', *nodes]))


def write(name: str, text: str) -> None:
    """Write a file as an editor on Windows does."""
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text, encoding="utf-8", newline="\r\n")


def python(*arguments, code: int = 0) -> str:
    done = subprocess.run([*PYTHON, *arguments], input="", timeout=600, check=False, **PIPES)
    assert done.returncode == code, done.stdout
    return done.stdout


def paxos(*arguments, code: int = 0) -> str:
    return python("-m", "paxos", *arguments, code=code)


@contextmanager
def running(*command):
    with subprocess.Popen(command, stdin=subprocess.PIPE, **PIPES) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def lab(*arguments):
    """Yield the host and port of a running lab."""
    with running(*PYTHON, "-m", "paxos", "lab", "--no-browser", *arguments) as process:
        yield next(line.split("/")[2] for line in process.stdout if "The lab is open" in line)


def request(address: str, method: str, body: str | None = None) -> str:
    connection = HTTPConnection(address, timeout=60)
    try:
        connection.request(method, "/", body, {"Origin": f"http://{address}"})
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def page_of(address: str, link: str) -> str:
    return json.loads(request(address, "POST", json.dumps({"do": "link", "value": link})))["html"]


@pytest.mark.parametrize(
    "page",
    [
        "README.md",
        "docs/learn/paxos-in-ten-minutes.md",
        "docs/learn/the-roles.md",
        "docs/learn/from-one-decision-to-a-log.md",
    ],
)
def test_the_examples_of_a_page_run(page):
    text = (ROOT / page).read_text(encoding="utf-8")
    skipped = r"<!-- skip: next.*?```.*?```|<!-- skip: start.*?skip: end -->"
    text = re.sub(skipped, "", text, flags=re.DOTALL)
    blocks = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    assert blocks
    write("page.py", "\n".join(blocks))
    assert "Traceback" not in python("page.py")


def test_local_clusters_work_under_pytest():
    shutil.copy(HERE / "local_clusters.py", "test_mine.py")
    assert " passed" in python("-m", "pytest", "test_mine.py")


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("replay 02-accepted-is-not-chosen --svg run.svg", "Wrote run.svg"),
        ("replay log-a-hole-is-filled", "no-op"),
        ("rules adopts-the-highest", "highest"),
        ("explore --break quorum-of-promises --svg run.svg", "breaks agreement"),
        ("explore --kind log --acceptors 1", "exhausted: all states"),
        ("sim --seeds 20 --json", '"ok":true'),
        ("sim --kind log --seeds 4 --json", '"ok":true'),
    ],
)
def test_a_teaching_command_runs(command, words):
    assert words in paxos(*command.split())


@pytest.mark.parametrize("rule", ["quorum-of-promises", "adopts-in-every-slot"])
def test_a_saved_counterexample_replays(rule):
    paxos("explore", "--break", rule, "--save", "run.scenario")
    assert "BROKEN" in paxos("replay", "run.scenario")


def test_the_lab_opens_lessons():
    with lab() as address:
        assert "lab.js" in request(address, "GET")
        assert "<svg" in page_of(address, "#lesson-3")
        assert "A hole in the log" in page_of(address, "#lesson-14")


def test_a_second_lab_does_not_share_the_port():
    with lab() as address:
        port = address.partition(":")[2]
        assert "is taken" in paxos("lab", "--no-browser", "--port", port, code=1)


def test_the_lab_opens_the_failure_of_a_solution():
    write("mine.py", WITH_HOLES)
    with lab("--with", "mine.py", "--log") as address:
        assert "but not slot" in page_of(address, "")


def test_the_lecturers_program_grades_a_directory():
    write("submissions/holes.py", WITH_HOLES)
    write("submissions/loop.py", WITH_HOLES + "\n    def start(self):\n        while True: pass")
    write("submissions/right.py", SOLUTION.replace("MultiPaxos", "Mine"))
    scores = python(ROOT / "examples/grade_all.py", "submissions", "--log")
    assert scores.splitlines() == ["holes.py 1", "loop.py 0", "right.py 5"]


@only_on_windows
def test_a_suggested_command_works_in_the_command_prompt():
    Path("week 1").mkdir()
    suggestion = paxos("grade", r"week 1\mine.py", "--new").partition("Grade it: ")[2].strip()
    write("paste.py", f"import os, sys; os.system(sys.executable + ' -m ' + {suggestion!r})")
    assert "failed: progress" in python("paste.py")


@only_on_windows
@pytest.mark.parametrize("command", ["demo", "demo --log", "node --node A", "init --node A A"])
def test_a_command_that_needs_a_node_names_wsl(command):
    (line,) = paxos(*command.split(), code=1).splitlines()
    assert "WSL" in line


@only_on_windows
@pytest.mark.usefixtures("cluster_file")
@pytest.mark.parametrize(
    "statement",
    [
        "blocking.join('cluster.toml', 'A')",
        "asyncio.run(objects.join('cluster.toml', 'A').__aenter__())",
    ],
)
def test_an_embedded_node_names_wsl(statement):
    output = python(
        "-c", f"import asyncio; from paxos import blocking, objects; {statement}", code=1
    )
    assert "WSL" in output.splitlines()[-1]
    assert list(Path().iterdir()) == [Path("cluster.toml")]


@pytest.mark.skipif(sys.platform == "win32", reason="the nodes need another platform")
@pytest.mark.usefixtures("cluster_file")
def test_both_clients_survive_the_loss_of_each_node():
    with ExitStack() as stack:

        def start(name):
            return stack.enter_context(
                running(sys.executable, "-m", "paxos", "node", "--node", name)
            )

        nodes = {name: start(name) for name in "ABC"}
        clients = stack.enter_context(running(*PYTHON, HERE / "clients.py"))

        def echo(word):
            print(word, file=clients.stdin, flush=True)
            assert clients.stdout.readline().split() == [word, word], clients.communicate()

        echo("first")
        for name, node in nodes.items():
            node.kill()
            node.wait()
            echo(name)
            start(name)
        assert clients.communicate(timeout=60) == ("", None)
        assert clients.returncode == 0
