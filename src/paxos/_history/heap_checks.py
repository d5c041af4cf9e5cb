"""Since 0.6.0, an invalid heap fails a command. A log may not record when that check began.

With shared objects, the check starts at their version 5. But 0.6.0 also checks while a log has no
objects, and an entry does not say which release first applied it. Such entries keep failing, as
they do on a member that runs 0.6.0, and are reported as `AmbiguousCommandError`.
"""

from collections.abc import Callable
from typing import Final

from paxos._history.rules import objects_version_of
from paxos.state_machine._calls.sessions import Origin
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._errors import MachineError

CHECKS_HEAPS: Final = 5
"""The shared objects version from which heaps are checked."""

AMBIGUOUS: Final = (
    "Releases before 0.6.0 kept the invalid value that this command leaves in a heap. If one of "
    "them applied it, this node lacks its effects, and differs from members that have them. To "
    "get them back, run `paxos backup --data-dir DIR --no-heap-checks` before the log is trimmed: "
    'see "Invalid values in heaps" in the changelog'
)


class AmbiguousCommandError(MachineError):
    """A command has failed, but an earlier release may have applied it with another effect."""


def is_ambiguous(machine: StateMachine, origin: Origin | None) -> bool:
    """Whether the command that has just failed may have had another effect. Ask only once."""
    journal = _heap_journal_of(machine)
    if journal is None or not journal.has_restored_heap:
        return False
    journal.has_restored_heap = False
    return objects_version_of(machine, origin) < CHECKS_HEAPS


def without_heap_checks[M: StateMachine](make: Callable[[], M]) -> M:
    """Create a machine that checks heaps only once its log activates `CHECKS_HEAPS`."""
    machine = make()
    journal = _heap_journal_of(machine)
    if journal is not None:
        journal.checks_heaps = False
    return machine


def _heap_journal_of(machine: StateMachine) -> Journal | None:
    """Return a typed machine's journal, even through a user's wrapper that forwards attributes."""
    for candidate in (machine, getattr(machine, "own", None)):
        changes = getattr(candidate, Tracker.KEY, None)
        if isinstance(changes, Tracker):
            return changes.journal
    return None
