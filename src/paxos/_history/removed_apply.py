"""Keeps an old call from running without the `apply` that a class with a database once overrode.

Such a class must drop that method, which may have written rows. The results of the calls stay the
same without it, so the comparison of a replay would not notice.
"""

from collections.abc import Callable, Iterable
from typing import Final

from paxos.errors import FaultError
from paxos.log.entries import Entry
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.stored import disk_machine_in, open_storage
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._inspection.logged_calls import calls_in

ROWS_OF_APPLY: Final = "any rows that the removed `apply` wrote"


class RemovedApplyError(FaultError):
    """A call would run without the `apply` for which it was logged."""

    def __init__(self) -> None:
        super().__init__(
            "the class no longer overrides `apply`, so a logged call might write fewer rows. The "
            "data directory is intact. Start the old release and class, stop the clients, and run "
            "`paxos backup --node` for each node. Or, if the commands write all rows themselves, "
            "set accept_changed_replay = true under [divergence]"
        )


class RemovedApply:
    """Finds the first old call that a database does not contain yet."""

    def __init__(self, logged: range, on_found: Callable[[], None]) -> None:
        """`logged` has the slots that were in the log at the start."""
        self._logged = logged
        self._on_found = on_found

    def check_call(self, machine: StateMachine) -> None:
        """Check a client's call before it is applied."""
        self._require_stored(machine, calls=1)

    def check_timer(self, machine: StateMachine, slot: int) -> None:
        """Check the call of a timer. One that fires after the upgrade has never run otherwise."""
        if slot in self._logged:
            self._require_stored(machine, calls=1)

    def check_votes(self, machine: StateMachine, entries: Iterable[Entry[bytes]]) -> None:
        """Check the entries that are left after a replay, while the old release can take over."""
        calls = [call for entry in entries for call in calls_in(entry).values()]
        self._require_stored(machine, sum(not is_for_objects(call) for call in calls))

    def _require_stored(self, machine: StateMachine, calls: int) -> None:
        own = disk_machine_in(machine)
        if own is None or receipts_of(own).has_records:
            return
        open_storage(machine)
        if receipts_of(own).calls_ahead < calls:
            self._on_found()
