"""Memory accounting and memoization for searches."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import TypeVar

K = TypeVar("K")
T = TypeVar("T")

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
    empty: set[int] = set()
    table = sys.getsizeof(states) - sys.getsizeof(empty)
    is_near = (len(states) + more) * 5 >= (table // SLOT_BYTES - 1) * 3
    return 2 * table if is_near else 0


@contextmanager
def without_collection() -> Generator[None]:
    """Disable the garbage collector inside the block.

    A search creates no cycles, but millions of long-lived objects. Scanning them repeatedly would
    take a third of its time.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Computed(dict[K, T]):
    """A dictionary that computes each missing value, once."""

    def __init__(self, compute: Callable[[K], T]) -> None:
        super().__init__()
        self._compute = compute

    def __missing__(self, key: K) -> T:
        value = self[key] = self._compute(key)
        return value
