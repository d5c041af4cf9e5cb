"""The workload for a log with shared objects: clients that use them or compete for locks."""

from contextlib import ExitStack
from itertools import starmap
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from paxos.log.entries import Commands
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.proof.sim.log._alarms import Alarms
from paxos.proof.sim.log._default_fences import DefaultFences
from paxos.proof.sim.log._downtime import Downtime
from paxos.proof.sim.log._failing_jobs import FailingJobs
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.clients import SimulatedObjectClient
from paxos.proof.sim.log.commands import Applied
from paxos.proof.sim.log.ephemeral import EphemeralKeys
from paxos.proof.sim.log.ephemeral_counts import EphemeralCounts
from paxos.proof.sim.log.ephemeral_swaps import EphemeralSwaps
from paxos.proof.sim.log.expiring import ExpiringKeys
from paxos.proof.sim.log.histories import Histories
from paxos.proof.sim.log.idle_client import IdleClient
from paxos.proof.sim.log.key_value import WITH_TIMERS, is_ask
from paxos.proof.sim.log.lease_times import LeaseTimes
from paxos.proof.sim.log.locks import LockChecker
from paxos.proof.sim.log.nodes import store_of
from paxos.proof.sim.log.objects import Tickers
from paxos.proof.sim.log.other_writes import OtherWrites
from paxos.proof.sim.log.plan import LogPlan, Sharing
from paxos.proof.sim.log.programs import Program
from paxos.proof.sim.log.rate_limits import RateLimits
from paxos.proof.sim.log.receivers import Receivers
from paxos.proof.sim.log.shared_locks import SharedLocks
from paxos.proof.sim.log.tasks import JobHandles, Tasks
from paxos.proof.sim.log.transfers import Transfers
from paxos.proof.sim.log.watches import Watches
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.run import Run
from paxos.state_machine._calls.sessions import ClientRequest, Outcome, Verdict, decode_request

ACTIVITIES: tuple[type[Activity], ...] = (
    EphemeralKeys,
    ExpiringKeys,
    FailingJobs,
    SharedLocks,
    Transfers,
    Watches,
)

EXTRA_ACTIVITIES: tuple[type[Activity], ...] = (
    EphemeralSwaps,
    JobHandles,
    RateLimits,
    Receivers,
    EphemeralCounts,
    OtherWrites,
    DefaultFences,
)
"""These run together, and in fewer runs, so that most runs keep a light load."""

SHARE_WITH_EXTRAS = 0.25
SHARE_WITH_DOWNTIME = 0.4

WINDOWS_TO_LOCK = 80.0
"""The time limit for acquiring an uncontended lock, in election timeouts.

A dead holder's lease may last 2 s, and the client may first try nodes that are down.
"""

WINDOWS_OF_RENEWALS = 30.0
"""How long all clients send nothing but renewals, to show whether those overload the cluster."""

MIN_SLOW_OPENS = 4
"""How many leases must be slow to open in the second half of that time."""

LONG_LEASE_GOAL = "lock with a long lease"
"""The goal that replaces "lock" if renewals alone overload the cluster.

A lease must outlast two writes, so a short one is then of no use. The client retries once with a
long lease, while the other clients maintain their load. Like a restart, this ends its watch and its
ephemeral keys, so their liveness goals check less.
"""


def has_extra_activities(plan: LogPlan) -> bool:
    """Whether a run with objects includes `EXTRA_ACTIVITIES`. An overload is slow enough as is."""
    is_drawn = rng_for(plan.seed, "has extra activities").random() < SHARE_WITH_EXTRAS
    return is_drawn and plan.overload is None


def has_downtime(plan: LogPlan) -> bool:
    """Whether the nodes have wall clocks. The other checkers of timers know only simulated time."""
    is_drawn = rng_for(plan.seed, "has downtime").random() < SHARE_WITH_DOWNTIME
    has_other_timers = has_extra_activities(plan) or plan.cluster.typed == WITH_TIMERS
    return is_drawn and not has_other_timers and plan.overload is None


def _applied_call(command: bytes, outcome: Outcome) -> AppliedCall:
    name, *arguments = msgpack.decode(command.removeprefix(MARK))
    return AppliedCall(name, arguments, outcome)


def _one_by_one(call: AppliedCall) -> list[AppliedCall]:
    """Return the calls of `finish` that a `finish_many` stands for, or else the call itself."""
    if call.name != Objects.finish_many.name or call.outcome.verdict is not Verdict.ANSWERED:
        return [call]
    lease, numbers = call.arguments
    answers = map(msgpack.encode, msgpack.decode(call.outcome.answer))
    return [
        AppliedCall(Objects.finish.name, [lease, number], replace(call.outcome, answer=answer))
        for number, answer in zip(numbers, answers, strict=True)
    ]


class SharedObjectsWorkload:
    """The clients of a log's shared objects. `LogWorkload` drives them."""

    def __init__(self, run: Run, calls: Calls, histories: Histories, sharing: Sharing) -> None:
        """Draw this run's activities, and create its clients.

        An activity uses and checks one feature of the objects. A `Program` is a client process that
        competes for locks, and performs the activities.
        """
        plan = calls.plan
        self._run = run
        self._calls = calls
        self._sharing = sharing
        self._time = Tickers(run, calls)  # one ticker per node, and not the run's timeline
        self.checker = LockChecker(run.time, run.verdicts)
        self.activities: list[Activity] = []
        for activity_class in ACTIVITIES:
            rng = rng_for(plan.seed, activity_class.__name__)
            is_replaced = activity_class is ExpiringKeys and has_downtime(plan)
            if rng.random() < 0.5 and not is_replaced:
                activity = activity_class(run.time, run.verdicts, rng, is_short=plan.is_short)
                self.activities.append(activity)
        if has_downtime(plan):
            downtime = Downtime(run.time, run.verdicts, rng_for(plan.seed, "downtime"))
            self.activities.append(downtime)
        if has_extra_activities(plan):
            for activity_class in EXTRA_ACTIVITIES:
                rng = rng_for(plan.seed, activity_class.__name__)
                self.activities.append(activity_class(run.time, run.verdicts, rng))
        self.activities.append(Tasks(run.time, run.verdicts, rng_for(plan.seed, "tasks")))
        self.activities.append(LeaseTimes(run.time, run.verdicts, rng_for(plan.seed, "leases")))
        if plan.cluster.typed == WITH_TIMERS:
            self.activities.append(Alarms(run.time, run.verdicts, rng_for(plan.seed, "alarms")))
        self._applied_below = 0
        self._objects = Objects()
        """The objects of the node that has applied the most slots."""

        actions = [activity.act for activity in self.activities]
        self.programs = [
            Program(number, sharing, calls, self.checker, actions)
            for number in range(sharing.programs)
        ]
        self._idle_client = IdleClient(sharing, calls, self.checker)
        # Two more clients call the objects directly, and record their histories.
        rng = rng_for(plan.seed, "users")
        self.clients = [SimulatedObjectClient(n, rng, calls, histories) for n in range(2)]
        self.observers: list[object] = [self, self.checker, *self.activities]

    def begin(self) -> None:
        """Start the tickers and the client processes."""
        for activity in self.activities:
            if isinstance(activity, Downtime):
                activity.disturb(self._calls.set_wall_clock, self._calls.plan)
        self._time.begin()
        for program in (*self.programs, self._idle_client):
            program.act()

    def check_progress(self, healthy: list[str]) -> bool:
        """Release all locks, and return whether one process can then acquire each of them.

        `healthy` lists the healthy members. The check is skipped if no process knows any of them.
        Finally, each activity must reach its own liveness goal.
        """
        for program in (*self.programs, self._idle_client):
            program.stop()

        def knows_healthy_member(program: Program) -> bool:
            known_nodes = program.line.known
            return not known_nodes.isdisjoint(healthy)

        if knows_healthy_member(self._idle_client) and not self._idle_claims_end():
            return False
        connected = [program for program in self.programs if knows_healthy_member(program)]
        if not connected:
            return True
        acquirer = connected[0]
        unavailable = self._acquire_all_locks(acquirer, "lock")
        if unavailable and self._do_renewals_overload(acquirer):
            acquirer.switch_to_long_lease()
            unavailable = self._acquire_all_locks(acquirer, LONG_LEASE_GOAL)
        if unavailable:
            names = ", ".join(map(repr, unavailable))
            sentence = f"cannot acquire {names} within {WINDOWS_TO_LOCK:.0f} election timeouts"
            self._run.verdicts.report("locks-come-free", sentence)
            return False
        self._run.verdicts.reach("locks-come-free")
        return all(self._settles(activity, acquirer) for activity in self.activities)

    def _acquire_all_locks(self, acquirer: Program, goal: str) -> list[str]:
        """Request every lock and hold it forever. Return the names of those not granted in time."""
        # `lengths` is the holding time, in lease TTLs.
        blocks = [
            acquirer.want(f"lock {n}", lengths=float("inf")) for n in range(self._sharing.locks)
        ]

        def unavailable() -> list[str]:
            # `token` is the fencing token, which is 0 until the process has the lock.
            return [block.lock for block in blocks if not block.token]

        self._run.within(goal, WINDOWS_TO_LOCK, lambda: not unavailable())
        return unavailable()

    def _do_renewals_overload(self, acquirer: Program) -> bool:
        """Whether its leases stay slow to open while all clients only open and renew leases.

        Slow leases alone prove nothing, because a faulty client may cause the overload itself.
        """
        time = self._run.time
        duration = WINDOWS_OF_RENEWALS * self._run.plan.cluster.timing.window
        halfway = time.now + duration / 2  # by then, the earlier calls have ended
        with ExitStack() as stack:
            for program in (*self.programs, self._idle_client):
                stack.enter_context(program.only_renewing())
            time.run_until(time.now + duration)
        return sum(at > halfway for at in acquirer.slow_opens) >= MIN_SLOW_OPENS

    def _idle_claims_end(self) -> bool:
        """Check that the idle client's claims end with its blocks, long before its lease does."""
        client = self._idle_client
        claim = "claims-end-with-blocks"

        def has_ended() -> bool:
            return client.holder.is_idle and not client.has_claim(self._objects)

        if self._run.within(claim, WINDOWS_TO_LOCK, has_ended):
            self._run.verdicts.reach(claim)
            return True
        sentence = f"an idle client's claim outlives its block by {WINDOWS_TO_LOCK:.0f} timeouts"
        self._run.verdicts.report(claim, sentence)
        return False

    def _settles(self, activity: Activity, program: Program) -> bool:
        def unmet() -> str | None:
            return activity.unmet(program, self._objects)

        is_met = self._run.within(activity.claim, WINDOWS_TO_LOCK, lambda: unmet() is None)
        if not is_met:
            sentence = f"{unmet()}, {WINDOWS_TO_LOCK:.0f} election timeouts after the last fault"
            self._run.verdicts.report(activity.claim, sentence)
        return is_met

    def on_applied(self, applied: Applied) -> None:
        """Pass a slot to the checkers when the first node applies it."""
        if applied.slot < self._applied_below:
            return
        self._applied_below = applied.slot + 1
        self._run.time.changes += 1  # makes the timeline reevaluate the goal that it waits for
        server = self._run.stage.servers[applied.node_id]
        replica: Any = store_of(server).replica
        self._objects = replica.machine.objects
        calls: list[AppliedCall] = []
        commands = applied.entry.commands if isinstance(applied.entry, Commands) else ()
        requests = map(decode_request, commands)
        for request, outcome in zip(requests, applied.outcomes, strict=False):
            # Skip duplicates, and outcomes that hold neither a command's result nor its error.
            if outcome.repeated or outcome.verdict not in (Verdict.ANSWERED, Verdict.REJECTED):
                continue
            if isinstance(request, ClientRequest) and not is_ask(request.command):
                calls += _one_by_one(_applied_call(request.command, outcome))
        if commands:
            calls += starmap(_applied_call, replica._executor.fired)
        self.checker.applied(calls)
        for activity in self.activities:
            activity.applied(calls, self._objects)
