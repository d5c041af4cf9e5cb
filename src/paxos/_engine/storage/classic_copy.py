"""Keeps a node's classic state, before its first snapshot after the boundary replaces that."""

from typing import TYPE_CHECKING

from paxos._engine.events import StoreView
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._once.recorded import recorded_of
from paxos.store._disk_tasks import DiskTask

if TYPE_CHECKING:
    from paxos.store._archive import Archive


class KeepClassicState(DiskTask):
    """Copy the snapshot and the log. A world with a data directory does that before this runs."""

    with_database: bool = False
    """Whether a peer's snapshot is about to replace the database, which otherwise stays."""

    def __call__(self, archive: Archive) -> None:
        pass


def is_unsaved(machine: StateMachine, store: StoreView) -> bool:
    """Whether a machine is past a boundary, but the stored snapshot is not."""
    recorded = recorded_of(machine)
    if recorded is None or recorded.conversion is None:
        return False
    return store.snapshot is None or store.snapshot.chosen_below <= recorded.conversion.slot
