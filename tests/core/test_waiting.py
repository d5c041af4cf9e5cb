"""How long a loop around a machine may wait for its next input."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, TypeAlias

import pytest

from core.cluster import A1, B1, envelope
from paxos import BallotLost, FaultError, Machine, Nack, Prepare, Propose, Step

ANSWER = envelope("A", "B", Nack(A1, B1))
QUESTION = envelope("A", "B", Prepare(A1))


@dataclass(frozen=True)
class Alarm:
    """A node that wants a tick at a certain instant. A step that is proposed to it happens."""

    deadline: float | None
    durable: int = 0

    def is_saved_by(self, saved: int) -> bool:
        return self.durable == saved

    def step(self, input: Any, now: float) -> Step[Alarm, Any]:
        return input.value(self) if isinstance(input, Propose) else Step(self)


AlarmMachine: TypeAlias = Machine[Alarm, int, Any]


@pytest.fixture
def machine() -> AlarmMachine:
    """One that wants its tick at 7."""
    return Machine(Alarm(7.0))


def change(machine: AlarmMachine) -> None:
    """Let the node have something new to save."""
    step = Propose(lambda node: Step(replace(node, durable=node.durable + 1), (QUESTION,)))
    machine.receive(step, 0.0)


def test_the_wait_lasts_until_the_deadline(machine: AlarmMachine) -> None:
    assert machine.timeout(4.0) == 3.0


def test_there_is_no_wait_after_the_deadline(machine: AlarmMachine) -> None:
    assert machine.timeout(8.0) == 0.0


def test_the_wait_is_unlimited_without_a_deadline() -> None:
    assert Machine(Alarm(None)).timeout(4.0) is None


@pytest.mark.parametrize(
    "step",
    [
        lambda node: Step(replace(node, durable=1)),
        lambda node: Step(node, (ANSWER,)),
        lambda node: Step(node, (QUESTION,)),
        lambda node: Step(node, (), (BallotLost(A1, B1),)),
    ],
    ids=["persist", "send", "send after persist", "event"],
)
def test_there_is_no_wait_while_outputs_are_ready(machine: AlarmMachine, step: Any) -> None:
    machine.receive(Propose(step), 0.0)
    assert machine.timeout(4.0) == 0.0
    machine.ready()
    assert machine.timeout(4.0) == 3.0


def test_the_wait_continues_while_all_outputs_need_the_disk(machine: AlarmMachine) -> None:
    change(machine)
    machine.ready()
    change(machine)
    assert machine.timeout(4.0) == 3.0
    machine.persisted()
    assert machine.timeout(4.0) == 0.0


def test_the_last_event_of_a_stopped_machine_is_delivered_immediately(
    machine: AlarmMachine,
) -> None:
    change(machine)
    machine.failed(FaultError("no space left"))
    assert machine.timeout(4.0) == 0.0
    machine.ready()
    assert machine.timeout(4.0) is None
