"""The evidence accounts for every rule, and each result names the code that it ran on."""

import py_compile
import re
import shutil
import subprocess
import sys

import pytest

import evidence
from docs.pages import ROOT
from evidence_cache import Cache, Record
from paxos.proof.rules.table import RULES


class Experiment:
    """A chapter of two commands, which import a module that reads a data file."""

    def __init__(self, root):
        (root / "module.py").write_text("open('data').close()")
        py_compile.compile(root / "module.py")  # so that its source is never opened
        (root / "data").touch()
        (root / "unused.py").touch()
        self.root = root
        self.cache = Cache(root)
        self.ran = []
        self._git("init")
        self.commit()

    def _git(self, *arguments):
        author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        command = [shutil.which("git"), *author, *arguments]
        subprocess.run(command, cwd=self.root, check=True, capture_output=True)

    def commit(self):
        self._git("add", "--all")
        self._git("commit", "--allow-empty", "--no-gpg-sign", "--message=Change")

    def measure(self, commands="ab", check=lambda _: True, **fields):
        def run(command):
            subprocess.run([sys.executable, "-c", "import module"], cwd=self.root, check=True)
            self.ran.append(command)
            return {"ok": check(command), **fields}

        self.cache.measure("chapter", commands, run)

    def edit(self, name):
        (self.root / name).write_text("# edited")

    def is_complete(self):
        return self.cache.complete_record("chapter", "ab") is not None


@pytest.fixture
def experiment(tmp_path):
    return Experiment(tmp_path)


def test_the_page_names_every_rule() -> None:
    named = set(re.findall(r"[a-z0-9-]+", (ROOT / "docs/internals/evidence.md").read_text()))
    assert not {rule.id for rule in RULES} - named, "list it in its section as not measured yet"


def test_the_page_begins_with_the_table_of_features() -> None:
    introduction, _, _ = evidence.PAGE.read_text().partition("\n## ")
    assert evidence.FEATURES in introduction


def test_every_rule_gets_a_run() -> None:
    by_command = [rule.id for rule in evidence.RULES_BY_COMMAND.values()]
    measured = {*by_command, *evidence.RULES_OF_LOGS, *evidence.RULES_BY_TEST}
    assert measured == {rule.id for rule in RULES}


@pytest.mark.parametrize(
    "chapter", ["simulations", "simulations-of-logs", "sweeps", "sequences", "swarm"]
)
def test_results_are_cached_with_their_seeds(chapter: str) -> None:
    command = evidence.CHAPTERS[chapter].commands[0]
    first = evidence.FIRST_SEED
    if chapter == "sequences":
        first = evidence.SEQUENCE_KINDS[evidence.SEQUENCES[command]]
    elif chapter == "swarm":
        first = evidence.FIRST_SWARM_SEED
    assert str(first) in command.split()


@pytest.mark.long
class TestCache:
    def test_an_unfinished_chapter_continues(self, experiment):
        experiment.measure("a")
        assert not experiment.is_complete()
        experiment.measure()
        assert experiment.ran == ["a", "b"]

    @pytest.mark.parametrize("name", ["module.py", "data"])
    def test_a_chapter_starts_over_if_a_loaded_file_changes(self, experiment, name):
        experiment.measure()
        experiment.edit(name)
        assert not experiment.is_complete()
        experiment.measure()
        assert experiment.ran == ["a", "b", "a", "b"]

    def test_a_chapter_stays_valid_if_another_file_changes(self, experiment):
        experiment.measure()
        experiment.edit("unused.py")
        assert experiment.is_complete()

    def test_a_failed_command_is_reported_and_run_again(self, experiment):
        experiment.measure(check=lambda command: command != "a")
        assert not experiment.cache.complete_record("chapter", "ab").results["a"]["ok"]
        experiment.measure()
        assert experiment.ran == ["a", "b", "a"]

    @pytest.mark.parametrize("found", [{"failures": [7]}, {"violated": "agreement"}])
    def test_a_counterexample_stays_until_the_code_changes(self, experiment, found):
        experiment.measure("a", check=lambda _: False, **found)
        experiment.measure()
        assert experiment.ran == ["a", "b"]

    def test_a_record_names_the_commit_that_it_ran_on(self, experiment):
        commit = experiment.cache.current_commit()
        experiment.measure()
        experiment.commit()
        experiment.measure()
        assert experiment.cache.complete_record("chapter", "ab").commit == commit

    def test_commands_import_this_checkout_and_not_the_installed_one(self, experiment):
        (experiment.root / "module.py").write_text("import paxos")
        (experiment.root / "src").mkdir()
        (experiment.root / "src/paxos.py").touch()
        experiment.commit()
        experiment.measure()
        assert "src/paxos.py" in experiment.cache.complete_record("chapter", "ab").hashes

    def test_a_result_is_dropped_if_the_code_changed_meanwhile(self, experiment):
        with pytest.raises(SystemExit, match="has changed during `a`"):
            experiment.measure(check=lambda _: experiment.edit("module.py"))
        assert experiment.cache.complete_record("chapter", "a") is None


def test_the_page_marks_each_chapter_that_has_no_record():
    record = Record("2 cores", {}, {"copies=1": {"ok": True, "states": 7}}, "a" * 40)
    page = evidence.render({"rollbacks": record})
    assert "(`aaaaaaaa`) on 2 cores" in page
    assert "| `copies=1` | 7 | exhausted |" in page
    assert page.count("Not measured") == len(evidence.CHAPTERS) - 1


def test_a_chapter_without_a_record_keeps_its_results_and_their_commit():
    record = Record("2 cores", {}, {"copies=1": {"ok": True, "states": 7}}, "a" * 40)
    page = evidence.render({"rollbacks": record})
    assert evidence.render({}, previous_page=page) == page


@pytest.mark.long
def test_the_sequences_can_be_started():
    assert evidence.CHAPTERS["sequences"].run("sequences 0 0 --message-network")["runs"] == 0


def test_the_page_marks_a_count_that_differs_from_the_specification():
    result = {"ok": False, "distinct": 80, "depth": 9, "states": 80, "seconds": 1.0}
    section = evidence.CHAPTERS["specification"].render({evidence.SPECIFICATION[0]: result})
    assert "**FAILED: 80**" in section


def test_the_page_lists_the_failing_sequences():
    results = {
        command: {"runs": 5, "seconds": 1.0, "failures": []} for command in evidence.SEQUENCES
    }
    next(iter(results.values()))["failures"] = [3, 4]
    page = evidence.render({"sequences": Record("2 cores", {}, results, "a" * 40)})
    assert page.count("| 20 | 4.0 | **3, 4** |") == 1
    assert page.count("| 20 | 4.0 | none |") == 2


@pytest.mark.long
def test_the_swarm_can_be_run_and_rendered():
    chapter = evidence.CHAPTERS["swarm"]
    command = "operations.swarm 0 0"
    assert "| none |" in chapter.render({command: chapter.run(command)})
