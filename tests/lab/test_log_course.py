"""Each idea of a log has a short story, and a lesson that only its missing rule makes solvable."""

import re
from pathlib import Path

import pytest

from lab.log_course import IDEAS
from lab.reader import Reader
from lab.test_lessons import solved
from paxos.lab._html.diagram import picture_of
from paxos.lab._text.goals import GOALS
from paxos.lab._text.hints import new_word
from paxos.lab._text.lessons import LESSONS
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


@pytest.mark.long
@each_idea
def test_a_story_leads_to_its_failure_and_to_its_lesson(number):
    end = f"#{LESSONS[number].story}.99"
    assert Reader().do("link", end).click("Break it yourself").link == f"#lesson-{number + 1}"
    failure = Reader().do("link", end).click("Watch it fail")
    assert failure.place[1] <= 15
    assert GOALS[LESSONS[number].goal](played(unpack(failure.state["run"])))


@pytest.mark.long
@each_idea
def test_the_steps_of_a_solution_do_no_harm_with_the_rule(number):
    run = played(unpack(solved(number).state["run"])).with_all_rules()
    assert run.broken == {}
    assert not GOALS[LESSONS[number].goal](run)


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


@pytest.mark.long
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


@pytest.mark.long
@pytest.mark.parametrize(
    "link",
    Path(__file__).with_name("solved-in-0.7.0.txt").read_text().split(),
    ids=lambda link: link[1:10],
)
def test_a_link_that_solved_a_lesson_in_0_7_0_still_does(link):
    assert "data-solved" in Reader().do("link", link).html


@pytest.mark.parametrize("name", ["log-one-write", *(LESSONS[number].story for number in IDEAS)])
def test_a_story_ends_with_the_same_data_on_all_running_members(name):
    run = played(story(name))
    members = [run.beats[-1].nodes[member] for member in run.quorums_at(run.last).members]
    (data,) = {view.holds for view in members if view.is_up}
    assert data


@pytest.mark.parametrize(
    ("name", "absences"),
    [
        ("log-a-read-while-leaders-change", [("A", 0, 7, "clock paused")]),
        ("log-a-member-is-replaced", [("C", 5, None, "not a member"), ("D", 0, 5, "not a member")]),
    ],
)
def test_the_picture_shows_who_is_paused_or_not_a_member(name, absences):
    run = played(story(name))
    assert picture_of(run, run.last, 960, 84, 14).absences == absences


def test_the_story_of_a_retry_shows_the_session_and_the_skipped_slot():
    html = Reader().do("link", "#log-a-numbered-order-is-paid-once.99").html
    assert html.count("session: no. 1 done<") == 2
    assert html.count("retry: skipped") == 2
    assert "skips no. 1" in html


def outcome_with_the_rule(reader):
    text = re.sub(r"<[^>]*>", "", reader.do("go 999").do("beside").html)
    return text.partition("Below:")[2].partition("Continue")[0]


@pytest.mark.long
@each_idea
@pytest.mark.parametrize("afterward", ["look", "play"])
def test_with_the_rule_the_client_of_a_lesson_is_answered_unless_it_is_cut_off(number, afterward):
    reader = Reader().do(f"lesson {number}").click("Show me").do("go 999").do(afterward)
    is_cut_off = "cut A-B" in LESSONS[number].solution
    expected = "because A cannot reach a quorum" if is_cut_off else "gets “done”"
    assert expected in outcome_with_the_rule(reader)
    assert "impossible" not in reader.html


@pytest.mark.long
@each_idea
def test_with_the_rule_the_client_of_a_story_is_answered_or_the_page_says_why_not(number):
    outcome = outcome_with_the_rule(Reader().do(f"start break-{LESSONS[number].rule}"))
    assert re.search(r"gets “(done|cold|tea)”|because", outcome), outcome


@pytest.mark.long
@each_idea
def test_no_headline_of_a_lesson_quotes_the_checker(number):
    run = played(unpack(solved(number).do("play").state["run"]))
    assert not [beat.caption.text for beat in run.beats if "Violated" in beat.caption.text]


def test_each_lesson_of_a_log_has_its_own_opening():
    versions = [it for lesson in LESSONS for it in (lesson, *lesson.earlier)]
    of_a_log = [it for it in versions if it.start.startswith("cluster log")]
    assert not [it.title for it in of_a_log if it.opening == LESSONS[0].opening]


def test_the_code_behind_a_promise_includes_the_adoption():
    reader = Reader().do("link", "#log-a-hole-is-filled.8").do("open code")
    assert "adopted = _higher(" in reader.html
