"""Finds the commands of a class that are marked with `@migration`."""

from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine, command_table_of
from paxos.state_machine._declarations.methods import traits_of
from paxos.state_machine._disk.machine import DiskStateMachine


def migration_limits(machine: StateMachine) -> dict[str, float]:
    """Return the time limit of each, in seconds, by its name."""
    own = own_machine(machine)
    methods = command_table_of(own) if isinstance(own, DiskStateMachine) else ()
    limits = {method.name: traits_of(method).migration_seconds for method in methods}
    return {name: seconds for name, seconds in limits.items() if seconds}
