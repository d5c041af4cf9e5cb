# ruff: noqa: D102 - the class docstring describes each mutant
"""Clients and a leader that each break one rule about overload.

The rules are described in the Markdown file of the same name.
"""

from typing import Any

from paxos.engine.client import Caller
from paxos.engine.events import Client
from paxos.engine.log_service import LogService
from paxos.engine.operations import Lane, PendingOperation, Priority
from paxos.engine.rpc import Submit, TimedSubmit
from paxos.heartbeat import NEVER


class SendsAtOnce(Caller):
    """Sends each command as soon as its session has room, however long replies take."""

    def _lane_for(self, operation: PendingOperation) -> Lane:
        lane = super()._lane_for(operation)
        lane.is_limited = False
        return lane


class AdmitsBySize(LogService[Any]):
    """Proposes every command that fits in memory, however long it will wait."""

    def _propose(self, client: Client, call: Submit) -> None:
        super()._propose(client, TimedSubmit(call.number, call.request, NEVER, is_urgent=True))


class RenewsInTurn(Caller):
    """Queues a renewal behind its own earlier writes."""

    def begin(self, operation: PendingOperation) -> None:
        if operation.priority is Priority.RENEWAL:
            operation.priority = Priority.NORMAL
        super().begin(operation)
