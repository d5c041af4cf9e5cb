"""Each rule that a log adds, broken, is found out by the explorer, by a shortest path."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.log.events import LogStep
from paxos.log.log import Log
from paxos.log.messages import ChosenBelow
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.log import marks_first
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import RULES
from paxos.proof.verify.counterexample import text_of_action
from paxos.proof.verify.explore import SearchPlan, explore_log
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
    found = explore_log(without(rule, bounds), SearchPlan(only="agreement")).counterexample
    assert found is not None
    assert found.steps == steps


def test_writing_the_commit_index_before_its_entries_loses_them_in_a_crash() -> None:
    bounds = replace(ONE, slots=1, ballots=1, crashes=1, rules=LogRules(records=marks_first))
    violation = explore_log(bounds).violation
    assert violation is not None
    assert violation.invariant == "in-order"


class AnnouncesUnderOldBallot(Log):
    def _receive_promise(self, sender, page):
        if self.slots.has_ballot:
            return super()._receive_promise(sender, page)
        return LogStep(self, self.to(sender, ChosenBelow(self.ballot, self.chosen_below)))


def test_a_reply_that_does_not_change_its_sender_is_checked() -> None:
    rules = LogRules(Breakage((AnnouncesUnderOldBallot,)))
    result = explore_log(replace(ONE, slots=1, taught=("A", "P"), rules=rules))
    assert result.violation.invariant == "chosen-below-is-chosen"


class RepliesAfterTwoPromises(Log):
    """Its second step undoes the first, which no other node can observe."""

    def _receive_promise(self, sender, page):
        if self.removal_saved_by is None:
            return LogStep(replace(self, removal_saved_by=()))
        log = replace(self, removal_saved_by=None)
        return LogStep(log, self.to(sender, ChosenBelow(self.ballot, 0)))

    def _receive_chosen_below(self, sender, message):
        raise AssertionError("the message has arrived")


def test_a_message_is_delivered_although_deferred_steps_have_restored_its_sender() -> None:
    rules = LogRules(Breakage((RepliesAfterTwoPromises,)))
    result = explore_log(replace(ONE, once=True, taught=("A",), rules=rules))
    assert "the message has arrived" in result.violation.sentence


@pytest.mark.long
@pytest.mark.parametrize("rule", [rule for rule in RULES if rule.way], ids=lambda rule: rule.id)
def test_the_counterexample_in_a_rules_text_is_the_shortest_one(rule: Rule) -> None:
    way = rule.way
    assert way is not None
    bounds = without(rule.id, LogBounds(**rule.bounds))
    found = explore_log(bounds).counterexample
    if found is not None and found.violation.invariant != way.broken:  # another one breaks before
        found = explore_log(bounds, SearchPlan(only=way.broken)).counterexample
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
