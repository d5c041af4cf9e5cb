"""`paxos prove`: its output and its exit codes."""

import json
import time

import pytest

from paxos.cli import main
from paxos.proof.induction.invariant import LEMMAS

CARELESS = """
from paxos import Accepted, Acceptor

class Careless(Acceptor):
    def receive_accept(self, accept):
        promised = max(self.promised, accept.proposal.id)
        return type(self)(promised, accept.proposal), Accepted(accept.proposal)
"""

PICKY = """
from paxos import Acceptor

class Picky(Acceptor):
    def receive_accept(self, accept):
        return super().receive_accept(accept) if accept.proposal.value else (self, None)
"""


def run_json(capsys, *arguments):
    code = main(["prove", "--json", *arguments])
    return code, json.loads(capsys.readouterr().out)


@pytest.mark.long
def test_three_nodes_are_proved_in_under_a_minute(capsys):
    started = time.process_time()
    assert main(["prove"]) == 0
    assert time.process_time() - started < 60
    printed = capsys.readouterr().out
    assert "members A, B, C;" in printed
    assert f"proved: {len(LEMMAS)} lemmas" in printed
    assert "Not covered: progress" in printed


@pytest.mark.long
def test_weights_and_quorum_sizes_reach_the_proof(capsys):
    code, answer = run_json(capsys, "--weights", "2,1", "--phase1", "3", "--phase2", "1")
    assert (code, answer["proved"], answer["failure"]) == (0, True, None)
    assert (answer["weights"], answer["phase1"], answer["phase2"]) == ({"A": 2, "B": 1}, 3, 1)


@pytest.mark.long
def test_a_failure_shows_the_lemma_method_state_and_next_step(tmp_path, capsys):
    file = tmp_path / "my.py"
    file.write_text(CARELESS)
    assert main(["prove", "--nodes", "1", "--with", f"{file}:Careless"]) == 1
    printed = capsys.readouterr().out
    assert "with Careless; all other classes are the library's" in printed
    assert "NOT proved: Acceptor.receive_accept breaks proposals-are-safe" in printed
    assert "in this state\n  acceptor A" in printed
    assert "acceptor A: Acceptor.receive_accept(Accept(Proposal(" in printed
    assert "leads to\n" in printed
    assert "may be unreachable" in printed
    assert f"`paxos explore --with {file}:Careless` searches for a real run" in printed


@pytest.mark.long
def test_the_break_option_succeeds_if_the_mutant_violates_a_lemma(capsys):
    code, answer = run_json(capsys, "--break", "quorums-meet")
    assert (code, answer["proved"], list(answer["weights"])) == (0, False, ["A", "B"])
    assert answer["failure"]["cause"] == "violation"
    assert answer["failure"]["example"]["after"]


@pytest.mark.long
def test_the_example_of_the_manual_shows_a_state(capsys):
    assert main(["prove", "--break", "promise-refuses-lower"]) == 0
    assert "in this state\n  acceptor A" in capsys.readouterr().out


@pytest.mark.long
def test_the_break_option_fails_if_the_mutant_is_safe(capsys):
    code, answer = run_json(capsys, "--break", "sends-again", "--nodes", "1")
    assert (code, answer["proved"]) == (1, True)
    assert "still safe" in answer["error"]


def test_an_unsupported_operation_is_inconclusive_and_shows_its_line(tmp_path, capsys):
    file = tmp_path / "my.py"
    file.write_text(PICKY)
    code, answer = run_json(capsys, "--nodes", "1", "--with", str(file))
    assert (code, answer["proved"], answer["classes"]) == (3, False, ["Picky"])
    assert f"it applies bool() to a value ({file}:6: `return super()" in answer["error"]


def test_a_rule_outside_the_proof_is_inconclusive(capsys):
    code, answer = run_json(capsys, "--break", "late-comers-are-told")
    assert (code, answer["proved"]) == (3, False)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--nodes 6", "the limit is 5"),
        ("--phase1 1", "may not intersect"),
        ("--break no-such-rule", "there is no rule"),
        ("--with missing.py", "there is no file"),
    ],
)
def test_a_request_that_cannot_be_proved_names_the_cause(arguments, reason, capsys):
    code, answer = run_json(capsys, *arguments.split())
    assert code == 1
    assert reason in answer["error"]


def test_the_lemmas_can_be_listed(capsys):
    code, answer = run_json(capsys, "--lemmas")
    assert code == 0
    assert [lemma["name"] for lemma in answer["lemmas"]] == [lemma.name for lemma in LEMMAS]
