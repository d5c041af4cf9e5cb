"""Each rule that a log adds, broken, is found out by the explorer, by a shortest path."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.proof.rules.log import marks_first
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import RULES
from paxos.proof.verify.counterexample import text_of_action
from paxos.proof.verify.explore import Plan, explore_log
from paxos.proof.verify.log_bounds import LogBounds, LogRules
from paxos.proof.verify.log_scenario import LogReplay, scenario_of

ONE = LogBounds(("A",), ("P", "Q"), number=1, taught=())


def without(rule: str, bounds: LogBounds) -> LogBounds:
    """The same, but nobody keeps this rule."""
    return replace(bounds, rules=LogRules(LOG_MUTANTS[rule]))


@pytest.mark.parametrize(
    ("rule", "bounds", "steps"),
    [
        ("page-is-for-its-slots", replace(ONE, page=1), 12),
        ("adopts-in-every-slot", ONE, 10),
        ("promise-holds-in-every-slot", replace(ONE, once=True), 11),
    ],
)
def test_a_broken_rule_leads_to_two_entries_in_one_slot(
    rule: str, bounds: LogBounds, steps: int
) -> None:
    found = explore_log(without(rule, bounds), Plan(only="agreement")).counterexample
    assert found is not None
    assert found.steps == steps


def test_writing_the_commit_index_before_its_entries_loses_them_in_a_crash() -> None:
    bounds = replace(ONE, slots=1, ballots=1, crashes=1, rules=LogRules(records=marks_first))
    violation = explore_log(bounds).violation
    assert violation is not None
    assert violation.invariant == "in-order"


@pytest.mark.long
@pytest.mark.parametrize("rule", [rule for rule in RULES if rule.way], ids=lambda rule: rule.id)
def test_the_counterexample_in_a_rules_text_is_the_shortest_one(rule: Rule) -> None:
    way = rule.way
    assert way is not None
    bounds = without(rule.id, LogBounds(**rule.bounds))
    found = explore_log(bounds).counterexample
    if found is not None and found.violation.invariant != way.broken:  # another one breaks before
        found = explore_log(bounds, Plan(only=way.broken)).counterexample
    assert found is not None
    assert tuple(map(text_of_action, found.actions)) == way.steps
    assert found.violation == (way.broken, way.sentence)
    replayed = LogReplay(scenario_of(bounds, found))
    assert (replayed.broken[-1].step + 1, replayed.broken[-1].sentence) == (
        found.steps,
        way.sentence,
    )


def test_a_counterexample_is_described_step_by_step() -> None:
    found = explore_log(without("stays-in-its-window", replace(ONE, window=1))).counterexample
    assert found is not None
    assert found.text.splitlines()[-2:] == [
        "  5  P is asked for p1",
        (
            "BROKEN within-the-window: P proposes in slot 1, and slot 0 is not chosen: "
            "nobody knows yet who decides there"
        ),
    ]
