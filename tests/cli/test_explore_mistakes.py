"""`paxos explore` without bounds: it finds the bugs in a modified algorithm."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from paxos.cli import main
from paxos.cli._teaching.explore import MAX_STATES_PER_SEARCH
from paxos.cli._teaching.explore_bounds import standard_searches
from paxos.node import Acceptor
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import RULES
from paxos.proof.sim.campaign import make_options
from paxos.proof.sim.outcome import simulate
from paxos.proof.verify import SearchPlan

Capture = pytest.CaptureFixture[str]

EXPLORED = [r for r in RULES if r.found_by in (FoundBy.EXPLORER, FoundBy.EXACT_COUNT) or r.way]
FINDABLE = [rule for rule in EXPLORED if not rule.bounds.get("elected")]
"""The default searches run no whole log nodes."""

TRY_FIRST = {
    "--kind roles --ballots 3 --no-hints": {
        "accept-promises-too",
        "adopts-by-id",
        "adopts-the-highest",
    },
    "--spec lamport --acceptors 2": {"equal-prepare-equal-answer", "promise-tells-the-voted-id"},
    "--proposers 1 --ballots 1 --crashes 1 --no-restarts": {
        "a-quorum-is-enough",
        "accepts-go-to-all",
        "persist-covers-its-own",
    },
    "--kind roles --acceptors 2 --phase1 1 --crashes 1 --no-hints": {"promise-and-vote-are-two"},
}
"""Searches that find these mutants, for which the earlier searches take long and find nothing."""


def test_a_bug_is_shown_with_its_line_and_the_steps_before_it(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    def receive_accept(self: Any, accept: Any) -> Any:
        return self, accept.propsal

    monkeypatch.setattr(Acceptor, "receive_accept", receive_accept)
    assert main(["explore"]) == 1
    said = capsys.readouterr()
    assert "deliver A>A accept 1.A=a\n" in said.out
    error = "A fails: AttributeError: 'Accept' object has no attribute 'propsal'"
    assert error in said.err
    assert f" ({__file__}:" in said.err
    assert "`return self, accept.propsal`" in said.err
    assert len(said.err.splitlines()) == 1


@pytest.mark.long
@pytest.mark.parametrize("rule", FINDABLE, ids=lambda rule: rule.id)
def test_the_default_searches_find_the_mutant_of_each_rule(rule: Rule) -> None:
    plan = SearchPlan(
        watch=lambda so_far: "enough" if so_far.states > MAX_STATES_PER_SEARCH else None
    )
    searches = standard_searches(None, rule.id)
    lines = sorted(searches, key=lambda line: rule.id not in TRY_FIRST.get(line, ()))
    assert any(searches[line](plan).violation is not None for line in lines)


# Custom classes.


@pytest.fixture
def my_file(tmp_path: Path) -> Path:
    file = tmp_path / "my homework.py"
    file.write_text(
        "from neighbour import Accepted\n"
        "from paxos import Acceptor\n\n"
        "class VotesForEverything(Acceptor):\n"
        "    def receive_accept(self, accept):\n"
        "        vote = accept.proposal\n"
        "        return type(self)(vote.id, vote), Accepted(vote)\n\n"
        "class Other: pass\n"
    )
    (tmp_path / "neighbour.py").write_text("from paxos import Accepted\n")
    return file


@pytest.mark.long
@pytest.mark.parametrize("named", ["", ":VotesForEverything"])
def test_a_custom_class_replaces_the_built_in_one(
    named: str, my_file: Path, capsys: Capture
) -> None:
    """Also in a log. `tests/docs/test_exercise.py` has one decision."""
    assert main(["explore", "--kind", "log", "--with", f"{my_file}{named}"]) == 1
    assert "paxos: agreement is broken" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("named", "advice"),
    [
        ("my homework.py:Other", "Derive it from one of Acceptor, Proposer, "),
        ("my homework.py:Missing", "defines no class Missing"),
        ("none.py:MyAcceptor", "there is no file"),
        ("MyAcceptor", "write it as my.py:MyAcceptor"),
    ],
)
def test_an_invalid_custom_class_is_refused_with_advice(
    named: str, advice: str, my_file: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(my_file.parent)
    assert main(["explore", "--with", named]) == 1
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize("text", ["import missing_module", "1 +", "import sys; sys.exit()"])
def test_an_import_error_is_reported_with_its_line(
    text: str, tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "my.py"
    file.write_text(f"\n{text}\n")
    assert main(["explore", "--with", str(file)]) == 1
    said = capsys.readouterr().err
    assert f"paxos: cannot import {file}: " in said
    assert "line 2" in said or f"{file}:2" in said


def test_a_bug_in_a_custom_class_is_simulated_and_replayed_to_its_line(
    tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "my.py"
    file.write_text(
        "from paxos import Acceptor\n\n"
        "class MyAcceptor(Acceptor):\n"
        "    def receive_accept(self, accept):\n"
        "        return self, accept.propsal\n"
    )
    own = ["--with", f"{file}:MyAcceptor"]
    line = "my.py:5: `return self, accept.propsal`"
    assert main(["sim", "--seed", "0", *own, "--save", str(tmp_path)]) == 1
    said = capsys.readouterr().out
    assert line in said
    assert " ".join(own) in said
    assert main(["replay", str(tmp_path / "no-surprise-0.scenario"), *own]) == 0
    assert main(["replay", "01", *own]) == 1
    said = capsys.readouterr().out
    assert "BROKEN no-surprise: AttributeError: 'Accept' object has no attribute " in said
    assert f"({tmp_path}/{line})" in said


@pytest.mark.parametrize(
    ("method", "error"),
    [
        (
            "recieve_accept",
            "which Acceptor does not define, so nothing would call it. Did you mean",
        ),
        ("receive_prepare", "this method must return the next state"),
    ],
)
def test_an_unused_method_or_a_missing_return_value_is_explained(
    method: str, error: str, tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "my.py"
    file.write_text(
        "from paxos import Acceptor\n\n"
        f"class MyAcceptor(Acceptor):\n    def {method}(self, message):\n        pass\n"
    )
    assert main(["explore", "--with", str(file)]) == 1
    assert error in capsys.readouterr().err


def test_an_infinite_loop_in_a_custom_class_is_located_on_interrupt(
    tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "my.py"
    file.write_text(
        "from paxos import Acceptor\n\n"
        "class MyAcceptor(Acceptor):\n"
        "    def receive_prepare(self, prepare):\n"
        "        raise KeyboardInterrupt  # as if somebody had pressed Ctrl-C here\n"
    )
    assert main(["explore", "--with", f"{file}:MyAcceptor"]) == 3
    assert f"paxos: interrupted at {file}:5: `raise Key" in capsys.readouterr().err


# Custom quorums.


def quorums_file(directory: Path, phase1: str, phase2: str) -> str:
    file = directory / "quorums.py"
    file.write_text(
        "from paxos import Quorums\n\n"
        "def has(quorums, nodes):\n"
        "    return any(set(quorum) <= set(nodes) for quorum in quorums.split())\n\n"
        "class Listed(Quorums):\n"
        f"    def has_phase1(self, nodes): return has({phase1!r}, nodes)\n"
        f"    def has_phase2(self, nodes): return has({phase2!r}, nodes)\n"
        "    def blocks_phase1(self, no): return not self.has_phase1({*self.members} - {*no})\n"
        "    def blocks_phase2(self, no): return not self.has_phase2({*self.members} - {*no})\n"
    )
    return str(file)


OF_THREE = ["C", "AB", "A BC", "AB AC BC"]


@pytest.mark.long
@pytest.mark.parametrize("phase1", OF_THREE)
@pytest.mark.parametrize("phase2", OF_THREE)
def test_custom_quorums_pass_if_and_only_if_they_intersect(
    phase1: str, phase2: str, tmp_path: Path, capsys: Capture
) -> None:
    meet = all({*one} & {*other} for one in phase1.split() for other in phase2.split())
    own = quorums_file(tmp_path, phase1, phase2)
    code = main(["explore", "--with", own, "--nodes", "3", "--no-hints"])
    is_refuted = "agreement is broken" in capsys.readouterr().err
    assert (code, is_refuted) == ((0, False) if meet else (1, True))


def test_a_grid_with_rows_as_both_quorum_types_yields_a_counterexample(
    tmp_path: Path, capsys: Capture
) -> None:
    own = quorums_file(tmp_path, "ABC DEF GHI", "ABC DEF GHI")
    assert main(["explore", "--with", own, "--nodes", "9", "--max-states", "40000"]) == 1
    said = capsys.readouterr().out
    assert "phase-1 quorum {A B C} and phase-2 quorum {D E F} do not intersect" in said
    assert "BROKEN agreement" in said


def test_disjoint_quorums_fail_even_if_the_bounds_hide_the_counterexample(
    tmp_path: Path, capsys: Capture
) -> None:
    own = quorums_file(tmp_path, "A", "B")
    assert main(["explore", "--with", own, "--nodes", "2", "--ballots", "1"]) == 3
    assert "do not intersect" in capsys.readouterr().err


def test_quorums_over_unknown_nodes_are_refused(tmp_path: Path, capsys: Capture) -> None:
    assert main(["explore", "--with", quorums_file(tmp_path, "CD", "CD"), "--nodes", "2"]) == 1
    assert "Listed has no quorums among A, B" in capsys.readouterr().err


def test_nonintersecting_quorum_sizes_yield_a_counterexample(
    tmp_path: Path, capsys: Capture
) -> None:
    file = str(tmp_path / "my.scenario")
    assert main(["explore", "--nodes", "4", "--phase1", "2", "--phase2", "2", "--save", file]) == 1
    assert "agreement is broken" in capsys.readouterr().err
    assert main(["replay", file]) == 0
    assert "BROKEN agreement" in capsys.readouterr().out


@pytest.mark.long
def test_a_correct_grid_passes_the_simulator(tmp_path: Path) -> None:
    options = make_options(4, 4, "all", None, None, quorums_file(tmp_path, "AB CD", "AC BD"))
    assert {seed: broken for seed in range(60) if (broken := simulate(seed, options).broken)} == {}
