"""Running a class does not disturb the tools that share `sys.monitoring` with it."""

import cProfile
import subprocess
import sys

import pytest
from hypothesis import find, settings
from hypothesis import strategies as st

from paxos.state_machine import TypedStateMachine
from state_machine.evaluation.tree_kit import Leader


class Numbers(TypedStateMachine):
    numbers: list[int] = list(range(1000))  # noqa: RUF012 - each instance gets a copy


def beside_a_view(function):
    return Leader(Numbers).read(lambda machine: len(machine.numbers) and function())


def test_hypothesis_explains_a_failure_without_a_warning() -> None:
    def search():
        return find(st.integers(), lambda number: number > 3, settings=settings(database=None))

    assert beside_a_view(search) == 4


def test_a_profiler_can_start() -> None:
    def profile():
        with cProfile.Profile() as profiler:
            sorted([2, 1])
        return len(profiler.getstats())

    assert beside_a_view(profile)


PROGRAM = """
import sys
from paxos.state_machine import TypedStateMachine, command
from paxos.testing import LocalCluster

def listeners():
    return sum(sys.monitoring.get_tool(tool) == "paxos views" for tool in range(6))

class Numbers(TypedStateMachine):
    numbers: list[int] = list(range(1000))

    @command
    def add(self) -> int:
        self.numbers.append(1)
        return listeners()

with LocalCluster(Numbers) as cluster:
    print(listeners(), cluster.call(Numbers.add.call()))
print(listeners())
Numbers().add()
print(listeners())
"""


@pytest.mark.long
def test_the_listener_for_exceptions_ends_with_the_last_node_or_call() -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=60)
    assert output.split() == ["0", "1", "0", "0"]
