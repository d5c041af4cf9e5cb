"""A node forgets no inherited slot, however many elections it wins."""

import pytest

from paxos.engine._inherited_slots import MAX_RANGES, InheritedSlots


@pytest.mark.parametrize("order", [list, reversed])
def test_merged_ranges_cover_every_inherited_slot(order):
    ranges = [range(10 * number, 10 * number + 3) for number in range(2 * MAX_RANGES)]
    inherited = InheritedSlots()
    for slots in order(ranges):
        inherited.add(slots)
    assert len(list(inherited)) == MAX_RANGES
    assert set().union(*inherited) >= set().union(*ranges)


def test_empty_and_repeated_ranges_are_dropped():
    inherited = InheritedSlots()
    for slots in range(5, 5), range(5, 8), range(5, 8):
        inherited.add(slots)
    assert list(inherited) == [range(5, 8)]
