"""Checks whether a client history is linearizable (Herlihy and Wing 1990).

A history is linearizable if each operation could have taken effect atomically at some point between
its invocation and its response.

    with open("history.jsonl", "rb") as file:
        history = read_history(file)
    result = check_history(history, Register())
    result.linearizable, result.conflict

`history` reads histories, and `sequential` defines how the object behaves with a single client.
`ordering` searches one partition for a valid order, and `conflict` finds the operations to blame.
"""

from collections import deque

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.proof.histories.conflict import Conflict, find_conflict
from paxos.proof.histories.history import History, HistoryError, Operation
from paxos.proof.histories.ordering import Ordering, Watch, order
from paxos.proof.histories.sequential import Model

__all__ = ["MAX_STATES", "Linearizability", "check_history"]

MAX_STATES = 1_000_000
"""The default limit on search configurations per partition. They take about 300 MB."""

FIRST_STATES = 1_000
"""How many configurations each partition gets in the first round. Two more per operation are added,
because even a search without backtracking needs them.
"""


class Linearizability(Immutable):
    """The result of a linearizability check."""

    linearizable: bool | None
    """Whether the history is linearizable, or None if the search was stopped too early."""
    operations: int
    partitions: int
    states: int
    """How many search configurations were visited, across all partitions."""
    failing: tuple[object, ...]
    """The partitions that are not linearizable, starting with the easiest to explain."""
    conflict: Conflict | None
    """The operations that cannot be ordered in the first failing partition."""
    unknown: tuple[object, ...]
    """The partitions without a verdict, because their search was stopped or another one failed."""
    stopped: str | None
    """Why the search of the first unknown partition was stopped."""


def check_history(
    history: History, model: Model, max_states: int = MAX_STATES, watch: Watch | None = None
) -> Linearizability:
    """Check whether a history is linearizable, one partition at a time.

    Args:
        history: The operations to check.
        model: The sequential specification of the object.
        max_states: The maximum number of search configurations to store for one partition.
        watch: Called periodically with the number of configurations in the current partition. If it
            returns a string, the search stops with that reason.

    Raises:
        HistoryError: The model does not support one of the operations.
        MisuseError: `max_states` is less than 1.
    """
    if max_states < 1:
        raise MisuseError(f"max_states must be at least 1, got {max_states}")
    partitions: dict[object, list[Operation]] = {}
    for operation in map(model.normalized, history.operations):
        complaint = model.complaint(operation)
        if complaint is not None:
            raise HistoryError(operation.invoked, complaint)
        partitions.setdefault(model.partition(operation), []).append(operation)
    orderings = _search_partitions(model, partitions, max_states, watch)
    # `possible` says whether a partition has a valid order. It is None if the search was stopped.
    failing = [name for name, result in orderings.items() if result.possible is False]
    failing.sort(key=lambda name: orderings[name].states)  # the easiest to explain first
    undecided = [name for name, result in orderings.items() if result.possible is None]
    conflict: Conflict | None = None
    verdict: bool | None = None if undecided else True
    if failing:
        verdict = False
        name = failing[0]
        conflict = find_conflict(model, name, partitions[name], orderings[name], watch)
    return Linearizability(
        linearizable=verdict,
        operations=len(history.operations),
        partitions=len(partitions),
        states=sum(result.states for result in orderings.values()),
        failing=tuple(failing),
        conflict=conflict,
        unknown=tuple(undecided),
        stopped=orderings[undecided[0]].stopped if undecided else None,
    )


def _search_partitions(
    model: Model, partitions: dict[object, list[Operation]], max_states: int, watch: Watch | None
) -> dict[object, Ordering]:
    """Search each partition briefly, then retry the undecided ones with growing limits.

    That way a hard partition cannot hide a failure in another one. Once a failure is known, the
    hard partitions no longer matter. Each retry starts from scratch, because keeping many searches
    would take too much memory.
    """
    orderings: dict[object, Ordering] = {}
    # Each entry has a partition's name, and the factor by which its first limit is multiplied.
    waiting = deque((name, 1) for name in partitions)
    has_failure = False
    while waiting:
        name, factor = waiting.popleft()
        is_retry = factor > 1
        if has_failure and is_retry:
            break  # retries are queued last, so every partition has had its first search
        operations = partitions[name]
        # A search without backtracking visits up to two configurations per operation.
        first_limit = FIRST_STATES + 2 * len(operations)
        limit = min(max_states, factor * first_limit)
        result = order(model, operations, limit, watch)
        orderings[name] = result
        if result.possible is False:
            has_failure = True
        reached_limit = result.possible is None and result.states == limit
        if reached_limit and limit < max_states:
            waiting.append((name, 4 * factor))
    return orderings
