"""Ends a rolling upgrade: logs the switch of formats once every member supports it. No I/O.

Each node announces the format level of its code on each connection. The leader stores nothing, so a
member that is down counts as unknown: it may come back with the earlier release. So may one whose
host has died without closing its connection. Hence each member must also answer a heartbeat after
the last announcement, which shows that all have run the new release at the same time.
"""

from collections.abc import Collection
from typing import Any, Final

from paxos.log.events import Append
from paxos.log.log_node import LogMachine
from paxos.state_machine._calls.sessions import switch_request
from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._replica.replica import Replica, level_of, supported_level_of
from paxos.timing import NEVER

PROPOSE_INTERVAL: Final = 1.0
"""Seconds after which the switch is proposed again, in case the log has refused it."""


class Upgrade:
    """Knows the levels of the connected nodes, and says when to switch."""

    def __init__(self, machine: LogMachine[bytes], replica: Replica[Any]) -> None:
        self._machine = machine
        self._replica = replica
        self._levels: dict[str, int] = {}
        """What each peer has announced on its current connection."""

        self._announced_at = -NEVER
        self._answered: set[str] = set()
        """The peers that have answered a heartbeat which was sent after `_announced_at`."""

        self._proposed_at = -NEVER

    def record(self, node_id: str, level: int, now: float) -> None:
        """Record a peer's announcement."""
        self._levels[node_id] = level
        if node_id in self._machine.node.log.voters:
            self._announced_at = now
            self._answered.clear()

    def record_answer(self, node_id: str, sent_at: float) -> None:
        """Record a reply to the heartbeat that was sent at this time."""
        if sent_at >= self._announced_at:
            self._answered.add(node_id)

    def forget(self, node_id: str) -> None:
        """Handle a peer that has connected or left. It may have other code."""
        self._levels.pop(node_id, None)
        self._answered.discard(node_id)

    def awaited(self) -> list[str]:
        """Return the members that are not known to support the level of this node's code."""
        return self._lacking(self._other_members())

    def outdated(self, peers: Collection[str]) -> list[str]:
        """Return those of these peers that must not become members, because they would stop."""
        has_switched = level_of(self._replica) == supported_level_of(self._replica)
        # An earlier leader may have proposed it too, if no member is awaited.
        is_coming = self._proposed_at > -NEVER or not self.awaited()
        return self._lacking(peers) if has_switched or is_coming else []

    def take_commands(self, now: float) -> tuple[bytes, ...]:
        """Return the switch if it is due, for this leader to propose."""
        level = supported_level_of(self._replica)
        if level_of(self._replica) == level or self.awaited():
            return ()
        log = self._machine.node.log
        if not log.may_change_members or log.open_changes:  # the members are not certain
            return ()
        self._proposed_at = now
        return (switch_request(level),)

    def advance(self, now: float) -> None:
        """As the leader, propose the switch if it is due. A blank log has it in its first entry."""
        if self._replica.is_blank or now < self._proposed_at + PROPOSE_INTERVAL:
            return
        if not self._answered.issuperset(self._other_members()):
            return
        if commands := self.take_commands(now):
            self._machine.receive(Append(commands), now)

    def _other_members(self) -> list[str]:
        node = self._machine.node
        return [name for name in node.log.voters if name != node.node_id]

    def _lacking(self, peers: Collection[str]) -> list[str]:
        level = supported_level_of(self._replica)
        return [name for name in peers if self._levels.get(name, LEVEL_1) < level]
