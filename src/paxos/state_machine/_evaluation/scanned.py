"""Keeps the runs of values that one call has decoded from one view."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._evaluation.untouched import Finder, finder_of


class Scanned:
    """Most scans look nothing up, and change little. So a value gets an entry only on demand."""

    def __init__(self, shape: Shape, *, is_command: bool) -> None:
        self.count = 0
        self._shape = shape
        self._is_command = is_command
        self._runs: list[tuple[Sequence[Any], list[Any], Finder]] = []
        self._index: dict[Any, Any] = {}
        self._indexed_runs = 0

    def add(self, steps: Sequence[Any], values: list[Any]) -> None:
        """Keep values that were just decoded, with their encoded keys or stored indexes."""
        self.count += len(values)
        self._runs.append((steps, values, self._finder_of(values)))

    def _finder_of(self, values: list[Any]) -> Finder:
        """A query's changes are dropped, but it may keep any mutable value."""
        if self._is_command:
            return finder_of(self._shape, values)
        return partial(range, len(values) if self._shape.is_mutable else 0)

    def by_step(self) -> dict[Any, Any]:
        """Return all values."""
        while self._indexed_runs < len(self._runs):
            steps, values, _ = self._runs[self._indexed_runs]
            self._index.update(zip(steps, values, strict=True))
            self._indexed_runs += 1
        return self._index

    def take_touched(self) -> Iterator[tuple[Any, Any]]:
        """Yield the step and the value of each that the call may have changed, stored or kept.

        The others are freed by run, because freeing all in one step would stall the event loop.
        """
        self._index = {}  # its references would count
        self._runs.reverse()
        while self._runs:
            steps, values, find = self._runs.pop()
            for index in sorted(set(find())):
                yield steps[index], values[index]
