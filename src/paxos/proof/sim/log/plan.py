"""Generates the plan of a log's run from a seed: nodes, limits, clients, changes and faults.

As in `paxos.proof.sim.plan`, each run gets its own mix of faults, all of which a log must
tolerate. A member may lose its disk only if every configuration that may still be in effect keeps
its quorums. The run checks this when the fault is due, because only then is the membership known.
"""

import random
import string
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, TypeAlias, get_args, get_type_hints

from paxos._engine.log_service import MAX_WAITING
from paxos._engine.replication.thrifty import DELAY as THRIFTY_DELAY
from paxos._history.scenario_behavior import CURRENT_BEHAVIOR
from paxos._wire.peers import Part
from paxos.errors import MisuseError
from paxos.log.entries import Limits
from paxos.log.messages import LOG_MESSAGES
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.mutants import mutants_of_a_log
from paxos.proof.sim import plan as cluster_plan
from paxos.proof.sim.claims import OF_A_LOG, SITUATIONS
from paxos.proof.sim.faults import CRASHES, FAILURES, LOG_FAULTS, Fault
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.key_value import WITH_OBJECTS, WITH_TIMERS
from paxos.proof.sim.log.triggers import Trigger
from paxos.proof.sim.plan import WINDOW
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._replica.snapshots import CHUNK_BYTES

MESSAGE_TYPES: tuple[type, ...] = (*LOG_MESSAGES, *get_args(Part))
"""The message types. Each can have its own probability of loss."""

PLANS = ("mixed", "long", "consensus", "objects", "timers", "space", "once", "upgrade")
"""The kinds of plans. `short_plan` generates "consensus", "objects" and "once"."""

MEMBER_CHANGES = ("add", "remove", "replace", "renew", "shuffle", "several")
CHANGES = (*MEMBER_CHANGES, "transfer", "activate")
PUT_BACK = ("put-back", "put-two-back")

DURING_INSTALL = (*CRASHES, *FAILURES)
"""Faults that can occur while a disk is installing a snapshot."""

LOSE_DISKS = (Fault.ROT, Fault.WIPE, Fault.STALE_DATA_DIR)
"""Faults after which a member must be replaced."""

WITH_OWN_RNG = (Fault.NO_HANDLES, Fault.BAD_COMMAND, Fault.STALE_DATA_DIR)
"""Faults with a separate random generator, so that they do not affect the rest of a plan."""

SHARE_WITH_OBJECTS = 0.3
"""The fraction of runs whose log has shared objects."""

SHARE_WITH_TIMERS = 0.25
"""The fraction of those whose state machine has timers and an outbox."""

STRETCH = 2.0
"""How much longer a run with shared objects lasts if its leases are long."""

PACE_WITH_OBJECTS = 0.2
"""The mean time between a client's requests in a run with shared objects, in seconds."""

SHARE_WITH_ORIGINS = 0.5
"""The fraction of runs with a cluster ID. The others have none, as an old log may."""

SHARE_WITH_REPORTS = 0.15
"""The fraction of runs with rollback detection, besides those with a stale data directory."""

SHARE_WITH_HARDWARE = 0.1
"""The fraction of runs with small values whose links and disks have a limited throughput."""

SHARE_WITH_OVERLOAD = 0.08
"""The fraction of runs with shared objects that end with an overload. These take the most time."""

MAX_CAPACITY = 20
"""How many values per second an overloaded cluster may commit. More would be slow to simulate."""

SPARES = "XYZ"
"""The names of the nodes that are not members initially."""


@dataclass(frozen=True)
class LogSimOptions(cluster_plan.SimOptions):
    """The options for simulating a log."""

    faults: tuple[Fault, ...] = LOG_FAULTS
    kind: str | None = "log"
    parts: tuple[int, ...] | None = None
    """The 1-based indexes of the `LogPlan.parts` to keep, or None for all."""

    plan: str = "mixed"
    """One of `PLANS`. With "mixed", the seed chooses."""

    claims = OF_A_LOG
    situations = SITUATIONS

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.plan not in PLANS:
            raise MisuseError(f"there is no plan {self.plan!r}: use one of {', '.join(PLANS)}")
        if self.breaks is not None:
            mutants_of_a_log(self.breaks)  # validates the rule


@dataclass(frozen=True, slots=True)
class Turn:
    """A scheduled operation of the administrator."""

    at: float
    what: str
    """One of `CHANGES` or `PUT_BACK`, or "duel": a leadership transfer to all voters at once."""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """The behavior of the clients in one run. The seed picks one of each field's listed values."""

    clients: Annotated[int, 2, 3, 4]
    pipeline: Annotated[int, 1, 2, 3]
    """The maximum number of requests that a client has in flight."""

    keys: Annotated[int, 1, 2, 3]
    padding: Annotated[int, 0, 300, 1000]
    """The number of characters added to each value, so that logs are trimmed sooner."""

    pace: Annotated[float, 0.01, 0.03, 0.1]
    """The mean time between a client's requests, in seconds."""

    silence: Annotated[float, 0.1, 0.3, 0.6]
    """How long a client waits for a reply before it tries another node, in seconds."""

    timeout: Annotated[float, 0.3, 1.0, 3.0]
    """How long a client waits before it abandons an operation, in seconds."""

    reads: Annotated[float, 0.3, 0.7]
    """The fraction of gets that are queries, which add no entry to the log."""

    loss: Annotated[float, 0.0, 0.01, 0.1]
    """The probability that a call breaks its connection."""

    unread: Annotated[float, 0.0, 0.0, 0.1]
    """The probability that a client is too slow to read a reply, and must retry."""

    bad_commands: float
    """The fraction of commands that raise after changing the state."""


@dataclass(frozen=True, slots=True)
class Sharing:
    """The behavior of the client processes that share objects and compete for locks."""

    programs: Annotated[int, 2, 3, 4]
    locks: Annotated[int, 1, 1, 2]
    length: Annotated[float, 0.4, 0.4, 1.0]
    """The lease TTL in seconds: a process that is silent for this long loses its locks."""

    rates: tuple[float, ...]
    """The rates of the processes' clocks."""

    pauses: Annotated[float, 0.0, 0.05, 0.1]
    deaths: Annotated[float, 0.0, 0.02, 0.05]
    """The probabilities that a process pauses or dies in each step."""


@dataclass(frozen=True, slots=True)
class Hardware:
    """The throughput of a run's links and disks. Its nodes are connected as if by TCP."""

    link_rate: Annotated[int, 125_000, 500_000, 10_000_000]
    """The bytes per second that each link between two nodes carries, in each direction."""

    buffer: Annotated[int, 16 << 10, 256 << 10, 4 << 20]
    """How many bytes the kernel accepts for a connection before the sender must wait."""

    disk_rate: Annotated[int, 1_000_000, 2_000_000]
    """The bytes per second that each disk writes."""


@dataclass(frozen=True, slots=True)
class Overload:
    """The last phase of a run, in which clients offer more than the hardware can carry."""

    value_bytes: Annotated[int, 8 << 10, 32 << 10, 100_000, 256 << 10]
    factor: Annotated[int, 2, 10]
    """The offered load, as a multiple of the capacity."""

    writers: Annotated[int, 1, 3, 8]


@dataclass(frozen=True, slots=True)
class Releases:
    """When the nodes restart with other code. Times are in seconds."""

    edits: int
    """How often some or all nodes get an edited class."""

    upgrade_at: float = 0.0
    upgrade_lasts: float = 0.0
    """If the first release is classic, when the nodes get one that runs once."""


PlanPart: TypeAlias = cluster_plan.Period | cluster_plan.Injection | Turn | Trigger


@dataclass(frozen=True, kw_only=True)
class LogPlan(cluster_plan.AnyPlan):
    """The plan of a log's run."""

    cluster: LogCluster
    turn: float
    """How long a node batches calls, in seconds."""

    hang_ups: float
    """The probability that a message between two nodes breaks their connection."""

    retires: bool
    """Whether a removed node is shut down for good once it reports that it is not needed."""

    turns: tuple[Turn, ...]
    profile: ClientProfile
    sharing: Sharing | None = None
    """None if the log has no shared objects."""

    hardware: Hardware | None = None
    """None if throughput is unlimited, and messages are lost and reordered individually."""

    overload: Overload | None = None

    has_small_disks: bool = False
    """Whether the run has `SmallDisks`."""

    is_short: bool = False
    """Whether the run has a `Nemesis`. Only short plans use the remaining fields."""

    triggers: tuple[Trigger, ...] = ()
    replays: float = 0.0
    """The probability that the sender of a message gets an old message from its recipient."""

    probe_pace: float = 0.0
    """The mean seconds between calls to all nodes that believe they lead, or 0 for none."""

    late_ticks: float = 0.0
    """The probability that a tick of the log's clock is delayed, and submitted twice."""

    tick_delay: float = 0.0
    """The maximum delay before the next tick of a node with unfinished work, in seconds."""

    evictions: float = 0.0
    """The probability that a call of the nemesis opens a session, which may evict another."""

    has_bursts: bool = False
    """Whether the run has a `BurstClient`."""

    install_time: float = 0.0
    """The maximum extra time that a disk takes to open or install a fetched snapshot (seconds)."""

    slow_jobs: float = 0.0
    """The probability that a job of the user's code ends late, or never."""

    releases: Releases | None = None

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes."""
        return self.cluster.node_ids

    @property
    def parts(self) -> tuple[PlanPart, ...]:
        """The faults and operations that shrinking can remove. The first period is always kept."""
        return (*self.periods[1:], *self.injections, *self.turns, *self.triggers)


def draw_log_plan(seed: int, options: LogSimOptions, mutants: Breakage = UNBROKEN) -> LogPlan:
    """Generate the long plan for a seed. The same seed and options always give the same one."""
    rng = cluster_plan.rng_for(seed, "log")
    fault_probability = rng.choice((0.05, 0.2, 0.4, 0.6))
    # Some faults have their own generator, so that they do not affect the other draws.
    separate_rngs = {fault: cluster_plan.rng_for(seed, fault.label) for fault in WITH_OWN_RNG}
    enabled: list[Fault] = []
    for fault in options.faults:
        fault_rng = separate_rngs.get(fault, rng)
        if fault_rng.random() < fault_probability:
            enabled.append(fault)
    faults = tuple(enabled)
    bad_command_rate = 0.1 if Fault.BAD_COMMAND in faults else 0.0
    profile = draw_fields(ClientProfile, rng, bad_commands=bad_command_rate)
    cluster = draw_cluster(rng, seed, replace(options, faults=faults), profile.clients, mutants)
    # `instant` rounds to whole microseconds.
    duration = cluster_plan.instant(WINDOW * rng.choice((4, 8, 12)) * rng.uniform(0.5, 1.5))
    plan = LogPlan(
        seed=seed,
        cluster=cluster,
        turn=rng.choice((0.0, 0.0001, 0.002, 0.02)),  # seconds for which a node batches calls
        hang_ups=rng.choice((0.0, 0.0, 0.001, 0.02)),  # chance that a message breaks a connection
        retires=rng.random() < 0.5,  # whether removed nodes are shut down
        faults=faults,
        periods=cluster_plan.draw_periods(rng, cluster.node_ids, faults, duration, MESSAGE_TYPES),
        injections=tuple(draw_faults(rng, cluster, faults, duration)),
        turns=tuple(_draw_turns(rng, seed, faults, duration)),  # the administrator's operations
        profile=profile,
        lasts=duration,
        has_small_disks=options.plan == "space",
    )
    # Each of these features has its own generator, so its draws do not affect the others.
    rng = cluster_plan.rng_for(seed, "sharing")
    if rng.random() <= SHARE_WITH_OBJECTS or options.plan == "timers":
        plan = _with_objects(rng, plan, draw_machine(seed, options))
    plan = _with_identity(cluster_plan.rng_for(seed, "identity"), plan)
    plan = _with_hardware(cluster_plan.rng_for(seed, "throughput"), plan)
    return with_numbered_parts(plan, options.parts)


def draw_upgrade_plan(seed: int, options: LogSimOptions, mutants: Breakage = UNBROKEN) -> LogPlan:
    """Generate a long plan whose nodes start with the previous release, and keep their disks."""
    faults = tuple(fault for fault in options.faults if fault not in LOSE_DISKS)
    plan = draw_log_plan(seed, replace(options, faults=faults, parts=None), mutants)
    cluster = replace(plan.cluster, level=LEVEL_1)
    turns = tuple(turn for turn in plan.turns if turn.what not in MEMBER_CHANGES)
    return with_numbered_parts(replace(plan, cluster=cluster, turns=turns), options.parts)


def with_numbered_parts(plan: LogPlan, numbers: tuple[int, ...] | None) -> LogPlan:
    """Shrink a plan to the parts with these numbers. None keeps all."""
    if numbers is None:
        return plan
    selected = [part for number, part in enumerate(plan.parts, 1) if number in numbers]
    return _with_parts(plan, selected)


def draw_fields[T](kind: type[T], rng: random.Random, **given: Any) -> T:
    """Create a dataclass, choosing each field that is not `given` from its annotated values."""
    hints = get_type_hints(kind, include_extras=True)
    drawn = {name: rng.choice(hints[name].__metadata__) for name in hints if name not in given}
    return kind(**given, **drawn)


def draw_machine(seed: int, options: LogSimOptions) -> int:
    """Return `LogCluster.typed` for a run with shared objects."""
    is_drawn = cluster_plan.rng_for(seed, "timers").random() < SHARE_WITH_TIMERS
    return WITH_TIMERS if is_drawn or options.plan == "timers" else WITH_OBJECTS


def _with_objects(rng: random.Random, plan: LogPlan, typed: int) -> LogPlan:
    """Add shared objects to a plan. Leases take time, so the run is longer and clients are slower.

    The clocks of client processes are often exact, and sometimes fast.
    """
    usual_rate = rng.choice((1.0, 2.0))
    rates: list[float] = []
    for _ in range(4):  # the most processes that a plan can have
        unusual_rate = round(rng.uniform(0.3, 3.0), 3)
        rates.append(rng.choice((usual_rate, usual_rate, unusual_rate)))
    sharing = draw_fields(Sharing, rng, rates=tuple(rates))
    stretch = STRETCH if sharing.length > 0.5 else STRETCH / 2  # `length` is the lease TTL
    # Spread the scheduled faults and operations over the longer run.
    stretched_parts = [
        part if part.at is None else replace(part, at=cluster_plan.instant(stretch * part.at))
        for part in plan.parts
    ]
    max_changes = (0, 2, 4, 16)[plan.seed % 4]  # retained for watchers; 0 keeps the default
    return replace(
        _with_parts(plan, stretched_parts),
        cluster=replace(plan.cluster, typed=typed, changes=max_changes),
        profile=replace(plan.profile, pace=PACE_WITH_OBJECTS),
        lasts=cluster_plan.instant(stretch * plan.lasts),
        sharing=sharing,
    )


def _with_identity(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Let some clusters record a cluster ID, and let more of them detect stale data directories."""
    origins = int(rng.random() < SHARE_WITH_ORIGINS)
    notes = plan.cluster.notes
    if rng.random() < SHARE_WITH_REPORTS and not notes:
        notes = 1.0
    cluster = replace(plan.cluster, origins=origins, notes=notes, lineages=int(notes > 0))
    return replace(plan, cluster=cluster)


def _with_hardware(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Limit the throughput in some runs, and add large values and an overload to a few."""
    hardware = draw_fields(Hardware, rng)
    if plan.sharing is None or rng.random() >= SHARE_WITH_OVERLOAD:
        return replace(plan, hardware=hardware) if rng.random() < SHARE_WITH_HARDWARE else plan
    overload = draw_fields(Overload, rng)
    smallest_value = min(hardware.link_rate, hardware.disk_rate) // MAX_CAPACITY
    overload = replace(overload, value_bytes=max(overload.value_bytes, smallest_value))
    cluster = with_default_limits(plan.cluster)
    return replace(plan, cluster=cluster, hardware=hardware, overload=overload)


def with_default_limits(cluster: LogCluster) -> LogCluster:
    """Return the same cluster with the limits of a real server."""
    limits = Limits[bytes]()
    return replace(
        cluster,
        adaptive=1,  # a flag: timeouts and admission adapt to measured delays
        full_size=1,  # a flag: real limits on the bytes in values, batches, queues and pages
        window=limits.window,
        batch=limits.batch,
        queue=limits.queue,
        page=limits.page,
        page_weight=limits.page_weight,
        sessions=DEFAULT_LIMITS.sessions,
        snapshot=1000,  # slots between two snapshots
        piece=CHUNK_BYTES,
        waiting=MAX_WAITING,
        thrifty=THRIFTY_DELAY,
    )


def _with_parts(plan: LogPlan, kept: Sequence[PlanPart]) -> LogPlan:
    return replace(
        plan,
        periods=(
            plan.periods[0],
            *(part for part in kept if isinstance(part, cluster_plan.Period)),
        ),
        injections=tuple(part for part in kept if isinstance(part, cluster_plan.Injection)),
        turns=tuple(part for part in kept if isinstance(part, Turn)),
        triggers=tuple(part for part in kept if isinstance(part, Trigger)),
    )


def draw_cluster(
    rng: random.Random, seed: int, options: LogSimOptions, clients: int, mutants: Breakage
) -> LogCluster:
    """Generate a cluster whose limits are small enough for a short run to reach them.

    Some runs have leader leases, with a drift bound that the run's clocks respect. Drifting clocks
    run at half to double speed, and all others are within 10%. So no clock is more than (1 + drift)
    / (1 - drift) times as fast as another.

    `LogCluster` documents the fields. A value that is listed twice is twice as likely.
    """
    member_count = rng.randint(options.fewest, options.most)
    faults = options.faults
    phase1 = 0 if rng.random() < 0.7 else rng.randint(1, member_count)  # 0 means majorities
    lease = WINDOW * rng.choice((0.5, 0.9, 1.0)) if rng.random() < 0.3 else 0.0
    spare_count = rng.choice((0, 1, 2, 3))
    if Fault.WIPE in faults:
        spare_count = max(spare_count, 1)  # to replace a wiped node
    return LogCluster(
        members=tuple(string.ascii_uppercase[:member_count]),
        spares=tuple(SPARES[:spare_count]),
        breaks=options.breaks,
        seed=seed,
        phase1=phase1,
        # Large enough that the quorums of the two phases intersect.
        phase2=rng.randint(member_count + 1 - phase1, member_count) if phase1 else 0,
        disks=rng.randint(0, 1),  # whether the initial members know each other's disk IDs
        window=rng.choice((1, 2, 3, 4, 8)),
        batch=rng.choice((1, 2, 4)),
        queue=rng.choice((4, 32)),
        page=rng.choice((1, 2, 3, 8)),
        page_weight=rng.choice((300, 1 << 16)),
        lease=cluster_plan.instant(lease),
        drift=0.6 if Fault.DRIFT in faults else 0.1,
        sessions=rng.choice((clients, clients + 1, 100)),
        snapshot=rng.choice((2, 4, 8, 20, 1000)),
        keep=rng.choice((0, 0, 4, 20)),
        piece=rng.choice((64, 256, 4096)),
        waiting=rng.choice((2, 8, 8192, 8192)),
        typed=cluster_plan.rng_for(seed, "machine").randint(0, 1),  # the kind of state machine
        notes=0.1 if Fault.STALE_DATA_DIR in faults else 0.0,  # 0 disables rollback detection
        thrifty=cluster_plan.rng_for(seed, "thrifty").choice((0.0, 0.0, 0.01, 0.04)),
        behavior=CURRENT_BEHAVIOR,
        idle_pace=1,
        deep_checks=1,
        mutants=mutants,
    )


def draw_faults(
    rng: random.Random, cluster: LogCluster, faults: tuple[Fault, ...], lasts: float
) -> Iterator[cluster_plan.Injection]:
    """Generate the faults. A crash can follow any disk step, and some wait for a snapshot job.

    Pauses target the leader, which may then resume without knowing that it was deposed.
    `lasts` is the duration of the run in seconds.
    """
    nodes = cluster.node_ids
    injections = cluster_plan.draw_drifts(rng, nodes, faults)
    for fault in (Fault.ROT, Fault.WIPE):
        if fault not in faults:
            continue
        for _ in range(rng.randint(1, 2)):
            at = cluster_plan.draw_time(rng, lasts)
            injections.append(cluster_plan.Injection(fault, rng.choice(nodes), at))
    effect_exponents = (1.0, 3.5)  # triggered after 10 to about 3,000 effects
    injections += cluster_plan.draw_transient_faults(rng, nodes, faults, lasts, effect_exponents)
    if Fault.OPENING in faults:
        injections += cluster_plan.draw_crashes_in_openings(rng, nodes, lasts)
    for planned in injections:
        if cluster.lease and planned.fault is Fault.JUMP:
            continue  # a jump exceeds any drift bound
        step = rng.randrange(1 << 16)  # a crash takes it modulo the number of disk steps
        at_leader = planned.fault is Fault.PAUSE
        # A fault without a time is triggered by a count of effects, so it can be postponed.
        can_wait_for_job = planned.at is None and planned.fault in DURING_INSTALL
        waits_for_job = can_wait_for_job and rng.random() < 0.5
        yield replace(planned, step=step, at_leader=at_leader, amid_a_job=waits_for_job)
    if Fault.NO_HANDLES in faults:
        rng = cluster_plan.rng_for(cluster.seed, "handles")
        durations = (0.2, 1.0, 4.0)  # in multiples of `WINDOW`
        for _ in range(rng.randint(1, 4)):
            yield cluster_plan.draw_fault(rng, Fault.NO_HANDLES, nodes, lasts, windows=durations)


def _draw_turns(
    rng: random.Random, seed: int, faults: tuple[Fault, ...], lasts: float
) -> Iterator[Turn]:
    """Generate the administrator's operations."""
    total = int(lasts / WINDOW * rng.choice((0.0, 0.5, 1.0, 3.0)))
    wanted = rng.sample(CHANGES, rng.randint(1, len(CHANGES)))
    wanted += ["transfer"] * rng.choice((0, 1, 3))
    for _ in range(total):
        yield Turn(cluster_plan.draw_time(rng, lasts), rng.choice(wanted))
    rng = cluster_plan.rng_for(seed, "folders")
    for _ in range(rng.randint(1, 2) if Fault.STALE_DATA_DIR in faults else 0):
        yield Turn(cluster_plan.draw_time(rng, lasts), rng.choice(PUT_BACK))
