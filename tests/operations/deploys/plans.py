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
    "size": ("small", "large", "real"),
    "traffic": ("idle", "heavy"),
    "cause": ("edit", "date", "file", "lost"),
    "before": ("nothing", "deploys", "resolved", "unresolved"),
    "operator": ("heedless", "careful"),
    "starts": ("once", "twice"),
}

SHORT_NAME = 9
"""A name has at least this many values. Omitted ones take their defaults."""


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

    size: str = "small"
    """Or above every limit for samples: `large` scales those down, and `real` does not."""

    traffic: str = "idle"
    """Or so heavy that each restarted node needs a snapshot, if a quorum remains without it."""

    cause: str = "edit"
    """Or unchanged code reads the date or a file. Or A's database is lost after the edit."""

    before: str = "nothing"
    """Or three correct deploys, or a difference on B that was repaired, or was not."""

    operator: str = "heedless"
    """A heedless one continues despite alarms. A careful one follows the safe procedure."""

    starts: str = "once"
    """Or a clean restart follows each start, and must not make a node forget anything."""

    def __str__(self):
        has_defaults = self[SHORT_NAME:] == tuple(self._field_defaults.values())
        name = "-".join(self[:SHORT_NAME] if has_defaults else self)
        return name.removesuffix("-once")  # the name seeds a run, so those in tests must not change

    @property
    def changes_code(self):
        """Whether a node can see the edit in its class."""
        return self.cause in {"edit", "lost"}

    @property
    def order(self):
        """The names of all nodes, beginning with those that the deploy reaches."""
        return list(dict.fromkeys("".join(self.deploy_steps) + self.names))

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
            "next": self.order,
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


STEP_ROWS = ("deploy", "odd", "afterward", "first", "second")
"""They decide which steps a run has. The other rows are its conditions."""

CONDITION_ROWS = tuple(row for row in ROWS if row not in STEP_ROWS)

BLANK = Plan(*[""] * len(ROWS))


@cache
def outlines():
    """Return the plans without their conditions."""
    found = []
    for deploy, odd, afterward in product(ROWS["deploy"], ROWS["odd"], ROWS["afterward"]):
        plan = BLANK._replace(deploy=deploy, odd=odd, afterward=afterward)
        if _is_needed(plan):
            found += _with_gaps(plan)
    return found


def _conditions(rows):
    """Return the plans without their steps."""
    choices = product(*(rows[row] for row in CONDITION_ROWS))
    plans = (BLANK._replace(**dict(zip(CONDITION_ROWS, each, strict=True))) for each in choices)
    return [plan for plan in plans if plan.cause != "lost" or plan.state == "sqlite"]


def _needs_peers(plan):
    has_difference = plan.before in {"resolved", "unresolved"}
    return has_difference or plan.traffic == "heavy" or plan.cause == "lost"


def joined(outline, conditions):
    return conditions._replace(**{row: getattr(outline, row) for row in STEP_ROWS})


class Block(NamedTuple):
    """Each of these outlines goes with each of these conditions."""

    outlines: list
    conditions: list


class Space:
    """The plans that have only the allowed values."""

    def __init__(self, **allowed):
        rows = ROWS | allowed
        steps = outlines()
        for row in allowed.keys() & STEP_ROWS:
            steps = [plan for plan in steps if getattr(plan, row) in rows[row]]
        conditions = _conditions(rows)
        with_peers = Block([plan for plan in steps if plan.deploy != "alone"], conditions)
        alone = Block(
            [plan for plan in steps if plan.deploy == "alone"],
            [plan for plan in conditions if not _needs_peers(plan)],
        )
        self.blocks = [with_peers, alone]

    def __len__(self):
        return sum(len(block.outlines) * len(block.conditions) for block in self.blocks)

    def __getitem__(self, index):
        for steps, conditions in self.blocks:
            if index < len(steps) * len(conditions):
                outline, choice = divmod(index, len(conditions))
                return joined(steps[outline], conditions[choice])
            index -= len(steps) * len(conditions)
        raise IndexError

    def share(self, size, rng):
        return [self[index] for index in rng.sample(range(len(self)), min(size, len(self)))]


def plan_named(name):
    values = name.split("-")
    if len(values) >= SHORT_NAME:
        values += list(Plan._field_defaults.values())[len(values) - SHORT_NAME :]
    if len(values) != len(ROWS):
        raise ValueError(f"a name has the form {'-'.join(ROWS).upper()}")
    for (row, known), value in zip(ROWS.items(), values, strict=True):
        if value not in known:
            raise ValueError(f"{row} must be one of {', '.join(known)}")
    plan = Plan(*values)
    if plan.first not in plan.gaps or plan.second not in {*plan.gaps, "no"}:
        raise ValueError(f"these steps have only the gaps {', '.join(plan.gaps)}")
    return plan
