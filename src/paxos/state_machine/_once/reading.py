"""Lets a function of the application read its node's state."""

from collections.abc import Callable
from typing import cast

from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.stored import isolated
from paxos.state_machine._once.recorded import recorded_of


def read_machine[M: StateMachine, R](machine: M, function: Callable[[M], R]) -> R:
    """Call a function with the machine. If its commands run once, the state cannot change."""
    recorded = recorded_of(machine)
    if recorded is None:
        with isolated(machine):
            return function(machine)
    context = recorded.present_context()
    return cast("R", recorded.evaluator.read(recorded.tree.root, function, context))
