"""Each idea of a log has a short story, and a lesson that only its missing rule makes solvable."""

import pytest

from lab.log_course import IDEAS
from lab.reader import Reader
from lab.test_lessons import solved
from paxos.lab._html.diagram import picture_of
from paxos.lab._text.hints import new_word
from paxos.lab._text.lessons import CONDITIONS, LESSONS
from paxos.lab.play import played, story
from paxos.lab.state import pack, unpack
from paxos.proof.scenario.diagram.picture import CLIENTS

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


def test_a_link_that_solved_the_lesson_of_the_old_member_in_0_6_0_still_does():
    run = "cluster log A spares=B seed=1 disks=1 window=4 batch=1\nrun 0.4\nask A members B\n"
    run += "crash A\nrun 0.5\nrestart A\nrun 0.5\n"
    assert "data-solved" in Reader().do("link", f"#lesson-17.99.{pack(run)}").html
