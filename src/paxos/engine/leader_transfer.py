"""Leadership transfer before a node stops, or when clients cannot reach the leader."""

from collections.abc import Collection, Container

from paxos.heartbeat import NEVER
from paxos.log.events import Transfer
from paxos.log.log_node import LogMachine

MAX_SUCCESSORS = 3
"""How many members a stopping leader asks to take over. Out of five, two may be down."""


class LeaderTransfer:
    """Asks members to take over as leader.

    They are asked in turn, and each gets one election timeout. If none succeeds, the cluster falls
    back to a normal election.
    """

    def __init__(self, machine: LogMachine[bytes], connected: Container[str]) -> None:
        self.is_stopping = False
        self.may_stop = False
        self.due = NEVER
        """When to ask the next member."""

        self._machine = machine
        self._connected = connected
        self._asked: list[str] = []
        self._passed_over: list[str] = []
        self._hand_over_at = -NEVER

    def begin(self, now: float, *, leads: bool, stops: bool) -> None:
        """Ask a member to take over. If this node is stopping, keep asking until one does."""
        if self.is_stopping:
            return
        if stops:
            self.is_stopping = True
            self.ask_next(now, leads=leads)
        elif leads:
            successor = self._best_successor()
            if successor is not None:
                self._machine.receive(Transfer(successor), now)

    def hand_over(self, now: float, unfit: Collection[str]) -> None:
        """Ask all but the unfit members in turn. Call this repeatedly, while this node leads."""
        if now < self._hand_over_at:
            return
        successor = self._best_successor([*unfit, *self._passed_over])
        if successor is None:
            self._passed_over.clear()
            return
        self._passed_over.append(successor)
        self._hand_over_at = now + self._machine.node.heartbeats.timeout
        self._machine.receive(Transfer(successor), now)

    def ask_next(self, now: float, *, leads: bool) -> None:
        """Ask the next member to take over, or let this node stop if none is left."""
        successor = None
        if leads and len(self._asked) < MAX_SUCCESSORS:
            successor = self._best_successor()
        if successor is None:
            self.end()
            return
        self._asked.append(successor)
        self.due = now + self._machine.node.heartbeats.timeout
        self._machine.receive(Transfer(successor), now)

    def end(self) -> None:
        """Finish the transfer, because another node is the leader or none can be."""
        if self.is_stopping:
            self.may_stop = True
            self.due = NEVER

    def _best_successor(self, unfit: Container[str] = ()) -> str | None:
        """Return the connected member, not yet asked, that most recently answered a heartbeat.

        A node that is paused or whose disk hangs answers no heartbeats. This is the best signal
        available, because the leader does not track each member's progress.
        """
        node = self._machine.node
        answered = dict(node.heartbeats.answers)
        names = [member.node_id for member in node.log.configurations.newest.members]
        candidates = [name for name in names if name not in self._asked and name in self._connected]
        fit = [name for name in candidates if name not in unfit]
        return max(fit, key=lambda name: answered.get(name, 0.0), default=None)
