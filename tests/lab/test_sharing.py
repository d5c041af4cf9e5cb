"""An exercise opens what its teacher saw."""

from __future__ import annotations

import shlex
from html import unescape
from pathlib import Path

import pytest

from lab.reader import Reader
from lab.test_own_code import begin
from paxos.cli import main
from paxos.lab._text.lessons import LESSONS
from paxos.lab._text.stories import FIRST
from paxos.lab.state import pack
from paxos.proof.rules.table import rule_of
from variants import first_quick


def student_of(teacher: Reader, question: str = "") -> Reader:
    """Share, run the copied command, and open the page that it names."""
    command = teacher.do("share", question).copy
    opened: list[str] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("paxos.cli._teaching.lab.LabServer.serve_forever", lambda _: None)
        patch.setattr("paxos.cli._teaching.lab._has_screen", lambda: True)
        patch.setattr("webbrowser.open", opened.append)
        assert main(shlex.split(command)[1:]) == 0
    return Reader().do("link", opened[0].partition("#")[2])


@pytest.mark.parametrize("name", first_quick(["break-adopts-a-vote", *FIRST]))
def test_each_step_of_a_story_is_shared_as_that_step(name: str) -> None:
    teacher = Reader().do("link", name)
    for at in range(teacher.place[1] + 1):
        teacher.do(f"go {at}")
        student = student_of(teacher, "What next?")
        assert (student.place, student.headline) == ((at, at), teacher.headline)
        assert "What next?</h2>" in student.html


@pytest.mark.parametrize(
    "index",
    first_quick(sorted(range(len(LESSONS)), key=lambda index: not LESSONS[index].is_secret)),
)
def test_a_lesson_is_shared_as_a_lesson(index: int) -> None:
    teacher = Reader().do(f"lesson {index}")
    link = teacher.link
    student = student_of(teacher, "Why?")
    assert teacher.link == link
    for reader in (student, Reader().do("link", student.link)):
        assert (reader.state["lesson"], reader.place) == (index, teacher.place)
        assert "Why?</h2>" in reader.html
        if LESSONS[index].is_secret:
            assert LESSONS[index].rule not in reader.html
            assert rule_of(LESSONS[index].rule).rule not in unescape(reader.html)


def test_a_shown_solution_is_not_shared_as_solved() -> None:
    student = student_of(Reader().do("lesson 0").click("Show me").do("go 99"))
    assert student.hint.startswith("That is one solution.")


def test_a_comparison_is_shared_and_can_be_left() -> None:
    student = student_of(Reader().do("link", "break-adopts-a-vote.5").click("Compare"))
    student.click("One run only")
    assert "One run only" not in Reader().do("link", student.link).html


def test_the_start_of_a_new_run_is_not_shared_as_the_first_screen() -> None:
    student = student_of(Reader().click("Tea, please!").do("go 0"))
    assert (student.headline, student.place) == ("Three nodes must agree on one value.", (0, 0))


def test_the_command_names_the_teachers_own_class(tmp_path: Path) -> None:
    teacher = begin(tmp_path, "Forgetful").do("propose A", "tea")
    assert f"--with {tmp_path / 'my.py'}:Forgetful " in teacher.do("share").copy
    assert "All nodes run your Forgetful." in student_of(teacher).html


def test_a_new_question_replaces_that_of_an_earlier_release() -> None:
    packed = pack("# Exercise: First?\ncluster node A B C\ncrash A\n")
    teacher = Reader().do("link", f"1.{packed}")
    assert "First?</h2>" in teacher.html
    student = student_of(student_of(teacher, "Second?"), "Third?")
    assert "Third?</h2>" in student.html
    assert student.do("go 0").headline == "Three nodes must agree on one value."
    assert student.hint.strip() == ""
