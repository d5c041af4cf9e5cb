"""Every built-in scenario produces the output that is checked in with it.

After an intended change, regenerate it with `paxos replay FILE --rewrite`, and review the diff.
"""

from __future__ import annotations

import re
from functools import cache

import pytest

from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.scenario.transcript import difference, lab_command, parse, shipped
from paxos.proof.sim.player import Player, play

SCENARIOS = shipped()
STORIES = [name for name in SCENARIOS if name[0].isdigit()]
"""Those for newcomers, in reading order. In the others a rule is broken on purpose."""

OF_A_LOG = [name for name in SCENARIOS if name.startswith("log-")]


@cache
def played(name: str) -> Player:
    return play(SCENARIOS[name])


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_plays_to_its_checked_in_output(name: str) -> None:
    shown = difference(SCENARIOS[name], played(name).text)
    assert not shown, f"{shown}\n{lab_command(name)}"
    is_broken_on_purpose = name.startswith("break-")
    assert is_broken_on_purpose == (played(name).cluster.breaks is not None)
    assert is_broken_on_purpose or played(name).broken == []


def test_the_stories_exercise_every_invariant() -> None:
    reached = {claim for name in STORIES for claim in played(name).reached}
    assert reached >= {invariant.id for invariant in INVARIANTS}
    assert reached >= {"leader-can-commit", "tick-moves-on", "nothing-lost", "decay-is-found"}
    of_a_log = {claim for name in OF_A_LOG for claim in played(name).reached}
    assert of_a_log >= {"in-order", "installed", "within-the-window", "reads-are-fresh"}
    assert of_a_log >= {"exactly-once", "handed-over", "refused-is-refused", "calls-are-answered"}


def test_stories_are_numbered_without_a_gap() -> None:
    assert [int(name[:2]) for name in STORIES] == list(range(1, len(STORIES) + 1))


def test_a_story_begins_with_its_lesson_and_its_source() -> None:
    source = r"PMS|\b(19|20)\d\d\b|\w#\d+|issue \d+|see ARCHITECTURE"
    for name in STORIES + OF_A_LOG:
        first, *_ = parse(SCENARIOS[name])
        comment = "\n".join(line.text for line in first.lines)
        assert not first.commands, name
        assert re.match(r"# .+\.\n", comment), f"{name}: the first line is one sentence"
        assert re.search(source, comment), f"{name}: cite a source"


def test_comments_fit_on_a_page() -> None:
    lines = [line for text in SCENARIOS.values() for line in text.split("\n")]
    assert max(len(line) for line in lines if line.startswith("#")) <= 100
