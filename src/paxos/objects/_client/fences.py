"""The locks that fence a write by default: those of the blocks in whose context it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from paxos.objects._leases.lock_handle import HeldLock

FENCES: Final[ContextVar[tuple[Fence, ...]]] = ContextVar("paxos fences", default=())
"""The fences of all clients, outermost first. Tasks inherit them, and so do some threads."""


class Fence:
    """The lock of one block, as the writes of that block and of its tasks see it."""

    def __init__(self, owner: object, lock: str, held: HeldLock) -> None:
        """`owner` is the `Locks` of the client, and `lock` the stored form of the name."""
        self.owner = owner
        self.lock = lock
        self.held = held
        self.is_released = False
        """Whether the block has ended with its lock intact. The fence then has no effect."""

        self._leaving: asyncio.Future[None] | None = None
        """Completes when the outcome of the release is known. None until the block exits."""

        self._is_rejected = False

    @property
    def is_lost(self) -> bool:
        """Whether a write is sure to be refused, without asking the cluster."""
        if self._leaving is None:
            return self._is_rejected or self.held.is_lost
        return self._leaving.done() and not self.is_released

    def begin_leaving(self) -> None:
        """Record that the block is about to release its lock."""
        self._leaving = asyncio.get_running_loop().create_future()

    def end(self, *, was_lost: bool) -> None:
        """Record that the block has ended."""
        self.is_released = not (was_lost or self._is_rejected)
        if self._leaving is not None:
            self._leaving.set_result(None)

    async def on_rejected(self) -> None:
        """Raise `LockLostError` for a refused write, unless the block's own release overtook it."""
        if self._leaving is None:
            self._is_rejected = True
        elif not self._leaving.done():
            await asyncio.wait([self._leaving])
        if not self.is_released:
            raise self.held.lost()


@contextmanager
def unfenced() -> Generator[None]:
    """Exempt the writes in this block, which the library makes for itself."""
    token = FENCES.set(())
    try:
        yield
    finally:
        FENCES.reset(token)
