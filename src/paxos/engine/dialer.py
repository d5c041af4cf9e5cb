"""Decides which node a client connects to next, and when. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from paxos.engine.address_book import AddressBook
from paxos.engine.rpc import LogStatus
from paxos.heartbeat import NEVER

if TYPE_CHECKING:
    from random import Random

RETRY_DELAY = 0.02
"""The initial delay before trying another node or retrying an overloaded one, in seconds."""

MAX_RETRY_DELAY = 0.5


class Dialer:
    """The connection of a `Caller`: it follows redirects, and backs off after failures."""

    _is_connected = False
    _is_connecting = False
    _must_hang_up = False
    """Whether the next `ready` must close the current connection."""

    def __init__(
        self, targets: Mapping[str, str], first: str, *, pinned: bool, rng: Random
    ) -> None:
        self.target = targets[first]
        """The address of the current node, connected or not."""

        self._addresses = AddressBook(targets)
        self._known_below = 0
        """The `chosen_below` of the status from which the member list was taken."""

        self._pinned = pinned
        self._rng = rng
        self._connect_at = -NEVER
        self._retry_delay = RETRY_DELAY
        self._redirects = 0
        """The number of redirects since the last successful reply."""

    def _redirected(self, node_id: str, address: str, now: float) -> None:
        """Connect to the named leader. If there is none, try another node after a delay."""
        if not self._is_connected:
            return  # an earlier reply has already redirected us
        self._leave()
        if not address or address == self.target or self._pinned:
            self._try_another(now)
            return
        self.target = self._addresses.of_leader(node_id, address, self.target)
        self._redirects += 1
        self._connect_at = now
        if self._redirects > 1:  # two nodes with outdated views may redirect to each other
            self._back_off(now)

    def _leave(self) -> None:
        """Abandon the connection. Replies that were already received count until `ready`."""
        if self._is_connected:
            self._is_connected = False
            self._must_hang_up = True

    def _update_members(self, status: LogStatus) -> None:
        """Adopt a node's member list, unless it is older than the last one.

        A new member that is catching up lists earlier members, which may be gone.
        """
        if status.chosen_below < self._known_below:
            return
        self._known_below = status.chosen_below
        self._addresses.update(status, self.target)

    def _try_another(self, now: float) -> None:
        if not self._pinned:
            self.target = self._addresses.after(self.target)
        self._back_off(now)

    def _back_off(self, now: float) -> None:
        self._connect_at = now + self._jittered_delay()
        self._retry_delay = min(1.25 * self._retry_delay, MAX_RETRY_DELAY)

    def _jittered_delay(self) -> float:
        return self._retry_delay * (0.5 + self._rng.random())
