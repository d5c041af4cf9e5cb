"""Each rule of a log is necessary: without it, the simulator finds a failing run."""

from __future__ import annotations

import pytest

from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import FoundBy
from paxos.proof.rules.table import RULES
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate

pytestmark = pytest.mark.long

SEEDS = 400
"""Each mutant is found within this many seeds, and most within ten."""

NOT_FOUND = {rule.id for rule in RULES if rule.is_of_a_log and rule.found_by is FoundBy.TEST}
"""Their entries in the table of rules say why."""


SHOWN_BY = {
    "clients-learn-the-members": 45,
    "ephemeral-keys-end": 10,
    "ephemeral-keys-return": 10,
    "holder-watches-its-own-clock": 1207,
    "hung-disk-is-silence": 143,
    "old-tokens-write-nothing": 300,
    "outdated-nodes-never-vote": 335,
    "read-asks-a-quorum": 289,
    "restart-makes-no-difference": 36,
    "watchers-learn-of-gaps": 41,
}
"""A seed for each of those that few seeds find. It is tried first, which saves minutes."""


@pytest.mark.parametrize("rule", [each for each in LOG_MUTANTS if each not in NOT_FOUND])
def test_a_log_without_this_rule_is_found(rule: str) -> None:
    options = LogSimOptions(breaks=rule)
    seeds = [SHOWN_BY.get(rule, 0), *range(SEEDS)]
    assert any(simulate(seed, options).broken for seed in seeds), f"{SEEDS} seeds show nothing"
