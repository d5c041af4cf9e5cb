"""Pairs each exit of a reusable context manager with its entry.

The thread or task does not tell: a thread pool may leave a block on any thread, and one task may
leave its blocks in any order. But a `with` statement, like an `ExitStack`, looks up `__exit__` just
before it calls `__enter__`. So each lookup returns a method that is bound to a new `BlockEntry`.
"""

import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from paxos.errors import MisuseError


class BlockEntry[B]:
    """One use of a context manager."""

    def __init__(self, manager: object) -> None:
        self.manager = manager
        self.is_paired = True
        """False if `__enter__` was called directly, so that its exit cannot be recognized."""

        self.block: B | None = None
        """What the exit has to end, once it has been entered."""

        self.is_abandoned: Callable[[], bool] = lambda: False
        """For an exclusive lock, whether the task or thread that entered has ended."""


class _Lookups(threading.local):
    latest: weakref.ref[BlockEntry[Any]] | None = None
    """The entry of this thread's latest lookup. It is gone if that method was discarded."""


_lookups: Final = _Lookups()


class PairedExit:
    """Makes `__exit__` or `__aexit__` from a method that takes an `BlockEntry` first."""

    def __init__(self, leave: Callable[..., object]) -> None:
        self._leave = leave

    def __get__(self, manager: object, _owner: object = None) -> Callable[..., object]:
        if manager is None:
            return self._leave_unpaired
        entry = BlockEntry[Any](manager)
        _lookups.latest = weakref.ref(entry)
        return partial(self._leave, manager, entry)

    def _leave_unpaired(self, manager: object, *details: object) -> object:
        return self._leave(manager, BlockEntry[Any](manager), *details)


def new_entry(manager: object) -> BlockEntry[Any]:
    """Return the entry of the statement that is calling `__enter__`. Call this first."""
    entry = None if _lookups.latest is None else _lookups.latest()
    _lookups.latest = None
    if entry is None or entry.manager is not manager:
        entry = BlockEntry[Any](manager)
        entry.is_paired = False
    return entry


class OpenEntries[B]:
    """The entries of one context manager that have not been left. Any thread may use it."""

    def __init__(self, usage: str) -> None:
        """Errors quote `usage`."""
        self._usage = usage
        self._entries: dict[BlockEntry[B], None] = {}

    def all(self) -> list[BlockEntry[B]]:
        """Return the open entries, oldest first."""
        return list(self._entries)

    def add(self, entry: BlockEntry[B]) -> None:
        """Record an entry. Raises `MisuseError` if exits could be mixed up. Always remove it."""
        self._entries[entry] = None  # first, so that two threads cannot miss each other
        unpaired = [other for other in self.all() if other is not entry and not other.is_paired]
        # An earlier entry of an exclusive lock has lost it, so ending that one first is safe.
        if not all(other.is_abandoned() for other in unpaired):
            raise MisuseError(
                "this context manager was entered without `with`, and has not been left, so a "
                f"second exit could end the wrong block: get a new one for each `{self._usage}`"
            )

    def left_by(self, entry: BlockEntry[B]) -> BlockEntry[B]:
        """Return the entry that an exit ends, given the one to which it is bound."""
        if entry.block is not None:
            return entry
        entered = [other for other in self.all() if other.block is not None]
        only = entered[0] if len(entered) == 1 else entry
        return next((other for other in entered if not other.is_paired), only)

    def remove(self, entry: BlockEntry[B]) -> None:
        """Forget an entry. This is idempotent."""
        self._entries.pop(entry, None)
