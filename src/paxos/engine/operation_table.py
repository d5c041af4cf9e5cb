"""Tracks each operation of a client from its lane to its end. No I/O."""

from __future__ import annotations

from paxos.engine.long_poll import MARK
from paxos.engine.operations import Lane, PendingOperation, Priority
from paxos.engine.rpc import Ask, AskForMembers, AskToActivate, LogReply
from paxos.heartbeat import NEVER

BYPASS_DELAY = 0.25
"""How many seconds a renewal waits behind transfers before it gets a connection of its own."""


class OperationTable:
    """The operations of a `Caller`: which wait, which are in flight, and which have ended."""

    def __init__(self) -> None:
        self._commands = Lane()
        self._queries = Lane()
        self._stale_queries = Lane()
        self._renewals = Lane(is_limited=False)
        self._releases = Lane()
        self._others = Lane(is_limited=False)
        """Long polls, which a node delays on purpose, and administrative reads."""

        self._admin_changes = Lane(is_limited=False)

        self._lanes = (
            self._renewals,
            self._releases,
            self._others,
            self._admin_changes,
            self._commands,
            self._queries,
            self._stale_queries,
        )
        self._in_flight: dict[int, tuple[PendingOperation, Lane]] = {}
        """The requests on the current connection that have no reply yet, by number."""

        self._pending: dict[PendingOperation, Lane] = {}
        """All operations that have neither ended nor been given up."""

        self._last_failure = ""
        """Why no node is serving this client, or an empty string."""

        self._is_served = False
        """Whether the current node has served or refused a request, rather than redirected it."""

        self._retry_at = NEVER
        """When the first refused operation is due again."""

        self._ended: list[PendingOperation] = []

    def blocked_renewals(self, now: float) -> list[PendingOperation]:
        """Return the renewals to copy to a new connection. Call this during a transfer.

        Nothing can overtake the data in a connection, and the size of replies is unknown until they
        arrive. A copy needs its own session too, because blocked commands may use up its numbers.
        """
        lane = self._renewals
        blocked: list[PendingOperation] = []
        for operation in [*lane.in_flight, *lane.retries, *lane.unsent]:
            may_copy = operation.priority is Priority.RENEWAL and not operation.has_copy
            if may_copy and operation in self._pending:
                operation.blocked_since = min(operation.blocked_since, now)
                if now >= operation.blocked_since + BYPASS_DELAY:
                    operation.has_copy = True
                    operation.is_unclear = True
                    blocked.append(operation)
        return blocked

    def copy_answered(self, operation: PendingOperation, reply: LogReply) -> None:
        """End a renewal with the reply to its copy, unless it has ended already."""
        if operation in self._pending:
            operation.reply = reply
            self._end(operation)

    def _lane_for(self, operation: PendingOperation) -> Lane:
        if operation.command is None:
            call = operation.call
            if isinstance(call, (AskForMembers, AskToActivate)):
                return self._admin_changes
            if not isinstance(call, Ask) or call.query.startswith(MARK):
                return self._others
            return self._stale_queries if call.stale else self._queries
        if operation.priority is Priority.NORMAL:
            return self._commands
        return self._releases if operation.priority is Priority.RELEASE else self._renewals

    def _reply_owed_from(self, now: float) -> float:
        """Return when silence starts to count: now, unless the node may delay every call."""
        earliest = NEVER
        for operation, _ in reversed(self._in_flight.values()):
            if operation.held_until <= now:
                return now
            earliest = min(earliest, operation.held_until)
        return earliest

    def _retry(self, operation: PendingOperation, at: float = NEVER) -> None:
        """Send an operation again: at this time, or by default as soon as possible."""
        operation.again_at = at
        self._retry_at = min(self._retry_at, at)
        self._pending[operation].retries[operation] = None

    def _retry_in_flight(self, *, is_unclear: bool) -> None:
        """Retry the requests in flight, whose replies will not arrive."""
        for operation, lane in self._in_flight.values():
            lane.remove_in_flight(operation)
            if operation in self._pending:
                operation.is_unclear |= is_unclear
                self._retry(operation)
        self._in_flight.clear()
        self._is_served = False

    def _fail_attempts(self, reason: str) -> None:
        """Record why the operations that were sent have failed, and why the others wait."""
        self._last_failure = reason
        for lane in self._lanes:
            for operation in lane.retries:
                operation.refused(reason)

    def _end(self, operation: PendingOperation) -> None:
        operation.has_ended = True
        self._forget(operation)
        self._ended.append(operation)

    def _forget(self, operation: PendingOperation) -> None:
        lane = self._pending.pop(operation, None)
        if lane is not None:
            lane.remove(operation)
        if operation.session is not None:
            operation.session.give_up(operation.sequence)
