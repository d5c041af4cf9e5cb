"""Each idea of a log has a short story, and a lesson that only its missing rule makes solvable."""

from pathlib import Path

import pytest

from lab.log_course import IDEAS
from lab.reader import Reader
from lab.test_lessons import solved
from paxos.lab._html.diagram import picture_of
from paxos.lab._text.hints import new_word
from paxos.lab._text.lessons import CONDITIONS, LESSONS
from paxos.lab.play import played, story
from paxos.lab.state import unpack
from paxos.proof.scenario.diagram.picture import CLIENTS

SOLVED_LINKS = {
    link.partition(".")[0]: link
    for link in Path(__file__).with_name("solved-in-0.6.0.txt").read_text().split()
}

each_idea = pytest.mark.parametrize("number", IDEAS)


@each_idea
def test_a_story_explains_each_of_at_most_15_steps(number):
    run = played(story(LESSONS[number].story))
    assert run.last <= 15
    assert all(beat.story for beat in run.beats)


@each_idea
def test_a_story_leads_to_its_failure_and_to_its_lesson(number):
    end = f"#{LESSONS[number].story}.99"
    assert Reader().do("link", end).click("Break it yourself").link == f"#lesson-{number + 1}"
    failure = Reader().do("link", end).click("Watch it fail")
    assert failure.place[1] <= 15
    assert CONDITIONS[LESSONS[number].goal](played(unpack(failure.state["run"])))


@pytest.mark.long
@each_idea
def test_the_steps_of_a_solution_do_no_harm_with_the_rule(number):
    run = played(unpack(solved(number).state["run"])).with_all_rules()
    assert run.broken == {}
    assert not CONDITIONS[LESSONS[number].goal](run)


@pytest.mark.long
@pytest.mark.parametrize("number", [13, 14, 15, *IDEAS])
@pytest.mark.parametrize("action", ["look", "act crash A", "act restart A", "act restart C"])
def test_a_crash_or_a_restart_and_waiting_solve_no_lesson(number, action):
    reader = Reader().do(f"lesson {number}").do(action)
    for _ in range(3):
        assert "data-solved" not in reader.do("play").do("go 999").html


def test_a_read_that_is_unconfirmed_but_current_is_not_stale():
    assert "data-solved" not in Reader().do("start lesson-23").click("Read").html


def test_the_picture_of_a_read_has_its_quorum_round_and_its_answer():
    run = played(story("log-a-read-while-leaders-change"))
    picture = picture_of(run, run.last, 960, 84, 14)
    arrived = {type(it.message).__name__ for it in picture.arrows if it.fate == "arrived"}
    assert {"Confirm", "Confirmed"} <= arrived
    labels = [mark.label for mark in picture.marks if mark.node_id == CLIENTS]
    assert labels[2:] == ["what is tea?", "“ask C”", "what is tea?", "“cold”"]


def test_a_change_that_appears_twice_is_explained():
    run = played("cluster log A B C spares=D seed=1 window=2\nrun 1\nask A members A B D\nrun 0.3")
    hints = [new_word(run, at) for at in range(run.last + 1)]
    assert any("has the same members as slot" in hint for hint in hints)


@pytest.mark.parametrize("name", SOLVED_LINKS)
def test_a_link_that_solved_a_lesson_in_0_6_0_still_does(name):
    assert "data-solved" in Reader().do("link", SOLVED_LINKS[name]).html


def test_a_link_into_an_earlier_version_of_a_lesson_shows_its_own_task():
    assert "Get B to lead." in Reader().do("link", SOLVED_LINKS["#lesson-17"]).html


def test_reading_the_later_of_two_writes_that_are_acknowledged_together_is_not_stale():
    steps = [
        *("ask A put tea warm", "ask A put tea cold"),
        *("arrive A>B AcceptIn", "arrive B>A AcceptedIn"),
        *("arrive A>B AcceptIn 1", "arrive B>A AcceptedIn"),
        "ask A get tea",
    ]
    reader = Reader().do("start lesson-23")
    for step in steps:
        reader.do(f"act {step}").do("go 999")
    assert "“cold”" in reader.html
    assert "data-solved" not in reader.html


@each_idea
def test_the_steps_of_a_failure_do_no_harm_with_the_rule(number):
    run = played(story(f"break-{LESSONS[number].rule}"))
    assert run.with_all_rules().broken == {}
