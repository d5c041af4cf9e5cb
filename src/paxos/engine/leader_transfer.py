"""How another member gets the leadership before a node stops, or when clients cannot reach it."""

from __future__ import annotations

from collections.abc import Container

from paxos.heartbeat import NEVER
from paxos.log.events import Transfer
from paxos.log.log_node import LogMachine

MAX_HEIRS = 3
"""How many members a stopping leader asks to take over: of five, two may be unable to."""


class LeaderTransfer:
    """The members that were asked to take over.

    They are asked in turn, and each has one liveness window for it. If none of them can, the others
    will find a leader by themselves.
    """

    def __init__(self, machine: LogMachine[bytes], connected: Container[str]) -> None:
        self.is_stopping = self.may_stop = False
        self.due = NEVER
        """When to ask the next member."""

        self._machine = machine
        self._connected = connected
        self._asked: list[str] = []

    def begin(self, now: float, *, leads: bool, stops: bool) -> None:
        """Ask a member to lead. If this node stops, ask others until one does."""
        if self.is_stopping:
            return
        if stops:
            self.is_stopping = True
            self.ask_next(now, leads=leads)
        elif leads and (heir := self._best_heir()) is not None:
            self._machine.receive(Transfer(heir), now)

    def ask_next(self, now: float, *, leads: bool) -> None:
        """Ask another member to lead, or let this node stop if there is none."""
        heir = self._best_heir() if leads and len(self._asked) < MAX_HEIRS else None
        if heir is None:
            self.end()
            return
        self._asked.append(heir)
        self.due = now + self._machine.node.heartbeats.timing.window
        self._machine.receive(Transfer(heir), now)

    def end(self) -> None:
        """Another node leads now, or none can."""
        if self.is_stopping:
            self.may_stop, self.due = True, NEVER

    def _best_heir(self) -> str | None:
        """Return the connected, remaining member that answered last.

        A node that is paused, or whose disk hangs, answers no heartbeats. A leader does not know
        how far each member has come.
        """
        node = self._machine.node
        answered = dict(node.heartbeats.answers)
        names = [member.node_id for member in node.log.configurations.newest.members]
        able = [name for name in names if name not in self._asked and name in self._connected]
        return max(able, key=lambda name: answered.get(name, 0.0), default=None)
