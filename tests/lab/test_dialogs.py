"""The dialogs for stories, rules, questions and source code."""

from __future__ import annotations

import re
from html import unescape
from pathlib import Path

import pytest

import paxos
from lab.reader import Reader
from paxos.lab._html.dialogs import FILES
from paxos.proof.rules.table import RULES
from paxos.proof.scenario.transcript import shipped


def offered(reader: Reader, verb: str) -> list[str]:
    """What the buttons of this verb in the dialog are about."""
    dialog = reader.html.partition("<dialog")[2]
    return re.findall(f'data-do="{verb} ([^"]*)"', dialog)


def test_each_story_is_listed_once_with_the_introductory_ones_first() -> None:
    stories = offered(Reader().do("open stories"), "start")
    there = [name for name in shipped() if not name.startswith(("break-", "bug-"))]
    assert sorted(stories) == there
    assert stories[0] == "01-three-nodes-agree"


def test_each_rule_with_a_demonstrable_failure_is_listed_once() -> None:
    rules = offered(Reader().do("open rules"), "rule")
    shown = [rule for rule in RULES if rule.scenario or (rule.is_of_a_log and rule.shown_by)]
    assert sorted(rules) == sorted(rule.id for rule in shown)


def test_questions_lead_through_all_rules() -> None:
    reader, asked = Reader().do("open questions"), set()
    while (following := offered(reader.do("pick 0"), "rule")[0]) not in asked:
        asked.add(following)
        reader.do(f"rule {following}")
    assert len(asked) == len([rule for rule in RULES if rule.scenario])


def test_a_question_explains_its_terms() -> None:
    reader = Reader().do("open questions").do("rule quorum-of-votes")
    assert "To accept a value is to vote for it." in reader.html


@pytest.mark.parametrize(
    ("clicks", "function"),
    [
        (["start 01-three-nodes-agree", "go 0"], "receive_accept"),
        (["act propose A tea"], "prepare"),
        (["act propose A tea", "act deliver A>B prepare 1.A"], "receive_prepare"),
        (
            [
                "act propose A tea",
                "act deliver A>B prepare 1.A",
                "act deliver B>A promise 1.A nothing",
            ],
            "receive_promise",
        ),
        (["start log", "act ask A put tea hot", "act arrive A>B AcceptIn"], "_receive_accept"),
    ],
)
def test_a_step_shows_the_real_library_code(clicks: list[str], function: str) -> None:
    reader = Reader()
    for click in clicks:
        reader.do(click)
    shown = unescape(reader.do("open code").html)
    place = re.search(r"paxos/([\w/]+\.py), line (\d+)", shown)
    assert place is not None
    lines = (Path(paxos.__file__).parent / place[1]).read_text().splitlines()
    assert f"def {function}(" in lines[int(place[2]) - 1]
    assert f"def {function}(" in shown


@pytest.mark.parametrize("name", FILES)
def test_whole_files_are_shown_as_they_are(name: str) -> None:
    shown = unescape(Reader().do(f"open code {name}").html)
    assert (Path(paxos.__file__).parent / name).read_text() in shown
