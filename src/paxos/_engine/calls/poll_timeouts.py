"""Poll timeouts: how a node with many idle long polls lets each of them last longer.

A short poll costs a read and two messages, about twice a second. So a node with many polls *offers*
a poll timeout with its reply "unchanged". The client asks for it in its next poll, which is then an
*extended* one. The timeout grows with the number of polls, which keeps their total rate constant. A
node with few polls offers none.

An extended poll must not keep a client on stale state:

- A node repeats one linearizable read for all its extended polls. If that read does not complete in
  time, the node ends them all. The clients' next polls then fail like any other read.
- A frozen node sends nothing. Its clients move on after the poll timeout plus their usual one.

An offer is valid for one poll on one connection. So a poll that is retried on another node is a
short one.
"""

from typing import Final

from paxos._wire.rpc import Poll
from paxos.timing import NEVER

TIMEOUT_PER_POLL: Final = 0.02
"""The seconds that each pending poll adds. A node then ends about 50 idle polls per second."""

MAX_POLL_TIMEOUT: Final = 8.5
"""The longest poll timeout, in seconds. It bounds how late a client notices a frozen node."""

MAX_SHARE_OF_TIMEOUT: Final = 0.85
"""A client asks for at most this share of its call's timeout. The rest is left for a retry."""

MAX_OFFERS: Final = 1024
"""How many unused offers a client remembers."""


def timeout_to_offer(pending: int, short_poll: float) -> float:
    """Return the poll timeout for one of this many polls, or 0 if it would save little."""
    poll_timeout = min(pending * TIMEOUT_PER_POLL, MAX_POLL_TIMEOUT)
    return poll_timeout if poll_timeout >= 2 * short_poll else 0.0


class PollTimeoutOffers:
    """The poll timeouts that a node has offered to a client on one connection, by poll."""

    def __init__(self) -> None:
        self._offers: dict[tuple[bytes, bytes], float] = {}

    def add(self, poll: Poll, poll_timeout: float) -> None:
        """Remember an offer for the next time that this poll is sent."""
        self._offers[poll.query, poll.known] = min(poll_timeout, MAX_POLL_TIMEOUT)
        if len(self._offers) > MAX_OFFERS:
            del self._offers[next(iter(self._offers))]

    def take(self, poll: Poll, timeout: float) -> float:
        """Use up the offer for this poll. Return the poll timeout to ask for, or 0."""
        offer = self._offers.pop((poll.query, poll.known), 0.0)
        return min(offer, MAX_SHARE_OF_TIMEOUT * max(timeout, 0.0))


class SharedRead:
    """The periodic linearizable read that shows a node with extended polls to be current."""

    def __init__(self) -> None:
        self.due = NEVER
        """When the latest read must be complete, and the next one starts."""

        self.number: int | None = None
        """The number of the latest read, or None if there is none."""

        self.slot: int | None = None
        """The read point of that read, once the leader has confirmed it."""

    def start(self, number: int, due: float) -> None:
        """Record that a read has started."""
        self.due = due
        self.number = number
        self.slot = None

    def stop(self) -> None:
        """Start no more reads."""
        self.due = NEVER
        self.number = None

    def has_failed(self, applied_below: int) -> bool:
        """Whether the latest read is unconfirmed, or the node has not applied up to its slot."""
        if self.number is None:
            return False
        return self.slot is None or applied_below < self.slot
