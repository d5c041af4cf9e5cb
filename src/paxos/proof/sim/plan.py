"""Generates the plan of a run from a seed: the nodes, the network conditions and the faults.

Each run gets its own mix of fault kinds, frequencies and severities. Runs that each omit some
faults find more bugs than runs that all have a little of everything (Groce, Zhang, Eide, Chen and
Regehr, *Swarm Testing*, ISSTA 2012).

A plan contains only faults that the algorithm is designed to tolerate. Safety is guaranteed
unless a disk silently loses acknowledged data, and progress is guaranteed once a quorum for each
phase is healthy. A node with a corrupt disk stays down, so a plan leaves enough intact disks for a
quorum. It also lists the nodes that become healthy again at the end.

No disk is wiped, because single-decree Paxos is not safe against that. Only peers that knew the old
disk would reject a member's new one, and a proposer with a new disk could reuse a ballot.
"""

import enum
import random
import string
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import ClassVar, TypeAlias

from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.messages import MESSAGES, Accept, Chosen
from paxos.proof.scenario.cluster import ClusterModel, Kind, has_quorums
from paxos.proof.scenario.commands import Ending, Link
from paxos.proof.scenario.invariants import Invariant
from paxos.proof.sim.claims import OF_ONE_DECISION
from paxos.proof.sim.faults import ALL_FAULTS, CLUSTER_WIDE, CRASHES, CUTS, FAILURES, STORM, Fault

WINDOW = Timing().window
"""The election timeout of all simulated clusters, in seconds."""

MAX_NODES = 15
"""The maximum cluster size. Larger clusters are slow to simulate, and reveal nothing new."""

KILLS = (Ending.KILL_WRITTEN, Ending.KILL_UNWRITTEN)
POWER_CUTS = (Ending.POWER_OLD, Ending.POWER_NEW)

MAX_WRITES = 3
"""The highest write number at which a crash is planned while a store is being opened.

Opening usually takes one write, and two or three if it repairs something. If there are fewer writes
than planned, the crash comes after the last one.
"""

VALUES = ("tea", "coffee", "milk", "water")

TRANSIENT = (*CRASHES, *FAILURES, Fault.PAUSE, Fault.HANG, Fault.JUMP, Fault.STOP)
"""Transient faults that can start at any time."""

Span: TypeAlias = tuple[float, float]
"""A range of seconds."""

Probabilities: TypeAlias = Mapping[type, float]
"""A probability for each message type."""


@dataclass(frozen=True)
class SimOptions:
    """The options of a simulation. Each seed generates its plan within these limits."""

    fewest: int = 3
    most: int = 5
    """The minimum and maximum number of members."""

    faults: tuple[Fault, ...] = ALL_FAULTS
    kind: str | None = None
    """The kind of node, such as "node". By default, the seed chooses."""

    breaks: str | None = None
    """The rule that all nodes deliberately break."""

    own: str | None = None
    """The file with user classes that replace the library's. `breaks` names the classes."""

    claims: ClassVar[tuple[Invariant, ...]] = OF_ONE_DECISION
    """The invariants that each run checks."""

    situations: ClassVar[Mapping[str, str]] = {}
    """The situations that runs should reach, each with a description."""

    def __post_init__(self) -> None:
        if not 1 <= self.fewest <= self.most <= MAX_NODES:
            raise MisuseError(f"expected 1 to {MAX_NODES} nodes, minimum first, such as 3..5")

    @property
    def rule(self) -> str | None:
        """The rule that a mutant breaks, so that some run should fail. None if all must pass."""
        return self.breaks if self.own is None else None


@dataclass(frozen=True, slots=True)
class Conditions:
    """The behavior of the network and the disks during a period."""

    latency: Span = (0.001, 0.02)
    sync: Span = (0.001, 0.01)
    in_order: bool = True
    """Whether messages on one link stay in order."""

    repeats: float = 0.0
    """The probability that a message is duplicated."""

    loss: Probabilities = field(default_factory=dict[type, float])
    """The probability of loss, by message type."""

    bad_links: Mapping[Link, float] = field(default_factory=dict[Link, float])
    """An additional probability of loss on some links."""

    late: Probabilities = field(default_factory=dict[type, float])
    """The probability of a long delay, by message type."""

    delay: Span = (0.0, 0.0)


CALM = Conditions()
"""The conditions after the last fault. A message plus a persist take at most 0.1 `WINDOW`."""


@dataclass(frozen=True, slots=True)
class Period:
    """A period with fixed conditions, which starts at time `at`."""

    at: float
    conditions: Conditions
    cut: Fault | None
    links: tuple[Link, ...]
    """The links that are cut during the period, by a fault of the kind `cut`."""


@dataclass(frozen=True, slots=True)
class Injection:
    """A fault at one node, triggered at a given time or after a given number of effects."""

    fault: Fault
    node: str
    """The affected node. If `effect` triggers the fault, it hits whichever node is active then."""

    at: float | None
    """The start time in seconds, or None if `effect` triggers the fault."""

    effect: int = 0
    """The effect count that triggers the fault."""

    lasts: float = 0.0
    """The duration in seconds. For a crash or disk failure, the time until the restart."""

    ending: Ending = Ending.KILL_WRITTEN
    """How a crash affects the write in flight."""

    write: int = 1
    """The number of the write to interrupt, if the crash occurs while the store is being opened."""

    step: int | None = None
    """The last disk step that completes before a crash, or the sector that bit rot corrupts."""

    at_leader: bool = False
    """Whether the fault affects the current leader instead, if there is one."""

    amid_a_job: bool = False
    """Whether the fault waits until the disk is installing a snapshot."""

    rate: float = 1.0
    ahead: float = 0.0
    """How many seconds the clock jumps ahead. `rate` is the new speed of a drifting clock."""


@dataclass(frozen=True, slots=True)
class ValueRequest:
    """A scheduled request that a node propose a value."""

    at: float
    node: str
    value: str


class Outage(enum.Enum):
    """A permanent fault at a node that the quorums do not need."""

    DOWN = "it is down"
    HUNG = "its disk hangs"
    CUT_OFF = "it can neither send nor receive"
    MUTE = "it cannot send"
    DEAF = "it cannot receive"


@dataclass(frozen=True, kw_only=True)
class AnyPlan:
    """The plan of a run. It leaves only the fate of individual messages and persists to chance."""

    seed: int
    faults: tuple[Fault, ...]
    """The kinds of faults in this run."""

    periods: tuple[Period, ...]
    """The periods in order. The first starts at time 0."""

    injections: tuple[Injection, ...]
    lasts: float
    """The duration of the fault phase, in seconds."""


@dataclass(frozen=True, kw_only=True)
class Plan(AnyPlan):
    """The plan of a single-decree run."""

    cluster: ClusterModel
    requests: tuple[ValueRequest, ...]
    resend_interval: float
    """The seconds between retransmissions, which the application triggers if nodes lack timers."""

    retry: float
    """The maximum delay in seconds before proposing again after a lost ballot; 0 for never."""

    impatient: bool
    """Whether the application restarts a node without timers before it proposes again, which
    abandons the node's current ballot.
    """

    healed: tuple[str, ...]
    """The nodes that are healthy after the last fault. They include a quorum for each phase."""

    unhealthy: Mapping[str, Outage]
    """The nodes that are not in `healed`, each with its permanent fault."""

    afterwards: tuple[str, ...]
    """The healthy nodes that are asked to propose right after the last fault."""


def draw_plan(seed: int, options: SimOptions) -> Plan:
    """Generate the plan for a seed. The same seed and options always give the same plan."""
    cluster = _draw_cluster(rng_for(seed, "cluster"), seed, options)
    rng = rng_for(seed, "faults")
    # A storm is a run with a very unreliable network, and with many competing proposals.
    # Only plain nodes (`Kind.NODE`), which have no heartbeats, get storms.
    is_storm = cluster.kind is Kind.NODE and rng.random() < 0.5
    faults = _draw_kinds(rng, options.faults, is_storm=is_storm)
    duration = instant(WINDOW * rng.choice((2, 4, 8)) * rng.uniform(0.5, 1.5))
    nodes = cluster.node_ids
    periods = _draw_storm(rng, faults) if is_storm else draw_periods(rng, nodes, faults, duration)
    drifts = draw_drifts(rng, nodes, faults)
    rot = _draw_rot(rng, cluster, faults, duration)  # bit rot on disks
    injections = (*drifts, *rot, *draw_transient_faults(rng, nodes, faults, duration))
    corrupt_nodes = [planned.node for planned in rot]
    # The nodes that are healthy after the last fault. Each other node gets a permanent outage.
    healed = _draw_healed(rng, cluster, faults, corrupt_nodes)
    # `OPENING` is a crash while a starting node opens its store.
    if Fault.OPENING in options.faults and not is_storm:
        crashes = tuple(draw_crashes_in_openings(rng_for(seed, "openings"), nodes, duration))
        if crashes:
            faults += (Fault.OPENING,)
            injections += crashes
    rng = rng_for(seed, "values")
    requests = _draw_requests(rng, cluster, duration, is_storm=is_storm)
    resend_interval = instant(WINDOW * rng.uniform(0.1, 1.0))
    max_retry_delay = rng.choice((0.0, 0.05, 0.1))
    unhealthy: dict[str, Outage] = {}
    for node in nodes:
        if node not in healed:
            unhealthy[node] = Outage.DOWN if node in corrupt_nodes else rng.choice(tuple(Outage))
    # After the last fault, none, one or all of the healthy nodes are asked to propose.
    one_healed = (rng.choice(healed),)
    late_proposers = rng.choice(((), one_healed, healed))
    return Plan(
        seed=seed,
        cluster=cluster,
        faults=faults,
        periods=periods,
        injections=injections,
        requests=requests,
        resend_interval=resend_interval,
        retry=max_retry_delay,
        impatient=Fault.KILL in faults and not is_storm,  # restart a node to propose again
        lasts=duration,
        healed=healed,
        unhealthy=unhealthy,
        afterwards=late_proposers,
    )


def rng_for(seed: int, purpose: str) -> random.Random:
    """Return a separate random generator for each purpose, so that their draws are independent.

    The generator is seeded with a string, which does not depend on hash randomization. Changing
    `purpose` changes the run of every seed.
    """
    return random.Random(f"{seed}/{purpose}")  # noqa: S311 - it must be reproducible


def _draw_cluster(rng: random.Random, seed: int, options: SimOptions) -> ClusterModel:
    """Generate a cluster. Some have flexible quorums, or a proposer that is not a member."""
    member_count = rng.randint(options.fewest, options.most)
    kind = rng.choice(tuple(Kind)) if options.kind is None else Kind(options.kind)
    phase1 = phase2 = None
    if rng.random() < 0.4:  # flexible quorums, with sizes that make them intersect
        phase1 = rng.randint(1, member_count)
        phase2 = rng.randint(member_count + 1 - phase1, member_count)
    names = string.ascii_uppercase[: member_count + 1]  # one extra, for a nonmember proposer
    return ClusterModel(
        members=tuple(names[:member_count]),
        kind=kind,
        proposers=tuple(names[member_count:]) if rng.random() < 0.15 else (),
        phase1=phase1,
        phase2=phase2,
        breaks=options.breaks,
        timing=Timing(seed=seed),
        fresh_pre_votes=int(kind is Kind.HEARTBEAT),
    )


def _draw_kinds(rng: random.Random, faults: Sequence[Fault], is_storm: bool) -> tuple[Fault, ...]:
    """Choose each kind of fault independently, except `OPENING`, which has its own generator.

    In a *storm*, the network is very unreliable, but nodes rarely crash. The hardest bugs need many
    concurrent ballots, which requires the nodes to stay up.
    """
    if is_storm:
        share = {Fault.LOSS: 1.0, Fault.REORDER: 1.0, **dict.fromkeys(STORM, 0.25)}
    else:
        share = dict.fromkeys(Fault, rng.choice((0.05, 0.2, 0.4, 0.6)))
    return tuple(f for f in faults if f is not Fault.OPENING and rng.random() < share.get(f, 0.0))


def _draw_storm(rng: random.Random, faults: Sequence[Fault]) -> tuple[Period, ...]:
    """Generate conditions in which few members accept, and even fewer learn the decision."""
    types: Sequence[type] = MESSAGES
    some: dict[type, float] = {Accept: rng.choice((0.4, 0.7)), Chosen: 0.9}
    loss: Probabilities = rng.choice((some, dict.fromkeys(types, rng.choice((0.3, 0.5)))))
    conditions = Conditions(
        latency=(0.001, WINDOW if Fault.REORDER in faults else 0.05),
        in_order=Fault.REORDER not in faults,
        repeats=0.1 if Fault.REPEAT in faults else 0.0,
        loss=loss if Fault.LOSS in faults else {},
        late=dict.fromkeys(types, 0.1) if Fault.LATE in faults else {},
        delay=(WINDOW, 4.0 * WINDOW),
    )
    return (Period(0.0, conditions, None, ()),)


def draw_periods(
    rng: random.Random,
    nodes: Sequence[str],
    faults: Sequence[Fault],
    lasts: float,
    types: Sequence[type] = MESSAGES,
) -> tuple[Period, ...]:
    """Generate periods of bad conditions, mixed with good ones that allow some progress.

    The periods cover `lasts` seconds. `types` lists the message types that may be lost or delayed.
    A cut is a fault that disconnects links, such as a partition.
    """
    periods: list[Period] = []
    cut_faults = [fault for fault in faults if fault in CUTS]
    cluster_wide_probability = rng.choice((0.4, 0.7, 1.0))
    mean_length = WINDOW * rng.choice((0.5, 1.0, 2.0))
    at = 0.0
    while at < lasts:
        # Cluster-wide faults, such as message loss, are active in only some of the periods.
        active_faults = [
            fault
            for fault in faults
            if fault not in CLUSTER_WIDE or rng.random() < cluster_wide_probability
        ]
        conditions = _draw_conditions(rng, active_faults, nodes, types)
        cut: Fault | None = None
        cut_links: tuple[Link, ...] = ()
        if cut_faults and rng.random() < 0.6:
            cut = rng.choice(cut_faults)
            cut_links = _draw_links(rng, cut, nodes)
        periods.append(Period(at, conditions, cut, cut_links))
        at = instant(at + mean_length * rng.uniform(0.5, 1.5))
    return tuple(periods)


def _draw_conditions(
    rng: random.Random, faults: Sequence[Fault], nodes: Sequence[str], types: Sequence[type]
) -> Conditions:
    """Generate the behavior of the network and the disks for one period. Times are in seconds."""
    max_latency = rng.choice((0.005, 0.02, 0.1))
    if Fault.REORDER in faults:
        max_latency = rng.choice((0.03, 0.1, 0.3))
    sync_time_range = (0.001, rng.choice((0.002, 0.01, 0.03)))
    if Fault.SLOW in faults:
        sync_time_range = rng.choice(((0.1, 0.25), (WINDOW, 5 * WINDOW)))
    return Conditions(
        latency=(0.001, max_latency),
        sync=sync_time_range,
        in_order=Fault.REORDER not in faults,
        repeats=rng.choice((0.05, 0.2, 0.5)) if Fault.REPEAT in faults else 0.0,
        loss=_draw_probabilities(rng, types) if Fault.LOSS in faults else {},
        bad_links=_draw_bad_links(rng, nodes) if Fault.LOSS in faults else {},
        late=_draw_probabilities(rng, types) if Fault.LATE in faults else {},
        delay=(0.5 * WINDOW, WINDOW * rng.choice((1, 4, 10))),
    )


def _draw_probabilities(rng: random.Random, types: Sequence[type]) -> dict[type, float]:
    """Choose one probability for all message types, or a high one for a few types."""
    if rng.random() < 0.4:
        return dict.fromkeys(types, rng.choice((0.05, 0.3, 0.5)))
    return dict.fromkeys(rng.sample(types, rng.randint(1, 5)), rng.choice((0.5, 0.8, 0.95)))


def _draw_bad_links(rng: random.Random, nodes: Sequence[str]) -> dict[Link, float]:
    share = rng.choice((0.0, 0.2, 0.4))
    links = permutations(nodes, 2)
    return {link: rng.choice((0.3, 0.7, 1.0)) for link in links if rng.random() < share}


def draw_drifts(
    rng: random.Random, nodes: Sequence[str], faults: Sequence[Fault]
) -> list[Injection]:
    """Choose a rate for each node's clock."""
    rates = {n: round(2.0 ** rng.uniform(-1.0, 1.0), 2) for n in nodes if Fault.DRIFT in faults}
    return [Injection(Fault.DRIFT, node, 0.0, rate=rate) for node, rate in rates.items()]


def draw_transient_faults(
    rng: random.Random,
    nodes: Sequence[str],
    faults: Sequence[Fault],
    lasts: float,
    effects: Span = (0.5, 2.7),
) -> Iterator[Injection]:
    """Generate transient faults.

    Each starts either at a time within `lasts` seconds, or once the nodes have performed a certain
    number of effects. `effects` is the range of that number, as powers of ten. `WINDOW` is the
    election timeout.
    """
    transient = [fault for fault in faults if fault in TRANSIENT]
    if not transient:
        return
    faults_per_window = rng.choice((0.3, 1.0, 3.0))
    fault_count = 1 + int(lasts / WINDOW * faults_per_window)
    for _ in range(fault_count):
        fault = rng.choice(transient)
        node = rng.choice(nodes)
        is_triggered_by_effect = fault is Fault.TEAR or rng.random() < 0.6
        if is_triggered_by_effect:
            at = None
            effect = int(10.0 ** rng.uniform(*effects))
        else:
            at = draw_time(rng, lasts)
            effect = 0  # unused
        mean_duration = WINDOW * rng.choice((0.0, 0.2, 1.0, 4.0))
        duration = instant(mean_duration * rng.uniform(0.5, 1.5))
        # `ending` says what happens to the write in flight. It matters only for a crash.
        if fault is Fault.TEAR:
            ending = Ending.POWER_TORN
        elif fault is Fault.POWER:
            ending = rng.choice(POWER_CUTS)
        else:
            ending = rng.choice(KILLS)
        clock_jump = instant(WINDOW * rng.uniform(0.5, 5.0)) if fault is Fault.JUMP else 0.0
        yield Injection(
            fault, node, at=at, effect=effect, lasts=duration, ending=ending, ahead=clock_jump
        )


def draw_crashes_in_openings(
    rng: random.Random, nodes: Sequence[str], lasts: float
) -> Iterator[Injection]:
    """Generate a few crashes that occur while a store is being opened, in 30% of the runs."""
    for _ in range(rng.randint(1, 6) if rng.random() < 0.3 else 0):
        planned = draw_fault(rng, Fault.OPENING, nodes, lasts, (0.0, 0.2, 1.0))
        yield replace(planned, ending=rng.choice(tuple(Ending)), write=rng.randint(1, MAX_WRITES))


def draw_fault(
    rng: random.Random, fault: Fault, nodes: Sequence[str], lasts: float, windows: tuple[float, ...]
) -> Injection:
    """Choose a fault's node, start time and duration. `windows` lists the possible durations."""
    node = rng.choice(nodes)
    at = draw_time(rng, lasts)
    return Injection(fault, node, at, lasts=instant(WINDOW * rng.choice(windows)))


def draw_time(rng: random.Random, lasts: float) -> float:
    """Choose a time within the first `lasts` seconds."""
    return instant(rng.uniform(0.0, lasts))


def _draw_rot(
    rng: random.Random, cluster: ClusterModel, faults: Sequence[Fault], lasts: float
) -> list[Injection]:
    """Choose disks to corrupt, leaving a quorum for each phase."""
    if Fault.ROT not in faults:
        return []
    spare = len(cluster.members) - _needed(cluster)
    victims = rng.sample(cluster.members, rng.randint(0, spare))
    if not has_quorums(cluster.real_quorums, {*cluster.members} - {*victims}):
        return []  # user-defined quorums may depend on more than their size
    return [Injection(Fault.ROT, victim, draw_time(rng, lasts)) for victim in victims]


def _needed(cluster: ClusterModel) -> int:
    """Return the number of members needed for a quorum in both phases."""
    return max(cluster.real_quorums.phase1, cluster.real_quorums.phase2)


def _draw_links(rng: random.Random, fault: Fault, nodes: Sequence[str]) -> tuple[Link, ...]:
    """Return the links that this fault cuts, as pairs of sender and recipient."""
    if len(nodes) < 2:
        return ()
    shuffled = rng.sample(nodes, len(nodes))
    split = rng.randint(1, len(nodes) - 1)
    match fault:
        case Fault.ONE_WAY:
            return ((shuffled[0], shuffled[1]),)
        case Fault.LINK:
            return between(shuffled[:1], shuffled[1:2])
        case Fault.PARTITION:
            return between(shuffled[:split], shuffled[split:])
        case Fault.BRIDGE:  # the first node still reaches both sides
            return between(shuffled[1:split], shuffled[split:])
        case _:  # `Fault.PARTIAL` cuts each direction of each link independently
            cut_probability = rng.choice((0.2, 0.5, 0.8))
            return tuple(link for link in permutations(nodes, 2) if rng.random() < cut_probability)


def between(some: Sequence[str], others: Sequence[str]) -> tuple[Link, ...]:
    """Return all links between two groups, in both directions."""
    return tuple(link for one in some for other in others for link in ((one, other), (other, one)))


def _draw_healed(
    rng: random.Random, cluster: ClusterModel, faults: Sequence[Fault], rotten: Sequence[str]
) -> tuple[str, ...]:
    """Choose the nodes to heal: all undamaged nodes, or a subset that contains quorums."""
    sound = [node for node in cluster.members if node not in rotten]
    if faults and rng.random() < 0.4:
        fewer = sorted(rng.sample(sound, rng.randint(_needed(cluster), len(sound))))
        sound = fewer if has_quorums(cluster.real_quorums, fewer) else sound
    return (*sound, *cluster.proposers)


def _draw_requests(
    rng: random.Random, cluster: ClusterModel, lasts: float, *, is_storm: bool
) -> tuple[ValueRequest, ...]:
    """Generate the proposal requests. Nodes without heartbeats need many, as they never retry.

    All requests come within `lasts` seconds. In a storm (a run with a very unreliable network), any
    node may propose, and always proposes its own value. Otherwise, a random subset of them does.
    """
    nodes = cluster.node_ids
    latest_time = lasts
    if not is_storm:
        nodes = tuple(rng.sample(nodes, rng.randint(1, len(nodes))))
    if cluster.kind is Kind.NODE:  # no heartbeats
        interval = 0.05 if is_storm else rng.choice((0.05, 0.1, 0.3))
        request_count = 1 + int(lasts / interval)
    else:
        request_count = rng.randint(1, 2 * len(nodes))
        latest_time = lasts * rng.choice((0.1, 0.5, 1.0))
    values = VALUES[: rng.randint(1, len(VALUES))]
    requests: list[ValueRequest] = []
    for _ in range(request_count):
        node = rng.choice(nodes)
        own_value = VALUES[nodes.index(node) % len(VALUES)]
        value = own_value if is_storm else rng.choice(values)
        requests.append(ValueRequest(draw_time(rng, latest_time), node, value))
    return tuple(requests)


def instant(seconds: float) -> float:
    """Round a time to whole microseconds, so that it prints briefly and exactly."""
    return round(seconds, 6)
