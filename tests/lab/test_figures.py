"""The figures of the tutorial are pictures of shipped scenarios.

To regenerate them: `PICTURES=docs/learn .venv/bin/pytest tests/lab/test_figures.py`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

import paxos.log
from lab.log_course import IDEAS
from paxos.lab._html.diagram import picture_of
from paxos.lab._text.lessons import LESSONS
from paxos.lab.play import played, story

DOCS = Path(__file__).parents[2] / "docs/learn"

FIGURES = {
    "paxos-in-ten-minutes": (
        "03-a-dead-proposers-value-lives",
        "A chosen value survives a crash",
        2,
    ),
    "the-roles": ("agreement", "One ballot: Prepare, Promise, Accept, Accepted", 1),
    "progress-and-disk": (
        "break-promise-survives",
        "If a crash erases a promise, two values are chosen",
        7,
    ),
    "your-own-loop": ("06-a-late-accept-changes-nothing", "A late message changes nothing", 6),
}
"""For each page: the scenario and the title of its figure, and its lesson."""


LOG_TUTORIAL = (DOCS / "from-one-decision-to-a-log.md").read_text(encoding="utf-8")
LOG_FIGURES = {
    "a-log": "A new leader fills a hole in the log",
    "log-read": "A read asks a quorum",
    "log-retry": "A retry is chosen again, but not applied again",
    "log-members": "D replaces C, two slots after the change",
    "log-snapshot": "A lagging node loads a snapshot before it leads",
}
"""The file and the title of each idea's figure."""


def check_figure(file: str, name: str, title: str) -> None:
    run = played(story(name))
    if file in LOG_FIGURES:  # the late messages to the followers would cross the idea's arrows
        last_answer = max(exchange.answered or 0 for exchange in run.exchanges.values())
        run = run.until(last_answer)
    figure = picture_of(run, run.last, 960, 84, 14, paper=file == "the-roles").document(title)
    if "PICTURES" in os.environ:
        (Path(os.environ["PICTURES"]) / f"{file}.svg").write_text(figure, encoding="utf-8")
    assert (DOCS / f"{file}.svg").read_text(encoding="utf-8") == figure


@pytest.mark.parametrize("page", FIGURES)
def test_a_tutorial_page_has_a_current_figure_and_names_its_lesson(page: str) -> None:
    name, title, lesson = FIGURES[page]
    check_figure(page, name, title)
    text = (DOCS / f"{page}.md").read_text(encoding="utf-8")
    assert f"]({page}.svg)" in text
    assert f"paxos lab lesson-{lesson}`" in text


@pytest.mark.parametrize(("file", "number"), [*zip(LOG_FIGURES, IDEAS, strict=True)])
def test_an_idea_has_a_current_figure_and_names_its_story_and_lesson(file, number) -> None:
    check_figure(file, LESSONS[number].story, LOG_FIGURES[file])
    (section,) = (part for part in LOG_TUTORIAL.split("\n## ") if f"]({file}.svg)" in part)
    assert f"`paxos lab {LESSONS[number].story}`" in section
    assert f"`paxos lab lesson-{number + 1}`" in section


def test_the_functions_that_the_log_tutorial_links_to_exist() -> None:
    links = re.findall(r"\[`([A-Z]\w+)\.(\w+)`\]\((.*?)\)", LOG_TUTORIAL)
    assert len(links) >= len(IDEAS)
    for owner, function, path in links:
        source = (DOCS / path).read_text(encoding="utf-8")
        assert re.search(rf"class {owner}\b.*def {function}\(", source, re.DOTALL), function


def test_the_figure_of_a_normal_write_is_current() -> None:
    check_figure("log-write", "log-one-write", "One write, from its client to every node")
    assert "](log-write.svg)" in LOG_TUTORIAL


def test_the_tutorial_and_the_package_start_the_reader_at_the_same_file() -> None:
    in_package = re.findall(r"^\d+\. `\S*?(\w+)(?:\.py)?`", paxos.log.__doc__ or "", re.MULTILINE)
    assert "Start with [`multi_paxos.py`]" in LOG_TUTORIAL
    assert in_package[0] == "multi_paxos"
