"""What the objects do, written a second time without hints, and a search of all permutations."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from itertools import combinations

from paxos.proof.histories.history import Missing, Operation

IMPOSSIBLE = object()


def plain_step(state: Hashable, operation: Operation) -> Hashable:
    given, answer = operation.input, operation.output
    match operation.f:
        case "read" | "get":
            return state if answer in (state, Missing.NO_ANSWER) else IMPOSSIBLE
        case "put" if isinstance(state, tuple):
            return (*state, given)
        case "pop" if isinstance(state, tuple):
            first = state[0] if state else None
            return state[1:] if answer in (first, Missing.NO_ANSWER) else IMPOSSIBLE
        case "write" | "put":
            return given
        case "add":
            total = state + given
            return total if answer in (total, Missing.NO_ANSWER) else IMPOSSIBLE
        case "delete":
            return None
        case "append":
            return (state or "") + given
        case "cas":
            expected, new = given
            if answer is False:
                return IMPOSSIBLE if state == expected else state
            return new if state == expected else IMPOSSIBLE
    raise AssertionError(operation.f)


def some_permutation_is_allowed(
    operations: Sequence[Operation], left: frozenset[int], state: Hashable = None
) -> bool:
    if not any(operations[i].known for i in left):
        return True
    for i in sorted(left):
        returns = [operations[j].returned for j in left - {i}]
        if any(each is not None and each < operations[i].invoked for each in returns):
            continue
        after = plain_step(state, operations[i])
        if after is not IMPOSSIBLE and some_permutation_is_allowed(operations, left - {i}, after):
            return True
    return False


def brute_force(operations: Sequence[Operation], initial: Hashable = None) -> bool:
    """Partition by partition, every permutation of the known and of any of the unknown."""
    keys = {each.key for each in operations}
    parts = [[each for each in operations if each.key == key] for key in keys]
    return all(
        some_permutation_is_allowed(part, frozenset(range(len(part))), initial) for part in parts
    )


def check_order(
    order: Sequence[Operation], operations: Sequence[Operation], state: Hashable = None
) -> None:
    """Assert that it is an order of one partition's operations."""
    for operation in order:
        state = plain_step(state, operation)
        assert state is not IMPOSSIBLE, operation
    assert {each for each in operations if each.known} <= {*order} <= {*operations}
    assert len({*order}) == len(order)
    for earlier, later in combinations(order, 2):
        assert later.returned is None or later.returned > earlier.invoked
