"""Shrinks a non-linearizable history to the few operations that prove the failure.

Shrinking only *weakens* the history, so the result is still a proof. Read-only operations are
removed. Other operations lose their result: each may take effect at any time after its call,
or never. A valid order of the whole history stays valid after both changes, so if the weakened
history has no order, neither does the original. A read whose write was weakened is never mistaken
for a conflict, because the write can still take effect.
"""

from bisect import bisect_left
from collections.abc import Sequence
from functools import reduce

from msgspec.structs import replace

from paxos.immutable import Immutable
from paxos.proof.histories.history import Operation
from paxos.proof.histories.ordering import Ordering, Watch, order, split_refusals
from paxos.proof.histories.sequential import Hint, Model, State

NEAR = 200
"""How many of the latest operations are examined first. Most conflicts are among them."""

EXTRA_STATES = 5_000
"""How many extra configurations the search of a weakened history may visit before it gives up.

The limit is raised to twice what the whole history needed. It does not include the configurations
of a search without backtracking: one per operation, or two if refusals are tried separately.
"""

EFFORT = 100_000
PASSES = 50
"""The budget for shrinking is `EFFORT` search steps, plus `PASSES` for each operation.

A very large conflict is of little use to a reader, so shrinking stops when the budget is spent.
"""

MAX_STOPPED = 5
"""About this many inconclusive searches, which are the most expensive, use up the budget."""


class Conflict(Immutable):
    """Operations of one partition that cannot be ordered."""

    partition: object
    operations: tuple[Operation, ...]
    """The operations, sorted by invocation. No order explains them, even if every other operation
    of this partition may take effect at any time after its invocation, or never."""
    helpers: tuple[Operation, ...]
    """The other operations that produce a state that one of `operations` needs. They cannot resolve
    the conflict.
    """
    minimal: bool
    """Whether every one of `operations` is needed for the conflict. If False, shrinking stopped
    early, and some may be unnecessary.
    """
    prefix: int
    """How many operations of this partition return before `impossible`. They have a valid order."""
    state: State
    """The state after a valid order of the `prefix` operations. Other orders may give other states.
    It is `Hint.VARIES` if the search for such an order was stopped.
    """
    impossible: Operation
    """The earliest operation to return that no valid order can include."""


def find_conflict(
    model: Model,
    partition: object,
    operations: Sequence[Operation],
    failed: Ordering,
    watch: Watch | None = None,
) -> Conflict:
    """Return the conflict in a partition, given the `failed` search that found no order for it."""
    shrinking = _Shrinking(model, size=len(operations), states=failed.states, watch=watch)
    failing_prefix = shrinking.cut(operations, failed)
    completed = [op for op in failing_prefix if op.known]
    impossible = max(completed, key=lambda op: op.due)  # the last one to return
    needed, weakened, is_minimal = shrinking.shrink(failing_prefix)
    needed_states = {model.needs(op) for op in needed}

    # Without the last response, the prefix has a valid order. Find the state that it leads to.
    valid_prefix = [replace(op, returned=None) if op == impossible else op for op in failing_prefix]
    # A search without backtracking visits up to two configurations per operation.
    backtracking_allowance = EFFORT // MAX_STOPPED
    limit = 2 * len(valid_prefix) + backtracking_allowance
    prefix_ordering = order(model, valid_prefix, limit, watch)
    state: State = Hint.VARIES  # stands for an unknown state, if the search is stopped
    if prefix_ordering.possible:
        state = reduce(model.step, prefix_ordering.order, model.initial)
    return Conflict(
        partition=partition,
        operations=tuple(sorted(needed, key=lambda op: op.invoked)),
        helpers=tuple(op for op in weakened if model.makes(op) in needed_states),
        minimal=is_minimal,
        prefix=len(completed) - 1,
        state=state,
        impossible=impossible,
    )


class _Shrinking:
    """Weakens a history for as long as it still has no valid order."""

    def __init__(self, model: Model, size: int, states: int, watch: Watch | None) -> None:
        self._model = model
        self._watch = watch
        self._extra_states = max(EXTRA_STATES, 2 * states)
        self._effort = EFFORT + PASSES * size
        self._unsure = False

    def _has_no_order(self, operations: Sequence[Operation]) -> bool:
        """Whether a search proves that these operations have no valid order."""
        if self._effort <= 0:
            self._unsure = True
            return False
        limit = 2 * len(operations) + self._extra_states
        found = order(self._model, operations, limit, self._watch)
        is_stopped = found.possible is None
        penalty = EFFORT // MAX_STOPPED if is_stopped else 0
        self._effort -= found.states + len(operations) + penalty
        self._unsure |= is_stopped
        return found.possible is False

    def cut(self, operations: Sequence[Operation], failed: Ordering) -> Sequence[Operation]:
        """Return the shortest prefix of the history that has no valid order.

        Bisection works because every prefix of a linearizable history is linearizable (Herlihy and
        Wing 1990, section 2.3). The search may have failed at an earlier point, because it looks
        ahead.
        """
        returns = sorted(op.returned for op in operations if op.returned is not None)
        low = returns.index(failed.blocked) if failed.blocked in returns else 0
        high = self._nearby_bound(operations, returns, low)
        if low < high and self._has_no_order(_until(operations, returns[high - 1])):
            high = self._first(operations, returns, low, high - 1)
        return _until(operations, returns[high])

    def _nearby_bound(
        self, operations: Sequence[Operation], returns: Sequence[int], start: int
    ) -> int:
        """Return the index of a return near `start` that ends a prefix with no valid order.

        `returns` has the sorted positions of all returns, and `start` is an index into it. The
        window around `start` grows until it contains a conflict. If none does, return the last
        index. This is cheap, because operations before the window are weakened, and refusals
        (such as a failed cas) are left out.
        """
        _, non_refusals = split_refusals(self._model, operations)
        radius = NEAR
        last_index = len(returns) - 1
        while radius <= last_index:
            window_start = returns[max(0, start - radius)]
            end = min(start + radius, last_index)
            relaxed: list[Operation] = []
            for operation in non_refusals:
                kept = operation if operation.due >= window_start else self._weakened(operation)
                if kept is not None:  # weakening removes a read-only operation
                    relaxed.append(kept)
            if self._has_no_order(_until(relaxed, returns[end])):
                return self._first(relaxed, returns, low=start, high=end)
            radius *= 4
        return last_index

    def _first(
        self, operations: Sequence[Operation], returns: Sequence[int], low: int, high: int
    ) -> int:
        """Find the first index in `returns`, up to `high`, whose prefix has no valid order."""
        return bisect_left(
            returns, True, low, high, key=lambda last: self._has_no_order(_until(operations, last))
        )

    def shrink(
        self, operations: Sequence[Operation]
    ) -> tuple[list[Operation], list[Operation], bool]:
        """Return the needed operations, the weakened others, and whether the result is minimal."""
        self._unsure = False  # set by any search that is skipped or inconclusive
        # Only completed operations can be weakened. The others already have an unknown outcome.
        completed = [op for op in operations if op.known]
        unknown = [op for op in operations if not op.known]

        # First try to weaken all distant operations at once.
        near, far = self._split(completed)
        weakened = self._all_weakened(far)
        if far and self._has_no_order([*near, *unknown, *weakened]):
            completed = near
            unknown = [*unknown, *weakened]

        # If states depend on earlier ones, as with appends, dropping reads first is faster.
        reads: list[Operation] = []
        writes = completed  # includes the reads, unless they are separated below
        if any(self._model.makes(op) is Hint.VARIES for op in completed):
            # `_weakened` returns None for exactly the read-only operations.
            reads = [op for op in completed if self._weakened(op) is None]
            writes = [op for op in completed if self._weakened(op) is not None]
        reads, _ = self._needed(reads, others=[*writes, *unknown])
        writes, weakened = self._needed(writes, others=[*reads, *unknown])
        is_minimal = not self._unsure
        return reads + writes, unknown + weakened, is_minimal

    def _needed(
        self, candidates: list[Operation], others: Sequence[Operation]
    ) -> tuple[list[Operation], list[Operation]]:
        """Weaken as many `candidates` as possible, in ever smaller chunks.

        A chunk stays weakened if the history, which also includes `others`, still has no valid
        order. Return the candidates that the conflict needs, and the weakened ones.
        """
        chunk_size = len(candidates)
        weakened = list[Operation]()
        while chunk_size:
            start = 0
            while start < len(candidates):
                weakened_chunk = self._all_weakened(candidates[start : start + chunk_size])
                kept = candidates[:start] + candidates[start + chunk_size :]
                if self._has_no_order([*kept, *others, *weakened, *weakened_chunk]):
                    candidates = kept
                    weakened += weakened_chunk
                else:
                    start += chunk_size
            chunk_size //= 2
        return candidates, weakened

    def _split(self, completed: Sequence[Operation]) -> tuple[list[Operation], list[Operation]]:
        """Split the operations into those that are near or related to the last one, and the rest.

        Most conflicts involve only recent operations and the write of a value that they need.
        """
        model = self._model
        # All of them have returned, so `or 0` is only for the type checker.
        last = max(completed, key=lambda op: op.returned or 0)
        needed_state = model.needs(last)
        near_from = completed[-NEAR:][0].invoked  # the earliest of the last `NEAR` operations
        near = list[Operation]()
        far = list[Operation]()
        for op in completed:
            is_related = needed_state in (model.needs(op), model.makes(op))
            if op.invoked >= near_from or is_related:
                near.append(op)
            else:
                far.append(op)
        return near, far

    def _all_weakened(self, operations: Sequence[Operation]) -> list[Operation]:
        """Weaken each operation, and leave out the read-only ones."""
        return [op for op in map(self._weakened, operations) if op is not None]

    def _weakened(self, operation: Operation) -> Operation | None:
        """Return the operation with an unknown outcome, or None if it is read-only."""
        is_read_only = self._model.makes(operation) is Hint.SAME
        return None if is_read_only else replace(operation, returned=None)


def _until(operations: Sequence[Operation], last: int) -> list[Operation]:
    """Return the history up to position `last`. Operations in flight get an unknown outcome."""
    begun = (op for op in operations if op.invoked < last)
    return [op if op.due <= last else replace(op, returned=None) for op in begun]
