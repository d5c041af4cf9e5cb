"""Searches consecutive seeds for runs that catch a log's mutant. `PAXOS_SEED` sets the first one.

Run as a program with the ID of a rule, it prints the share of seeds that fail, as JSON.
"""

import gc
import json
import os
import sys
from collections import Counter
from functools import cache

from paxos.proof.rules.table import rule_of
from paxos.proof.sim.claims import OF_SHARED_OBJECTS
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.log.short_plan import plan_of_seed
from paxos.proof.sim.outcome import simulate

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + 200)

ENOUGH_FAILURES = 10
"""A measurement of the share ends after this many failures."""

SEARCHED_LIKE = {"unconfirmed-polls-end": "watches-follow"}
"""The rules that need the runs of another invariant than their own."""


@cache
def seeds_for(invariant):
    """Return all `SEEDS`. To save time, the short runs that check this invariant come first."""
    needs_objects = invariant in {claim.id for claim in OF_SHARED_OBJECTS}
    needs_overload = invariant in ("goodput-under-overload", "locks-are-kept")

    def rank(seed):
        plan = plan_of_seed(seed, LogSimOptions())
        has_overload = plan.overload is not None
        has_objects = plan.sharing is not None
        return has_overload != needs_overload, has_objects != needs_objects, not plan.is_short

    return sorted(SEEDS, key=rank)


def invariants_of(rule_id):
    """The violations that count as catching this rule's mutant."""
    rule = rule_of(rule_id)
    return {rule.breaks, rule.reported_as} - {""}


def is_caught(rule_id):
    """Whether one of the seeds violates an invariant that the rule names."""
    options = LogSimOptions(breaks=rule_id)
    seeds = seeds_for(SEARCHED_LIKE.get(rule_id, rule_of(rule_id).breaks))
    violations = (simulate(seed, options).broken for seed in seeds)
    return any(broken.invariant in invariants_of(rule_id) for broken in violations if broken)


def measure_share(rule_id):
    """Return how many seeds ran and failed, and the usual violation. None if no seed fails."""
    violations = Counter()
    runs = 0
    for seed in SEEDS:
        runs += 1
        broken = simulate(seed, LogSimOptions(breaks=rule_id)).broken
        if broken is not None and broken.invariant != "no-surprise":  # an outdated mutant crashes
            violations[broken.invariant] += 1
        if violations.total() == ENOUGH_FAILURES:
            break
    if not violations:
        return None
    usual = max(violations, key=violations.get)
    return {"runs": runs, "failed": violations.total(), "invariant": usual}


if __name__ == "__main__":
    gc.set_threshold(100_000)  # as in the workers of `paxos sim`
    sys.stdout.write(json.dumps(measure_share(sys.argv[1])) + "\n")
