"""How crashes affect the two slots, beyond the contract in `test_contract`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest

from durable.stores import (
    DIRECTORY,
    OWNER,
    SLOT_BYTES,
    STATE,
    filling,
    reopened,
    serials,
    store_with,
    torn_store,
)
from paxos import durable
from paxos.durable.store import StoreExistsError
from paxos.proof.sim.disk_state import DiskState, crash_states
from paxos.proof.sim.simulated_disk import SimulatedDisk

pytestmark = pytest.mark.no_cover

OLD, NEW, OTHER = filling("o"), filling("n"), filling("x")

BEFORE_A_SAVE = {
    "a fresh store": store_with(initial=OLD),
    "a store saved once": store_with(OLD),
    "a store saved twice": store_with(OTHER, OLD),
    "a store whose last write was torn": torn_store(OLD, torn=OTHER),
}


def states_of_a_save(before: DiskState) -> Iterator[tuple[DiskState, frozenset[bytes]]]:
    """Yield all that a crash during or after a save can leave, and what may be recovered then."""
    disk = SimulatedDisk(before)
    store = durable.open(DIRECTORY, disk=disk)
    assert store.state == OLD
    *during, after = disk.moments_of(lambda: store.save(NEW))
    for crashed in crash_states(during):
        yield crashed, frozenset({OLD, NEW})
    for crashed in crash_states([after]):
        yield crashed, frozenset({NEW})


def moments_of_opening(state: DiskState) -> tuple[list[DiskState], bytes]:
    """Open the store; return each moment of that, and what was recovered."""
    disk = SimulatedDisk(state)
    stores: list[durable.Store] = []
    moments = disk.moments_of(lambda: stores.append(durable.open(DIRECTORY, disk=disk)))
    return moments, stores[0].state


@pytest.mark.long
def test_a_second_crash_during_or_after_opening_loses_no_more_data() -> None:
    before = BEFORE_A_SAVE["a store whose last write was torn"]
    checked: set[tuple[DiskState, frozenset[bytes]]] = set()
    for crashed, acceptable in states_of_a_save(before):
        (*during, after), recovered = moments_of_opening(crashed)
        # Once it is open, what was recovered is known to the caller: there is no way back.
        for moments, demanded in ((during, acceptable), ([after], frozenset({recovered}))):
            for state in crash_states(moments):
                if (state, demanded) not in checked:
                    checked.add((state, demanded))
                    assert reopened(state).state in demanded
    assert len(checked) > 3**8  # a sector of the other slot: old, new, or what repairs it


def test_the_serial_of_a_torn_write_is_never_used_again() -> None:
    crashed = torn_store(OLD, torn=OTHER)
    used = set(serials(crashed))
    disk = SimulatedDisk(crashed)
    store = durable.open(DIRECTORY, disk=disk)
    store.save(NEW)
    store.save(OLD)
    assert min(serials(disk.state)) > max(used)


@pytest.mark.parametrize("before", BEFORE_A_SAVE.values(), ids=BEFORE_A_SAVE)
def test_a_save_touches_only_the_slot_without_the_newest_state(before: DiskState) -> None:
    disk = SimulatedDisk(before)
    store = durable.open(DIRECTORY, disk=disk)
    for state in (NEW, OTHER, NEW):
        newest = max(serials(disk.state))
        moments = disk.moments_of(partial(store.save, state))
        assert all(serials(moment).count(newest) == 8 for moment in moments)


@pytest.mark.parametrize("sectors", [0, 3, 7])
@pytest.mark.parametrize("stale_slot", [0, 1])
def test_a_power_cut_during_bit_rot_repair_does_not_corrupt_the_store(
    sectors: int, stale_slot: int
) -> None:
    saves = [OTHER, OLD] if stale_slot == 0 else [OTHER, OTHER, OLD]
    place = 4096 + stale_slot * SLOT_BYTES + 512 * sectors
    stale = store_with(*saves).damage(STATE, place, b"rot")
    moments, recovered = moments_of_opening(stale)
    assert recovered == OLD
    for state in crash_states(moments):
        assert reopened(state).state == OLD


def test_an_interrupted_init_is_atomic_and_can_be_retried() -> None:
    disk = SimulatedDisk()
    moments = disk.moments_of(lambda: durable.init(DIRECTORY, OWNER, initial=OLD, disk=disk))
    answers: set[durable.Answer] = set()
    for state in crash_states(moments, unread={"state.new"}):
        report = durable.inspect(DIRECTORY, disk=SimulatedDisk(state))
        answers.add(report.answer)
        again = SimulatedDisk(state)
        if report.answer is durable.Answer.LOST:
            durable.init(DIRECTORY, OWNER, initial=NEW, disk=again)
            assert {reopened(left).state for left in crash_states([again.state])} == {NEW}
        else:
            assert report.state == OLD
            with pytest.raises(StoreExistsError):
                durable.init(DIRECTORY, OWNER, initial=NEW, disk=again)
    assert answers == {durable.Answer.LOST, durable.Answer.FRESH}


def test_init_ignores_the_data_of_an_unfinished_init() -> None:
    disk = SimulatedDisk()
    moments = disk.moments_of(lambda: durable.init(DIRECTORY, OWNER, initial=OLD, disk=disk))
    unfinished = next(
        state for state in moments if state.files and len(state.files[0].sectors) > 10
    )
    disk = SimulatedDisk(unfinished)
    with pytest.raises(durable.LostError):
        durable.open(DIRECTORY, disk=disk)
    with disk.recorded() as record:
        durable.init(DIRECTORY, OWNER, initial=NEW, disk=disk)
    assert "read_at" not in record.methods
    assert reopened(disk.state).state == NEW
