"""Generates short plans, and decides which kind of plan a seed gets.

A long plan mixes many faults, so its cluster is often down, and one fault hides what another would
reveal. A short plan has a small cluster that mostly works, few features, and few kinds of faults,
which it aims at the moments that matter.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from paxos.log.messages import AcceptedIn, AcceptIn, ChosenBelow, Decisions
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.table import RULES_OF_RECORDS
from paxos.proof.sim.faults import CLUSTER_WIDE, CUTS, Fault
from paxos.proof.sim.log import plan as log_plan
from paxos.proof.sim.log._shop import CLASSIC_RELEASES, EDITS
from paxos.proof.sim.log.plan import ClientProfile, LogPlan, LogSimOptions, Releases, Sharing, Turn
from paxos.proof.sim.log.triggers import Disruption, Moment, Trigger
from paxos.proof.sim.plan import (
    WINDOW,
    Conditions,
    Injection,
    Period,
    draw_periods,
    draw_time,
    instant,
    rng_for,
)

MIX = ("consensus", "objects", "consensus", "objects", "consensus", "consensus", "long")
"""The kinds of plans of consecutive seeds. Rotating them gives every range the same mix."""

UPGRADE_EVERY = 5 * len(MIX)
"""One in this many seeds has a rolling upgrade, in place of another long plan."""

RULES_OF_UPGRADES = ("switch-needs-every-member",)

MILD_FAULTS = {
    Fault.LOSS: 0.6,
    Fault.REORDER: 0.4,
    Fault.REPEAT: 0.5,
    Fault.BAD_COMMAND: 0.5,
    Fault.STALE_DATA_DIR: 0.2,
    Fault.DRIFT: 0.2,
}
"""The faults that leave a cluster working, and the probability of adding each to a run."""

REPLICATION: tuple[type, ...] = (AcceptIn, AcceptedIn, ChosenBelow, Decisions)
"""Losing these messages leaves holes, unchosen votes and lagging nodes for the next leader."""


def kind_of_plan(seed: int, options: LogSimOptions) -> str:
    """Return one of `PLANS`, other than "mixed"."""
    if options.plan != "mixed":
        return options.plan
    if options.breaks in RULES_OF_RECORDS:
        return "once"  # no other plan runs that code
    if options.breaks in RULES_OF_UPGRADES:
        return "upgrade"
    if log_plan.draw_log_plan(seed, options).overload is not None:
        return "long"  # these are too rare to skip
    if seed % UPGRADE_EVERY == UPGRADE_EVERY - 1:
        return "upgrade"
    return MIX[seed % len(MIX)]


def plan_of_seed(seed: int, options: LogSimOptions, mutants: Breakage = UNBROKEN) -> LogPlan:
    """Generate the plan that a seed runs. The same seed and options always give the same plan."""
    kind = kind_of_plan(seed, options)
    if kind == "upgrade":
        return log_plan.draw_upgrade_plan(seed, options, mutants)
    if kind in {"long", "timers", "space"}:
        return log_plan.draw_log_plan(seed, options, mutants)
    plan = _SHORT_PLANS[kind](rng_for(seed, kind), seed, options, mutants)
    return log_plan.with_numbered_parts(plan, options.parts)


def _draw_consensus_plan(
    rng: random.Random, seed: int, options: LogSimOptions, mutants: Breakage, max_spares: int = 2
) -> LogPlan:
    """Generate a run in which leaders, and often members, change in quick succession."""
    drawn = rng.sample(options.faults, min(rng.choice((0, 1, 2)), len(options.faults)))
    changes_members = rng.random() < 0.7
    if not changes_members and rng.random() < 0.7:
        drawn.append(Fault.STALE_DATA_DIR)  # a new member could not detect one
    faults = tuple(
        fault
        for fault in options.faults
        if fault in drawn or rng.random() < MILD_FAULTS.get(fault, 0.0)
    )
    most = options.fewest if rng.random() < 0.8 else options.most
    plan = _draw_base(rng, seed, replace(options, faults=faults, most=most), mutants, lasts=2.5)

    spare_count = rng.choice((1, max_spares)) if changes_members else 0
    cluster = replace(plan.cluster, spares=tuple(log_plan.SPARES[:spare_count]))
    if rng.random() < 0.3:  # more often than in a long plan
        cluster = replace(cluster, lease=WINDOW)
    operations = _draw_operations(rng, faults, changes_members=changes_members)
    moments = set(Moment)
    disruptions = set(Disruption)
    if not changes_members:
        moments -= {Moment.CHANGE_PROPOSED, Moment.CHANGE_LEARNED}
        disruptions -= {Disruption.CHANGE}
    plan = replace(
        plan,
        cluster=cluster,
        turns=tuple(Turn(instant(rng.uniform(WINDOW, plan.lasts)), what) for what in operations),
        probe_pace=rng.choice((0.04, 0.1)),
        replays=rng.choice((0.1, 0.4)) if Fault.REPEAT in faults else 0.0,
        evictions=rng.choice((0.0, 0.0, 0.4)),
    )
    has_laggard = Fault.PARTITION in options.faults and rng.random() < 0.3
    count = 4 if has_laggard else rng.choice((6, 12, 20))  # the others must get ahead
    plan = _with_faults(rng, plan, options, moments, disruptions, count)
    if has_laggard:
        plan = _with_laggard(rng, plan)
    if Fault.SLOW in options.faults and rng.random() < 0.3:
        plan = _with_slow_replicas(rng, plan)
    if Fault.KILL in options.faults:
        plan = _with_late_restart(rng, plan, options)
    if Fault.LATE in options.faults and rng.random() < 0.3:
        plan = _with_small_sessions(rng, plan)
    if Fault.SLOW in options.faults and rng.random() < 0.35:
        plan = _with_early_offers(rng, plan)
    return plan


def _draw_operations(
    rng: random.Random, faults: tuple[Fault, ...], *, changes_members: bool
) -> list[str]:
    """Generate the administrator's operations."""
    handover = rng.choice(("transfer", "duel"))
    operations = [handover] * rng.choice((0, 6, 16))
    if changes_members:
        kinds = rng.sample(log_plan.MEMBER_CHANGES, 3)
        operations += rng.choices(kinds, k=rng.choice((8, 20)))
    if Fault.STALE_DATA_DIR in faults:
        operations += log_plan.PUT_BACK
    if rng.random() < 0.2:
        operations.append("activate")
    return operations


def _with_laggard(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Cut one node off until it needs a snapshot, and disturb the cluster when it installs one."""
    cluster = replace(plan.cluster, snapshot=rng.choice((2, 4)), keep=0)
    moment = rng.choice((Moment.PROPOSAL, Moment.VOTE))
    lasts = instant(rng.uniform(0.3, 0.5) * plan.lasts)
    isolation = Trigger(0.0, moment, Disruption.ISOLATE, delay=0.0, lasts=lasts, at_leader=False)
    at_install = replace(rng.choice(plan.triggers), at=0.0, moment=Moment.INSTALL)
    return replace(
        plan,
        cluster=cluster,
        faults=_including(Fault.PARTITION, plan.faults),
        triggers=(isolation, at_install, *plan.triggers),
    )


def _with_slow_replicas(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Let inputs arrive while chosen entries are unapplied, or a snapshot is being gathered."""
    cluster = replace(plan.cluster, work=rng.choice((0.002, 0.005)))
    return replace(plan, cluster=cluster, tick_delay=rng.choice((0.005, 0.02)))


def _with_bursts(plan: LogPlan) -> LogPlan:
    return replace(plan, faults=_including(Fault.LATE, plan.faults), has_bursts=True)


def _with_small_sessions(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Replace a client with one that sends bursts, and give sessions limits that it reaches."""
    cluster = replace(plan.cluster, batch=8, session_window=rng.choice((2, 3, 4)), answer_bytes=8)
    profile = replace(plan.profile, clients=plan.profile.clients - 1)
    return _with_bursts(replace(plan, cluster=cluster, profile=profile))


def _with_early_offers(rng: random.Random, plan: LogPlan) -> LogPlan:
    """Let nodes that lag only slightly install snapshots, while they vote, learn or campaign."""
    piece = rng.choice((256, 4096))
    cluster = replace(plan.cluster, early_offers=1, snapshot=rng.choice((4, 8)), piece=piece)
    return replace(plan, cluster=cluster, install_time=rng.choice((0.01, 0.1, 0.2)))


def _including(added: Fault, faults: tuple[Fault, ...]) -> tuple[Fault, ...]:
    return tuple(fault for fault in Fault if fault is added or fault in faults)


def _with_late_restart(rng: random.Random, plan: LogPlan, options: LogSimOptions) -> LogPlan:
    """Restart one node near the end, so that its recovered state is compared with the others'."""
    node_id = rng.choice(plan.cluster.members)
    fault = Fault.STOP if Fault.STOP in options.faults and rng.random() < 0.4 else Fault.KILL
    restart = Injection(fault, node_id, instant(0.85 * plan.lasts))
    faults = _including(fault, plan.faults)
    return replace(plan, faults=faults, injections=(*plan.injections, restart))


def _draw_objects_plan(
    rng: random.Random, seed: int, options: LogSimOptions, mutants: Breakage
) -> LogPlan:
    """Generate a run whose log mostly works, so that leases can expire and be replaced."""
    plan = _draw_base(rng, seed, replace(options, faults=(), most=options.fewest), mutants, lasts=3)
    cluster = replace(
        plan.cluster,
        spares=(),
        typed=log_plan.draw_machine(seed, options),
        changes=rng.choice((0, 2, 2, 4)),
        window=8,
        batch=8,
        queue=32,
        sessions=100,
        snapshot=rng.choice((40, 1000)),
        piece=4096,
        waiting=8192,
    )
    sharing = log_plan.draw_fields(
        Sharing, rng, programs=2, length=0.4, rates=(1.0, 1.0), pauses=rng.choice((0.0, 0.03))
    )
    plan = replace(
        plan,
        cluster=cluster,
        turn=0.02,
        profile=replace(plan.profile, clients=0, pace=0.3),
        sharing=sharing,
        late_ticks=rng.choice((0.0, 0.5)) if Fault.LATE in options.faults else 0.0,
    )
    disruptions = set(Disruption) - {Disruption.CHANGE}
    plan = _with_faults(rng, plan, options, {Moment.VOTE}, disruptions, count=rng.choice((0, 2, 4)))
    if Fault.LATE in options.faults and rng.random() < 0.5:
        cluster = replace(cluster, session_window=rng.choice((4, 8, 16)))
        plan = _with_bursts(replace(plan, cluster=cluster))
    return plan


def _draw_once_plan(
    rng: random.Random, seed: int, options: LogSimOptions, mutants: Breakage
) -> LogPlan:
    """Generate a consensus plan for a class that runs once, and is edited between restarts."""
    may_restart = Fault.KILL in options.faults
    has_boundary = may_restart and rng.random() < 0.25
    if has_boundary:  # an old copy would replay its calls with edited code
        faults = tuple(fault for fault in options.faults if fault is not Fault.STALE_DATA_DIR)
        options = replace(options, faults=faults)
    plan = _draw_consensus_plan(rng, seed, options, mutants, max_spares=1)
    cluster = replace(
        plan.cluster,
        typed=0,
        release=rng.choice(CLASSIC_RELEASES if has_boundary else EDITS),
        origins=1,
        batch=max(plan.cluster.batch, 2),
        sessions=rng.choice((3, 4, 100, 100)),
        piece=4096,
        waiting=max(plan.cluster.waiting, 8),
    )
    # It has fewer faults, because a record needs a leader that has applied all earlier slots.
    plan = replace(
        plan,
        cluster=cluster,
        profile=replace(plan.profile, pace=0.07, pipeline=3, silence=rng.choice((0.1, 0.1, 0.3))),
        probe_pace=0.3,
        turns=plan.turns[::4],
        triggers=plan.triggers[:3],
        injections=plan.injections[-4:],
        slow_jobs=rng.choice((0.05, 0.2, 0.5)) if Fault.SLOW in options.faults else 0.0,
    )
    if not may_restart:
        return plan
    releases = Releases(edits=rng.choice((1, 2, 3)))
    plan = replace(plan, faults=_including(Fault.KILL, plan.faults), releases=releases)
    return _with_upgrade(rng, plan, releases) if has_boundary else plan


def _with_upgrade(rng: random.Random, plan: LogPlan, releases: Releases) -> LogPlan:
    """Upgrade a classic class, and change no members meanwhile: one could have the old code."""
    releases = replace(releases, upgrade_at=instant(rng.uniform(0.6, 1.2)), upgrade_lasts=0.4)
    end = instant(releases.upgrade_at + releases.upgrade_lasts)
    turns = [it for it in plan.turns if it.at > end or it.what not in log_plan.MEMBER_CHANGES]
    triggers = [it for it in plan.triggers if it.at > end or it.disruption is not Disruption.CHANGE]
    return replace(plan, releases=releases, turns=tuple(turns), triggers=tuple(triggers))


_SHORT_PLANS: dict[str, Callable[[random.Random, int, LogSimOptions, Breakage], LogPlan]] = {
    "consensus": _draw_consensus_plan,
    "objects": _draw_objects_plan,
    "once": _draw_once_plan,
}


def _draw_base(
    rng: random.Random, seed: int, options: LogSimOptions, mutants: Breakage, lasts: float
) -> LogPlan:
    """Generate a cluster and its clients, with nothing scheduled yet."""
    bad_commands = 0.2 if Fault.BAD_COMMAND in options.faults else 0.0
    profile = log_plan.draw_fields(
        ClientProfile, rng, clients=2, pace=0.15, bad_commands=bad_commands
    )
    cluster = log_plan.draw_cluster(rng, seed, options, profile.clients, mutants)
    return LogPlan(
        seed=seed,
        cluster=replace(cluster, origins=rng.randint(0, 1), lineages=int(cluster.notes > 0)),
        turn=rng.choice((0.0, 0.0001, 0.002, 0.02)),
        hang_ups=rng.choice((0.0, 0.0, 0.01)),
        retires=rng.random() < 0.3,
        faults=options.faults,
        periods=(),
        injections=(),
        turns=(),
        profile=profile,
        lasts=lasts,
        is_short=True,
    )


def _with_faults(
    rng: random.Random,
    plan: LogPlan,
    options: LogSimOptions,
    moments: set[Moment],
    disruptions: set[Disruption],
    count: int,
) -> LogPlan:
    """Schedule the plan's faults, and `count` triggers from these moments and disruptions."""
    allowed_faults = (None, *options.faults)
    allowed = [each for each in Disruption if each in disruptions and each.fault in allowed_faults]
    few_disruptions = rng.choices(allowed, k=3)
    ordered_moments = [moment for moment in Moment if moment in moments]
    # Every run has proposals. The other moments may never come unless something happens first.
    few_moments = [Moment.PROPOSAL, *rng.choices(ordered_moments, k=3)]
    triggers = tuple(_draw_trigger(rng, plan, few_moments, few_disruptions) for _ in range(count))
    kinds = {*plan.faults, *(trigger.disruption.fault for trigger in triggers)}
    return replace(
        plan,
        faults=tuple(fault for fault in options.faults if fault in kinds),
        periods=_draw_periods(rng, plan),
        injections=tuple(log_plan.draw_faults(rng, plan.cluster, plan.faults, plan.lasts)),
        triggers=triggers,
    )


def _draw_periods(rng: random.Random, plan: LogPlan) -> tuple[Period, ...]:
    """Generate the network. Usually it is fast, and loses only a few types of messages."""
    if any(fault in (*CLUSTER_WIDE, *CUTS) and fault not in MILD_FAULTS for fault in plan.faults):
        return draw_periods(rng, plan.node_ids, plan.faults, plan.lasts, log_plan.MESSAGE_TYPES)
    lossy = rng.sample(REPLICATION, 2) if Fault.LOSS in plan.faults else []
    loss = dict.fromkeys(lossy, rng.choice((0.3, 0.6)))
    conditions = Conditions(loss=loss, in_order=Fault.REORDER not in plan.faults)
    return (Period(0.0, conditions, None, ()),)


def _draw_trigger(
    rng: random.Random, plan: LogPlan, moments: Sequence[Moment], disruptions: Sequence[Disruption]
) -> Trigger:
    return Trigger(
        at=draw_time(rng, plan.lasts),
        moment=rng.choice(moments),
        disruption=rng.choice(disruptions),
        delay=rng.choice((0.0, 0.0, 0.003, 0.02)),
        lasts=instant(WINDOW * rng.choice((0.05, 0.4, 1.5, 2.5)) * rng.uniform(0.7, 1.3)),
        at_leader=rng.random() < 0.3,
    )
