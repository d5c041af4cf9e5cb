"""Keeps the immutable values that scans have decoded, so that the next query need not."""

from collections.abc import Hashable
from typing import Any, Final

from paxos.state_machine._evaluation.shapes import Shape

MAX_BYTES: Final = 32 << 20
"""The limit for the encoded size of the values. Decoded, they take several times as much."""

MIN_RUN: Final = 64
"""A shorter run is not worth an entry."""


class ScanCache:
    """Runs of values, by their position in a container. Any thread may use it.

    An entry is used only while the container has the same bytes there, so it cannot be stale.
    """

    def __init__(self) -> None:
        self._runs: dict[Hashable, tuple[list[bytes], list[Any], int]] = {}
        self._size = 0

    def find(self, position: Hashable, leaves: list[Any]) -> list[Any] | None:
        """Return the values of these nodes, if they are known. Do not change the list."""
        known = self._runs.get(position)
        return known[1] if known is not None and known[0] == leaves else None

    def decode(self, position: Hashable, shape: Shape, leaves: list[bytes]) -> list[Any]:
        """Return the values of these leaves, and keep them. Do not change either list."""
        values = shape.decode_all(leaves)
        size = sum(map(len, leaves)) + 16 * len(leaves)
        replaced = self._runs.get(position)
        self._size += size - (0 if replaced is None else replaced[2])
        if self._size > MAX_BYTES:
            self._runs = {}
            self._size = 0
        else:
            self._runs[position] = leaves, values, size
        return values
