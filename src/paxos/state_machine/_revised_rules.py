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

from paxos.state_machine._composite import own_machine
from paxos.state_machine._heap_checks import journal_of, objects_version_of
from paxos.state_machine._incidents import Incidents
from paxos.state_machine._typed.inactive import InactiveParts
from paxos.state_machine._typed.versions import parts_of
from paxos.state_machine._watching.known_code import package_of
from paxos.state_machine.application import StateMachine, TypedStateMachine, changes_of
from paxos.state_machine.sessions import Origin

REVISED_RULES: Final = 7
VERSION_8: Final = 8


def has_revised_rules(machine: StateMachine) -> bool:
    """Whether the rules apply to what this typed machine runs now."""
    journal = journal_of(machine)
    return journal is not None and journal.has_revised_rules


def would_miss_rules(peer_version: int, machine: StateMachine, origin: Origin | None) -> bool:
    """Whether a peer lacks the rules of this log, which has no activation that would stop it."""
    if package_of(type(own_machine(machine))) == "paxos":  # the rules change no built-in command
        return False
    supported, _ = parts_of(peer_version)
    active, _ = parts_of(machine.active_version)
    followed = objects_version_of(machine, origin)
    is_only_in_origin = followed >= REVISED_RULES and active < followed
    return is_only_in_origin and 0 < supported < followed


def incidents_of(machine: StateMachine) -> Incidents:
    """Return the incidents of a machine's replica, which outlast the machine itself."""
    journal = journal_of(machine)
    if journal is None or journal.incidents is None:
        return Incidents()
    return journal.incidents


def follow_log(
    machine: StateMachine, origin: Origin | None, incidents: Incidents | None = None
) -> None:
    """Give a replica's machine the rules of its log. Call this whenever they may have changed."""
    own = own_machine(machine)
    if not isinstance(own, TypedStateMachine):
        return
    changes = changes_of(own)
    journal = changes.journal
    followed = objects_version_of(machine, origin)
    journal.has_revised_rules = followed >= REVISED_RULES
    journal.has_version_8 = followed >= VERSION_8
    journal.incidents = incidents or Incidents()
    # Under the earlier rules, a command may catch `TooEarlyError`. If it does not, the executor
    # reruns it. A `Savepoint` could not repeat that.
    journal.drops_early_uses = journal.has_revised_rules or not machine.undoes_failures
    inactive = InactiveParts(changes.attributes, vars(own))
    journal.reset_inactive = inactive.reset if inactive.exist else None
