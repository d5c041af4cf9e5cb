"""`paxos explore --kind log`: how options become bounds, and results become text."""

from __future__ import annotations

import json

import pytest

from paxos.cli import main
from paxos.cli._arguments import program
from paxos.cli._teaching.explore_bounds import log_bounds
from paxos.errors import MisuseError
from paxos.proof.verify.log_bounds import LogBounds

SMALL = ["explore", "--kind", "log", "--acceptors", "1", "--taught", "none"]


def bounds_of(*arguments: str) -> LogBounds:
    return log_bounds(program().parse_args(["explore", "--kind", "log", *arguments]))


def test_a_small_log_is_exhausted(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*SMALL, "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert (answer["exhausted"], answer["states"]) == (True, 118)


def test_nodes_combine_all_roles() -> None:
    bounds = bounds_of("--nodes", "3", "--proposers", "2", "--slots", "2", "--crashes", "1")
    assert (bounds.members, bounds.proposers) == (("A", "B", "C"), ("A", "B"))
    assert (bounds.slots, bounds.crashes, bounds.number) == (2, 1, None)


def test_separate_proposers_have_one_ballot_each() -> None:
    bounds = bounds_of("--acceptors", "3", "--change", "A+B+D", "--asked", "P")
    assert (bounds.proposers, bounds.number) == (("P", "Q"), 1)
    assert (bounds.changes, bounds.asked) == ((("A", "B", "D"),), ("P",))


def test_each_proposer_may_be_held_to_one_ballot() -> None:
    assert [bounds_of(*given).once for given in ([], ["--once"])] == [False, True]


def test_an_incomplete_search_is_not_reported_as_a_proof() -> None:
    assert main([*SMALL, "--max-states", "1"]) == 3


def test_a_stale_read_is_saved_as_a_scenario_that_replays(tmp_path, capsys):
    file = str(tmp_path / "stale.scenario")
    assert main(["explore", "--break", "read-waits-for-the-proposed", "--save", file]) == 0
    capsys.readouterr()
    assert main(["replay", file, "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert [(it["invariant"], it["step"]) for it in answer["broken"]] == [("reads-are-fresh", 7)]


def test_the_bounds_of_a_log_rule_imply_a_log():
    assert main(["explore", "--like", "read-asks-a-quorum", "--max-states", "1"]) == 3


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--reads 1 --readers none", "reads need readers"),
        ("--crashing A", "no node can crash"),
        ("--crashing none --crashes 1", "no node can crash"),
        ("--crashing X --crashes 1", "X cannot crash"),
        ("--change A,B", r"write A\+B\+C"),
    ],
)
def test_options_that_would_not_check_what_they_name_are_refused(arguments, error):
    with pytest.raises(MisuseError, match=error):
        bounds_of(*arguments.split())


def test_options_override_the_bounds_of_a_rule():
    bounds = bounds_of("--like", "read-asks-a-quorum", "--readers", "B+C")
    assert (bounds.elected, bounds.reads, bounds.readers) == (True, 1, ("B", "C"))


@pytest.mark.parametrize(
    "arguments",
    [
        ["explore", "--slots", "2"],
        [*SMALL, "--values", "2"],
        [*SMALL, "--nodes", "2"],
        [*SMALL, "--change", "A++B"],
        ["explore", "--kind", "log", "--nodes", "2", "--proposers", "3"],
    ],
    ids=["no log", "values", "nodes and acceptors", "no names", "too many"],
)
def test_conflicting_options_are_refused(arguments: list[str]) -> None:
    assert main(arguments) == 1
