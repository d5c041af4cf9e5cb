"""Covering arrays: few plans that contain each possible combination of any N values."""

from collections import defaultdict
from itertools import combinations, product

from operations.deploys.plans import FREE_ROWS, ROWS

CANDIDATES = 12
"""How many plans compete for each place. More would give a slightly smaller cover."""


def combinations_in(plan, strength):
    """Return each combination as a tuple of rows with their values."""
    return combinations(zip(ROWS, plan, strict=True), strength)


def _outlines_by_values(space, rows):
    found = defaultdict(list)
    for outline in space.outlines:
        found[tuple(getattr(outline, row) for row in rows)].append(outline)
    return found


def _possible_combinations(space, strength):
    """Return each combination with the outlines that allow it. The largest groups come first."""
    groups = []
    indexes = {}
    for rows in combinations(ROWS, strength):
        free = tuple(row for row in rows if row in FREE_ROWS)
        bound = tuple(row for row in rows if row not in FREE_ROWS)
        if bound not in indexes:
            indexes[bound] = _outlines_by_values(space, bound)
        choices = product(*(space.free_rows[row] for row in free))
        group = {}
        for choice, (values, outlines) in product(choices, indexes[bound].items()):
            by_row = dict(zip(free + bound, choice + values, strict=True))
            group[tuple((row, by_row[row]) for row in rows)] = outlines
        groups.append(group)
    groups.sort(key=len, reverse=True)
    return [item for group in groups for item in group.items()]


def cover(space, strength, rng):
    """For each combination that is still missing, add a plan that also has many others."""
    possible = _possible_combinations(space, strength)
    missing = {combination for combination, _ in possible}

    def draw(combination, outlines):
        values = {row: rng.choice(choices) for row, choices in space.free_rows.items()}
        return rng.choice(outlines)._replace(**values | dict(combination))

    def gain(plan):
        return len(missing.intersection(combinations_in(plan, strength)))

    plans = []
    for combination, outlines in possible:
        if combination in missing:
            best = max((draw(combination, outlines) for _ in range(CANDIDATES)), key=gain)
            missing.difference_update(combinations_in(best, strength))
            plans.append(best)
    rng.shuffle(plans)  # so that each part is a fair sample
    return plans
