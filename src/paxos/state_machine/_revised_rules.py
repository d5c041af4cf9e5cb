"""Whether a user's machine follows the *revised rules*, which begin with version 7 of the objects.

A chosen entry never changes its effect, not even from a failure to a success. So whatever changes
the result of a user's command must begin at the same place in the log on all nodes.

A log follows these rules once it has activated that version, or recorded it in its origin. A log
that only ever ran without objects has no version on which its nodes could agree, so it never does.
An instance outside of a replica, as in a unit test, always does.
"""

from typing import Final

from paxos.state_machine._heap_checks import journal_of, objects_version_of
from paxos.state_machine.application import StateMachine
from paxos.state_machine.sessions import Origin

REVISED_RULES: Final = 7


def has_revised_rules(machine: StateMachine) -> bool:
    """Whether the rules apply to what this typed machine runs now."""
    journal = journal_of(machine)
    return journal is not None and journal.has_revised_rules


def follow_log(machine: StateMachine, origin: Origin | None) -> None:
    """Give a replica's machine the rules of its log. Call this whenever they may have changed."""
    journal = journal_of(machine)
    if journal is not None:
        journal.has_revised_rules = objects_version_of(machine, origin) >= REVISED_RULES
