"""Decides which clients stay connected to a node that has reached its connection limit. No I/O.

A node cannot see who holds a lock, but it can see what each connection is doing. A waiter always
has a long poll pending. A holder is idle, except for a renewal every few seconds. Two rules follow:

- A newcomer that only polls never displaces a client that was active recently.
- A newcomer with work to do displaces a client that only polls, before one that is idle.

So waiters cannot keep out a renewal, or the write that they are waiting for. A displaced waiter
polls another node, and comes back in the same way to renew its own lease.
"""

import enum
from collections import OrderedDict
from collections.abc import Hashable
from typing import Generic, TypeVar

from paxos.engine import long_poll, rpc

ACTIVE_PERIOD = 5.0
"""Seconds for which an idle client counts as active. Holders renew more often than that."""

C = TypeVar("C", bound=Hashable)


class Need(enum.Enum):
    """What a client wants from a node."""

    WAIT = "wait"
    """Only to be notified, as by a long poll."""

    WORK = "work"
    """A command or query, which ends soon."""

    URGENT = "urgent"
    """A command that keeps or releases a lease."""


def need_of(call: rpc.LogCall) -> Need:
    """Classify a call. Clients send calls with the number 0 by themselves, in the background."""
    if isinstance(call, rpc.Ask) and call.query.startswith(long_poll.MARK):
        return Need.WAIT
    if not call.number:
        return Need.WAIT
    if isinstance(call, rpc.TimedSubmit) and call.is_urgent:
        return Need.URGENT
    return Need.WORK


class ConnectionLimit(Generic[C]):
    """The admitted clients, grouped by what they are doing. Every method takes constant time."""

    def __init__(self) -> None:
        self._idle = OrderedDict[C, float]()
        """Clients without pending calls, and since when. The earliest comes first."""

        self._waiting = OrderedDict[C, None]()
        self._working = OrderedDict[C, None]()

    def __len__(self) -> int:
        return len(self._idle) + len(self._waiting) + len(self._working)

    def mark_idle(self, client: C, now: float) -> None:
        """Record that a client has no pending calls."""
        self.remove(client)
        self._idle[client] = now

    def mark_waiting(self, client: C) -> None:
        """Record that all pending calls of a client are long polls."""
        self.remove(client)
        self._waiting[client] = None

    def mark_working(self, client: C) -> None:
        """Record that a client has a pending command or query."""
        self.remove(client)
        self._working[client] = None

    def remove(self, client: C) -> None:
        """Free a client's place, if it has one."""
        self._idle.pop(client, None)
        self._waiting.pop(client, None)
        self._working.pop(client, None)

    def displaced_by(self, need: Need, now: float) -> C | None:
        """Return the client that must make room for a newcomer, or None to refuse the newcomer."""
        longest_idle = next(iter(self._idle), None)
        if longest_idle is not None and now - self._idle[longest_idle] >= ACTIVE_PERIOD:
            return longest_idle
        if need is Need.WAIT:
            return None
        if self._waiting:
            # The newest waiter has just renewed its lease, so it will stay away longest.
            return next(reversed(self._waiting))
        if longest_idle is not None:
            return longest_idle
        if need is Need.URGENT:
            return next(iter(self._working), None)
        return None
