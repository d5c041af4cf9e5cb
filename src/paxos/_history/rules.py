"""Whether a user's machine follows the *revised rules*, which begin with version 7 of the objects.

A chosen entry never changes its effect, not even from a failure to a success. So whatever changes
the result of a user's command must begin at the same place in the log on all nodes.

A log follows these rules once it has activated that version, or recorded it in its origin. A log
that only ever ran without objects has no version on which its nodes could agree, so it never does.
Neither does a machine inside a user's wrapper, which the replica cannot reach.
An instance outside of a replica, as in a unit test, always does.

Version 8 revises further rules, and begins in the same way. See `Journal.has_version_8`.
"""

from typing import Final

from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import Origin
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine, tracker_of
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._types.versions import parts_of

REVISED_RULES: Final = 7
VERSION_8: Final = 8

_CACHES_ALL: Final = 3


def objects_version_of(machine: StateMachine, origin: Origin | None) -> int:
    """Return the newest version of shared objects that the log has recorded, or 0."""
    active, _ = parts_of(machine.active_version)
    return active if origin is None else max(active, origin.objects)


def select_rules(journal: Journal, machine: StateMachine, origin: Origin | None) -> None:
    """Set the switches of a machine's journal for the current place in its log."""
    followed = objects_version_of(machine, origin)
    journal.has_revised_rules = followed >= REVISED_RULES
    journal.has_version_8 = followed >= VERSION_8
    # Under the earlier rules, a command may catch `TooEarlyError`. If it does not, the executor
    # reruns it. A `Savepoint` could not repeat that.
    journal.drops_early_uses = journal.has_revised_rules or not machine.undoes_failures


def has_revised_rules(machine: StateMachine) -> bool:
    """Whether the rules apply to what this typed machine runs now."""
    own = own_machine(machine)
    return isinstance(own, TypedStateMachine) and tracker_of(own).journal.has_revised_rules


def caches_large_results(machine: StateMachine) -> bool:
    """Whether sessions cache the results of the shared objects, however large."""
    active, _ = parts_of(machine.active_version)
    return active >= _CACHES_ALL
