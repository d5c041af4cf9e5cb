"""The calls that the lease client asks its driver to send, and the ways in which they can fail."""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from paxos.state_machine._classes.application import Call

RETRY_DELAY: Final = 0.1
"""Seconds between two checks of pending requests, and until a failed call is retried."""


class Refusal(enum.Enum):
    """Why a call was not applied, and never will be."""

    TEMPORARY = "temporary"
    """The cluster was unreachable or overloaded."""

    PERMANENT = "permanent"
    """Repeating the call would not help."""


@dataclass(frozen=True, slots=True)
class PendingCall:
    """A call to send. Report its outcome once, with `answered`, `failed` or `refuse`."""

    call: Call[Any]
    answered: Callable[[Any, float], None]
    """Takes the result and the time."""

    failed: Callable[[float], None]
    """Takes the time. The call may have been applied."""

    about: object = None
    """The request or write that waits for this call. None for the lease's own calls."""

    refused: Callable[[Refusal, float], None] | None = None
    """Replaces `failed` for a call that was not applied, if the difference matters."""

    deadline: float | None = None
    """When to give up on the call. None means after the client's usual timeout."""

    def refuse(self, refusal: Refusal, now: float) -> None:
        """Report that the call was not applied."""
        if self.refused is None:
            self.failed(now)
        else:
            self.refused(refusal, now)
