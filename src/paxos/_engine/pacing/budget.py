"""A limit on the time that one iteration of the event loop spends on one kind of work."""

from collections.abc import Callable
from typing import Final, TypeAlias

Clock: TypeAlias = Callable[[], float]
"""Returns monotonic seconds, and advances while the code runs."""

SLICE: Final = 0.01
"""Seconds of work after which a node turns to its heartbeats and connections again."""


def stopped_clock() -> float:
    """Return a constant time. With this clock, no budget is ever spent."""
    return 0.0


class TimeBudget:
    """Counts the time that is spent inside `with budget:` blocks, which must not be nested.

    Check `is_spent` before each piece of work. Once it is true, leave the rest for the next tick,
    which calls `renew`. The budget decides only when work is done, never its result.
    """

    def __init__(self, clock: Clock = stopped_clock, seconds: float = SLICE) -> None:
        self._clock = clock
        self._seconds = seconds
        self._left = seconds
        self._ends_at: float | None = None
        """When the budget is spent, while a block runs."""

    def is_spent(self) -> bool:
        """Whether further work must wait for the next tick."""
        if self._ends_at is None:
            return self._left <= 0
        return self._clock() >= self._ends_at

    def renew(self) -> None:
        """Start over, because the event loop has had its turn."""
        self._left = self._seconds

    def __enter__(self) -> None:
        self._ends_at = self._clock() + self._left

    def __exit__(self, *_: object) -> None:
        if self._ends_at is not None:
            self._left = self._ends_at - self._clock()
        self._ends_at = None
