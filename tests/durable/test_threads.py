"""During a save, a store rejects all other calls, including `close`."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from itertools import count

import pytest

from durable.stores import DIRECTORY, filling, reopened, store_with
from paxos import durable
from paxos.errors import MisuseError
from paxos.proof.sim.simulated_disk import SimulatedDisk

OLD, NEW, OTHER = filling("o"), filling("n"), filling("x")


@pytest.mark.parametrize("call", ["save", "close"])
def test_a_call_during_a_save_is_rejected_and_the_save_completes(call: str) -> None:
    """What another thread would do during the sync is done here, in the midst of it."""

    def meanwhile(method: str) -> None:
        if method == "sync":
            with pytest.raises(MisuseError, match="is in progress"):
                store.save(OTHER) if call == "save" else store.close()

    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = meanwhile
    store.save(NEW)
    assert store.state == NEW
    store.close()
    assert reopened(disk.state).state == NEW


@pytest.fixture
def _without_collector() -> Iterator[None]:
    """Hold back the garbage collector, since Python ignores an interrupt in its callbacks."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("_without_collector")
def test_a_store_can_be_closed_after_an_interrupt_at_any_point_of_a_save() -> None:
    """Python handles signals when it enters a function, among others."""

    def interrupt(_frame: object, event: str, _arg: object) -> None:
        if event == "call" and next(calls) == nth:
            raise KeyboardInterrupt

    for nth in count():  # noqa: B007 - `interrupt` reads it
        store, calls = durable.open(DIRECTORY, disk=SimulatedDisk(store_with(OLD))), count()
        before = sys.gettrace()
        sys.settrace(interrupt)
        try:
            store.save(NEW)
        except KeyboardInterrupt:
            store.close()
        else:
            break
        finally:
            sys.settrace(before)
    assert nth > 0
