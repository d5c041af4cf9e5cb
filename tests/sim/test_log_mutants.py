"""Each rule of a log is necessary: without it, the simulator finds a failing run."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, count, islice

import pytest

from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import FoundBy
from paxos.proof.rules.table import RULES
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.ephemeral import EphemeralKeys
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions, draw_log_plan
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import rng_for

pytestmark = pytest.mark.long

SEEDS = 400
"""Each mutant is found within this many promising seeds, and most within ten."""

NOT_FOUND = {rule.id for rule in RULES if rule.is_of_a_log and rule.found_by is FoundBy.TEST}
"""Their entries in the table of rules say why."""


def has_turn(plan: LogPlan, what: str) -> bool:
    return any(turn.what == what for turn in plan.turns)


def has_paused_holders(plan: LogPlan) -> bool:
    """Whether processes pause while they hold locks, and no fast node clock excuses the result."""
    has_bad_clocks = Fault.DRIFT in plan.faults or Fault.JUMP in plan.faults
    return plan.sharing is not None and plan.sharing.pauses > 0 and not has_bad_clocks


def has_ephemeral_keys(plan: LogPlan) -> bool:
    is_enabled = rng_for(plan.seed, EphemeralKeys.__name__).random() < 0.5
    return is_enabled and plan.sharing is not None


PROMISING: dict[str, Callable[[LogPlan], bool]] = {
    "clients-learn-the-members": lambda plan: plan.retires and has_turn(plan, "renew"),
    "ephemeral-keys-end": lambda plan: plan.sharing is not None,
    "ephemeral-keys-return": has_ephemeral_keys,
    "displaced-keys-stay-away": has_ephemeral_keys,
    "key-writes-take-turns": has_ephemeral_keys,
    "writes-report-their-outcome": has_ephemeral_keys,
    "releases-are-repeated": lambda plan: plan.sharing is not None,
    "holder-watches-its-own-clock": has_paused_holders,
    "hung-disk-is-silence": lambda plan: Fault.HANG in plan.faults,
    "old-tokens-write-nothing": has_paused_holders,
    "outdated-nodes-never-vote": lambda plan: (
        has_turn(plan, "put-two-back") and len(plan.cluster.members) == 3 and len(plan.faults) < 9
    ),
    "read-asks-a-quorum": lambda plan: Fault.PAUSE in plan.faults and not plan.cluster.lease,
    "watchers-learn-of-gaps": lambda plan: plan.cluster.changes > 0,
    "admits-by-delay": lambda plan: plan.overload is not None,
    "renewals-overtake": lambda plan: plan.overload is not None,
}
"""For the mutants that few seeds find, the plans that are worth running. This saves minutes."""

SHOWN_BY = {
    "displaced-keys-stay-away": 99,
    "ephemeral-keys-return": 18,
    "key-writes-take-turns": 1393,
    "writes-report-their-outcome": 701,
    "hung-disk-is-silence": 143,
    "outdated-nodes-never-vote": 373,
    "read-asks-a-quorum": 6039,
    "restart-makes-no-difference": 36,
}
"""Seeds to try first. Any change in timing may make them pass, and then the search takes longer."""


def promising_seeds(rule: str) -> Iterator[int]:
    is_promising = PROMISING.get(rule, lambda _: True)
    return (seed for seed in count() if is_promising(draw_log_plan(seed, LogSimOptions())))


@pytest.mark.parametrize("rule", [each for each in LOG_MUTANTS if each not in NOT_FOUND])
def test_a_log_without_this_rule_is_found(rule: str) -> None:
    options = LogSimOptions(breaks=rule)
    first = [SHOWN_BY[rule]] if rule in SHOWN_BY else []
    seeds = chain(first, islice(promising_seeds(rule), SEEDS))
    assert any(simulate(seed, options).broken for seed in seeds), f"{SEEDS} seeds show nothing"
