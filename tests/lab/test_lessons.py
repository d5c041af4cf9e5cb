"""Each lesson begins unsolved, can be solved, and then says what it has shown."""

from __future__ import annotations

import re

import pytest

from lab.reader import Reader
from paxos.lab._text.lessons import LESSONS, Exercise
from paxos.lab.play import played
from paxos.lab.state import unpack
from paxos.proof.rules.table import BELIEFS
from paxos.proof.scenario.transcript import shipped

PLAY = ["play"]
SOLUTIONS: dict[str, list[str]] = {
    "What is a decision?": PLAY,
    "Can they change their minds?": ["act propose C cocoa", *PLAY],
    "Accepted is not chosen": ["act propose B coffee", "act deliver B>C prepare 2.B", *PLAY],
    "A majority with one value": [
        "act propose C milk",
        "act deliver C>A prepare 2.C",
        "act deliver A>C promise 2.C 1.A=tea",
        *PLAY,
    ],
    "Which vote counts?": [
        "act propose C milk",
        "act deliver C>A prepare 2.C",
        "act deliver A>C promise 2.C 1.A=tea",
    ],
    "The late message": ["act deliver A>C accept 1.A=coffee"],
    "Keep your promise": [
        "act propose A tea",
        "act deliver A>C prepare 1.A",
        "act deliver C>A promise 1.A nothing",
        "act propose B coffee",
        "act deliver B>C prepare 1.B",
        "act crash C power",
        "act restart C",
        "act deliver A>C accept 1.A=tea",
        "act deliver C>B promise 1.B nothing",
        "act deliver B>C accept 1.B=coffee",
    ],
    "Old numbers": [
        "act propose A tea",
        "act deliver A>B prepare 1.A",
        "act deliver B>A promise 1.A nothing",
        "act crash A",
        "act restart A",
        "act propose A coffee",
        "act deliver A>C prepare 1.A",
        "act deliver C>A promise 1.A nothing",
        "act deliver B>A promise 1.A nothing",
    ],
    "A new disk": [
        "act deliver C>B prepare 2.C",
        "act deliver B:2>C promise 2.C nothing",
        "act restart A",
        *PLAY,
    ],
    "Two are not safer than one": ["act propose A tea"],
    "The duel": [
        "act propose A tea",
        "act deliver A>C prepare 1.A",
        "act deliver C>A promise 1.A nothing",
        "act propose B coffee",
        "act deliver B>C prepare 1.B",
        "act deliver A>B accept 1.A=tea",
        "act deliver A>C accept 1.A=tea",
        "act deliver B>A nack 1.A promised 1.B",
        "act deliver C>A nack 1.A promised 1.B",
        "act propose A tea",
        "act deliver A>C prepare 2.A",
        "act deliver C>B promise 1.B nothing",
        "act deliver B>C accept 1.B=coffee",
        "act deliver B>A accept 1.B=coffee",
        "act deliver C>B nack 1.B promised 2.A",
        "act deliver A>B nack 1.B promised 2.A",
        "act propose B coffee",
    ],
    "Who needs to be asked?": [
        "act deliver A>C prepare 1.A",
        "act deliver C>A promise 1.A nothing",
        "act deliver A>B accept 1.A=tea",
    ],
    "Break it yourself": [
        "act propose A tea",
        "act deliver A>B accept 1.A=tea",
        "act propose C cocoa",
        "act deliver C>B accept 1.C=cocoa",
    ],
    "A log": ["act crash A", *PLAY],
    "An old vote": ["act restart A", *PLAY],
    "More than one question": ["act crash A", *PLAY],
    "The old member": [*PLAY, "act restart A", *PLAY],
}


def solution(lesson: Exercise) -> list[str]:
    """The clicks that solve a lesson. One without a rule is solved by the story of that rule."""
    if not lesson.is_secret:
        return SOLUTIONS[lesson.title]
    rule = lesson.start.split("breaks=")[1].strip()
    _, *steps = played(shipped()[f"break-{rule}"]).steps_until(9999)
    return [
        f"act {step}"
        for step in steps
        if not re.match(r"deliver (\w+)>\1 ", step)  # what a node tells itself arrives at once
    ]


@pytest.mark.parametrize("number", range(len(LESSONS)), ids=[each.title for each in LESSONS])
def test_a_lesson_can_be_solved(number: int) -> None:
    lesson = LESSONS[number]
    reader = Reader().do(f"lesson {number}")
    assert lesson.task in reader.html.replace("&#x27;", "'")
    for action in solution(lesson):
        if lesson.is_secret and reader.hint.startswith("Done."):
            break  # its story goes on until somebody knows
        assert not reader.hint.startswith("Done."), action
        reader.do(action)
        assert not reader.state.get("is_trouble"), reader.hint
        reader.do("go", "999999")
    assert reader.hint.startswith(f"Done. {lesson.moral}")


@pytest.mark.parametrize("lesson", [each for each in LESSONS if "breaks=" not in each.start])
def test_nothing_goes_wrong_in_a_lesson_that_keeps_all_rules(lesson: Exercise) -> None:
    reader = Reader().do(f"lesson {LESSONS.index(lesson)}")
    for action in [*solution(lesson), "play"]:
        reader.do(action).do("go", "999999")
    assert played(unpack(reader.state["run"])).broken == {}


def test_a_lesson_without_a_run_begins_with_a_drink() -> None:
    number = next(at for at, each in enumerate(LESSONS) if each.title == "The duel")
    reader = Reader().do(f"lesson {number}")
    assert reader.hint.endswith("Click a drink to begin.")


def test_whoever_misses_the_goal_hears_so_and_may_try_again() -> None:
    reader = Reader().do("lesson 2").do("act propose B coffee").click("Ask again")
    reader.do("act deliver A>C accept 1.A=tea")
    assert reader.hint.startswith("It is decided now, and that misses the goal. The computer")
    reader.click("Try this lesson again")
    assert LESSONS[2].task in reader.html.replace("&#x27;", "'")
    assert "Try this lesson again" not in reader.html


def test_the_next_lesson_is_a_click_away() -> None:
    reader = Reader().click("Take a lesson").do("play").do("go", "9999").click("Next lesson")
    assert LESSONS[1].task in reader.html


def test_a_lesson_meets_each_misconception() -> None:
    assert {belief for lesson in LESSONS for belief in lesson.refutes} == BELIEFS.keys()


def test_the_missing_rule_is_told_only_when_it_is_found() -> None:
    number = next(at for at, lesson in enumerate(LESSONS) if lesson.is_secret)
    reader = Reader().do(f"lesson {number}")
    rule = LESSONS[number].start.split("breaks=")[1].strip()
    assert "Removed:" not in reader.html
    assert rule not in reader.do("act propose A tea").html
    for action in solution(LESSONS[number]):
        reader.do(action)
    assert "Removed:" in reader.html
