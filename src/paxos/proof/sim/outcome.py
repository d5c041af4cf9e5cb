"""Runs one seed from start to finish, and reports the outcome."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from paxos.proof.histories.history import Event
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.scenario.commands import Instruction
from paxos.proof.scenario.trace import Broke, TraceEvent
from paxos.proof.sim.claims import surprise
from paxos.proof.sim.decision.application import Application
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log._shop_workload import ShopWorkload
from paxos.proof.sim.log._upgrade import UpgradeWorkload
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions
from paxos.proof.sim.log.short_plan import plan_of_seed
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.plan import Plan, SimOptions, draw_plan
from paxos.proof.sim.run import Run

_BUSY_RUN_EFFECTS = 1000
"""A run with more effects than this counts as a test of the invariant that messages die down."""


@dataclass(frozen=True)
class RunOutcome:
    """The outcome of simulating one seed."""

    plan: Any
    """A `Plan`, or a `LogPlan` for a log."""

    commands: tuple[Instruction, ...]
    """All commands, in order. Replaying them reproduces the run."""

    effects: int
    broken: Broke | None
    """The first invariant violation, if there was one."""

    reached: frozenset[str]
    """The IDs of the invariants that were exercised."""

    happened: Counter[Fault]
    """How many faults of each kind occurred."""

    took: dict[str, float]
    """The time to reach each liveness goal after the last fault, in election timeouts.

    The goals are "leader", "decision" and "answer". A log has others, such as "write" and "apply".
    """

    # The remaining fields apply only to a log.

    histories: Mapping[str, Sequence[Event]]
    """All client histories, by the name of the model that checks them."""

    slots: int | None
    """The number of chosen slots."""

    situations: frozenset[str] = frozenset()
    """The `SITUATIONS` that the run has reached."""

    @property
    def events(self) -> Sequence[Event]:
        """The clients' history of key-value operations."""
        return self.histories.get("kv", ())


def _driver_of(run: Run, plan: Plan | LogPlan) -> Application | LogWorkload:
    if not isinstance(plan, LogPlan):
        return Application(run, plan)
    if plan.cluster.level:
        return UpgradeWorkload(run, plan)
    return LogWorkload(run, plan) if plan.cluster.release is None else ShopWorkload(run, plan)


def simulate(
    seed: int,
    options: SimOptions,
    listen: Callable[[TraceEvent], object] | None = None,
    mutants: Breakage = UNBROKEN,
) -> RunOutcome:
    """Simulate one seed. The same seed and options always give the same outcome.

    `listen` receives every event. If the cluster is a log, its nodes use the classes in `mutants`.
    """
    plan: Plan | LogPlan
    if isinstance(options, LogSimOptions):
        plan = plan_of_seed(seed, options, mutants)
    else:
        plan = draw_plan(seed, options)
    run = Run(plan)
    driver = _driver_of(run, plan)
    violations = run.verdicts.broken  # the checkers append to this list during the run
    try:
        run.begin(driver, listen)
        run.time.run_until(run.plan.lasts)  # the phase with faults
        if not violations:
            driver.check_progress()
    except Exception as error:  # noqa: BLE001 - any exception is a violation
        unexpected_exception = surprise(error)
        violations.append(unexpected_exception)
    if run.stage.effects > _BUSY_RUN_EFFECTS:
        run.verdicts.reach("talk-ends")  # record that this run has exercised the invariant
    log_workload = driver if isinstance(driver, LogWorkload) else None
    return RunOutcome(
        plan=run.plan,
        commands=tuple(run.commands),
        effects=run.stage.effects,
        broken=violations[0] if violations else None,
        reached=run.stage.checker.reached,
        happened=run.time.happened,
        took=run.took,
        histories=dict(log_workload.histories.events) if log_workload else {},
        slots=log_workload.members.checker.witness.chosen_below if log_workload else None,
        situations=frozenset(log_workload.situations.reached if log_workload else ()),
    )
