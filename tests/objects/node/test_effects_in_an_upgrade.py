"""Old and new code store the same timers and jobs during a rolling upgrade."""

from decimal import Decimal
from typing import Annotated

import pytest
from msgspec import Struct

from objects.node.test_effects import Node
from paxos.state_machine import Outbox, Since, Timers, TypedStateMachine, command


class Fee(Struct, forbid_unknown_fields=True):
    amount: float
    reason: str = ""


def snapshot_after_start(machine):
    node = Node(machine)
    node.call(machine.start.call()).value()
    return list(node.replica.snapshot())


@pytest.mark.parametrize(
    ("annotation", "value"),
    [(float, 5), (Decimal, 5), (list[float], [5]), (Fee, Fee(5)), (Fee, {"amount": 5.0})],
)
def test_a_new_parameter_does_not_change_a_timer_whose_argument_is_converted(annotation, value):
    class Old(TypedStateMachine):
        timers: Timers

        @command
        def start(self) -> None:
            self.timers.set("fee", 60, type(self).charge.call(value))

        @command
        def charge(self, fee: annotation) -> None: ...

    class New(Old):
        version = 2

        @command
        def charge(self, fee: annotation, note: Annotated[str, Since(2)] = "") -> None: ...

    assert snapshot_after_start(New) == snapshot_after_start(Old)


def test_a_renamed_class_of_jobs_can_keep_its_queue():
    class Charge(Fee):
        __paxos_name__ = "Fee"

    def machine_for(job):
        class Billing(TypedStateMachine):
            fees: Outbox[job]

            @command
            def start(self) -> None:
                self.fees.put(job(5))

        return Billing

    assert snapshot_after_start(machine_for(Charge)) == snapshot_after_start(machine_for(Fee))
