"""Notices that the user's code is about to use up the memory of its node. Only Linux reports it.

Waiting for a `MemoryError` is not enough: any thread may get it, and in a container, the kernel
kills the process instead.
"""

import asyncio
from collections.abc import Callable
from operator import sub
from typing import Final

from paxos.runtime._capacity import allocator
from paxos.runtime._capacity.free_memory import free_addresses, free_pages
from paxos.runtime._capacity.process_memory import ROOT, Measure, MemoryLimit

INTERVAL: Final = 0.01
"""Seconds between two looks. Code can allocate about 20 MiB meanwhile."""

RESERVE: Final = 64 << 20
"""The bytes that a job must leave to the rest of the node."""

MIN_GROWTH: Final = 8 << 20
"""A job is not to blame for a shortage until the process has grown by this many bytes."""

_MEASURES: Final = tuple(MemoryLimit(0, measure) for measure in Measure)
"""Memory that is reused adds only pages, and memory that is never written adds only addresses."""


class MemoryWatch:
    """Watches the process while one job runs."""

    def __init__(self, on_shortage: Callable[[], object]) -> None:
        """`on_shortage` is called on the event loop, until `stop`."""
        self._on_shortage = on_shortage
        self._loop = asyncio.get_running_loop()
        self._used_at_first: list[int] = []
        self._next_look = self._loop.call_later(INTERVAL, self._look)

    def stop(self) -> None:
        """End the watch."""
        self._next_look.cancel()

    def _look(self) -> None:
        self._next_look = self._loop.call_later(INTERVAL, self._look)
        used = [measure.used() for measure in _MEASURES]
        self._used_at_first = self._used_at_first or used
        growth = max(map(sub, used, self._used_at_first))
        # A node that was nearly full before still runs the jobs that need little.
        if growth >= MIN_GROWTH and _has_less_than(min(RESERVE, growth)):
            self._on_shortage()


def _has_less_than(needed: int) -> bool:
    pages = free_pages(ROOT)
    if pages is not None and pages < needed:
        return True
    addresses = free_addresses(ROOT)
    if addresses is None or addresses >= needed:
        return False
    return addresses + allocator.free_bytes() < needed
