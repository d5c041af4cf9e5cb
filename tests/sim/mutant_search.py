"""Searches for a seed in which a log without one rule violates the invariant that the rule names.

Run as a program with the ID of a rule, it prints the result as JSON.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from itertools import count, islice

from paxos.proof.rules.table import rule_of
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.ephemeral import EphemeralKeys
from paxos.proof.sim.log.expiring import ExpiringKeys
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions, draw_log_plan
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import rng_for

SEEDS = 400
"""Each mutant is found within this many promising seeds, and most within ten."""


def has_turn(plan: LogPlan, what: str) -> bool:
    return any(turn.what == what for turn in plan.turns)


def has_paused_holders(plan: LogPlan) -> bool:
    """Whether processes pause while they hold locks, and no fast node clock excuses the result."""
    has_bad_clocks = Fault.DRIFT in plan.faults or Fault.JUMP in plan.faults
    return plan.sharing is not None and plan.sharing.pauses > 0 and not has_bad_clocks


def has_ephemeral_keys(plan: LogPlan) -> bool:
    is_enabled = rng_for(plan.seed, EphemeralKeys.__name__).random() < 0.5
    return is_enabled and plan.sharing is not None


def has_ttls(plan: LogPlan) -> bool:
    is_enabled = rng_for(plan.seed, ExpiringKeys.__name__).random() < 0.5
    return is_enabled and plan.sharing is not None


def is_quick(plan: LogPlan) -> bool:
    """Whether the run has neither shared objects nor an overload, which take most of the time."""
    return plan.sharing is None and plan.overload is None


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
    "change-waits-for-the-window": lambda plan: is_quick(plan) and bool(plan.turns),
    "read-waits-for-the-proposed": is_quick,
    "first-tick-counts-for-no-lease": has_ttls,
    "ticks-begin-at-the-last-one": has_ttls,
    "writes-replace-ttls": has_ttls,
    "the-leader-lets-time-pass": lambda plan: plan.sharing is not None and not has_ttls(plan),
    "admits-by-delay": lambda plan: plan.overload is not None,
    "renewals-overtake": lambda plan: plan.overload is not None,
}
"""For the mutants that few seeds find, the plans that are worth running. This saves minutes."""

SHOWN_BY = {
    "displaced-keys-stay-away": 99,
    "ephemeral-keys-return": 27,
    "key-writes-take-turns": 1393,
    "writes-report-their-outcome": 44,
    "hung-disk-is-silence": 143,
    "outdated-nodes-never-vote": 12883,
    "chosen-by-the-ballot": 9,
    "deposed-leader-is-silent": 9,
    "old-members-stay": 10,
    "read-waits-for-the-proposed": 103,
    "machine-is-deterministic": 12,
    "failed-command-leaves-nothing": 16,
    "holder-watches-its-own-clock": 167,
    "old-tokens-write-nothing": 89,
    "readers-are-validated": 23,
    "page-is-for-its-slots": 4,
    "new-members-promise-first": 5,
    "writes-replace-ttls": 9,
    "dead-letters-are-kept": 14,
    "change-waits-for-the-window": 25,
    "read-asks-a-quorum": 6039,
    "restart-makes-no-difference": 36,
}
"""Seeds to try first. Any change in timing may make them pass, and then the search takes longer."""


def seeds_to_try(first: int | None, is_promising: Callable[[LogPlan], bool]) -> Iterator[int]:
    """Yield the first seed, if there is one, and then `SEEDS` seeds with a promising plan."""
    if first is not None:
        yield first
    promising = (seed for seed in count() if is_promising(draw_log_plan(seed, LogSimOptions())))
    yield from islice(promising, SEEDS)


def invariants_of(rule_id: str) -> set[str]:
    """The violations that count as catching this rule's mutant."""
    rule = rule_of(rule_id)
    return {rule.breaks, rule.reported_as} - {""}


def search(rule: str) -> dict[str, object] | None:
    """Return the first seed that catches the mutant, and its violation."""
    options = LogSimOptions(breaks=rule)
    is_promising = PROMISING.get(rule, lambda _: True)
    for seed in seeds_to_try(SHOWN_BY.get(rule), is_promising):
        broken = simulate(seed, options).broken
        if broken is not None and broken.invariant in invariants_of(rule):
            return {"seed": seed, "invariant": broken.invariant}
    return None


if __name__ == "__main__":
    sys.stdout.write(json.dumps(search(sys.argv[1])) + "\n")
