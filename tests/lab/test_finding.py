"""The search for a failure starts at the current step, and does not block the page."""

from __future__ import annotations

import pytest

from lab.reader import Reader
from variants import first_quick


def found(reader: Reader) -> Reader:
    """Ask for a failure, and ask again as often as the page does."""
    reader.do("seek")
    while 'data-do="seek" data-after="0"' in reader.html:
        reader.do("seek")
    return reader


@pytest.mark.long
@pytest.mark.parametrize(
    "steps", first_quick([["act propose A tea", "act deliver A>B prepare 1.A"], []])
)
def test_the_search_finds_two_chosen_values_without_a_rule(steps: list[str]) -> None:
    reader = Reader().do("without adopts-a-vote")
    for step in steps:
        reader.do(step)
    at = len(steps)
    found(reader)
    assert reader.hint.startswith("Found, in ")
    assert reader.place[0] == at
    while reader.state.get("plays"):
        reader.do("on")
    assert reader.headline.endswith(" is chosen, too!")


@pytest.mark.long
def test_with_all_rules_there_is_no_failure() -> None:
    reader = found(Reader().do("act propose A tea").do("act deliver A>B prepare 1.A"))
    assert reader.hint.startswith(
        "6,138 reachable states were checked, with up to 2 ballots: no failure."
    )


def test_any_other_click_ends_the_search() -> None:
    reader = Reader().do("without vote-survives").click("Find a failure")
    assert 'data-do="seek"' in reader.html
    assert 'data-after="0"' not in reader.do("act propose A tea").html


def test_the_search_reports_when_it_cannot_start() -> None:
    reader = Reader().do("act propose A tea").do("act hang B").do("seek")
    assert "the search cannot start after \u201chang B\u201d: go back first" in reader.hint
