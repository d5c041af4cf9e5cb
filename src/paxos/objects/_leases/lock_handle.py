"""The handle of a held lock, and the errors of locks."""

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, Never, Self, TypeAlias

from paxos.errors import FaultError, MisuseError


class LockLostError(FaultError):
    """A lock or a queue item was lost while its block was running. Another client may have it."""


class UnavailableError(FaultError, TimeoutError):
    """A wait timed out, and no quorum confirmed that the lock was busy or the queue was empty."""


@dataclass(frozen=True, slots=True)
class HeldLock:
    """A held lock, as the block of a lock, a semaphore or an election receives it.

    The writes in that block are conditional on the lock. Elsewhere, pass it as `holding`.

    Attributes:
        lock: The name of the lock.
        fencing_token: A number that is higher than that of every earlier holder of any lock. Send
            it to other services, so that they can reject requests with a lower one. That works only
            for exclusive holders: readers, and the holders of a semaphore, have different tokens
            at the same time.
    """

    lock: str
    fencing_token: int

    _is_lost: Callable[[], bool] = field(default=lambda: False, repr=False, compare=False)
    _what: str = field(default="the lock", repr=False, compare=False)
    _process: int = field(default_factory=os.getpid, repr=False, compare=False)
    _fence: object = field(default=None, repr=False, compare=False, kw_only=True)
    """The `Fence` of its block, for the thread that has entered that."""

    def __reduce__(self) -> Never:
        raise MisuseError(
            f"a held lock cannot be passed to a child process: acquire {self.lock!r} there, or "
            "pass its `fencing_token`"
        )

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, _: object) -> Self:
        return self

    @property
    def is_lost(self) -> bool:
        """Whether `check` would raise. This sends nothing, and is safe to read from any thread."""
        return self._has_ended()

    def _has_ended(self) -> bool:
        return self._is_lost() or os.getpid() != self._process

    def check(self) -> None:
        """Raise `LockLostError` if the lock has been lost, or this is a forked child.

        This sends nothing, and is safe to call from any thread. Call it where a cancellation cannot
        reach you: in a thread, or after a long computation.
        """
        if self._has_ended():
            raise self.lost()

    def lost(self) -> LockLostError:
        """Return the error that reports the loss.

        :meta private:
        """
        return LockLostError(
            f"{self._what} {self.lock!r} was lost: somebody else may have it by now"
        )


Holding: TypeAlias = HeldLock | Literal[False] | None
"""What fences a write: one lock, nothing, or by default the locks of the enclosing blocks."""
