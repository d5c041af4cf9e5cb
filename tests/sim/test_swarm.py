"""A seed's plan is deterministic, respects the options, and has only tolerable faults."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from paxos import MisuseError
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.commands import Ending
from paxos.proof.sim.faults import ALL_FAULTS, Fault, format_faults, parse_faults
from paxos.proof.sim.plan import MAX_WRITES, Outage, SimOptions, draw_plan

SEEDS = range(300)
PLANS = [draw_plan(seed, SimOptions()) for seed in SEEDS]


def test_a_plan_is_determined_by_its_seed() -> None:
    assert [draw_plan(seed, SimOptions()) for seed in range(20)] == PLANS[:20]
    assert len({(plan.cluster.members, plan.lasts) for plan in PLANS}) > 250


def test_the_options_bound_the_plan() -> None:
    options = SimOptions(2, 4, (Fault.LOSS, Fault.KILL), Kind.NODE)
    plans = [draw_plan(seed, options) for seed in range(50)]
    assert {len(plan.cluster.members) for plan in plans} == {2, 3, 4}
    assert {plan.cluster.kind for plan in plans} == {Kind.NODE}
    assert {fault for plan in plans for fault in plan.faults} == set(options.faults)


def test_by_default_each_kind_of_node_quorum_and_fault_is_in_some_plans_but_not_all() -> None:
    assert {plan.cluster.kind for plan in PLANS} == set(Kind)
    assert {plan.cluster.phase1 for plan in PLANS} > {None, 1, 2}
    for fault in ALL_FAULTS:
        assert {fault in plan.faults for plan in PLANS} == {True, False}


def test_all_injected_faults_are_of_the_chosen_kinds() -> None:
    for plan in PLANS:
        assert {planned.fault for planned in plan.injections} <= set(plan.faults)
        assert {period.cut for period in plan.periods} - {None} <= set(plan.faults)


def test_crashes_while_opening_do_not_change_the_rest_of_a_plan() -> None:
    others = tuple(fault for fault in ALL_FAULTS if fault is not Fault.OPENING)
    for seed, plan in zip(range(100), PLANS, strict=False):
        injections = tuple(
            planned for planned in plan.injections if planned.fault is not Fault.OPENING
        )
        faults = tuple(fault for fault in plan.faults if fault is not Fault.OPENING)
        without = draw_plan(seed, SimOptions(faults=others))
        assert replace(plan, injections=injections, faults=faults) == without


def test_a_crash_may_interrupt_any_write_of_opening_in_any_way() -> None:
    injections = [planned for plan in PLANS for planned in plan.injections]
    drawn = {(each.write, each.ending) for each in injections if each.fault is Fault.OPENING}
    assert drawn == set(product(range(1, MAX_WRITES + 1), Ending))


def test_a_plan_heals_a_quorum_for_both_phases_and_leaves_the_rest_faulty() -> None:
    rotten = 0
    for plan in PLANS:
        quorums, unhealthy = plan.cluster.real_quorums, dict(plan.unhealthy)
        assert quorums.has_phase1(plan.healed)
        assert quorums.has_phase2(plan.healed)
        assert {*plan.healed, *unhealthy} == set(plan.cluster.node_ids)
        victims = {planned.node for planned in plan.injections if planned.fault is Fault.ROT}
        assert all(unhealthy[node] is Outage.DOWN for node in victims)
        rotten += len(victims)
    assert rotten


@pytest.mark.parametrize("bad", [(0, 3), (4, 3), (1, 100)])
def test_impossible_numbers_of_nodes_are_refused(bad: tuple[int, int]) -> None:
    with pytest.raises(MisuseError, match="expected 1 to 15 nodes"):
        SimOptions(*bad)


def test_a_fault_list_round_trips_and_an_unknown_fault_is_refused() -> None:
    for text in ("all", "none", "loss", "loss,kill,rot"):
        assert format_faults(parse_faults(text)) == text
    with pytest.raises(
        MisuseError, match="there is no fault 'fire': use all, none, or a list of late"
    ):
        parse_faults("loss,fire")


def test_each_kind_of_fault_has_a_description() -> None:
    assert all(fault.what.endswith(".") for fault in Fault)
