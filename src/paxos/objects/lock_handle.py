"""A lock that this program holds, as its block sees it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from paxos._compat import compatible
from paxos.errors import FaultError


class LockLostError(FaultError):
    """This program lost a lock while it used it. Somebody else may have it by now."""


class UnavailableError(FaultError, TimeoutError):
    """A wait timed out, and no quorum confirmed that the lock was busy or the queue was empty."""


@compatible
@dataclass(frozen=True, slots=True)
class HeldLock:
    """A lock that this program holds."""

    lock: str
    fencing_token: int
    """Higher than that of each earlier holder of any lock. Let other services refuse lower ones."""

    _is_lost: Callable[[], bool] = field(default=lambda: False, repr=False, compare=False)
    _what: str = field(default="the lock", repr=False, compare=False)

    def check(self) -> None:
        """Raise `LockLostError` if the lock was lost. Any thread may ask.

        Call this after code that nothing can cancel: in a thread, or after a long computation.
        """
        if self._is_lost():
            raise self.lost()

    def lost(self) -> LockLostError:
        """Return the error that says so."""
        return LockLostError(
            f"{self._what} {self.lock!r} was lost: somebody else may have it by now"
        )
