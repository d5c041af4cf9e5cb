"""The explorer's runs of a log open in the lab, and are drawn as files."""

import re
from html import unescape
from pathlib import Path
from random import Random

import pytest

from lab.log_course import WRONG_LOGS
from lab.reader import Reader
from lab.test_finding import found
from paxos.cli import main
from paxos.cli._teaching.explore_bounds import standard_searches
from paxos.lab._model.log_search import SMALL_LOGS
from paxos.lab.state import pack
from paxos.proof.rules.table import RULES
from variants import first_quick

TESTS = Path(__file__).parents[1]
SAVED = TESTS / "verify/fixtures/explored-by-0.6.0.scenario"
FAILURES = {
    "BreaksPromises": "Slot 0 is chosen twice",
    "ForgetsVotes": "Slot 0 is chosen twice",
    "ReadsOneVote": "Slot 1 is chosen twice",
    "KeepsOldMembers": "A alone promised it",
}
each_wrong_log = pytest.mark.parametrize("name", first_quick(FAILURES, 1))


@pytest.fixture
def own(tmp_path):
    (tmp_path / "my.py").write_text(WRONG_LOGS)
    return tmp_path / "my.py"


@pytest.fixture
def open_lab(monkeypatch, capsys):
    """Run `paxos lab`, and follow the link that it prints."""
    monkeypatch.setattr("paxos.cli._teaching.lab.LabServer.serve_forever", lambda _: None)

    def run(*arguments):
        assert main(["lab", "--no-browser", *arguments]) == 0
        return Reader().do("link", re.search(r"#\S+", capsys.readouterr().out)[0])

    return run


def test_a_class_of_a_log_starts_a_log_and_so_does_starting_over(open_lab, own):
    reader = open_lab("--with", f"{own}:ReadsOneVote")
    assert "Write at A" in reader.html
    assert "Write at A" in reader.click("Start over").html
    assert "All nodes run your ReadsOneVote." in reader.html


def test_a_restart_runs_the_recovery_of_the_users_class(open_lab, own):
    reader = open_lab("--with", f"{own}:ForgetsVotes").do("act ask A put tea hot")
    assert "a vote in 1.A" in reader.html
    assert "a vote in 1.A" not in reader.do("act crash A").do("act restart A").html


@each_wrong_log
def test_one_command_opens_the_run_that_breaks_a_log(open_lab, own, name):
    reader = open_lab("--with", f"{own}:{name}", "--find").click("Jump to the failure")
    assert FAILURES[name] in reader.headline
    assert "Below:" in reader.click("See the same steps with our code").html


@each_wrong_log
def test_the_explorer_draws_the_run_that_breaks_a_log(own, name):
    picture = own.with_suffix(".svg")
    assert main(["explore", "--with", f"{own}:{name}", "--svg", str(picture)]) == 1
    assert FAILURES[name] in picture.read_text()


@pytest.mark.long
def test_the_class_in_the_tutorial_fails(open_lab, own):
    page = (TESTS.parent / "docs/learn/from-one-decision-to-a-log.md").read_text()
    own.write_text(re.search(r"```python\n(.*?)```", page, re.DOTALL)[1])
    assert "chosen twice" in open_lab("--with", f"{own}:MyLog", "--find").do("go 99").headline


def test_a_run_that_release_0_6_0_saved_opens(open_lab):
    assert open_lab(str(SAVED)).do("go 99").headline.startswith("B answers: up to slot 0. Violated")


@pytest.mark.parametrize("scenario", [str(SAVED), "log-a-hole-is-filled"], ids=["found", "written"])
def test_a_replayed_log_is_drawn(scenario, tmp_path):
    assert main(["replay", scenario, "--svg", str(tmp_path / "run.svg")]) == 0
    assert "again in slot" in (tmp_path / "run.svg").read_text()


def test_the_lab_searches_the_same_logs_as_the_command():
    assert {search.args[0] for search in standard_searches("log", None).values()} == {*SMALL_LOGS}


@pytest.mark.long
def test_the_real_log_has_no_failure():
    assert ": no failure. " in found(Reader().do("start log")).hint


@pytest.mark.long
@pytest.mark.parametrize("rule", [rule.id for rule in RULES if rule.way])
def test_the_search_ends_at_a_failure_for_each_rule_that_offers_it(rule):
    reader = found(Reader().do(f"without {rule}").click("Find a failure")).do("go 99")
    assert re.search("Violated|!$", reader.headline)


def test_no_search_is_offered_for_a_rule_about_sessions():
    assert "Find a failure" not in Reader().do("without retry-is-answered").html


@pytest.mark.parametrize("seed", first_quick(range(8), 1))
def test_every_step_that_an_explored_run_offers_can_be_taken(seed):
    random = Random(seed)
    whole_nodes = " elected=1 reads=1" if seed % 2 else ""
    opening = f"cluster explored-log members=A+B+C proposers=A+B crashes=1 changes=A+B{whole_nodes}"
    reader = Reader().do("link", f"#0.{pack(opening)}")
    for _ in range(30):
        actions = re.findall(r'data-do="(act [^"]*|play|go -1|quiz)"', reader.html)
        reader.do(unescape(random.choice(actions)))
        assert not reader.state.get("is_trouble"), reader.hint
