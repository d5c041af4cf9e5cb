"""`paxos explore`: how options become bounds, and results become text and exit codes."""

from __future__ import annotations

import json
from dataclasses import replace
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from paxos import MisuseError
from paxos.cli import main
from paxos.cli._arguments import program
from paxos.cli._shell.progress import GIB, ProgressLine, usable_memory, watch_search
from paxos.cli._teaching import explore
from paxos.cli._teaching.explore_bounds import decision_bounds
from paxos.proof import verify
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.trace import Broke
from paxos.proof.sim.player import play
from paxos.proof.verify import Bounds, Progress
from paxos.proof.verify.verdicts import Violation

Capture = pytest.CaptureFixture[str]

SMALL = ["explore", "--kind", "roles", "--acceptors", "2", "--values", "1", "--ballots", "2"]
QUICK = [*SMALL, "--no-hints"]


def told(capture: Capture) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(capture.readouterr().out)
    return answer


def bounds_of(*arguments: str) -> Bounds:
    """The bounds of a command line."""
    options = program().parse_args(["explore", *arguments])
    return decision_bounds(options, None if options.breaks is None else rule_of(options.breaks))


# Results.


def test_an_exhausted_exploration_exits_with_zero(capsys: Capture) -> None:
    assert main(QUICK) == 0
    said = capsys.readouterr()
    assert "exhausted: all states within these bounds were seen" in said.out
    for heading in ("always", "sometimes", "when quiet"):
        assert f"\n{heading}\n" in said.out
    assert "holds   promise-kept " in said.out
    assert "untried agreement " in said.out  # there is only one value
    assert "Not tested: more than 2 ballots (--ballots), any crash (--crashes), logs" in said.out
    assert said.err == ""


def test_an_incomplete_exploration_exits_with_three(capsys: Capture) -> None:
    assert main([*QUICK, "--max-states", "1"]) == 3
    said = capsys.readouterr()
    assert "NOT exhausted" in said.out
    assert "This proves nothing" in said.err
    assert "so far  agreement " in said.out
    assert "holds" not in said.out


def test_json_output_has_exact_counts_and_each_verdict(capsys: Capture) -> None:
    assert main([*QUICK, "--json"]) == 0
    answer = told(capsys)
    assert (answer["ok"], answer["exhausted"], answer["stopped"]) == (True, True, None)
    assert answer["states"] > answer["quiet"] > 0
    assert answer["depth"] > 0
    verdicts = {(each["holds"], each["tested"], each["verdict"]) for each in answer["always"]}
    assert verdicts == {(True, True, "holds"), (True, False, "untried")}
    assert answer["bytes"] > 0
    assert answer["when_quiet"][0]["id"] == "decides-when-quiet"
    assert {"id", "sentence", "reached"} == answer["sometimes"][0].keys()
    assert (answer["violated"], answer["steps"], answer["scenario"]) == (None, None, None)


@pytest.mark.long
def test_symmetric_states_are_visited_once_by_default(
    capsys: Capture,
) -> None:
    three = ["explore", "--kind", "roles", "--no-hints", "--values", "1"]
    assert main([*three, "--json"]) == 0
    once = told(capsys)
    assert main([*three, "--no-symmetry", "--json"]) == 0
    each = told(capsys)
    assert once["states"] < each["states"] <= once["renamings"] * once["states"]
    assert (each["renamings"], once["exhausted"]) == (1, True)
    assert main(three) == 0
    assert "each represents up to 6 symmetric states" in capsys.readouterr().out


def test_the_state_count_matches_tlc_for_lamports_specification(capsys: Capture) -> None:
    assert main(["explore", "--spec", "lamport", "--acceptors", "2", "--json"]) == 0
    answer = told(capsys)
    assert (answer["distinct"], answer["depth"], answer["exhausted"]) == (145, 12, True)
    assert main(["explore", "--spec", "lamport", *SMALL[3:]]) == 0
    assert "81 states of the specification" in capsys.readouterr().out


def test_a_count_that_reaches_a_limit_is_incomplete(capsys: Capture) -> None:
    assert main(["explore", "--spec", "lamport", "--max-states", "1"]) == 3
    said = capsys.readouterr()
    assert "NOT exhausted" in said.out
    assert "not exhausted" in said.err


def test_a_mutants_state_count_is_compared_with_the_specification(
    capsys: Capture,
) -> None:
    spec = ["explore", "--spec", "lamport", *SMALL[3:]]
    assert main([*spec, "--break", "equal-prepare-equal-answer", "--json"]) == 0
    answer = told(capsys)
    assert (answer["violated"], answer["distinct"], answer["specification"]) == (
        "exact-count",
        196,
        81,
    )
    assert main([*spec, "--break", "quorum-of-votes"]) == 1
    said = capsys.readouterr().err
    assert "as many states as in Lamport's specification" in said
    assert said.rstrip().endswith(": 81")


@pytest.mark.parametrize(
    ("limit", "explanation"),
    [
        ("--seconds 0", "is not a number above 0, such as 0.5 or 60"),
        ("--memory nan", "is not a size"),
        ("--seconds soon", "is not a duration"),
    ],
)
def test_an_invalid_limit_is_explained(limit: str, explanation: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit):
        main(["explore", *limit.split()])
    assert explanation in capsys.readouterr().err


# A rule that is left out.


def test_a_broken_rule_yields_a_replayable_scenario(tmp_path: Path, capsys: Capture) -> None:
    saved, picture, text = (tmp_path / name for name in ("x.scenario", "x.svg", "x.mmd"))
    also = ["--save", str(saved), "--svg", str(picture), "--mermaid", str(text)]
    assert main(["explore", "--break", "ids-name-their-node", "--json", *also]) == 0
    answer = told(capsys)
    assert (answer["ok"], answer["violated"]) == (True, "one-value-an-id")
    assert answer["scenario"] == saved.read_text()
    played = play(answer["scenario"])
    assert [broken.invariant for broken in played.broken] == ["one-value-an-id"]
    assert answer["steps"] == len(played.commands) < 40
    assert main(["replay", str(saved)]) == 0
    assert "Without ids-name-their-node" in picture.read_text()
    assert text.read_text().startswith("sequenceDiagram")


def test_a_counterexample_ends_with_a_description_of_its_last_step(capsys: Capture) -> None:
    assert main(["explore", "--break", "quorums-meet"]) == 0
    said = capsys.readouterr().out
    assert "\n# The rule: " in said
    assert "BROKEN learns-what-is-chosen" in said
    assert "breaks learns-what-is-chosen: " in said.splitlines()[-1]


def test_a_rule_can_be_disabled_with_custom_bounds(capsys: Capture) -> None:
    assert main(["explore", "--break", "quorums-meet", "--ballots", "1", "--json"]) == 0
    assert told(capsys)["violated"] == "learns-what-is-chosen"


def test_a_surviving_mutant_exits_with_one(capsys: Capture) -> None:
    """With a single ballot, there is no earlier one to remember."""
    assert main([*QUICK, "--break", "adopts-the-highest"]) == 1
    assert "nothing goes wrong within these bounds" in capsys.readouterr().err


def test_a_mutant_that_violates_no_invariant_is_caught_by_the_state_count(capsys: Capture) -> None:
    size = ["--acceptors", "2", "--values", "1"]
    assert main(["explore", "--break", "equal-prepare-equal-answer", *size, "--json"]) == 0
    answer = told(capsys)
    assert answer["violated"] == "exact-count"
    assert answer["distinct"] != answer["specification"] == 81


def test_a_rule_that_cannot_be_explored_suggests_an_alternative(capsys: Capture) -> None:
    assert main(["explore", "--break", "failed-sync-is-final"]) == 1
    assert "cannot detect a violation of failed-sync-is-final" in capsys.readouterr().err


def test_an_unknown_rule_is_refused(capsys: Capture) -> None:
    assert main(["explore", "--break", "promise-nothing"]) == 1
    assert "`paxos rules` lists them" in capsys.readouterr().err


def test_the_correct_code_passes_within_the_bounds_of_a_rule(capsys: Capture) -> None:
    assert main(["explore", "--like", "quorums-meet", "--json"]) == 0
    answer = told(capsys)
    assert (answer["exhausted"], answer["violated"]) == (True, None)


def test_a_violation_that_only_the_explorer_detects_ends_the_transcript() -> None:
    """A replay checks only what happens, not what fails to happen."""
    result = verify.explore(verify.bounds_of(rule_of("quorums-meet")))
    assert result.counterexample is not None
    quiet = Violation("decides-when-quiet", "nobody knows of a decision")
    wrong = replace(result.counterexample, violation=quiet)
    found = explore.Exploration([replace(result, violation=quiet, counterexample=wrong)], 1.0)
    assert found.happenings[-1] == Broke(*quiet)
    assert found.title == f"decides-when-quiet breaks in {wrong.steps} steps"


def test_the_break_and_like_options_are_mutually_exclusive(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["explore", "--like", "quorums-meet", "--break", "quorums-meet"])
    assert ended.value.code == 2
    assert "not allowed with" in capsys.readouterr().err


# Options.


def test_two_of_three_nodes_propose_by_default() -> None:
    bounds = bounds_of()
    assert bounds.cluster.members == ("A", "B", "C")
    assert bounds.cluster.kind is Kind.NODE
    assert bounds.proposals == (("A", "a"), ("B", "b"))
    assert (bounds.ballots, bounds.crashes, bounds.timeouts) == (2, 0, 0)


def test_each_option_sets_its_bound() -> None:
    size = ["--nodes", "5", "--ballots", "3", "--crashes", "1", "--timeouts", "4"]
    bounds = bounds_of("--kind", "heartbeat", *size)
    assert bounds.cluster.members == ("A", "B", "C", "D", "E")
    assert bounds.cluster.kind is Kind.HEARTBEAT
    assert (bounds.ballots, bounds.crashes, bounds.timeouts) == (3, 1, 4)


@pytest.mark.parametrize(
    ("proposers", "values", "proposals"),
    [
        ("3", "2", (("A", "a"), ("B", "b"), ("C", "a"))),
        ("1", "2", (("A", "a"), ("A", "b"))),
        ("2", "1", (("A", "a"), ("B", "a"))),
    ],
)
def test_values_are_assigned_to_proposers(
    proposers: str, values: str, proposals: tuple[tuple[str, str], ...]
) -> None:
    assert bounds_of("--proposers", proposers, "--values", values).proposals == proposals


def test_with_separate_roles_each_ballot_has_a_proposer_of_any_value() -> None:
    bounds = bounds_of("--acceptors", "5", "--values", "2", "--ballots", "3")
    assert bounds.cluster.members == ("A1", "A2", "A3", "A4", "A5")
    assert bounds.cluster.proposers == ("P1", "P2", "P3")
    assert len(bounds.proposals) == 3 * 2
    assert (bounds.ballots, bounds.number, bounds.hints) == (3, 1, True)


def test_each_phase_has_its_own_quorum_size() -> None:
    quorums = bounds_of("--phase1", "3", "--phase2", "1").cluster.quorums
    assert quorums.has_phase2(["A"])
    assert not quorums.has_phase1(["A", "B"])


def test_hints_are_disabled_only_on_request() -> None:
    assert bounds_of().hints is True
    assert bounds_of("--no-hints").hints is False
    assert bounds_of("--break", "promise-survives").hints is False
    assert bounds_of("--break", "promise-survives", "--hints").hints is True


def test_proposers_may_retry_if_there_are_more_ballots_than_proposers() -> None:
    bounds = bounds_of("--kind", "roles", "--proposers", "1", "--ballots", "3")
    assert bounds.cluster.proposers == ("P1",)
    assert (bounds.ballots, bounds.number) == (3, None)


def test_options_override_the_bounds_of_a_rule() -> None:
    rule = rule_of("promise-survives")
    bounds = bounds_of("--break", rule.id, "--ballots", "4")
    assert bounds.cluster.breaks == rule.id
    assert (bounds.ballots, bounds.crashes) == (4, rule.bounds["crashes"])


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("--timeouts 2", "--kind heartbeat"),
        ("--slow-disks", "--kind heartbeat"),
        ("--kind node --acceptors 3", "--nodes"),
        ("--kind roles --nodes 3", "--acceptors"),
        ("--nodes 2 --proposers 3", "no more proposers than nodes"),
        ("--nodes 27", "at most 26 nodes"),
        ("--values 27", "at most 26 values"),
    ],
)
def test_conflicting_options_are_explained(arguments: str, advice: str) -> None:
    with pytest.raises(MisuseError, match=advice):
        bounds_of(*arguments.split())


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("--nodes 3", "--acceptors"),
        ("--kind heartbeat", "--acceptors"),
        ("--timeouts 1", "no timers"),
        ("--proposers 1", "one proposer"),
        ("--like quorums-meet", "one proposer"),
        ("--svg x.svg", "counting states produces none"),
    ],
)
def test_specification_mode_refuses_unsupported_options(
    arguments: str, advice: str, capsys: Capture
) -> None:
    assert main(["explore", "--spec", "lamport", *arguments.split()]) == 1
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--nodes", "--ballots", "--max-states"])
@pytest.mark.parametrize("number", ["0", "-1", "x", "1.5"])
def test_an_invalid_count_is_a_usage_error(option: str, number: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["explore", f"{option}={number}"])
    assert ended.value.code == 2
    assert "not an integer >= 1" in capsys.readouterr().err


def test_an_interrupted_exploration_is_reported(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(explore, "searches_of", interrupted)
    assert main(QUICK) == 3
    assert capsys.readouterr().err == "paxos: interrupted\n"


# Limits and progress.


def watching(*arguments: str, after: float = 0.0) -> str | None:
    """Why a search with these options stops, after so many seconds at 1,000 states and 2 GiB."""
    options = program().parse_args(["explore", *arguments])
    now = 0.0
    line = ProgressLine(Console(file=StringIO()), lambda: now)
    now = after
    return watch_search(options, line)(Progress(states=1000, bytes=2 * GIB))


def test_each_limit_is_reported_when_it_is_reached() -> None:
    enough = ["--memory", "3"]
    assert watching(*enough, "--max-states", "1001", "--seconds", "60", after=59) is None
    assert "limit of 1,000 states" in str(watching(*enough, "--max-states", "1000"))
    assert "60 seconds" in str(watching(*enough, "--seconds", "60", after=60))
    assert "2.0 GiB" in str(watching("--memory", "2"))


def test_memory_has_a_limit_even_if_none_is_given(monkeypatch: pytest.MonkeyPatch) -> None:
    assert (usable_memory() or 0) > 0
    monkeypatch.setattr("paxos.cli._shell.progress.usable_memory", lambda: 1.5)
    assert "1.5 GiB" in str(watching())


def test_a_search_shows_its_progress() -> None:
    out, now = StringIO(), 0.0
    line = ProgressLine(Console(file=out, width=200), lambda: now)
    watch = watch_search(program().parse_args(["explore", "--memory", "9"]), line)
    now = 10.0
    assert watch(Progress(states=1000, depth=7, frontier=50, bytes=3 * GIB)) is None
    figures = "1,000 states, 100 per second, frontier 50, depth 7, 3.00 GiB"
    assert out.getvalue() == f"10 s: {figures}\n"
