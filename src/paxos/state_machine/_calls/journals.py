"""Connects a replica with the journal of its machine, if that is typed."""

from paxos._history.rules import select_rules
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import Origin
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine, tracker_of
from paxos.state_machine._classic.inactive import watch_inactive_parts
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._declarations.backing import BACKING
from paxos.state_machine._incidents import Incidents


def journal_of(machine: StateMachine) -> Journal | None:
    """Return the journal of the user's machine, if that is typed."""
    own = own_machine(machine)
    return tracker_of(own).journal if isinstance(own, TypedStateMachine) else None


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
    tracker = tracker_of(own)
    journal = tracker.journal
    select_rules(journal, machine, origin)
    journal.incidents = incidents or Incidents()
    if BACKING not in vars(own):  # a tree keeps the values of inactive versions
        watch_inactive_parts(tracker, vars(own))
