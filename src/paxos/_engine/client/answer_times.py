"""How quickly and how recently a cluster has answered one client. No I/O."""

from paxos.timing import NEVER


class AnswerTimes:
    """The measurements that determine a client's internal timeouts. All are in seconds."""

    def __init__(self) -> None:
        self.round_trip: float | None = None
        """The round trip to the node that the client was last connected to."""

        self.prepared_at = -NEVER
        """When the client last finished a step that requests wait for: a connection or session."""

        self.served_at = -NEVER
        """When a quorum last served a request."""

        self._asked_at = NEVER
        """When the current round-trip measurement began."""

        self._is_connection_a_step = True
        self._is_redirect_progress = True
        """Without a leader, a client reconnects all the time. That must not count as progress."""

        self._is_unanswered = False
        """Whether the latest connection has yet to get its first reply."""

    def dialing(self, now: float) -> None:
        """Record the start of a connection attempt."""
        self._asked_at = now

    def connected(self, now: float) -> None:
        """Record that the connection is open, and that its first request is sent.

        A proxy, or the kernel of a frozen node, accepts any number of connections. So only the
        first one counts as progress until a reply arrives.
        """
        self._measure(now, is_step=self._is_connection_a_step and not self._is_unanswered)
        self._is_unanswered = True
        self._asked_at = now

    def replied(self, now: float) -> None:
        """Record any reply. The first one corrects the round trip, in case there is a proxy."""
        if self._asked_at < NEVER:
            self._measure(now, is_step=self._is_connection_a_step)
            self._is_unanswered = False
            self._asked_at = NEVER
            self._is_connection_a_step = False

    def redirected(self) -> None:
        """Record that a node has named the leader."""
        self._is_connection_a_step = self._is_redirect_progress
        self._is_redirect_progress = False

    def session_opened(self, now: float) -> None:
        """Record that the client has a session, which its commands had to wait for."""
        self.prepared_at = now

    def finished(self, started_at: float, now: float, by_quorum: bool) -> bool:
        """Record the reply to a request. Return whether it has shown a shorter `round_trip`."""
        if by_quorum:
            self.served_at = now
            self._is_redirect_progress = True
        if self.round_trip is None or now - started_at >= self.round_trip:
            return False
        self.round_trip = now - started_at
        return True

    def _measure(self, now: float, *, is_step: bool) -> None:
        self.round_trip = now - self._asked_at
        if is_step:
            self.prepared_at = now
