"""The space of deploys. A plan has one value of each row, and its name lists them.

The nodes are A, B and C, and A leads at first. In each gap between two steps, a client makes an
ordinary call. In one or two gaps, it also makes a call that reveals the edit.
"""

from functools import cache
from itertools import combinations, product
from typing import NamedTuple

MAX_RESTARTS = 3


def _gaps_of(phase, restarts):
    """A node has just started, and may be waiting. Or it has come up, or exited."""
    numbers = range(1, restarts + 1)
    return [f"{phase}{number}{moment}" for number in numbers for moment in ("wait", "done")]


GAPS = ("early", "ready", *_gaps_of("deploy", MAX_RESTARTS), *_gaps_of("after", MAX_RESTARTS))
"""One node takes its snapshot or goes down between `early` and `ready`."""

ROWS = {
    "edit": ("harmless", "fixes", "rejects", "crashes", "reprices"),
    "state": ("memory", "sqlite"),
    "deploy": ("A", "B", "AB", "BA", "BC", "ABC", "BAC", "BCA", "together", "alone"),
    "odd": ("same", "snapshotA", "snapshotB", "snapshotC", "lagB", "lagC"),
    "end": ("stop", "kill"),
    "pace": ("calm", "hasty", "busy"),
    "afterward": ("nothing", "back", "backtogether", "next"),
    "first": GAPS,
    "second": ("no", *GAPS[1:]),
}


class Plan(NamedTuple):
    """One run."""

    edit: str
    state: str
    deploy: str
    """The nodes that it reaches, in order. Or all at once, or the only node of its cluster."""

    odd: str
    """Which node has a newer snapshot, or is down until the deploy has reached or passed it."""

    end: str
    pace: str
    """The next step waits until nodes have compared a call, or for its answer, or not at all."""

    afterward: str
    first: str
    second: str
    """The gaps with a call that reveals the edit."""

    def __str__(self):
        return "-".join(self)

    @property
    def names(self):
        return "A" if self.deploy == "alone" else "ABC"

    @property
    def deploy_steps(self):
        """The names of the nodes that each step restarts."""
        return [self.names] if self.deploy in {"together", "alone"} else list(self.deploy)

    @property
    def later_steps(self):
        reached = "".join(self.deploy_steps)
        steps = {
            "nothing": [],
            "back": list(reached),
            "backtogether": [reached],
            "next": list(dict.fromkeys(reached + self.names)),
        }
        return steps[self.afterward]

    @property
    def gaps(self):
        before = ["ready"] if self.odd == "same" else ["early", "ready"]
        during = _gaps_of("deploy", len(self.deploy_steps))
        return before + during + _gaps_of("after", len(self.later_steps))


def _is_needed(plan):
    """Whether its steps can happen, and are not those of another plan."""
    if plan.odd != "same" and plan.odd[-1] not in plan.names:
        return False
    if plan.deploy == "A" and plan.afterward != "next" and plan.odd.endswith("C"):
        return False  # the followers are symmetric
    if plan.deploy == "together" and plan.afterward in {"nothing", "backtogether"}:
        return not plan.odd.endswith("C")
    return plan.afterward != "backtogether" or len(plan.later_steps[0]) > 1


def _with_gaps(plan):
    for first, second in combinations([*plan.gaps, "no"], 2):
        yield plan._replace(first=first, second=second)


FREE_ROWS = ("edit", "state", "end", "pace")
"""Their values go with any values of the other rows."""


@cache
def outlines():
    """Return the plans without the values of the free rows."""
    blank = Plan(*[""] * len(ROWS))
    found = []
    for deploy, odd, afterward in product(ROWS["deploy"], ROWS["odd"], ROWS["afterward"]):
        plan = blank._replace(deploy=deploy, odd=odd, afterward=afterward)
        if _is_needed(plan):
            found += _with_gaps(plan)
    return found


class Space:
    """The plans that have only the allowed values."""

    def __init__(self, **allowed):
        rows = ROWS | allowed
        self.free_rows = {row: rows[row] for row in FREE_ROWS}
        self.outlines = outlines()
        for row in allowed.keys() - FREE_ROWS:
            self.outlines = [plan for plan in self.outlines if getattr(plan, row) in rows[row]]
        self._choices = list(product(*self.free_rows.values()))

    def __len__(self):
        return len(self.outlines) * len(self._choices)

    def __getitem__(self, index):
        outline, choice = divmod(index, len(self._choices))
        values = dict(zip(FREE_ROWS, self._choices[choice], strict=True))
        return self.outlines[outline]._replace(**values)

    def share(self, size, rng):
        return [self[index] for index in rng.sample(range(len(self)), min(size, len(self)))]


def plan_named(name):
    values = name.split("-")
    if len(values) != len(ROWS):
        raise ValueError(f"a name has the form {'-'.join(ROWS).upper()}")
    for (row, known), value in zip(ROWS.items(), values, strict=True):
        if value not in known:
            raise ValueError(f"{row} must be one of {', '.join(known)}")
    plan = Plan(*values)
    if plan.first not in plan.gaps or plan.second not in {*plan.gaps, "no"}:
        raise ValueError(f"these steps have only the gaps {', '.join(plan.gaps)}")
    return plan
