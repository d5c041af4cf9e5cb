"""The plan of a run, drawn from a seed: the nodes, their world, and the faults.

Each run has its own habits: the kinds of its faults, their number, and their severity. Runs that
each leave some faults out find more than runs that all have a little of everything (Groce, Zhang,
Eide, Chen, Regehr, *Swarm Testing*, ISSTA 2012).

All faults are among those that the algorithm claims to survive. It claims safety whatever happens,
unless disks silently lose acknowledged data. It claims progress once quorums of both phases work.
So only so many disks are damaged that quorums are left, and the `Plan` names the nodes that are
healed in the end. A damaged disk is found, and its node stays down. No disk is wiped, because only
nodes that knew the first disk of a node refuse its second one. So safety is not claimed if a member
loses its disk, nor if a proposer does, which may then use a ballot again.
"""

from __future__ import annotations

import enum
import random
import string
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import TypeAlias

from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.messages import MESSAGES, Accept, Chosen
from paxos.proof.scenario.cluster import ClusterModel, Kind, has_quorums
from paxos.proof.scenario.commands import Ending, Link
from paxos.proof.sim.faults import ALL_FAULTS, CRASHES, CUTS, FAILURES, STORM, WEATHER, Fault

WINDOW = Timing().window
"""The liveness window of all simulated clusters."""

MAX_NODES = 15
"""The most nodes. Larger clusters show nothing new, and take long."""

OF_THEIR_OWN = (Fault.OPENING,)
"""Kinds of faults with their own source of randomness, so that they change nothing else in a plan.
"""

MAX_WRITES = 3
"""The highest write of an opening at which a crash may come. Most openings have one write, and two
or three if something must be repaired. A higher number means a crash at the end of opening."""

VALUES = ("tea", "coffee", "milk", "water")

STRIKING = (*CRASHES, *FAILURES, Fault.PAUSE, Fault.HANG, Fault.JUMP, Fault.STOP)
"""Faults that come and go, at any time."""

Span: TypeAlias = tuple[float, float]
"""A range of seconds."""

Shares: TypeAlias = Mapping[type, float]
"""A share of the messages of each kind."""


@dataclass(frozen=True)
class SimOptions:
    """The options of a simulation. Within them, each seed draws its plan."""

    fewest: int = 3
    most: int = 5
    """The number of members."""

    faults: tuple[Fault, ...] = ALL_FAULTS
    kind: str | None = None
    """The kind of the nodes, such as "node"; by default, the seed chooses."""

    breaks: str | None = None
    """The rule that all nodes drop."""

    own: str | None = None
    """The file of the classes that all nodes run in place of ours. `breaks` has their names."""

    def __post_init__(self) -> None:
        if not 1 <= self.fewest <= self.most <= MAX_NODES:
            raise MisuseError(f"ask for 1 to {MAX_NODES} nodes, fewest first: 3..5 for instance")

    @property
    def rule(self) -> str | None:
        """The rule without which some run must fail. None if no run may."""
        return self.breaks if self.own is None else None


@dataclass(frozen=True, slots=True)
class Conditions:
    """The usual conditions of network and disks."""

    latency: Span = (0.001, 0.02)
    sync: Span = (0.001, 0.01)
    in_order: bool = True
    """Whether messages on one link stay in order."""

    repeats: float = 0.0
    """The share of messages that arrive twice."""

    loss: Shares = field(default_factory=dict[type, float])
    """The share of each kind of messages that is lost."""

    bad_links: Mapping[Link, float] = field(default_factory=dict[Link, float])
    """The share of messages that is lost on some links, in addition."""

    late: Shares = field(default_factory=dict[type, float])
    """The share of each kind of messages that is delayed."""

    held_up: Span = (0.0, 0.0)


CALM = Conditions()
"""The conditions after healing: a message and a persist together take at most a tenth of a liveness
window."""


@dataclass(frozen=True, slots=True)
class Spell:
    """New conditions from this instant on."""

    at: float
    conditions: Conditions
    cut: Fault | None
    links: tuple[Link, ...]
    """The cut links, and the kind of that fault."""


@dataclass(frozen=True, slots=True)
class Strike:
    """One fault that begins at some time or some event, and has an end."""

    fault: Fault
    node: str
    """The node that it strikes. A fault at an event strikes the node of that event."""

    at: float | None
    """When it begins (seconds), or None if it begins at an event."""

    effect: int
    """The number of that event."""

    lasts: float
    """How many seconds it lasts. After a crash or a failure, until the node restarts."""

    ending: Ending = Ending.KILL_WRITTEN
    """The part of a persist or of an opening's writes that a crash leaves."""

    write: int = 1
    """For a crash in an opening: during which of its writes."""

    step: int | None = None
    """For a crash: after which step of the disk. For damage: in which sector."""

    at_leader: bool = False
    """Whether it strikes the leader instead, if there is one."""

    amid_a_job: bool = False
    """Whether it waits until the disk installs a snapshot."""

    rate: float = 1.0
    ahead: float = 0.0
    """The speed and the lead of a clock."""


@dataclass(frozen=True, slots=True)
class Demand:
    """An application asks a node to propose a value."""

    at: float
    node: str
    value: str


class Unwell(enum.Enum):
    """A permanent fault of a node that the others do not need."""

    DOWN = "it is down"
    HUNG = "its disk hangs"
    CUT_OFF = "nobody hears it, and it hears nobody"
    MUTE = "nobody hears it"
    DEAF = "it hears nobody"


@dataclass(frozen=True, kw_only=True)
class AnyPlan:
    """The plan of a run. Only the fate of each message and persist is still open."""

    seed: int
    faults: tuple[Fault, ...]
    """The kinds of faults in this run."""

    spells: tuple[Spell, ...]
    """The first one begins at 0."""

    strikes: tuple[Strike, ...]
    lasts: float
    """After how many seconds the faults end."""


@dataclass(frozen=True, kw_only=True)
class Plan(AnyPlan):
    """The plan of a run that decides once."""

    cluster: ClusterModel
    demands: tuple[Demand, ...]
    patience: float
    """After how many seconds an application tells a node without timers to repeat its message."""

    retry: float
    """The longest time until it proposes again after a lost ballot, in seconds; 0 for never."""

    impatient: bool
    """Whether an application restarts a node without timers before it asks again, which ends the
    ballot under way."""

    healed: tuple[str, ...]
    """The nodes that work after the last fault: quorums of both phases."""

    unwell: tuple[tuple[str, Unwell], ...]
    """The other nodes, each with a permanent fault."""

    afterwards: tuple[str, ...]
    """The healed nodes that are asked for a value at once."""


def draw_plan(seed: int, wish: SimOptions) -> Plan:
    """Draw the plan of this seed: always the same for the same wish."""
    cluster = _draw_cluster(dice(seed, "cluster"), seed, wish)
    rng = dice(seed, "faults")
    is_storm = cluster.kind is Kind.NODE and rng.random() < 0.5
    faults = _draw_kinds(rng, wish.faults, is_storm=is_storm)
    lasts = instant(WINDOW * rng.choice((2, 4, 8)) * rng.uniform(0.5, 1.5))
    spells = (
        _draw_storm(rng, faults) if is_storm else draw_spells(rng, cluster.node_ids, faults, lasts)
    )
    strikes = (
        *draw_drifts(rng, cluster.node_ids, faults),
        *_draw_rot(rng, cluster, faults, lasts),
        *draw_blows(rng, cluster.node_ids, faults, lasts),
    )
    rotten = [strike.node for strike in strikes if strike.fault is Fault.ROT]
    healed = _draw_healed(rng, cluster, faults, rotten)
    if Fault.OPENING in wish.faults and not is_storm:
        crashes = draw_crashes_in_openings(dice(seed, "openings"), cluster.node_ids, lasts)
        faults, strikes = faults + (Fault.OPENING,) * bool(crashes), strikes + crashes
    rng = dice(seed, "values")
    demands = _draw_demands(rng, cluster, lasts, is_storm=is_storm)
    return Plan(
        seed=seed,
        cluster=cluster,
        faults=faults,
        spells=spells,
        strikes=strikes,
        demands=demands,
        patience=instant(WINDOW * rng.uniform(0.1, 1.0)),
        retry=rng.choice((0.0, 0.05, 0.1)),
        impatient=Fault.KILL in faults and not is_storm,
        lasts=lasts,
        healed=healed,
        unwell=_draw_unwell(rng, cluster, healed, rotten),
        afterwards=rng.choice(((), (rng.choice(healed),), healed)),
    )


def dice(seed: int, purpose: str) -> random.Random:
    """Return a source of randomness for one purpose, so that purposes do not affect each other.

    Its seed is a text, which does not depend on Python's hashes.
    """
    return random.Random(f"{seed}/{purpose}")  # noqa: S311 - it must be repeatable


def _draw_cluster(rng: random.Random, seed: int, wish: SimOptions) -> ClusterModel:
    total = rng.randint(wish.fewest, wish.most)
    kind = rng.choice(tuple(Kind)) if wish.kind is None else Kind(wish.kind)
    phase1 = phase2 = None
    if rng.random() < 0.4:
        phase1 = rng.randint(1, total)
        phase2 = rng.randint(total + 1 - phase1, total)
    names = string.ascii_uppercase[: total + 1]
    return ClusterModel(
        members=tuple(names[:total]),
        kind=kind,
        proposers=tuple(names[total:]) if rng.random() < 0.15 else (),
        phase1=phase1,
        phase2=phase2,
        breaks=wish.breaks,
        timing=Timing(seed=seed),
    )


def _draw_kinds(
    rng: random.Random, faults: Sequence[Fault], *, is_storm: bool
) -> tuple[Fault, ...]:
    """Draw which kinds of faults a run has, each independently except those in `OF_THEIR_OWN`.

    In a storm, all computers work, except for a few kills, and the network is at its worst. The
    deepest bugs need many ballots at once, for which nodes must be up.
    """
    if is_storm:
        share = {Fault.LOSS: 1.0, Fault.REORDER: 1.0, **dict.fromkeys(STORM, 0.25)}
    else:
        share = dict.fromkeys(Fault, rng.choice((0.05, 0.2, 0.4, 0.6)))
    drawn = (fault for fault in faults if fault not in OF_THEIR_OWN)
    return tuple(fault for fault in drawn if rng.random() < share.get(fault, 0.0))


def _draw_storm(rng: random.Random, faults: Sequence[Fault]) -> tuple[Spell, ...]:
    """Draw conditions in which few members accept, and even fewer learn the decision."""
    words: Sequence[type] = MESSAGES
    some: dict[type, float] = {Accept: rng.choice((0.4, 0.7)), Chosen: 0.9}
    loss: Shares = rng.choice((some, dict.fromkeys(words, rng.choice((0.3, 0.5)))))
    conditions = Conditions(
        latency=(0.001, WINDOW if Fault.REORDER in faults else 0.05),
        in_order=Fault.REORDER not in faults,
        repeats=0.1 if Fault.REPEAT in faults else 0.0,
        loss=loss if Fault.LOSS in faults else {},
        late=dict.fromkeys(words, 0.1) if Fault.LATE in faults else {},
        held_up=(WINDOW, 4.0 * WINDOW),
    )
    return (Spell(0.0, conditions, None, ()),)


def draw_spells(
    rng: random.Random,
    nodes: Sequence[str],
    faults: Sequence[Fault],
    lasts: float,
    words: Sequence[type] = MESSAGES,
) -> tuple[Spell, ...]:
    """Draw spells of bad conditions, with good ones between them, so that something gets done."""
    spells: list[Spell] = []
    cuts = [fault for fault in faults if fault in CUTS]
    badness, span = rng.choice((0.4, 0.7, 1.0)), rng.choice((0.5, 1.0, 2.0))
    at = 0.0
    while at < lasts:
        luckless = [fault for fault in faults if fault not in WEATHER or rng.random() < badness]
        conditions = _draw_conditions(rng, luckless, nodes, words)
        cut = rng.choice(cuts) if cuts and rng.random() < 0.6 else None
        links = () if cut is None else _draw_links(rng, cut, nodes)
        spells.append(Spell(at, conditions, cut, links))
        at = instant(at + WINDOW * span * rng.uniform(0.5, 1.5))
    return tuple(spells)


def _draw_conditions(
    rng: random.Random, faults: Sequence[Fault], nodes: Sequence[str], words: Sequence[type]
) -> Conditions:
    slowest = rng.choice((0.005, 0.02, 0.1))
    if Fault.REORDER in faults:
        slowest = rng.choice((0.03, 0.1, 0.3))
    sync = (0.001, rng.choice((0.002, 0.01, 0.03)))
    if Fault.SLOW in faults:
        sync = rng.choice(((0.1, 0.25), (WINDOW, 5 * WINDOW)))
    return Conditions(
        latency=(0.001, slowest),
        sync=sync,
        in_order=Fault.REORDER not in faults,
        repeats=rng.choice((0.05, 0.2, 0.5)) if Fault.REPEAT in faults else 0.0,
        loss=_draw_shares(rng, words) if Fault.LOSS in faults else {},
        bad_links=_draw_bad_links(rng, nodes) if Fault.LOSS in faults else {},
        late=_draw_shares(rng, words) if Fault.LATE in faults else {},
        held_up=(0.5 * WINDOW, WINDOW * rng.choice((1, 4, 10))),
    )


def _draw_shares(rng: random.Random, words: Sequence[type]) -> dict[type, float]:
    """Draw a share of all messages, or a large share of some kinds only."""
    if rng.random() < 0.4:
        return dict.fromkeys(words, rng.choice((0.05, 0.3, 0.5)))
    return dict.fromkeys(rng.sample(words, rng.randint(1, 5)), rng.choice((0.5, 0.8, 0.95)))


def _draw_bad_links(rng: random.Random, nodes: Sequence[str]) -> dict[Link, float]:
    share = rng.choice((0.0, 0.2, 0.4))
    return {
        link: rng.choice((0.3, 0.7, 1.0)) for link in permutations(nodes, 2) if rng.random() < share
    }


def draw_drifts(rng: random.Random, nodes: Sequence[str], faults: Sequence[Fault]) -> list[Strike]:
    """Draw a speed for each clock."""
    if Fault.DRIFT not in faults:
        return []
    rates = [round(2.0 ** rng.uniform(-1.0, 1.0), 2) for _ in nodes]
    drifts = zip(nodes, rates, strict=True)
    return [Strike(Fault.DRIFT, node, 0.0, 0, 0.0, rate=rate) for node, rate in drifts]


def draw_blows(
    rng: random.Random,
    nodes: Sequence[str],
    faults: Sequence[Fault],
    lasts: float,
    effects: Span = (0.5, 2.7),
) -> list[Strike]:
    """Draw faults that come and go.

    `effects`: the powers of ten between which events are struck.
    """
    striking = [fault for fault in faults if fault in STRIKING]
    if not striking:
        return []
    total = 1 + int(lasts / WINDOW * rng.choice((0.3, 1.0, 3.0)))
    return [_draw_blow(rng, nodes, rng.choice(striking), lasts, effects) for _ in range(total)]


def _draw_blow(
    rng: random.Random, nodes: Sequence[str], fault: Fault, lasts: float, effects: Span
) -> Strike:
    node = rng.choice(nodes)
    at_effect = fault is Fault.TEAR or rng.random() < 0.6
    return Strike(
        fault=fault,
        node=node,
        at=None if at_effect else instant(rng.uniform(0.0, lasts)),
        effect=int(10.0 ** rng.uniform(*effects)) if at_effect else 0,
        lasts=instant(WINDOW * rng.choice((0.0, 0.2, 1.0, 4.0)) * rng.uniform(0.5, 1.5)),
        ending=_draw_ending(rng, fault),
        ahead=instant(WINDOW * rng.uniform(0.5, 5.0)) if fault is Fault.JUMP else 0.0,
    )


def draw_crashes_in_openings(
    rng: random.Random, nodes: Sequence[str], lasts: float
) -> tuple[Strike, ...]:
    """Draw a few crashes in openings, in some runs."""
    total = rng.randint(1, 6) if rng.random() < 0.3 else 0
    return tuple(
        replace(
            draw_strike(rng, Fault.OPENING, nodes, lasts, (0.0, 0.2, 1.0)),
            ending=rng.choice(tuple(Ending)),
            write=rng.randint(1, MAX_WRITES),
        )
        for _ in range(total)
    )


def draw_strike(
    rng: random.Random, fault: Fault, nodes: Sequence[str], lasts: float, windows: tuple[float, ...]
) -> Strike:
    """Draw where and when a fault strikes, and for how many liveness windows."""
    node, at = rng.choice(nodes), instant(rng.uniform(0.0, lasts))
    return Strike(fault, node, at, 0, instant(WINDOW * rng.choice(windows)))


def _draw_ending(rng: random.Random, fault: Fault) -> Ending:
    match fault:
        case Fault.POWER:
            return rng.choice((Ending.POWER_OLD, Ending.POWER_NEW))
        case Fault.TEAR:
            return Ending.POWER_TORN
        case _:
            return rng.choice((Ending.KILL_WRITTEN, Ending.KILL_UNWRITTEN))


def _draw_rot(
    rng: random.Random, cluster: ClusterModel, faults: Sequence[Fault], lasts: float
) -> list[Strike]:
    """Draw damaged disks, but leave quorums of both phases."""
    if Fault.ROT not in faults:
        return []
    spare = len(cluster.members) - _needed(cluster)
    victims = rng.sample(cluster.members, rng.randint(0, spare))
    if not has_quorums(cluster.real_quorums, {*cluster.members} - {*victims}):
        return []  # the user's quorums may depend on more than their size
    return [Strike(Fault.ROT, v, instant(rng.uniform(0.0, lasts)), 0, 0.0) for v in victims]


def _needed(cluster: ClusterModel) -> int:
    """Return how many members make quorums of both phases."""
    return max(cluster.real_quorums.phase1, cluster.real_quorums.phase2)


def _draw_links(rng: random.Random, fault: Fault, nodes: Sequence[str]) -> tuple[Link, ...]:
    """Return the links that this fault cuts."""
    if len(nodes) < 2:
        return ()
    shuffled = rng.sample(nodes, len(nodes))
    half = rng.randint(1, len(nodes) - 1)
    match fault:
        case Fault.ONE_WAY:
            return ((shuffled[0], shuffled[1]),)
        case Fault.LINK:
            return between(shuffled[:1], shuffled[1:2])
        case Fault.PARTITION:
            return between(shuffled[:half], shuffled[half:])
        case Fault.BRIDGE:
            return between(shuffled[1:half], shuffled[half:])
        case _:
            share = rng.choice((0.2, 0.5, 0.8))
            return tuple(link for link in permutations(nodes, 2) if rng.random() < share)


def between(some: Sequence[str], others: Sequence[str]) -> tuple[Link, ...]:
    """Return all links between two groups, in both directions."""
    return tuple(link for one in some for other in others for link in ((one, other), (other, one)))


def _draw_healed(
    rng: random.Random, cluster: ClusterModel, faults: Sequence[Fault], rotten: Sequence[str]
) -> tuple[str, ...]:
    """Draw the nodes to heal: all without damage, or fewer, but at least quorums."""
    sound = [node for node in cluster.members if node not in rotten]
    if faults and rng.random() < 0.4:
        fewer = sorted(rng.sample(sound, rng.randint(_needed(cluster), len(sound))))
        sound = fewer if has_quorums(cluster.real_quorums, fewer) else sound
    return (*sound, *cluster.proposers)


def _draw_unwell(
    rng: random.Random, cluster: ClusterModel, healed: Sequence[str], rotten: Sequence[str]
) -> tuple[tuple[str, Unwell], ...]:
    rest = [node for node in cluster.node_ids if node not in healed]
    return tuple(
        (node, Unwell.DOWN if node in rotten else rng.choice(tuple(Unwell))) for node in rest
    )


def _draw_demands(
    rng: random.Random, cluster: ClusterModel, lasts: float, *, is_storm: bool
) -> tuple[Demand, ...]:
    """Draw the requests for values. Without heartbeats, they must be repeated often."""
    nodes, until = cluster.node_ids, lasts
    if not is_storm:
        nodes = tuple(rng.sample(nodes, rng.randint(1, len(nodes))))
    if cluster.kind is Kind.NODE:
        total = 1 + int(lasts / (0.05 if is_storm else rng.choice((0.05, 0.1, 0.3))))
    else:
        total, until = rng.randint(1, 2 * len(nodes)), lasts * rng.choice((0.1, 0.5, 1.0))
    values = VALUES[: rng.randint(1, len(VALUES))]
    wanted = {node: VALUES[place % len(VALUES)] for place, node in enumerate(nodes)}
    demands: list[Demand] = []
    for _ in range(total):
        node = rng.choice(nodes)
        value = wanted[node] if is_storm else rng.choice(values)
        demands.append(Demand(instant(rng.uniform(0.0, until)), node, value))
    return tuple(demands)


def instant(seconds: float) -> float:
    """Round an instant to microseconds, so that its text is short and exact."""
    return round(seconds, 6)
