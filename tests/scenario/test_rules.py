"""Every rule of the algorithm has a text, a test and a mutant, and they are consistent."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from paxos.errors import MisuseError
from paxos.proof.rules.reading import read
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import BELIEFS, FILES, RULES, rule_of, rules_as_json
from paxos.proof.scenario.transcript import shipped

ROOT = Path(__file__).parents[2]
FACES = {"id", "rule", "source", "mutant", "scenario", "test", "lesson"}


def all_but(holds: Callable[[Rule], object]) -> list[str]:
    """The rules of which this does not hold."""
    return [rule.id for rule in RULES if not holds(rule)]


def test_rule_ids_are_short_typeable_and_unique() -> None:
    assert all_but(lambda rule: re.fullmatch(r"[a-z-]{3,30}(?<!-)", rule.id)) == []
    assert len({rule.id for rule in RULES}) == len(RULES)


def test_a_rule_is_one_sentence_with_a_source_and_a_story() -> None:
    assert all_but(lambda rule: re.fullmatch(r"[A-Z][^.]*\.", rule.rule) and rule.source) == []
    assert all_but(lambda rule: rule.story.endswith(".")) == []


def test_a_quiz_has_distinct_answers_and_exactly_one_is_right() -> None:
    for lesson in (rule.lesson for rule in RULES):
        assert lesson.question.endswith("?")
        assert 2 <= len(set(lesson.answers)) == len(lesson.answers), lesson
        assert 0 <= lesson.right < len(lesson.answers)
        assert lesson.why.endswith(".")


def test_the_right_answer_is_not_always_at_the_same_place() -> None:
    places = [rule.lesson.right for rule in RULES if not rule.is_of_a_log]
    assert min(places.count(place) for place in (0, 1, 2)) >= len(places) / 4


def test_the_test_of_each_rule_exists() -> None:
    text = cache(lambda file: (ROOT / file).read_text(encoding="utf-8"))

    def is_there(rule: Rule) -> object:
        file, name, *_ = rule.test.split("::")
        return re.search(rf"^(class|def|async def) {name}\b", text(file), re.MULTILINE)

    assert all_but(is_there) == []


def test_the_mutant_of_a_rule_is_in_the_file_beside_its_text() -> None:
    for name in FILES:
        rules = [rule for _, rules in read(f"{name}.md") for rule in rules]
        mutants = [mutant for rule in rules for mutant in rule.classes or rule.log_classes]
        assert {mutant.split(".")[0] for mutant in mutants} == {name}


def test_only_rules_found_by_the_explorer_have_bounds() -> None:
    by = FoundBy.EXPLORER
    assert all_but(lambda rule: not rule.bounds or rule.found_by is by or rule.way) == []


def test_a_rule_that_neither_simulator_nor_explorer_finds_says_why() -> None:
    quietly = (FoundBy.TEST, FoundBy.EXACT_COUNT)
    assert all_but(lambda rule: rule.found_by not in quietly or rule.note) == []


def test_a_rule_without_a_demo_command_causes_no_observable_violation() -> None:
    shown = [rule.id for rule in RULES if rule.shown_by or rule.is_of_a_log]
    harmless = [rule.id for rule in RULES if rule.breaks == "nothing" and rule.note]
    assert {rule.id for rule in RULES} <= {*shown, *harmless}


def test_every_broken_scenario_belongs_to_a_rule() -> None:
    broken = {f"{name}.scenario" for name in shipped() if name.startswith("break-")}
    assert broken == {rule.scenario for rule in RULES if rule.scenario}


# Misconceptions.


def test_all_22_misconceptions_are_worded_consistently() -> None:
    assert list(BELIEFS) == [f"M{number}" for number in range(1, 23)]
    assert all_but(lambda rule: dict(rule.beliefs).items() <= BELIEFS.items()) == []


# As others read it.


def test_the_table_can_be_written_as_json_with_each_misconception_and_its_sentence() -> None:
    table = json.loads(json.dumps(rules_as_json()))
    assert [entry["id"] for entry in table] == [rule.id for rule in RULES]
    for entry in table:
        assert entry.keys() >= FACES
        assert entry["mutant"]
        assert entry["test"].startswith("tests/")
    told = [belief for rule in table for belief in rule["misconceptions"]]
    assert {"id": "M5", "belief": "Any value that is reported may be adopted."} in told
    assert {each["id"] for each in told} == BELIEFS.keys()


def test_a_rule_is_found_by_its_id_and_an_unknown_one_is_refused() -> None:
    assert rule_of("adopts-the-highest").mutant == "AdoptsTheLowest"
    with pytest.raises(MisuseError, match="paxos rules"):
        rule_of("be-nice")
