"""Each lesson starts unsolved, can be solved, and then shows its moral."""

from __future__ import annotations

import re
from html import unescape

import pytest

from lab.reader import Reader
from paxos.lab._html.diagram import picture_of
from paxos.lab._text.goals import GOALS, MISSES
from paxos.lab._text.lessons import COURSE, LESSONS, SEQUENCE
from paxos.lab.play import played
from paxos.lab.state import unpack
from paxos.proof.rules.table import BELIEFS, rule_of

each_lesson = pytest.mark.parametrize("number", range(len(LESSONS)))


def solved(number: int) -> Reader:
    """Click through the solution of a lesson, which must not be solved before its last move."""
    reader = Reader().do(f"lesson {number}")
    for line in LESSONS[number].solution:
        assert "data-solved" not in reader.html, line
        reader.do(line if line == "play" else f"act {line}")
        assert not reader.state.get("is_trouble"), reader.hint
        reader.do("go", "999999")
    return reader


@pytest.mark.long
@each_lesson
def test_a_lesson_can_be_solved(number: int) -> None:
    lesson, reader = LESSONS[number], solved(number)
    assert f'<h2 class="task">{lesson.task}</h2>' in unescape(reader.html)
    moral = lesson.moral
    if lesson.is_secret:
        missing = lesson.start.split("breaks=")[1].strip()
        reader.click(COURSE.suspects[missing])
        moral = rule_of(missing).rule
    assert moral
    assert reader.hint.startswith(f"✓ Solved! {moral}")
    assert f'data-solved="{number}"' in reader.html
    assert "breaks=" in lesson.start or played(unpack(reader.state["run"])).broken == {}


@pytest.mark.long
@each_lesson
def test_showing_the_solution_does_not_count_as_solving_the_lesson(number: int) -> None:
    reader = Reader().do(f"lesson {number}").click("Show me").do("go", "9999")
    assert reader.hint.startswith(("That is one solution.", "Which rule is missing?"))
    assert "data-solved" not in reader.html


@pytest.mark.long
@each_lesson
def test_the_final_picture_names_every_ballot(number: int) -> None:
    html = solved(number).html
    drawn = re.findall(r"<title>ballot (\S+), phase", html)
    named = re.findall(r"<text [^>]*>(\d+\.\w+)", html)
    assert drawn
    assert set(named) == set(drawn)


def test_a_lost_promise_is_marked_at_the_node_that_forgets_it() -> None:
    run = played(unpack(solved(6).state["run"]))
    marks = picture_of(run, run.last, width=960, row=84, font=14).marks
    troubles = [(mark.node_id, mark.label) for mark in marks if mark.kind == "trouble"]
    assert troubles == [("C", "forgets its promise")]


def test_the_lesson_of_the_lost_promise_blames_no_other_node() -> None:
    assert "unsaved" not in solved(6).html


def test_the_table_keeps_all_four_ballots_of_the_fourth_lesson() -> None:
    assert re.findall(r"<th>(\d\.\w)</th>", solved(3).html) == ["1.A", "1.C", "2.B", "2.C"]


def test_a_hint_is_shown_on_request() -> None:
    reader = Reader().do("lesson 10")
    assert LESSONS[10].hint not in reader.hint
    assert reader.click("Hint").hint == f"Hint: {LESSONS[10].hint}"


def test_the_lessons_use_exactly_the_conditions_that_exist() -> None:
    versions = [it for lesson in LESSONS for it in (lesson, *lesson.earlier)]
    assert {it.goal for it in versions} == GOALS.keys()
    assert {it.missed_if for it in versions} == MISSES.keys()


def test_a_link_keeps_the_lesson_and_the_moves() -> None:
    reader = Reader().do("lesson 2").do("act propose B coffee")
    assert reader.link.startswith("#lesson-3.")
    assert Reader().do("link", reader.link).html == reader.html


def test_a_failed_attempt_can_be_retried() -> None:
    reader = Reader().do("lesson 2").do("act propose B coffee").do("act tick A")
    reader.do("act deliver A>C accept 1.A=tea")
    assert reader.hint.startswith("The value tea was chosen, so this attempt failed.")
    assert LESSONS[2].hint not in reader.hint
    assert LESSONS[2].hint in reader.click("Show a hint").hint
    assert "Try this lesson again" not in reader.click("Try this lesson again").html


def test_the_course_leads_through_every_lesson_to_an_ending() -> None:
    assert sorted(SEQUENCE) == list(range(len(LESSONS)))
    assert solved(12).click("Next lesson").link == "#lesson-21"
    reader = solved(SEQUENCE[-1]).click(COURSE.suspects["adopts-a-vote"]).click("Finish")
    assert "You have reached the end" in reader.html


def test_every_misconception_is_refuted_by_a_lesson() -> None:
    assert {belief for lesson in LESSONS for belief in lesson.refutes} == BELIEFS.keys()


def test_the_missing_rule_is_named_only_after_the_right_guess() -> None:
    reader = solved(17)
    assert "Removed:" not in reader.html
    assert "breaks=" not in reader.do("go 0").html
    assert (
        reader.do("go 99").click(COURSE.suspects["vote-survives"]).hint.startswith("Not that one.")
    )
    assert "Removed:" in reader.click(COURSE.suspects["promise-refuses-lower"]).html


@pytest.mark.parametrize("number", [13, 15])
def test_a_lesson_about_a_crash_fails_if_the_leader_finishes_first(number: int) -> None:
    reader = Reader().do(f"lesson {number}").click("Let time pass").do("go", "9999")
    assert "so this attempt failed" in reader.hint


def test_the_second_lesson_is_not_solved_by_another_proposer() -> None:
    reader = Reader().do("lesson 1").do("act propose B coffee").do("play").do("go", "9999")
    assert "so this attempt failed" in reader.hint


def test_the_first_lesson_explains_its_first_step() -> None:
    reader = Reader().do("lesson 0")
    assert reader.headline.startswith("A wants tea.")
    assert reader.hint.startswith("A ballot is one attempt to agree.")
