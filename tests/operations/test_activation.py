"""Versions are an optional switch for a class that runs once."""

from typing import Annotated

from operations.sequences import run_procedure
from paxos.runtime import LogClient
from paxos.state_machine import Since, TypedStateMachine, command


class Visits(TypedStateMachine):
    version = 3
    count: Annotated[int, Since(3)] = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


def test_an_activation_keeps_an_attribute_of_a_later_version():
    async def procedure(operator):
        operator.site.make = Visits
        operator.members = [operator.site.new_node("A", 1)]
        operator.start(operator.members[0], operator.settings())
        async with LogClient(operator.settings()) as client:
            assert await client.call(Visits.add.call()) == 1
            await client.activate_version(2)
            assert await client.call(Visits.add.call()) == 2

    run_procedure(procedure)
