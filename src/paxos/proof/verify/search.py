"""Breadth-first search: expand each reachable state once, level by level.

Breadth-first search finds a shortest path to a violation. Predecessors are not stored: to find the
path to a state, the search looks for a predecessor in the previous level.
"""

import gc
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from paxos.proof.verify.symmetry import Symmetry
from paxos.proof.verify.table import Move, Table
from paxos.proof.verify.verdicts import Violation

STATES_PER_CHECK = 20_000
"""How many states are expanded between checks of the time and memory limits."""

NEW_PER_STATE = 10
"""An upper estimate of how many new states one expanded state yields, on average."""


class BrokenStep(NamedTuple):
    """A violation, with its state and the move that causes it, or None if no move is needed."""

    state: int
    move: Move | None
    violation: Violation


@dataclass
class Progress:
    """The progress of a search."""

    states: int = 1
    transitions: int = 0
    depth: int = 0
    """The number of steps from the initial state to the farthest ones."""

    frontier: int = 1
    """The number of states that were found but not yet expanded."""

    quiet: int = 0
    """The number of quiescent states, which only optional events can change."""

    bytes: int = 0
    """The peak memory in bytes, plus the growth expected before the next check."""


Watch: TypeAlias = Callable[[Progress], str | None]
"""A callback that periodically receives the progress, and returns a reason to stop or None."""


@dataclass
class Search:
    """A breadth-first search. After `run`, the fields hold the results."""

    table: Table
    watch: Watch = lambda _: None
    symmetry: Symmetry | None = None
    """The symmetry reduction, which merges states that differ only in node names."""

    progress: Progress = field(default_factory=Progress)
    broken: BrokenStep | None = None
    stopped: str | None = None
    """Why the search ended early, or None."""

    seen: set[int] = field(default_factory=set)
    levels: list[list[int]] = field(default_factory=list)
    """All states found, by their distance from the start. The last level is still growing."""

    look_after: int = STATES_PER_CHECK

    def run(self) -> None:
        """Search until all states are visited, a violation is found, or `watch` stops it."""
        with without_collection():
            for _ in self.parts():
                pass

    def parts(self) -> Iterator[None]:
        """Search like `run`, but yield after each batch of up to `look_after` states.

        Before each batch, `watch` receives the progress, and may stop the search.
        """
        initial = self.table.with_replies(self.table.start())
        canonical_initial = self.named(initial)
        self.seen = {canonical_initial}
        self.levels = [[canonical_initial]]
        while self.levels[-1]:
            self.progress.depth = len(self.levels) - 1
            level = self.levels[-1]
            next_level = list[int]()
            self.levels.append(next_level)
            for offset in range(0, len(level), self.look_after):
                expected_states = NEW_PER_STATE * self.look_after
                expected_bytes = peak_bytes() + growth_ahead(self.seen, more=expected_states)
                self.progress.frontier = len(level) - offset + len(next_level)
                self.progress.bytes = max(self.progress.bytes, expected_bytes)
                self.stopped = self.watch(self.progress)
                if self.stopped is not None:
                    return
                next_level += self._expand(level[offset : offset + self.look_after])
                if self.broken is not None:  # `_expand` has found a violation
                    return
                yield
        self.levels.pop()  # the last level is empty
        self.progress.frontier = 0

    def _expand(self, states: list[int]) -> list[int]:  # noqa: C901 - inlined for speed
        """Compute all successors of these states; return the new ones. This is the hot loop."""
        table = self.table
        seen = self.seen
        canonical = None if self.symmetry is None else self.symmetry.canonical
        moves_of_nodes = list(enumerate(table.moves))
        keymasks = table.encoding.keymasks
        with_replies = table.with_replies
        new_states: list[int] = []
        transitions = 0
        for state in states:
            is_quiet = True  # until we find a move that a fair run must take
            for node, moves_by_key in moves_of_nodes:
                # A node's key is the part of the state on which its moves depend.
                for move in moves_by_key[state & keymasks[node]]:
                    delta, sent_bits, judgement, is_required, _actions, _is_reply = move
                    successor = (state + delta) | sent_bits
                    # Skip a self-loop, unless it always violates an invariant (`wrong`), or has no
                    # effect in any state, and so exists only to be checked. `Table.successors` has
                    # the same condition, not inlined.
                    if successor == state and (
                        judgement is None or (judgement.wrong is None and (delta or sent_bits))
                    ):
                        continue
                    transitions += 1
                    is_quiet = is_quiet and not is_required
                    # Check the move, unless it has already passed with the same earlier facts.
                    # `concern` masks the relevant facts, and `sound` has the sets that passed.
                    if judgement is not None and (state & judgement.concern) not in judgement.sound:
                        violation = table.judge.violation(judgement, state)
                        if violation is not None:
                            self.broken = BrokenStep(state, move, violation)
                            return new_states
                    if successor in seen:  # a shortcut: skip the replies and the renaming
                        continue
                    successor = with_replies(successor)
                    if canonical is not None:
                        successor = canonical(successor)
                    if successor not in seen:
                        seen.add(successor)
                        new_states.append(successor)
            if is_quiet:
                violation = table.undecided(state)
                if violation is not None:
                    self.broken = BrokenStep(state, None, violation)
                    return new_states
                self.progress.quiet += 1
        self.progress.transitions += transitions
        self.progress.states = len(seen)
        return new_states

    def named(self, state: int) -> int:
        """Return the canonical form of `state`, which is the same under any renaming of nodes."""
        return state if self.symmetry is None else self.symmetry.canonical(state)


MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024
"""`ru_maxrss` counts in bytes on macOS, and in KiB elsewhere."""


SLOT_BYTES = 16
"""The size of one slot in a set: a hash and a pointer."""


def peak_bytes() -> int:
    """Return this process's peak memory in bytes, or 0 if the system does not report it.

    The peak never decreases, so it includes memory used before the search.
    """
    try:
        import resource  # noqa: PLC0415 - Windows has no such module
    except ImportError:
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * MAXRSS_UNIT_BYTES


def growth_ahead(states: set[int], more: int) -> int:
    """Return the extra bytes that a set needs if adding `more` elements resizes it, or else 0.

    When a set is three-fifths full, CPython allocates a table twice as large next to the old one.
    """
    table = sys.getsizeof(states) - sys.getsizeof(set[int]())
    is_near = (len(states) + more) * 5 >= (table // SLOT_BYTES - 1) * 3
    return 2 * table if is_near else 0


@contextmanager
def without_collection() -> Generator[None]:
    """Disable the garbage collector inside the block.

    A search creates millions of long-lived objects, but no reference cycles. Scanning the objects
    repeatedly would take a third of its time.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
