"""The page keeps a reader's steps, credit and text, and says what it cannot do."""

import pytest

from lab.reader import Reader
from paxos.cli._shell.output import Output
from paxos.cli._teaching.lab import _link_to_failure
from paxos.lab._model.recording import OWN_STEP


def lesson_3():
    return Reader().do("link", "#lesson-3")


def student_of(teacher, question=""):
    shared = teacher.do("share", question).copy
    return Reader().do("link", shared.split()[-1])


def test_a_command_with_only_a_caption_keeps_the_later_steps():
    reader = lesson_3().do("go", "2")
    before = reader.state["run"]
    assert reader.do("type", "free A").state["run"] == before


def test_a_shared_lesson_shows_its_task_and_the_question():
    html = student_of(lesson_3(), "What does B see?").html
    assert "Get coffee chosen anyway. What does B see?" in html


def test_a_lesson_that_is_shared_at_its_start_can_be_solved():
    teacher = lesson_3().click("Show me").do("go", "4")
    assert "is_shown" not in student_of(teacher).state


def test_the_hint_about_spelling_is_only_at_its_proposal():
    reader = lesson_3().do("propose B", "Coffee")
    assert "needs exactly" in reader.html
    assert "needs exactly" not in reader.do("type", "lose all").html


@pytest.mark.parametrize("value", ["\u0645\u06cc\u200c\u062e", "\U0001f468\u200d\U0001f467"])
def test_a_joiner_stays_in_a_value(value):
    assert f"B wants {value}" in lesson_3().do("propose B", value).html


def test_a_typed_command_refuses_a_quoted_key():
    assert "one word" in Reader().do("link", "#log").do("type", 'ask A put "a b" x').state["note"]


def test_find_opens_a_story_that_the_search_cannot_check():
    link = "#break-saved-means-synced"
    assert _link_to_failure(link, Output()) == link


def test_a_saved_link_into_a_part_that_begins_with_a_loss_keeps_its_step():
    assert "C leads" in Reader().do("link", "#log-a-leader-is-deposed.12").headline


def test_each_drop_is_a_step_without_a_comment():
    reader = Reader().do("propose A", "tea")
    reader.do("act lose A>B prepare 1.A").do("act lose A>C prepare 1.A")
    reader = Reader().do("link", reader.link)
    assert (reader.place, reader.headline) == ((3, 3), "A message from A to C is lost.")
    assert OWN_STEP not in reader.hint


def test_a_new_log_has_only_the_readers_entries():
    reader = Reader().click("Write a log").do("write A", "tea = hot")
    reader.do("play").do("go 99").do("play").do("go 99")
    assert "slot 1" in reader.do("write A", "milk = cold").headline
