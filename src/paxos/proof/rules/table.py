"""The table of rules, read from the Markdown files in this package.

Tests, the explorer, the simulator and the command line use it.
"""

from typing import Any

from msgspec import to_builtins

from paxos.errors import MisuseError
from paxos.proof.rules.reading import read
from paxos.proof.rules.rule import Rule

FILES = (
    *("roles", "memory", "progress"),
    *("log", "bootstrap", "members", "reads", "replicas", "_once", "locks", "jobs"),
    *("_timers", "_downtime", "lease_client", "overload", "connections", "access", "worlds"),
)
"""The Markdown files, in reading order."""

CHAPTERS: tuple[tuple[str, tuple[Rule, ...]], ...] = tuple(
    chapter for name in FILES for chapter in read(f"{name}.md")
)
"""The rules by chapter: first those for a single decision, then those that a log adds."""

RULES: tuple[Rule, ...] = tuple(rule for _, rules in CHAPTERS for rule in rules)

RULES_OF_RECORDS = frozenset(
    rule.id for rule in RULES if any(name.startswith("_once.") for name in rule.log_classes)
)
"""The IDs of the rules that matter only if commands run once."""

BELIEFS: dict[str, str] = dict(
    sorted((belief for rule in RULES for belief in rule.beliefs), key=lambda pair: int(pair[0][1:]))
)
"""Common misconceptions about Paxos, by ID."""


def rule_of(rule_id: str) -> Rule:
    """Find a rule by its ID. Raises `MisuseError` if there is none."""
    for rule in RULES:
        if rule.id == rule_id:
            return rule
    raise MisuseError(f"there is no rule {rule_id!r}: `paxos rules` lists them")


def rules_as_json() -> list[dict[str, Any]]:
    """Return the table as `paxos rules --json` prints it."""
    return [
        to_builtins({name: getattr(rule, name) for name in _IN_JSON})
        | {
            "misconceptions": [{"id": name, "belief": belief} for name, belief in rule.beliefs],
            "of": "log" if rule.is_of_a_log else "one decision",
        }
        for rule in RULES
    ]


_IN_JSON = (
    *("id", "rule", "source", "mutant", "scenario", "test", "lesson", "story", "breaks"),
    *("found_by", "note", "shown_by", "shown_in_a_log_by", "way"),
)
"""The rule attributes that appear in the JSON under their own names."""
