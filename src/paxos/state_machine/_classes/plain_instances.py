"""Decides whether an instance is *plain*, as in a unit test, and finds what then runs its calls."""

from importlib import import_module
from typing import Any, Protocol

from paxos._history.running_rules import is_in_replica
from paxos.state_machine._classic.undo import Changes, Journal
from paxos.state_machine._declarations.declaration import other_attributes
from paxos.state_machine._declarations.running import stored_vars


class DirectCalls(Protocol):
    """Runs the calls of one plain instance as a leader does."""

    def run(self, machine: Any, method: Any, arguments: bytes) -> bytes:
        """Call a `MachineMethod` with a map of encoded arguments. Return its encoded result."""
        ...


def is_plain(machine: Any) -> bool:
    """Whether a machine is outside of any replica, whose log would fix the rules."""
    journal: Journal = getattr(machine, Changes.KEY).journal
    return not (journal.was_made_in_replica or journal.incidents or is_in_replica())


def runs_once(machine: Any) -> bool:
    """Whether direct calls follow the rules of the leader, and not those of a classic machine."""
    if machine._declaration.why_not_classic:
        return True
    if not machine._declaration.may_run_once or not is_plain(machine):
        return False
    if machine.runs_on_every_node is not None:
        return True
    return stored_vars(machine).keys() >= set(other_attributes(machine))  # it has no slots


def direct_calls_of(machine: Any) -> DirectCalls:
    """Return what runs the calls of a plain instance."""
    changes: Changes = getattr(machine, Changes.KEY)
    if changes.direct_calls is None:
        # The evaluator is a higher layer, and a client never needs it.
        plain = import_module("paxos.state_machine._evaluation.plain")
        changes.direct_calls = plain.PlainInstance(machine)
    direct_calls: DirectCalls = changes.direct_calls
    return direct_calls
