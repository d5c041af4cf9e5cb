"""Decides which node a client connects to next, and when. No I/O."""

import enum
from collections.abc import Mapping
from typing import TYPE_CHECKING

from paxos._engine.client.address_book import AddressBook
from paxos._wire.rpc import LogStatus
from paxos.timing import NEVER

if TYPE_CHECKING:
    from random import Random

RETRY_DELAY = 0.02
"""The initial delay before trying another node or retrying an overloaded one, in seconds."""

MAX_RETRY_DELAY = 0.5


class _State(enum.Enum):
    CLOSED = enum.auto()
    CONNECTING = enum.auto()
    OPEN = enum.auto()
    ABANDONED = enum.auto()
    """The driver has yet to be told to close the connection."""


class Dialer:
    """The connection of a `Caller`: it follows redirects, and backs off after failures."""

    def __init__(
        self, targets: Mapping[str, str], first: str, *, pinned: bool, rng: Random
    ) -> None:
        self.target = targets[first]
        """The address of the current node, connected or not."""

        self.addresses = AddressBook(targets)
        self._known_below = 0
        """The `chosen_below` of the status from which the member list was taken."""

        self._state = _State.CLOSED
        self._pinned = pinned
        self._rng = rng
        self._connect_at = -NEVER
        self.retry_delay = RETRY_DELAY
        self._redirects = 0
        """The number of redirects since the last successful reply."""

    @property
    def is_connected(self) -> bool:
        """Whether requests can be sent."""
        return self._state is _State.OPEN

    @property
    def is_connecting(self) -> bool:
        """Whether an attempt to connect is in progress."""
        return self._state is _State.CONNECTING

    @property
    def must_hang_up(self) -> bool:
        """Whether the connection has been abandoned, but is still open."""
        return self._state is _State.ABANDONED

    @property
    def deadline(self) -> float:
        """While not connected, when to call `dial`."""
        return NEVER if self._state is _State.CONNECTING else self._connect_at

    def dial(self, now: float) -> str | None:
        """Return the address to connect to, if an attempt is due."""
        if self._state is not _State.CLOSED or now < self._connect_at:
            return None
        self._state = _State.CONNECTING
        self.addresses.dialing(self.target)
        return self.target

    def connected(self) -> None:
        """Record that the connection is open."""
        self._state = _State.OPEN
        self.addresses.unreachable.pop(self.target, None)

    def closed(self, reason: str = "") -> None:
        """Record that the connection has closed, or why it could not be opened."""
        if self._state in {_State.CLOSED, _State.CONNECTING}:
            self.addresses.unreachable[self.target] = reason
        self._state = _State.CLOSED

    def pause(self) -> None:
        """Do not connect until `resume` is called."""
        self._connect_at = NEVER

    def resume(self) -> None:
        """Connect immediately, if paused."""
        if self._connect_at == NEVER:
            self._connect_at = -NEVER

    def reset_backoff(self) -> None:
        """Record a successful reply."""
        self.retry_delay = RETRY_DELAY
        self._redirects = 0

    def redirected(self, node_id: str, address: str, now: float) -> None:
        """Connect to the named leader. If there is none, try another node after a delay."""
        if not self.is_connected:
            return  # an earlier reply has already redirected us
        self.leave()
        if not address or address == self.target or self._pinned:
            self.try_another(now)
            return
        self.target = self.addresses.of_leader(node_id, address, self.target)
        self._redirects += 1
        self._connect_at = now
        if self._redirects > 1:  # two nodes with outdated views may redirect to each other
            self._back_off(now)

    def leave(self) -> None:
        """Abandon the connection. Replies that were already received count until `ready`."""
        if self.is_connected:
            self._state = _State.ABANDONED

    def update_members(self, status: LogStatus) -> None:
        """Adopt a node's member list, unless it is older than the last one.

        A new member that is catching up lists earlier members, which may be gone.
        """
        if status.chosen_below < self._known_below:
            return
        self._known_below = status.chosen_below
        self.addresses.update(status, self.target)

    def try_another(self, now: float) -> None:
        """Select the next node, and connect to it after a delay."""
        if not self._pinned:
            self.target = self.addresses.after(self.target)
        self._back_off(now)

    def _back_off(self, now: float) -> None:
        self._connect_at = now + self.jittered_delay()
        self.retry_delay = min(1.25 * self.retry_delay, MAX_RETRY_DELAY)

    def jittered_delay(self) -> float:
        """Return a random delay around `retry_delay`."""
        return self.retry_delay * (0.5 + self._rng.random())
