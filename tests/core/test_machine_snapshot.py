"""A machine is what its snapshot says, and nothing besides: worlds go back in time by it."""

from __future__ import annotations

from typing import Any, TypeAlias

import pytest

from core.cluster import B1, MAJORITY_OF_3, Cluster, envelope, identity
from core.random_walk import Walk
from paxos import (
    Accept,
    DurableState,
    HeartbeatNode,
    Machine,
    Prepare,
    Proposal,
    Propose,
    Timing,
)

AnyMachine: TypeAlias = Machine[HeartbeatNode[Any], DurableState[Any], Any]


def new_machine() -> AnyMachine:
    node = HeartbeatNode[Any].recover(identity("A"), MAJORITY_OF_3, timing=Timing(), now=0.0)
    return Machine(node, 0.0)


def restore_all(cluster: Cluster) -> None:
    for node_id, machine in cluster.machines.items():
        cluster.machines[node_id] = Machine.restore(machine.snapshot())


@pytest.mark.parametrize("seed", range(5))
def test_a_restored_machine_behaves_like_the_original(seed: int) -> None:
    walk, restored = Walk(seed), Walk(seed)
    walk.go(600)
    restored.go(600, after_each=restore_all)
    assert restored.digest == walk.digest
    for one, other in zip(
        walk.cluster.machines.values(), restored.cluster.machines.values(), strict=True
    ):
        assert one.snapshot() == other.snapshot()
        assert hash(one.snapshot()) == hash(other.snapshot())


def test_snapshots_of_different_machines_differ() -> None:
    one, other = new_machine(), new_machine()
    other.receive(Propose("of A"), 0.0)
    assert one.snapshot() != other.snapshot()


def test_a_snapshot_is_unaffected_by_later_inputs() -> None:
    machine = new_machine()
    before = machine.snapshot()
    machine.receive(Propose("of A"), 1.0)
    assert before == new_machine().snapshot()


def test_a_restored_machine_is_independent_of_the_original() -> None:
    machine = new_machine()
    restored: AnyMachine = Machine.restore(machine.snapshot())
    machine.receive(envelope("B", "A", Prepare(B1)), 0.0)
    assert restored.snapshot() == new_machine().snapshot()


def test_machines_that_found_the_same_damage_have_equal_snapshots() -> None:
    """Else an explorer takes one state for as many as it has ways to get there."""
    snapshots: list[Any] = []
    for machine in (new_machine(), new_machine()):
        machine.receive(envelope("B", "A", Accept(Proposal(B1, "one"))), 0.0)
        machine.receive(envelope("B", "A", Accept(Proposal(B1, "two"))), 0.0)
        snapshots.append(machine.snapshot())
    assert snapshots[0] == snapshots[1]
