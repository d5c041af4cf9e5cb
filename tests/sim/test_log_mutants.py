"""Each rule of a log is necessary: without it, a run violates the invariant that the rule names."""

from __future__ import annotations

import pytest

from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import FoundBy
from paxos.proof.rules.table import rule_of
from paxos.proof.sim.claims import OF_A_LOG
from sim.mutant_search import SEEDS, invariants_of, is_caught

SIMULATED = [rule for rule in LOG_MUTANTS if rule_of(rule).found_by is not FoundBy.TEST]
"""The notes of the other rules say why no run shows them."""


def test_each_rule_names_a_checked_invariant_other_than_a_crash() -> None:
    checked = {invariant.id for invariant in OF_A_LOG}
    assert [rule for rule in SIMULATED if invariants_of(rule).isdisjoint(checked)] == []
    assert [rule for rule in SIMULATED if "no-surprise" in invariants_of(rule)] == []


@pytest.mark.long
@pytest.mark.parametrize("rule", SIMULATED)
def test_a_mutant_violates_the_invariant_of_its_rule(rule: str) -> None:
    assert is_caught(rule), f"no seed in {SEEDS} violates {sorted(invariants_of(rule))}"
