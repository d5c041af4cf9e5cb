"""Data structures that all searches share: caches, numbered values, and paths to states."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator

from paxos.immutable import Immutable


class Computed[K, T](dict[K, T]):
    """A dict that computes and stores each missing value. It is faster than `functools.cache`."""

    def __init__(self, compute: Callable[[K], T]) -> None:
        super().__init__()
        self._compute = compute

    def __missing__(self, key: K) -> T:
        value = self[key] = self._compute(key)
        return value


class Numbered[T](list[T]):
    """A list of distinct values. Searches store their indexes, which are faster to compare."""

    def __init__(self) -> None:
        super().__init__()
        self._numbers: dict[T, int] = {}

    def number(self, value: T) -> int:
        """Return the index of a value. A new value is appended."""
        number = self._numbers.setdefault(value, len(self))
        if number == len(self):
            self.append(value)
        return number


def bits_of(mask: int) -> Iterator[int]:
    """Yield the index of each bit that is set, lowest first."""
    while mask:
        bit = mask & -mask
        yield bit.bit_length() - 1
        mask ^= bit


class Walk[T]:
    """A plain breadth-first search, for models that are too small to need `table` and `search`."""

    def __init__(self, start: T, steps: Callable[[T], Iterable[tuple[str, T]]]) -> None:
        """Start at `start`. `steps` returns the (event, next state) pairs of a state."""
        self.before: dict[T, tuple[str, T] | None] = {start: None}
        self._steps = steps

    def __iter__(self) -> Iterator[T]:
        """Yield each reachable state as soon as it is found."""
        waiting = deque(self.before)
        yield waiting[0]
        while waiting:
            state = waiting.popleft()
            for event, after in self._steps(state):
                if after not in self.before:
                    self.before[after] = event, state
                    waiting.append(after)
                    yield after

    def way_to(self, state: T) -> tuple[str, ...]:
        """Return the events on a shortest path to a state that was found."""
        step = self.before[state]
        return () if step is None else (*self.way_to(step[1]), step[0])


class WalkResult(Immutable):
    """The result of exploring a small model."""

    states: int
    way: tuple[str, ...] = ()
    """The events on a shortest path to a violation, then the violation. Empty if there is none."""
