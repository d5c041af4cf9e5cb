"""The simulated administrator restores only stale data directories that all peers can detect."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos._wire.rpc import AskForMembers
from paxos.proof.scenario.commands import Restart
from paxos.proof.scenario.trace import Lost
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.commands import PutBack
from paxos.proof.sim.log.nodes import Refusal
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions, Turn, draw_log_plan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run


def comparing(members: int, seed: int = 0) -> LogPlan:
    """Return a plan without faults, with rollback detection enabled."""
    plan = draw_log_plan(seed, LogSimOptions(members, members, faults=()))
    return replace(plan, cluster=replace(plan.cluster, notes=0.1))


def begun(plan: LogPlan) -> LogWorkload:
    """The plan's run after a second."""
    run = Run(plan)
    driver = LogWorkload(run, plan)
    run.begin(driver)
    run.time.run_until(1.0)
    return driver


@pytest.mark.long
def test_positions_saved_by_a_copy_are_unknown_to_the_original_directory() -> None:
    driver = begun(comparing(3))
    run = driver.run
    assert driver.members.noticed("A") == [1]
    run.do("B", PutBack("B", 1))
    run.do("B", Restart("B"))
    run.time.run_until(1.5)
    run.crash("A")
    run.restart("A")
    run.time.run_until(3.0)
    run.do("B", PutBack("B", 0))
    assert driver.members.noticed("A") == [
        1
    ]  # only the copy knows that A went on after its start 2


@pytest.mark.long
def test_the_directory_of_a_sole_member_is_not_restored() -> None:
    driver = begun(replace(comparing(3), turns=()))
    assert driver.members.noticed("A") == [1]
    driver.calls.ask(
        driver.run.stage.leaders.newest, AskForMembers(0, (("A", "1", ""),), force=True)
    )
    driver.run.time.run_until(2.0)
    assert driver.members.noticed("A") == []


@pytest.mark.long
def test_no_directory_is_restored_while_another_stale_node_is_merely_down() -> None:
    driver = begun(comparing(5))
    run = driver.run

    def put_back() -> list[tuple[str, int]]:
        return [(each.node_id, each.start) for each in run.commands if isinstance(each, PutBack)]

    driver.members.act("put-two-back")
    copies = [node_id for node_id, _ in put_back()]
    for node_id in copies:
        run.crash(node_id)
    for _ in range(20):
        driver.members.act("put-two-back")
    assert run.time.run_until(4.0, lambda: len(put_back()) > 2)
    assert put_back()[2:4] == [(node_id, 0) for node_id in copies]


A_LATE_REFUSAL = """
cluster log A B C notes=0.1

timeout A
run
ask A put k v
run 1
put-back B
restart B
run 1
put-back B 0
restart B
arrive A>B Refusal
"""
"""A rejects a stale copy of B. When the refusal arrives, B runs from its own directory again."""


def test_a_refusal_applies_only_to_the_process_that_was_refused() -> None:
    happenings = play(A_LATE_REFUSAL).happenings
    lost = [each.envelope.message for each in happenings if isinstance(each, Lost)]
    assert isinstance(lost[-1], Refusal)


@pytest.mark.long
@pytest.mark.parametrize("seed", [40, 42])
def test_stale_directories_are_rejected_repeatedly(seed: int) -> None:
    plan = draw_log_plan(seed, LogSimOptions(4, 5, faults=(Fault.STALE_DATA_DIR,)))
    kinds = 3 * ("put-back", "put-two-back")
    turns = tuple(Turn(0.3 * number, what) for number, what in enumerate(kinds, start=1))
    driver = begun(replace(plan, turns=turns))
    driver.run.time.run_until(4.0)
    driver.check_progress()
    assert driver.run.time.happened[Fault.STALE_DATA_DIR] > 1
    assert driver.run.verdicts.broken == []
