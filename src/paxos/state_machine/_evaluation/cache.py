"""Keeps the values that scans have decoded, so that the next query need not decode them."""

from collections.abc import Hashable
from typing import Any, Final, NamedTuple

from paxos.state_machine._evaluation.copies import Source, can_copy, source_of
from paxos.state_machine._evaluation.shapes import Shape

MAX_BYTES: Final = 32 << 20
"""The limit for the encoded size of the values. Decoded, they take several times as much."""

MIN_RUN: Final = 64
"""A shorter run is not worth an entry."""

_BYTES_PER_VALUE: Final = 16


class _Run(NamedTuple):
    leaves: list[bytes]
    source: Source
    size: int


class ScanCache:
    """Runs of values, by their position in a container. Any thread may use it.

    An entry is used only while the container has the same bytes there, so it cannot be stale.
    Queries share its immutable values, and get copies of the others.
    """

    def __init__(self) -> None:
        self._runs: dict[Hashable, _Run] = {}
        self._size = 0

    def find(self, shape: Shape, position: Hashable, nodes: list[Any]) -> list[Any] | None:
        """Return the values of these nodes, if they are known. Do not change the list."""
        run = self._runs.get((shape, position))
        return run.source() if run is not None and run.leaves == nodes else None

    def decode(self, shape: Shape, position: Hashable, leaves: list[bytes]) -> list[Any]:
        """Return the values of these leaves, and keep them. Do not change either list."""
        values = shape.decode_all(leaves)
        if not can_copy(shape):
            return values
        size = sum(map(len, leaves)) + _BYTES_PER_VALUE * len(leaves)
        run = _Run(leaves, source_of(shape, values), size)
        replaced = self._runs.get((shape, position))
        self._size += size - (0 if replaced is None else replaced.size)
        if self._size > MAX_BYTES:
            self._runs = {}
            self._size = 0
        else:
            self._runs[shape, position] = run
        return run.source()
