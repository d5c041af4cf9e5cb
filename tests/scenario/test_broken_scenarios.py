"""Each scenario of a broken rule fails without the rule, and passes with it."""

from __future__ import annotations

import re

import pytest

from paxos.errors import MisuseError
from paxos.messages import LeadershipLost, ValueChosen
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import RULES
from paxos.proof.scenario.trace import Told
from paxos.proof.scenario.transcript import parse, shipped
from paxos.proof.sim.player import Player, play

SCENARIOS = shipped()
SHOWN = [rule for rule in RULES if rule.scenario]
LOG_VIOLATIONS = {
    "adopts-in-every-slot": {"one-value-an-id", "one-value-a-slot"},
    "read-asks-a-quorum": {"reads-are-fresh"},
    "retry-is-answered": {"exactly-once"},
    # The checker counts only the votes of a slot's true members, so it sees no second choice.
    "change-waits-for-the-window": {"one-value-an-id", "chosen-is-chosen"},
    # The run ends with the unsafe proposal, because no node votes in a slot that it has trimmed.
    "trimmed-is-not-promised": {"one-value-an-id"},
}


def with_all_rules(text: str) -> Player | None:
    """Play the scenario with real nodes. Return None if they cannot complete it."""
    text, found = re.subn(r"(?m)^(cluster .*) breaks=\S+", r"\1", text)
    assert found == 1
    try:
        return play(text)
    except MisuseError:
        return None


def told(played: Player, kind: type) -> list[str]:
    """Return the node that reports each event of this type."""
    events = [each for each in played.happenings if isinstance(each, Told)]
    return [each.node_id for each in events if isinstance(each.event, kind)]


@pytest.mark.parametrize("rule", SHOWN, ids=[rule.id for rule in SHOWN])
def test_a_scenario_fails_without_its_rule_and_passes_with_it(rule: Rule) -> None:
    text = SCENARIOS[f"break-{rule.id}"]
    without, real = play(text), with_all_rules(text)
    broken = {each.invariant for each in without.broken}
    spared = {each.invariant for each in real.broken} if real else set()
    match rule.breaks:
        case "progress":
            assert not broken & {"agreement", "validity", "learns-what-is-chosen"}
            informed = {*told(without, ValueChosen)}
            assert real is None or informed < {*told(real, ValueChosen)}
        case "steady-leader":
            assert real is not None
            assert told(without, LeadershipLost)
            assert not told(real, LeadershipLost)
        case "nothing":  # but nodes say something that they do not say with the rule
            assert broken == set()
            assert real is None
        case _ if rule.is_of_a_log:
            assert broken == LOG_VIOLATIONS[rule.id]
            assert not spared
            # Count the written commands, since a `run` in the setup expands to many heartbeats.
            assert sum(len(block.commands) for block in parse(text)) < 40
        case wrong:
            assert broken & {wrong, "agreement"}
            assert not spared & {wrong, "agreement"}
            assert len(without.commands) < 40


@pytest.mark.parametrize("rule", SHOWN, ids=[rule.id for rule in SHOWN])
def test_the_comments_name_the_rule_and_the_point_of_failure(rule: Rule) -> None:
    blocks = parse(SCENARIOS[f"break-{rule.id}"])
    comments = [
        " ".join(line.text.removeprefix("#").strip() for line in block.lines if "#" in line.text)
        for block in blocks
    ]
    assert comments[0].startswith(f"Dropped: {rule.rule}")
    assert rule.breaks == "nothing" or "Here it goes wrong" in " ".join(comments)
    assert f"breaks={rule.id}" in SCENARIOS[f"break-{rule.id}"]
