"""Generates the plan of a log's run from a seed: nodes, limits, clients, changes and faults.

As in `paxos.proof.sim.swarm`, each run gets its own mix of faults, all of which a log claims to
tolerate. A member may lose its disk only if every configuration that may still be in effect keeps
its quorums. The run checks this when the fault is due, because only then is the membership known.
"""

from __future__ import annotations

import random
import string
from dataclasses import dataclass, replace
from typing import get_args

from paxos.engine.rpc import Part
from paxos.log.messages import LOG_MESSAGES
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.sim import swarm
from paxos.proof.sim.faults import CRASHES, FAILURES, LOG_FAULTS, Fault
from paxos.proof.sim.log.cluster import LogCluster, mutants_of_a_log
from paxos.proof.sim.log.key_value import WITH_OBJECTS
from paxos.proof.sim.swarm import WINDOW

MESSAGE_TYPES: tuple[type, ...] = (*LOG_MESSAGES, *get_args(Part))
"""The message types. Each can have its own probability of loss."""

CHANGES = ("add", "remove", "replace", "renew", "shuffle", "several", "transfer", "activate")
PUT_BACK = ("put-back", "put-two-back")

DURING_INSTALL = (*CRASHES, *FAILURES)
"""Faults that can occur while a disk is installing a snapshot."""

WITH_OWN_RNG = (Fault.NO_HANDLES, Fault.BAD_COMMAND, Fault.STALE_DATA_DIR)
"""Faults with a separate random generator, so that they do not affect the rest of a plan."""

SHARE_WITH_OBJECTS = 0.3
"""The fraction of runs whose log has shared objects."""

STRETCH = 2.0
"""The factor by which such a run is stretched if its leases are long."""

PACE_WITH_OBJECTS = 0.2
"""The mean time between a client's requests in such a run, in seconds."""

SPARES = "XYZ"
"""The names of the nodes that are not members initially."""


@dataclass(frozen=True)
class LogSimOptions(swarm.SimOptions):
    """The options for simulating a log."""

    faults: tuple[Fault, ...] = LOG_FAULTS
    kind: str | None = "log"
    parts: tuple[int, ...] | None = None
    """The 1-based indexes of the `LogPlan.parts` to keep, or None for all."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.breaks is not None:
            mutants_of_a_log(self.breaks)  # validates the rule


@dataclass(frozen=True, slots=True)
class Turn:
    """A scheduled operation of the administrator."""

    at: float
    what: str
    """One of `CHANGES` or `PUT_BACK`."""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """The behavior of the clients in one run."""

    clients: int
    pipeline: int
    """The maximum number of requests that a client has in flight."""

    keys: int
    padding: int
    """Characters added to each value, so that logs are trimmed sooner."""

    pace: float
    """The mean time between a client's requests, in seconds."""

    silence: float
    """How long a client waits for a reply before it tries another node, in seconds."""

    timeout: float
    """How long a client waits before it abandons an operation, in seconds."""

    reads: float
    """The fraction of gets that are queries, which add no entry to the log."""

    loss: float
    """The probability that a call breaks its connection."""

    unread: float
    """The probability that a client is too slow to read a reply, and must retry."""

    bad_commands: float
    """The fraction of commands that raise after changing the state."""


@dataclass(frozen=True, slots=True)
class Sharing:
    """The behavior of the client processes that share objects and compete for locks."""

    programs: int
    locks: int
    length: float
    """The lease TTL in seconds: a process that is silent for this long loses its locks."""

    rates: tuple[float, ...]
    """The rates of the processes' clocks."""

    pauses: float
    deaths: float
    """The probabilities that a process pauses or dies in each step."""


@dataclass(frozen=True, kw_only=True)
class LogPlan(swarm.AnyPlan):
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

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes."""
        return self.cluster.node_ids

    @property
    def parts(self) -> tuple[swarm.Period | swarm.Injection | Turn, ...]:
        """The faults and operations that shrinking can remove. The first period is always kept."""
        return (*self.periods[1:], *self.injections, *self.turns)


def draw_log_plan(seed: int, options: LogSimOptions, mutants: Breakage = UNBROKEN) -> LogPlan:
    """Generate the plan for a seed. The same seed and options always give the same plan."""
    rng = swarm.rng_for(seed, "log")
    faults = _draw_kinds(rng, seed, options.faults)
    profile = _draw_profile(rng, faults)
    cluster = _draw_cluster(rng, seed, options, profile.clients, faults, mutants)
    lasts = swarm.instant(WINDOW * rng.choice((4, 8, 12)) * rng.uniform(0.5, 1.5))
    plan = LogPlan(
        seed=seed,
        cluster=cluster,
        turn=rng.choice((0.0, 0.0001, 0.002, 0.02)),
        hang_ups=rng.choice((0.0, 0.0, 0.001, 0.02)),
        retires=rng.random() < 0.5,
        faults=faults,
        periods=swarm.draw_periods(rng, cluster.node_ids, faults, lasts, MESSAGE_TYPES),
        injections=(
            *_draw_faults(rng, cluster, faults, lasts),
            *_draw_handle_shortages(swarm.rng_for(seed, "handles"), cluster, faults, lasts),
        ),
        turns=(
            *_draw_turns(rng, lasts),
            *_draw_stale_data_dirs(swarm.rng_for(seed, "folders"), faults, lasts),
        ),
        profile=profile,
        lasts=lasts,
    )
    sharing = _draw_sharing(swarm.rng_for(seed, "sharing"))
    if sharing is not None:
        plan = _with_objects(plan, sharing)
    return plan if options.parts is None else _with_parts(plan, options.parts)


def _draw_sharing(rng: random.Random) -> Sharing | None:
    """Decide whether the log has objects. Client clocks are often exact, and sometimes fast."""
    if rng.random() > SHARE_WITH_OBJECTS:
        return None
    usual = rng.choice((1.0, 2.0))
    rates = [rng.choice((usual, usual, round(rng.uniform(0.3, 3.0), 3))) for _ in range(4)]
    return Sharing(
        programs=rng.randint(2, 4),
        locks=rng.choice((1, 1, 2)),
        length=rng.choice((0.4, 0.4, 1.0)),
        rates=tuple(rates),
        pauses=rng.choice((0.0, 0.05, 0.1)),
        deaths=rng.choice((0.0, 0.02, 0.05)),
    )


def _with_objects(plan: LogPlan, sharing: Sharing) -> LogPlan:
    """Add shared objects. Leases are long, so stretch the run and slow down the clients."""
    longer = STRETCH if sharing.length > 0.5 else STRETCH / 2
    periods = [replace(period, at=swarm.instant(longer * period.at)) for period in plan.periods]
    injections = [
        planned if planned.at is None else replace(planned, at=swarm.instant(longer * planned.at))
        for planned in plan.injections
    ]
    return replace(
        plan,
        cluster=replace(plan.cluster, typed=WITH_OBJECTS, changes=(0, 2, 4, 16)[plan.seed % 4]),
        profile=replace(plan.profile, pace=PACE_WITH_OBJECTS),
        periods=tuple(periods),
        injections=tuple(injections),
        turns=tuple(replace(turn, at=swarm.instant(longer * turn.at)) for turn in plan.turns),
        lasts=swarm.instant(longer * plan.lasts),
        sharing=sharing,
    )


def _with_parts(plan: LogPlan, parts: tuple[int, ...]) -> LogPlan:
    kept = [part for number, part in enumerate(plan.parts, start=1) if number in parts]
    return replace(
        plan,
        periods=(plan.periods[0], *(part for part in kept if isinstance(part, swarm.Period))),
        injections=tuple(part for part in kept if isinstance(part, swarm.Injection)),
        turns=tuple(part for part in kept if isinstance(part, Turn)),
    )


def _draw_cluster(
    rng: random.Random,
    seed: int,
    options: LogSimOptions,
    clients: int,
    faults: tuple[Fault, ...],
    mutants: Breakage,
) -> LogCluster:
    """Choose small limits so that all are reached, sometimes with fewer sessions than clients.

    Some runs have leader leases, with a drift bound that the run's clocks respect. Drifting clocks
    run at half to double speed, and all others are within 10%. So no clock is more than (1 + drift)
    / (1 - drift) times as fast as another.
    """
    total = rng.randint(options.fewest, options.most)
    phase1 = 0 if rng.random() < 0.7 else rng.randint(1, total)
    lease = WINDOW * rng.choice((0.5, 0.9, 1.0)) if rng.random() < 0.3 else 0.0
    spares = max(rng.choice((0, 1, 2, 3)), Fault.WIPE in faults)
    return LogCluster(
        members=tuple(string.ascii_uppercase[:total]),
        spares=tuple(SPARES[:spares]),
        breaks=options.breaks,
        seed=seed,
        phase1=phase1,
        phase2=rng.randint(total + 1 - phase1, total) if phase1 else 0,
        disks=rng.randint(0, 1),
        window=rng.choice((1, 2, 3, 4, 8)),
        batch=rng.choice((1, 2, 4)),
        queue=rng.choice((4, 32)),
        page=rng.choice((1, 2, 3, 8)),
        page_weight=rng.choice((300, 1 << 16)),
        lease=swarm.instant(lease),
        drift=0.6 if Fault.DRIFT in faults else 0.1,
        sessions=rng.choice((clients, clients + 1, 100)),
        snapshot=rng.choice((2, 4, 8, 20, 1000)),
        keep=rng.choice((0, 0, 4, 20)),
        piece=rng.choice((64, 256, 4096)),
        waiting=rng.choice((2, 8, 8192, 8192)),
        typed=swarm.rng_for(seed, "machine").randint(0, 1),
        notes=0.1 if Fault.STALE_DATA_DIR in faults else 0.0,
        thrifty=swarm.rng_for(seed, "thrifty").choice((0.0, 0.0, 0.01, 0.04)),
        mutants=mutants,
    )


def _draw_kinds(rng: random.Random, seed: int, faults: tuple[Fault, ...]) -> tuple[Fault, ...]:
    share = rng.choice((0.05, 0.2, 0.4, 0.6))
    own = {fault: swarm.rng_for(seed, fault.label) for fault in WITH_OWN_RNG}
    return tuple(fault for fault in faults if own.get(fault, rng).random() < share)


def _draw_profile(rng: random.Random, faults: tuple[Fault, ...]) -> ClientProfile:
    return ClientProfile(
        clients=rng.randint(2, 4),
        pipeline=rng.choice((1, 2, 3)),
        keys=rng.randint(1, 3),
        padding=rng.choice((0, 300, 1000)),
        pace=rng.choice((0.01, 0.03, 0.1)),
        silence=rng.choice((0.1, 0.3, 0.6)),
        timeout=rng.choice((0.3, 1.0, 3.0)),
        reads=rng.choice((0.3, 0.7)),
        loss=rng.choice((0.0, 0.01, 0.1)),
        unread=rng.choice((0.0, 0.0, 0.1)),
        bad_commands=0.1 if Fault.BAD_COMMAND in faults else 0.0,
    )


def _draw_faults(
    rng: random.Random, cluster: LogCluster, faults: tuple[Fault, ...], lasts: float
) -> tuple[swarm.Injection, ...]:
    """Generate the faults. A crash can follow any disk step, and some wait for a snapshot job.

    Pauses target the leader, which may then resume without knowing that it was deposed.
    """
    injections = swarm.draw_drifts(rng, cluster.node_ids, faults)
    for fault in (Fault.ROT, Fault.WIPE):
        for _ in range(rng.randint(1, 2) if fault in faults else 0):
            at = swarm.instant(rng.uniform(0.0, lasts))
            injections.append(swarm.Injection(fault, rng.choice(cluster.node_ids), at, 0, 0.0))
    injections += swarm.draw_transient_faults(rng, cluster.node_ids, faults, lasts, (1.0, 3.5))
    if Fault.OPENING in faults:
        injections += swarm.draw_crashes_in_openings(rng, cluster.node_ids, lasts)
    return tuple(
        replace(
            planned,
            step=rng.randrange(1 << 16),
            at_leader=planned.fault is Fault.PAUSE,
            amid_a_job=planned.at is None
            and planned.fault in DURING_INSTALL
            and rng.random() < 0.5,
        )
        for planned in injections
        if not (cluster.lease and planned.fault is Fault.JUMP)  # a jump exceeds any drift bound
    )


def _draw_handle_shortages(
    rng: random.Random, cluster: LogCluster, faults: tuple[Fault, ...], lasts: float
) -> tuple[swarm.Injection, ...]:
    return tuple(
        swarm.draw_fault(rng, Fault.NO_HANDLES, cluster.node_ids, lasts, (0.2, 1.0, 4.0))
        for _ in range(rng.randint(1, 4) if Fault.NO_HANDLES in faults else 0)
    )


def _draw_turns(rng: random.Random, lasts: float) -> tuple[Turn, ...]:
    total = int(lasts / WINDOW * rng.choice((0.0, 0.5, 1.0, 3.0)))
    wanted = rng.sample(CHANGES, rng.randint(1, len(CHANGES)))
    wanted += ["transfer"] * rng.choice((0, 1, 3))
    return tuple(
        Turn(swarm.instant(rng.uniform(0.0, lasts)), rng.choice(wanted)) for _ in range(total)
    )


def _draw_stale_data_dirs(
    rng: random.Random, faults: tuple[Fault, ...], lasts: float
) -> tuple[Turn, ...]:
    total = rng.randint(1, 2) if Fault.STALE_DATA_DIR in faults else 0
    return tuple(
        Turn(swarm.instant(rng.uniform(0.0, lasts)), rng.choice(PUT_BACK)) for _ in range(total)
    )
