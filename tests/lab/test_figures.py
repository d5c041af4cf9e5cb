"""The figures of the tutorial are pictures of shipped scenarios.

To regenerate them: `PICTURES=docs .venv/bin/pytest tests/lab/test_figures.py`.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from paxos.lab._html.diagram import picture_of
from paxos.lab.play import played, story

DOCS = Path(__file__).parents[2] / "docs"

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
    "your-own-network": ("06-a-late-accept-changes-nothing", "A late message changes nothing", 6),
    "a-log": ("log-a-hole-is-filled", "A new leader fills a hole in the log", 21),
}
"""For each page: the scenario and the title of its figure, and its lesson."""


@pytest.mark.parametrize("page", FIGURES)
def test_a_tutorial_page_has_a_current_figure_and_names_its_lesson(page: str) -> None:
    name, title, lesson = FIGURES[page]
    run = played(story(name))
    figure = picture_of(run, run.last, 960, 84, 14, paper=page == "the-roles").document(title)
    if "PICTURES" in os.environ:
        (Path(os.environ["PICTURES"]) / f"{page}.svg").write_text(figure, encoding="utf-8")
    assert (DOCS / f"{page}.svg").read_text(encoding="utf-8") == figure
    text = (DOCS / f"{page}.md").read_text(encoding="utf-8")
    assert f"]({page}.svg)" in text
    assert f"paxos lab lesson-{lesson}`" in text
