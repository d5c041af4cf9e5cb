"""Reports the connections that cannot send on a `MessageNetwork`, and lowers the packet size."""

import logging
from collections import Counter
from typing import Final, NamedTuple

from paxos._engine.replication.streams import Stall
from paxos.timing import NEVER

MAX_RECIPIENTS: Final = 1024
"""The maximum number of recipients whose last error is kept."""

MIN_REPEATS: Final = 3
"""Fewer errors are normal when a connection ends, because its peer may have just stopped."""

WARNING_INTERVAL: Final = 10.0
"""The minimum seconds between warnings, unless the packet size changes."""

SMALL_PACKETS_PERIOD: Final = 600.0
"""Seconds after which new connections try the full size again, in case it was not the cause."""

log = logging.getLogger("paxos.runtime")


class Failure(NamedTuple):
    """An exception raised by `send`."""

    error_type: str
    description: str
    message_bytes: int
    repeats: int
    """The number of earlier failures. Successfully sending a message this large resets it."""


class SendFailures:
    """What has gone wrong on one network. Only one thread at a time may report to it."""

    def __init__(self, name: str, max_message_bytes: int) -> None:
        self.failed_sends = 0
        self.stalls = Counter[str]()
        """Counts stalled connections, by the exception type that `send` raised, or "none"."""

        self._name = name
        self._max_message_bytes = max_message_bytes
        self._small_bytes = max_message_bytes
        self._small_until = -NEVER
        self._warn_at = -NEVER
        self._failures: dict[str, Failure] = {}

    def packet_bytes(self, now: float) -> int:
        """Return the largest size of a new connection's packets."""
        return self._small_bytes if now < self._small_until else self._max_message_bytes

    def last_to(self, recipient: str) -> Failure | None:
        """Return the last error for a recipient, unless as large a message was sent since."""
        return self._failures.get(recipient)

    def raised(self, recipient: str, message_bytes: int, error: Exception) -> None:
        """Record that `send` has raised an exception."""
        self.failed_sends += 1
        earlier = self._failures.pop(recipient, None)
        repeats = 0 if earlier is None else earlier.repeats + 1
        description = f"{error!r:.200}"
        self._failures[recipient] = Failure(
            type(error).__name__, description, message_bytes, repeats
        )
        if len(self._failures) > MAX_RECIPIENTS:
            del self._failures[next(iter(self._failures))]  # the oldest

    def sent(self, recipient: str, message_bytes: int) -> None:
        """Record that `send` has returned."""
        failure = self._failures.get(recipient)
        if failure is not None and message_bytes >= failure.message_bytes:
            del self._failures[recipient]

    def stalled(self, recipient: str, stall: Stall, now: float) -> None:
        """Report a connection whose peer answers, but never gets the next packet."""
        remedy = "Check your network"
        if stall.smaller_bytes is not None:
            if stall.smaller_bytes < self.packet_bytes(now):
                self._small_bytes = stall.smaller_bytes
                self._small_until = now + SMALL_PACKETS_PERIOD
                self._warn_at = now
            remedy = (
                f"It reconnects with messages of at most {self.packet_bytes(now)} bytes. Set "
                "max_message_bytes to what your network carries"
            )
        self._report(recipient, stall.packet_bytes, remedy, now)
        self._failures.pop(recipient, None)

    def ended(self, recipient: str, now: float) -> None:
        """Report a connection that has ended in another way, if `send` kept refusing it."""
        failure = self.last_to(recipient)
        if failure is not None and failure.repeats >= MIN_REPEATS:
            remedy = "Check your network, and that the recipient is running"
            self._report(recipient, failure.message_bytes, remedy, now)

    def _report(self, recipient: str, message_bytes: int, remedy: str, now: float) -> None:
        failure = self.last_to(recipient)
        self.stalls["none" if failure is None else failure.error_type] += 1
        if now < self._warn_at:
            return
        self._warn_at = now + WARNING_INTERVAL
        log.warning(
            "%s cannot get a message of %d bytes through to %.99s: `send` raised %s. %s",
            self._name,
            message_bytes,
            recipient,
            "nothing" if failure is None else failure.description,
            remedy,
        )
