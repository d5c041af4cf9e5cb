# ruff: noqa: D102 - the class docstring describes each mutant
"""Clients and a leader that each break one rule about overload.

The rules are described in the Markdown file of the same name.
"""

from typing import Any

from paxos._engine.client.caller import Caller
from paxos._engine.client.operations import Lane, PendingOperation, Priority
from paxos._engine.events import Client
from paxos._engine.log_service import LogService
from paxos._wire.rpc import Submit
from paxos.heartbeat import NEVER


class _IgnoresDelay(Lane):
    """Admits commands regardless of delay, but still queues new ones behind retries."""

    def has_room(self, now: float) -> bool:
        return True

    def is_too_late(self, operation: PendingOperation, now: float) -> bool:
        return False


class SendsAtOnce(Caller):
    """Sends each command as soon as its session has room, however long replies take."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        replaced = self._commands
        self._commands = _IgnoresDelay()
        self._lanes = tuple(self._commands if lane is replaced else lane for lane in self._lanes)


class AdmitsBySize(LogService[Any]):
    """Proposes every command that fits in memory, however long it will wait."""

    def _propose(self, client: Client, call: Submit) -> None:
        super()._propose(client, Submit(call.number, call.request, NEVER, is_urgent=True))


class RenewsInTurn(Caller):
    """Queues a renewal behind its own earlier writes."""

    def begin(self, operation: PendingOperation) -> None:
        if operation.priority is Priority.RENEWAL:
            operation.priority = Priority.NORMAL
        super().begin(operation)


class SharesOneSession(Caller):
    """Numbers slow commands in the same session as renewals."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._slow = self._main
