"""The violations that the lock checker detects."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from itertools import count

import pytest

from paxos._wire.rpc import Answered
from paxos.heartbeat import NEVER
from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.machine import Objects
from paxos.proof.scenario.commands import SetClock
from paxos.proof.scenario.trace import Commanded
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.locks import LockChecker
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan, with_default_limits
from paxos.proof.sim.log.workload import WINDOWS_TO_REPLY, LogWorkload
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Timeline
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._classes.application import Call

PUT = Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload


@dataclass(eq=False)
class Held:
    """A client process that holds a lock."""

    token: int
    rate: float = 1.0
    check_chosen: bool = True
    lock: str = "invoices"
    limit: int = 1

    def is_held(self) -> bool:
        return self.check_chosen


class Court:
    """A checker, and the violations that it found."""

    def __init__(self) -> None:
        self.verdicts = Verdicts()
        time = Timeline(random.Random(0), lambda: False, print, print, print)
        self.checker = LockChecker(time, self.verdicts)

    @property
    def broken(self) -> list[str]:
        return [broke.invariant for broke in self.verdicts.broken]

    def write(self, token: int, verdict: Verdict = Verdict.ANSWERED) -> None:
        """A node applies a write that depends on the lock."""
        call = AppliedCall("guarded", ["invoices", token, PUT], Outcome(None, 0, verdict))
        self.checker.applied([call])


def test_successive_holders_are_allowed() -> None:
    court, first = Court(), Held(1)
    court.checker.enters(first)
    first.check_chosen = False
    court.checker.enters(Held(2))
    assert court.broken == []
    assert court.verdicts.reached == {"locks-exclude"}


def test_two_concurrent_holders_are_detected() -> None:
    court = Court()
    court.checker.enters(Held(1))
    court.checker.enters(Held(2))
    assert court.broken == ["locks-exclude"]


@pytest.mark.parametrize("limits", [(2, 2, 2), (99, 99, 1), (1, 99)])
def test_one_holder_too_many_is_detected(limits: tuple[int, ...]) -> None:
    court = Court()
    for token, limit in enumerate(limits, 1):
        assert court.broken == []
        court.checker.enters(Held(token, limit=limit))
    assert court.broken == ["locks-exclude"]


def test_the_token_of_a_reader_does_not_fence_off_other_readers() -> None:
    court = Court()
    for reader in (Held(2, limit=99), Held(1, limit=99)):
        court.checker.enters(reader)
        court.checker.writes(reader)
        court.write(reader.token)
    assert court.broken == []


@pytest.mark.parametrize("ahead", [None, 5.0])
def test_a_holder_whose_clock_is_slower_than_a_nodes_has_no_guarantee(ahead: float | None) -> None:
    court = Court()
    court.checker.on_commanded(Commanded(SetClock("A", 1.5, ahead)))
    court.checker.enters(Held(1, rate=1.4))
    court.checker.enters(Held(2, rate=1.5))
    assert court.broken == []
    court.checker.enters(Held(3))
    assert court.broken == ([] if ahead else ["locks-exclude"])


@pytest.mark.parametrize("rate", [0.6, 1.0])
@pytest.mark.parametrize("token", [1, 3])
def test_only_a_slow_clock_excuses_entering_after_a_successor(token: int, rate: float) -> None:
    court = Court()
    court.checker.enters(Held(2))
    court.checker.enters(Held(token, rate=rate))
    assert court.broken == ([] if (token, rate) == (1, 0.6) else ["locks-exclude"])


def test_two_locks_have_two_tokens() -> None:
    court = Court()
    court.checker.enters(Held(1))
    court.checker.enters(Held(1, lock="other"))
    assert court.broken == ["tokens-rise"]


def test_a_resource_refuses_old_tokens_and_no_others() -> None:
    court, old, new = Court(), Held(1, check_chosen=False), Held(2)
    for each in (old, new, old, new):
        court.checker.writes(each)
    assert court.broken == []
    assert court.verdicts.reached == {"tokens-rise"}
    court.checker.writes(Held(1))
    assert court.broken == ["tokens-rise"]


def test_a_write_with_an_old_token_fails_in_the_log() -> None:
    court = Court()
    court.write(token=2)
    court.write(token=1, verdict=Verdict.REJECTED)
    assert court.broken == []
    assert court.verdicts.reached == {"old-tokens-fail"}
    court.write(token=1)
    assert court.broken == ["old-tokens-fail"]


@pytest.mark.long
@pytest.mark.parametrize(
    "write",
    [Objects.add.call("backlog", "counter", 1), Objects.release.call(1, 1)],
    ids=["add", "release"],
)
def test_a_backlog_of_writes_does_not_starve_a_client_on_a_lossy_connection(write: Call) -> None:
    plans = (draw_log_plan(seed, LogSimOptions(faults=())) for seed in count())
    plan = next(plan for plan in plans if plan.sharing and plan.profile.loss == 0.1)
    # The connection must be the bottleneck. A drawn cluster may commit only 15 commands a second.
    plan = replace(plan, cluster=with_default_limits(plan.cluster), turns=())
    run = Run(plan)
    driver = LogWorkload(run, plan)
    run.begin(driver)
    run.time.run_until(plan.lasts)
    backlog = []
    for program in driver.sharing.programs:
        program.stop()  # so that it does not die, and take its backlog with it
        for _ in range(100):
            backlog.append(operation_of(write))
            program.line.begin(backlog[-1])
    driver.check_progress()
    run.within("backlog", WINDOWS_TO_REPLY, lambda: all(it.has_ended for it in backlog))
    assert run.verdicts.broken == [], f"seed {plan.seed}"
    assert "locks-come-free" in run.verdicts.reached
    assert all(isinstance(it.reply, Answered) for it in backlog), f"seed {plan.seed}"


@pytest.mark.long
@pytest.mark.parametrize(("deadline", "expected"), [(NEVER, "answered"), (None, "failed")])
def test_after_the_faults_only_a_call_with_a_deadline_times_out(deadline, expected) -> None:
    plans = (draw_log_plan(seed, LogSimOptions(faults=())) for seed in count())
    plan = next(plan for plan in plans if plan.sharing)
    impatient = replace(plan.profile, timeout=0.01)  # shorter than the first election
    plan = replace(plan, cluster=with_default_limits(plan.cluster), turns=(), profile=impatient)
    run = Run(plan)
    driver = LogWorkload(run, plan)
    program = driver.sharing.programs[0]
    program.stop()
    run.begin(driver)
    outcomes = []
    release = PendingCall(
        Objects.release.call(1, 1),
        answered=lambda *_: outcomes.append("answered"),
        failed=lambda _: outcomes.append("failed"),
        deadline=deadline,
    )
    program.send(release)
    run.within("release", WINDOWS_TO_REPLY, lambda: bool(outcomes))
    assert outcomes == [expected], f"seed {plan.seed}"
