"""The queue's time limit counts from the last fault, including those of the client's connection."""

from dataclasses import replace
from itertools import count

import pytest

from paxos._wire.rpc import Answered
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.clients import TASKS, operation_of
from paxos.proof.sim.log.plan import LogSimOptions, draw_log_plan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.run import Run


@pytest.mark.long
@pytest.mark.parametrize("fault", ["loss", "unread"])
def test_a_draining_process_has_a_reliable_connection(fault: str) -> None:
    plans = (draw_log_plan(seed, LogSimOptions(faults=())) for seed in count())
    plan = next(plan for plan in plans if plan.sharing is not None)
    plan = replace(plan, turns=(), profile=replace(plan.profile, **{fault: 1.0}))
    # The other clients never get a reply, and would keep evicting sessions from a small table.
    plan = replace(plan, cluster=replace(plan.cluster, sessions=1000))
    run = Run(plan)
    workload = LogWorkload(run, plan)
    run.begin(workload)
    for client in workload.clients:
        client.is_stopped = True
    assert workload.sharing is not None
    for program in workload.sharing.programs:
        program.stop()

    program = workload.sharing.programs[0]
    program.drain(0)
    operation = operation_of(Objects.append_later.call(*TASKS, b"\xa3tea", 0))
    program.line.begin(operation)
    run.time.run_until(5.0, lambda: operation.reply is not None)
    assert isinstance(operation.reply, Answered), f"seed {plan.seed}"
