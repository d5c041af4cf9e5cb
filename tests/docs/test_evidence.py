"""docs/evidence.md accounts for every rule, and its tool keeps the results of releases apart."""

import re
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

import pytest

from docs.pages import ROOT
from paxos.proof.rules.table import RULES


def load_tool() -> Any:
    spec = spec_from_file_location("evidence", ROOT / "tools" / "evidence.py")
    sys.modules["evidence"] = module_from_spec(spec)
    spec.loader.exec_module(sys.modules["evidence"])
    return sys.modules["evidence"]


evidence = load_tool()

SOURCE = evidence.Source("0.5.0", "a" * 40, "2 cores")
NEXT_COMMIT = evidence.Source("0.5.0", "b" * 40, "2 cores")
OLD_RELEASE = evidence.Source("0.4.0", "c" * 40, "2 cores")


class Experiment:
    """A chapter of three commands, which records the ones that it runs."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.ran: list[str] = []
        self.interrupted_at = ""
        self.fails_at = ""
        self.chapter = evidence.Chapter(path.stem, ("a", "b", "c"), " and ".join, self._run)

    def _run(self, command: str) -> dict[str, Any]:
        if command == self.interrupted_at:
            self.interrupted_at = ""
            raise KeyboardInterrupt
        self.ran.append(command)
        return {"ok": command != self.fails_at}

    def measure(self, source: Any) -> list[str]:
        return evidence.measure(self.chapter, self.path, lambda: source)

    def interrupt(self, source: Any) -> None:
        self.interrupted_at = "c"
        with pytest.raises(KeyboardInterrupt):
            self.measure(source)


@pytest.fixture
def first(tmp_path: Path) -> Experiment:
    return Experiment(tmp_path / "first.json")


@pytest.fixture
def second(tmp_path: Path) -> Experiment:
    return Experiment(tmp_path / "second.json")


def page_of(first: Experiment, second: Experiment) -> str:
    chapters = {"first": first.chapter, "second": second.chapter}
    records = evidence.complete_records(chapters, first.path.parent, SOURCE.release)
    return evidence.render(chapters, records, SOURCE.release)


def test_the_page_names_every_rule() -> None:
    named = set(re.findall(r"[a-z0-9-]+", (ROOT / "docs" / "evidence.md").read_text()))
    assert not {rule.id for rule in RULES} - named, "list it at the end as not measured yet"


def test_every_rule_gets_a_run() -> None:
    by_command = [rule.id for rule in evidence.RULES_BY_COMMAND.values()]
    measured = {*by_command, *evidence.RULES_OF_LOGS, *evidence.RULES_BY_TEST}
    assert measured == {rule.id for rule in RULES}


def test_an_interrupted_chapter_continues(first: Experiment) -> None:
    first.interrupt(SOURCE)
    assert first.measure(SOURCE) == []
    assert first.ran == ["a", "b", "c"]


def test_a_chapter_starts_over_after_a_commit(first: Experiment) -> None:
    first.interrupt(SOURCE)
    first.measure(NEXT_COMMIT)
    assert first.ran == ["a", "b", "a", "b", "c"]


def test_a_failed_command_is_reported_and_run_again(first: Experiment) -> None:
    first.fails_at = "b"
    assert first.measure(SOURCE) == ["b"]
    assert first.measure(SOURCE) == ["b"]
    assert first.ran == ["a", "b", "c", "b"]


def test_a_result_is_dropped_if_the_source_changed_meanwhile(first: Experiment) -> None:
    with pytest.raises(SystemExit, match="has changed during `a`"):
        evidence.measure(first.chapter, first.path, lambda: NEXT_COMMIT if first.ran else SOURCE)
    assert not first.path.exists()


def test_the_page_omits_another_release(first: Experiment, second: Experiment) -> None:
    first.measure(SOURCE)
    second.measure(OLD_RELEASE)
    page = page_of(first, second)
    assert "Plain Paxos 0.5.0" in page
    assert page.endswith(
        "## first\n\na and b and c\n\n## second\n\nNot measured with this release.\n"
    )


def test_the_page_omits_an_unfinished_chapter(first: Experiment, second: Experiment) -> None:
    first.measure(SOURCE)
    second.interrupt(SOURCE)
    assert page_of(first, second).endswith("## second\n\nNot measured with this release.\n")


def test_the_page_names_the_commit_of_each_chapter(first: Experiment, second: Experiment) -> None:
    first.measure(SOURCE)
    second.measure(NEXT_COMMIT)
    assert re.findall(r"commit `(\w+)`", page_of(first, second)) == ["aaaaaaaa", "bbbbbbbb"]
