"""A client's failure detector for the node that it is connected to. No I/O.

A node that hangs or loses power does not close its connections, so a client leaves one that owes a
reply and stays silent. But a busy leader, or one that replicates a large value over slow links, is
slow rather than dead. So the client probes it with a status request, which waits in no queue.
"""

from typing import Final

from paxos._engine.pacing.defaults import DEFAULT_QUERY_SECONDS, SILENCE_TIMEOUTS
from paxos._engine.pacing.timeouts import for_round_trip
from paxos.timing import NEVER

MAX_GROWTH: Final = 4
"""The maximum factor by which the timeout for an unresponsive node grows."""

ROUND_TRIPS_PER_TIMEOUT: Final = 3
"""The timeout lasts at least this many round trips."""

MAX_PROBED_TIMEOUTS: Final = 8
"""For how many timeouts probes alone can keep a client waiting, in case a reply was lost."""

LIMIT_IN_WINDOWS: Final = MAX_GROWTH * SILENCE_TIMEOUTS
"""No client waits more election timeouts than this for a silent node."""


def query_limit(window: float, configured: float | None) -> float:
    """Return how long a query may run, given the election timeout. All are in seconds."""
    return configured or max(DEFAULT_QUERY_SECONDS, LIMIT_IN_WINDOWS * window)


class Liveness:
    """Decides when to probe a node, and when to leave it. All times are in seconds."""

    def __init__(self, timeout: float) -> None:
        """`timeout` is the shortest silence after which the client leaves a node."""
        self._shortest = timeout
        self._timeout = timeout
        self._floor = timeout
        """The lowest timeout that the measured round trip to the node allows."""

        self._silent_since = NEVER
        """When the node last showed that it is working, while it owes a reply."""

        self._unanswered_since = NEVER
        """Like `_silent_since`, but without the replies to probes."""

        self._probed_at = NEVER
        """When the outstanding status request was sent."""

        self._may_probe = True
        """False if the latest probe showed that the node is not the leader."""

    @property
    def fails_at(self) -> float:
        """When to leave the node, unless it shows that it is working."""
        latest = self._unanswered_since + MAX_PROBED_TIMEOUTS * self._floor
        return min(self._silent_since + max(self._timeout, self._floor), latest)

    @property
    def probe_at(self) -> float:
        """When to send a probe."""
        if self._probed_at < NEVER or not self._may_probe:
            return NEVER
        return self._silent_since + max(self._timeout, self._floor) / 2

    def measured(self, round_trip: float) -> None:
        """Allow for the round trip to the node."""
        self._floor = for_round_trip(self._shortest, round_trip)

    def connected(self) -> None:
        """Start over on a new connection."""
        self._silent_since = NEVER
        self._unanswered_since = NEVER
        self._probed_at = NEVER

    def sent(self, owed_from: float) -> None:
        """Record that the node owes a reply from this time on, which is later for a held poll."""
        if owed_from < self._silent_since:
            self.progressed(owed_from, owes_more=True)

    def progressed(self, owed_from: float, *, owes_more: bool) -> None:
        """Record a reply, or a part of one."""
        self._silent_since = owed_from if owes_more else NEVER
        self._unanswered_since = self._silent_since
        self._may_probe = True

    def served(self, round_trip: float) -> None:
        """Let the timeout fall again after a successful request, but not below its round trip."""
        needed = ROUND_TRIPS_PER_TIMEOUT * round_trip
        if self._timeout > self._shortest or needed > self._shortest:
            self._set_timeout(max(0.9 * self._timeout, needed))

    def probed(self, now: float) -> None:
        """Record that a status request was sent."""
        self._probed_at = min(self._probed_at, now)

    def status_received(self, now: float, *, leads: bool) -> None:
        """Record a status. A leader answers its commands eventually, or steps down and says so."""
        if self._probed_at < NEVER:
            round_trip = now - self._probed_at
            self._set_timeout(max(self._timeout, ROUND_TRIPS_PER_TIMEOUT * round_trip))
        if leads and self._silent_since < NEVER:
            self._silent_since = max(self._silent_since, now)
        self._probed_at = NEVER
        self._may_probe = leads

    def failed(self) -> None:
        """Allow the next node more time, because the whole cluster may be slow."""
        self._set_timeout(2 * self._timeout)

    def _set_timeout(self, seconds: float) -> None:
        self._timeout = min(max(seconds, self._shortest), MAX_GROWTH * self._shortest)
