"""The levels of checks that CONTRIBUTING.md describes: `tools/levels.py` and `run_tests.py`."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import msgspec
import pytest

import run_tests
from levels import Area, Batch, Kind, Rules, Stage, left_out, matches, plan, seed_of
from paxos.testing import AsyncLocalCluster, LocalCluster
from support.seeds import seed_for

RULES = msgspec.toml.decode(run_tests.RULES.read_bytes(), type=Rules)
TIMES = run_tests.estimated_times()
PACKAGES = sorted(path.parent.name for path in run_tests.ROOT.glob("src/paxos/[a-z]*/__init__.py"))
ALL_CHANGED = [["tools/mutants.py"], [f"src/paxos/{package}/__init__.py" for package in PACKAGES]]
"""A change that no long test concerns, after one that concerns nearly all."""


def files_of(batches, *stages):
    return [file for batch in batches if batch.stage in stages for file in batch.files]


@pytest.mark.parametrize("changes", [[], ALL_CHANGED], ids=["no history", "all changed"])
@pytest.mark.parametrize("kind", [Kind.QUICK, Kind.LONG])
def test_the_stages_run_each_file_once(kind, changes):
    batches = [batch for batch in plan(RULES, TIMES, changes, 0) if batch.kind is kind]
    assert Counter(files_of(batches, *Stage)) == Counter(run_tests.find_test_files())


@pytest.mark.parametrize("changes", [[], ALL_CHANGED], ids=["no history", "all changed"])
def test_the_optional_stages_fill_their_budget_and_no_more(changes):
    batches = plan(RULES, TIMES, changes, 0)
    seconds = sum(batch.seconds for batch in batches if batch.stage.is_optional)
    assert 0.9 * RULES.optional_seconds < round(seconds) <= RULES.optional_seconds


@pytest.mark.parametrize("package", PACKAGES)
def test_the_fixed_set_touches_each_package(package):
    directory = "sim" if package == "proof" else package
    fixed = files_of(plan(RULES, TIMES, [], 0), Stage.FIXED)
    assert any(file.startswith(f"tests/{directory}/") for file in fixed)


def test_each_pattern_of_tests_matches_a_file():
    """Otherwise, a renamed file would silently leave its stage."""
    patterns = [*RULES.fixed, *RULES.risky, *RULES.seeds, *RULES.only_in_all]
    patterns += [pattern for area in RULES.areas for pattern in area.tests]
    files = run_tests.find_test_files()
    assert [each for each in patterns if not any(matches(file, [each]) for file in files)] == []


def long_files_of(batches, *stages):
    return set(files_of([batch for batch in batches if batch.kind is Kind.LONG], *stages))


def test_the_later_of_two_older_changes_is_tested_first():
    newest, everything = ALL_CHANGED
    batches = plan(RULES, TIMES, [newest, ["src/paxos/store/_log_store.py"], everything], 0)
    assert "tests/store/test_crashes.py" in files_of(batches, Stage.CHANGED)


def test_all_tests_of_the_newest_change_are_required_whatever_they_cost():
    batches = plan(RULES, TIMES, [["src/paxos/log/log_node.py"]], 0)
    others = long_files_of(batches, Stage.CHANGED, Stage.ROTATION, Stage.REST)
    assert not Stage.NEWEST.is_optional
    assert "tests/log/test_refinement.py" in files_of(batches, Stage.NEWEST)
    for file in others:
        assert matches(file, RULES.only_in_all) or not matches(file, ["tests/log/*", "tests/sim/*"])


@pytest.mark.parametrize("package", ["durable", "_engine", "log", "store"])
def test_a_change_to_the_log_or_its_storage_requires_the_simulator(package):
    batches = plan(RULES, TIMES, [[f"src/paxos/{package}/__init__.py"]], 0)
    assert "tests/sim/test_log_run.py" in files_of(batches, Stage.NEWEST)


def test_a_change_without_python_files_does_not_displace_the_newest_change():
    changes = [["notes.txt"], ["src/paxos/store/_log_store.py"], ["src/paxos/log/log_node.py"]]
    required = files_of(plan(RULES, TIMES, changes, 0), Stage.NEWEST)
    assert "tests/store/test_crashes.py" in required
    assert "tests/log/test_refinement.py" not in required


def test_a_reserved_test_is_required_once_it_is_edited():
    edited = "tests/sim/test_log_mutants.py"
    assert files_of(plan(RULES, TIMES, [[edited]], 0), Stage.NEWEST) == [edited]


def test_the_newest_change_takes_its_time_from_the_optional_stages():
    batches = plan(RULES, TIMES, [["src/paxos/store/_log_store.py"], *ALL_CHANGED], 0)
    shared = [batch for batch in batches if batch.stage is Stage.NEWEST or batch.stage.is_optional]
    assert round(sum(batch.seconds for batch in shared)) <= RULES.optional_seconds


def test_each_test_of_an_older_change_either_runs_or_is_listed():
    changes = [["tools/mutants.py"], ["src/paxos/log/log_node.py"]]
    batches = plan(RULES, TIMES, changes, 0)
    wanted = long_files_of(plan(RULES, TIMES, changes[1:], 0), Stage.NEWEST)
    dropped = wanted - long_files_of(batches, Stage.CHANGED, Stage.ROTATION)
    listed = left_out(RULES, TIMES, changes, batches)
    assert listed
    assert listed == sorted(file for file in dropped if TIMES[Kind.LONG][file])


def test_the_rotation_comes_to_each_file_that_is_not_reserved():
    left = {file for file, seconds in TIMES[Kind.LONG].items() if seconds}
    rules = msgspec.structs.replace(RULES, fixed=[])
    times = {**TIMES, Kind.QUICK: {}, Kind.LONG: dict.fromkeys(left, 20)}
    for seed in range(100):
        batches = plan(rules, times, [], seed)
        left -= set(files_of(batches, Stage.RISKY, Stage.SEEDS, Stage.ROTATION))
    assert all(matches(file, RULES.only_in_all) for file in left)


def test_any_edit_changes_the_seed():
    trees = [{"a": b"1"}, {"a": b"2"}, {"b": b"1"}, {"a": b"1", "b": b""}]
    assert len({seed_of(tree) for tree in trees}) == len(trees)


@pytest.mark.parametrize("cls", [LocalCluster, AsyncLocalCluster])
def test_a_cluster_gets_the_seed_of_its_test(cls, request):
    seeds = [cls().seed, cls().seed, cls(seed=7).seed]
    assert seeds == [seed_for(request.node.nodeid, 0), seed_for(request.node.nodeid, 1), 7]


@pytest.fixture
def project(tmp_path, monkeypatch):
    """An empty project for the runner."""
    monkeypatch.setattr(run_tests, "ROOT", tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(run_tests.TIMES.parent))
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = long\n")
    return tmp_path


@pytest.mark.parametrize(
    "file",
    [
        "README.md",
        "apps/etcd/tests/deep/test_it.py",
        "benchmarks/README.md",
        "docs/README.md",
        "docs/start/page.md",
        "docs/test_it.py",
        "tests/deep/it_test.py",
    ],
)
def test_each_file_that_pytest_collects_is_found(project, file):
    (project / file).parent.mkdir(parents=True, exist_ok=True)
    (project / file).touch()
    assert run_tests.find_test_files() == [file]


def run(project, source, stage=Stage.QUICK, deadline=None):
    (project / "test_it.py").write_text(source)
    return run_tests.run_batch(Batch(stage, Kind.QUICK, ["test_it.py"], 1), 5, deadline)


@pytest.mark.parametrize(
    ("source", "selection"),
    [
        ("def test_it(): assert False", "test_it.py::test_it"),
        ("import missing", "-m 'not long' test_it.py"),
        ("import os\ndef test_it(): os._exit(3)", "-m 'not long' test_it.py"),
        ("import os\ndef test_it(): os._exit(0)", "-m 'not long' test_it.py"),
        ("import os\nos._exit(5)", "-m 'not long' test_it.py"),
        ("import os\ndef test_it(): os.kill(os.getpid(), 9)", "-m 'not long' test_it.py"),
        ("def test_it(): raise KeyboardInterrupt", "-m 'not long' test_it.py"),
    ],
    ids=["assertion", "collection", "crash", "exit with 0", "exit with 5", "kill", "interrupt"],
)
def test_a_failure_comes_with_a_command_that_repeats_it(project, source, selection):
    result = run(project, source)
    assert run_tests.summary([result], 5) == [f"FAILED: PAXOS_SEED=5 .venv/bin/pytest {selection}"]


@pytest.mark.parametrize(
    "source",
    [
        "@pytest.mark.skip(reason='needs tea')\ndef test_it(): pass",
        "def test_it(): pytest.skip('needs tea')\ndef test_again(): pytest.skip('needs tea')",
        "pytest.importorskip('missing', reason='needs tea')",
        "def test_it(): pytest.skip('needs tea')\ndef test_known(): pytest.xfail('no skip')",
    ],
    ids=["marker", "twice", "module", "beside an expected failure"],
)
def test_the_summary_has_each_reason_for_a_skip_once(project, source):
    result = run(project, f"import pytest\n{source}")
    assert run_tests.summary([result, result], 5) == ["SKIPPED: needs tea"]


def test_a_hung_batch_fails(project, monkeypatch):
    monkeypatch.setattr(run_tests, "HUNG_SECONDS", 0.1)
    result = run(project, "import signal\ndef test_it(): signal.pause()")
    assert not result.passed


def test_the_command_for_a_failed_example_also_runs_the_earlier_examples(project):
    (project / "conftest.py").write_text(
        "from sybil import Sybil\n"
        "from sybil.parsers.markdown import PythonCodeBlockParser\n"
        "pytest_collect_file = Sybil([PythonCodeBlockParser()], pattern='*.md').pytest()\n"
    )
    examples = ["one = 1", "assert one == 2", "assert one == 3"]
    (project / "page.md").write_text("".join(f"```python\n{each}\n```\n\n" for each in examples))
    result = run_tests.run_batch(Batch(Stage.QUICK, Kind.QUICK, ["page.md"], 1), 5, None)
    assert run_tests.summary([result], 5) == ["FAILED: PAXOS_SEED=5 .venv/bin/pytest page.md"]


@pytest.mark.parametrize("ending", ["pass", "os.kill(os.getpid(), 9)"], ids=["passed", "killed"])
def test_a_batch_leaves_no_temporary_files(project, ending):
    source = (
        "import os, pathlib, tempfile\n"
        "def test_it(tmp_path):\n"
        "    pathlib.Path('made').write_text(f'{tmp_path}\\n{tempfile.mkdtemp()}')\n"
        f"    {ending}\n"
    )
    run(project, source)
    made = (project / "made").read_text().splitlines()
    assert [Path(path).exists() for path in made] == [False, False]


def test_sigterm_ends_the_batches_and_removes_their_files(project):
    for path in (Path(run_tests.__file__), run_tests.RULES):
        (project / path.parent.name).mkdir()
        shutil.copy(path, project / path.parent.name)
    (project / "tests/test_it.py").write_text(
        "import os, pathlib, signal, time\n"
        "def test_it(tmp_path):\n"
        "    signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "    pathlib.Path('made').write_text(str(tmp_path))\n"
        "    os.kill(os.getppid(), signal.SIGTERM)\n"
        "    time.sleep(120)\n"
        "    pathlib.Path('finished').touch()\n"
    )
    paths = os.pathsep.join([os.environ["PYTHONPATH"], str(Path(run_tests.__file__).parent)])
    command = [sys.executable, "tools/run_tests.py", "quick"]
    status = subprocess.call(command, cwd=project, env={**os.environ, "PYTHONPATH": paths})
    assert status == 128 + signal.SIGTERM
    assert not Path((project / "made").read_text()).exists()
    assert not (project / "finished").exists()


@pytest.mark.parametrize("stage", [Stage.RISKY, Stage.NEWEST])
def test_a_required_batch_runs_after_the_deadline_and_is_timed(project, stage):
    result = run(project, "def test_it(): pass", stage, deadline=0)
    assert list(result.report.seconds) == ["test_it.py"]


@pytest.mark.parametrize("seconds_left", [-1, 3600], ids=["before it starts", "while it runs"])
def test_an_optional_batch_stops_at_the_deadline_and_says_so(project, seconds_left):
    source = (
        "import time\n"
        "def test_slow(): time.time = lambda now=time.time: now() + 7200\n"
        "def test_late(): assert False\n"
    )
    result = run(project, source, Stage.ROTATION, deadline=time.time() + seconds_left)
    assert (result.passed, result.report.seconds) == (True, {})
    assert run_tests.summary([result], 5)[0].endswith("did not run to their end: test_it.py")


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_changes_are_found_with_any_amount_of_history(project):
    def git(*arguments):
        author = ["-c", "user.name=a", "-c", "user.email=a@example.com"]
        subprocess.run([shutil.which("git"), *author, *arguments], cwd=project, check=True)

    def changes():
        return [change for change in run_tests.recent_changes(rules) if change]

    areas = [Area(sources=["deploy/*"], tests=[])]
    rules = msgspec.structs.replace(RULES, areas=areas)
    (project / "deploy").mkdir()
    assert changes() == []
    git("init", "--quiet")
    for name in ("root.py", "old.py", "deploy/unit", "notes.md", "new.py"):
        (project / name).touch()
        git("add", "--all")
        git("commit", "--quiet", "--no-gpg-sign", "--message", name)
    (project / "root.py").write_text("edited")
    assert changes() == [["root.py"], ["new.py"], ["deploy/unit"], ["old.py"]]
