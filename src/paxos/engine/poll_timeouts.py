"""Holds: how a node with many idle long polls lets each of them last longer.

A short poll costs a read and two messages, about twice a second. So a node with many polls *offers*
a hold with its reply "unchanged", and the client asks for that hold in its next poll. A hold grows
with the number of polls, which keeps their total rate constant. A node with few polls offers none.

A hold must not keep a client on stale state:

- While a node holds polls, it repeats one linearizable read for all of them. If that read does not
  complete in time, the node ends every hold. The clients' next polls then fail like any other read.
- A frozen node sends nothing. Its clients move on when the hold and their usual timeout are over.

An offer is valid for one poll on one connection. So nodes of earlier releases are never asked for a
hold, and a poll that is retried on another node is a short one. Earlier clients ignore offers.
"""

from typing import Final

from paxos.heartbeat import NEVER

HOLD_PER_POLL: Final = 0.02
"""The seconds of hold for each pending poll. A node then ends about 50 idle polls per second."""

MAX_HOLD: Final = 8.5
"""The longest hold, in seconds. It bounds how late a client notices a frozen node."""

MAX_SHARE_OF_TIMEOUT: Final = 0.85
"""A client asks for at most this share of its call's timeout. The rest is left for a retry."""

HOLD_BYTES: Final = 2

MAX_OFFERS: Final = 1024
"""How many unused offers a client remembers."""


def encode_hold(seconds: float) -> bytes:
    """Encode a hold in whole milliseconds."""
    return int(min(seconds, MAX_HOLD) * 1000).to_bytes(HOLD_BYTES, "big")


def decode_hold(data: bytes) -> float:
    """Decode a hold. Empty data means none, and an excessive hold is reduced to `MAX_HOLD`."""
    return min(int.from_bytes(data[:HOLD_BYTES], "big") / 1000, MAX_HOLD)


def hold_to_offer(pending: int, short_poll: float) -> float:
    """Return the hold for one of this many polls, or 0 if it would save little."""
    hold = min(pending * HOLD_PER_POLL, MAX_HOLD)
    return hold if hold >= 2 * short_poll else 0.0


class HoldOffers:
    """The holds that a node has offered to a client on one connection, by poll."""

    def __init__(self) -> None:
        self._holds: dict[bytes, float] = {}

    def add(self, poll: bytes, hold: float) -> None:
        """Remember an offer for the next time that this poll is sent."""
        self._holds[poll] = hold
        if len(self._holds) > MAX_OFFERS:
            del self._holds[next(iter(self._holds))]

    def take(self, poll: bytes, timeout: float) -> float:
        """Use up the offer for this poll. Return the hold to ask for, or 0 if there is none."""
        return min(self._holds.pop(poll, 0.0), MAX_SHARE_OF_TIMEOUT * max(timeout, 0.0))


class SharedRead:
    """The periodic linearizable read that shows a node to be current while it holds polls."""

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
