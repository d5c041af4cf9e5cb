"""Leadership transfer: `stop` before a node stops, and `hand_over` for every other cause."""

from collections.abc import Collection, Container

from paxos.log.events import Transfer
from paxos.log.log_node import LogMachine
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.timing import NEVER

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
        self._tried: list[str] = []
        """The members that `hand_over` has asked to replace the ballot `_offered`."""

        self._offered: ProposalID = NO_PROPOSAL
        self._hand_over_at = -NEVER

    def stop(self, now: float, *, leads: bool) -> None:
        """Keep asking members to take over, until one does or this node may stop anyway."""
        if not self.is_stopping:
            self.is_stopping = True
            self.ask_next(now, leads=leads)

    def hand_over(self, now: float, unfit: Collection[str] = ()) -> bool:
        """Ask the best fit member that has not been tried, at most once per election timeout.

        Call this only while this node leads. Return whether a member was asked.
        """
        if self.is_stopping or now < self._hand_over_at:
            return False
        heartbeats = self._machine.node.heartbeats
        have_all_been_tried = self._best_successor([*unfit, *self._tried]) is None
        if have_all_been_tried or heartbeats.ballot != self._offered:
            self._tried.clear()
            self._offered = heartbeats.ballot
        successor = self._best_successor([*unfit, *self._tried])
        if successor is None:
            return False
        self._tried.append(successor)
        self._hand_over_at = now + heartbeats.timeout
        self._machine.receive(Transfer(successor), now)
        return True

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
