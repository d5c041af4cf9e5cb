"""`paxos rules`: the table of rules, and one of them in full."""

from __future__ import annotations

import json
import os
import pty
import re
import subprocess
import sys
from contextlib import suppress
from typing import Any

import pytest

from paxos.cli import main
from paxos.proof.rules import reading
from paxos.proof.rules.table import RULES
from variants import first_quick

Capture = pytest.CaptureFixture[str]
RULE = RULES[0]


def told(capture: Capture) -> list[dict[str, Any]]:
    rules: list[dict[str, Any]] = json.loads(capture.readouterr().out)
    return rules


def listed(capture: Capture) -> dict[str, str]:
    """What the list says of each rule, its lines joined."""
    entries = re.findall(r"^  (\S+) +(\S.*(?:\n {8,}.*)*)", capture.readouterr().out, re.MULTILINE)
    return {rule_id: " ".join(text.split()) for rule_id, text in entries}


def test_all_rules_are_listed_with_their_statements(capsys: Capture) -> None:
    assert main(["rules"]) == 0
    assert listed(capsys) == {rule.id: rule.rule for rule in RULES}


@pytest.mark.parametrize("terminal", [None, 60, 132])
def test_the_list_fits_the_screen(
    terminal: int | None, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    if terminal is not None:
        monkeypatch.setenv("TTY_COMPATIBLE", "1")
        monkeypatch.setenv("NO_COLOR", "1")
        monkeypatch.setenv("COLUMNS", str(terminal))
    assert main(["rules"]) == 0
    widths = [len(line) for line in capsys.readouterr().out.splitlines()]
    assert (terminal or 80) - 20 < max(widths) <= (terminal or 80)


def test_json_output_has_all_fields_of_each_rule(capsys: Capture) -> None:
    assert main(["rules", "--json"]) == 0
    rules = told(capsys)
    assert [each["id"] for each in rules] == [rule.id for rule in RULES]
    for each in rules:
        assert {"id", "rule", "source", "mutant", "scenario", "test", "lesson"} <= each.keys()
        assert 0 <= each["lesson"]["right"] < len(each["lesson"]["answers"])


def test_one_rule_is_explained_and_its_question_comes_first(capsys: Capture) -> None:
    assert main(["rules", RULE.id]) == 0
    said = " ".join(capsys.readouterr().out.split())
    for face in (RULE.rule, RULE.source, RULE.story, RULE.mutant):
        assert face in said
    assert RULE.test in said.replace(" ", "")
    answer = f"Answer: {RULE.lesson.right + 1}. {RULE.lesson.why}"
    assert said.index(RULE.lesson.question) < said.index(answer) < said.index(RULE.rule)


@pytest.mark.parametrize(
    ("typed", "verdict"),
    [
        (f"{RULE.lesson.right + 1}", "Right."),
        *(
            pytest.param(typed, verdict, marks=pytest.mark.long)
            for typed, verdict in [
                (f"9\n{RULE.lesson.right + 2}", f"No, the answer is {RULE.lesson.right + 1}."),
                ("", f"Answer: {RULE.lesson.right + 1}."),
                ("\x04", f"Answer: {RULE.lesson.right + 1}."),  # end of file
            ]
        ),
    ],
)
def test_the_quiz_waits_for_an_answer_on_a_terminal(typed: str, verdict: str) -> None:
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "paxos", "rules", RULE.id]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as rules:
        os.close(theirs)
        shown = b""
        while b"Your answer" not in shown:
            shown += os.read(ours, 65536)
        assert RULE.lesson.why.split()[-1] not in shown.decode()
        os.write(ours, typed.encode() + b"\n")
        with suppress(OSError):  # how Linux signals EOF on a pty
            while chunk := os.read(ours, 65536):
                shown += chunk
        assert rules.wait() == 0
    os.close(ours)
    assert verdict in shown.decode()
    assert RULE.mutant in shown.decode()


@pytest.mark.parametrize("rule_id", first_quick([rule.id for rule in RULES], 10))
def test_every_rule_can_be_explained(rule_id: str, capsys: Capture) -> None:
    assert main(["rules", rule_id, "--json"]) == 0
    assert [each["id"] for each in told(capsys)] == [rule_id]


def test_a_log_rule_comes_with_its_command_and_shortest_counterexample(capsys: Capture) -> None:
    assert main(["rules", "stays-in-its-window"]) == 0
    said = " ".join(capsys.readouterr().out.split())
    assert "paxos sim --kind log --break stays-in-its-window --seeds 2000 --until-failure" in said
    assert "5. P is asked for p1 Broken: P proposes in slot 1, and slot 0 is not chosen" in said


def test_an_inherited_log_rule_shows_the_log_command(capsys: Capture) -> None:
    assert main(["rules", "disk-before-vote"]) == 0
    said = " ".join(capsys.readouterr().out.split())
    assert "paxos replay break-disk-before-vote" in said
    assert "paxos sim --kind log --break disk-before-vote" in said


def test_an_unknown_rule_suggests_the_closest(capsys: Capture) -> None:
    for command in (["rules"], ["explore", "--break"], ["sim", "--break"]):
        assert main([*command, f"{RULE.id}x"]) == 1
        assert f"Did you mean {RULE.id}?" in capsys.readouterr().err


def test_an_ambiguous_partial_name_suggests_all_matches(capsys: Capture) -> None:
    assert main(["rules", "adopts"]) == 1
    suggested = re.findall(r"adopts-[a-z-]+", capsys.readouterr().err)
    assert suggested == [rule.id for rule in RULES if "adopts" in rule.id]


def test_an_error_in_a_rule_file_is_reported_in_one_line(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "paxos.cli._teaching.rules")
    monkeypatch.delitem(sys.modules, "paxos.proof.rules.table")
    monkeypatch.setattr(reading, "read", lambda name: reading.parse("### no-chapter\n", name))
    assert main(["rules"]) == 1
    error = "paxos: roles.md:1: begin a chapter with ## and each of its rules with ###\n"
    assert capsys.readouterr() == ("", error)
