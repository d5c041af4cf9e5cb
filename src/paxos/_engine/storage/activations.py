"""The activations whose migrations the leader runs itself, because its log has records. No I/O.

A migration may take any time. So a request waits only for a moment, and is then answered with
`Migrating`. Its client sends it again, with the same ID.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from paxos._engine.events import Client, Outputs
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import AskToActivate, Done, LogReply, Migrating, MigrationFailed, Overloaded
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import ActivateVersion, AddClass, encode_request
from paxos.state_machine._disk.migrations import migrated_version
from paxos.state_machine._once.switch import is_own_active
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._types.versions import added_of, parts_of
from paxos.timing import NEVER

MAX_ACTIVATIONS: Final = 16
"""How many may wait, and how many results are kept for resent requests."""

HOLD: Final = 1.0
"""Seconds for which a request waits for the result."""

_TOO_LATE: Final = (
    "the timeout passed before migration {} could begin, because the leader was busy: activate "
    "again with a longer timeout, or without one"
)


@dataclass
class _Activation:
    request_id: int
    version: int
    ends_at: float
    """When its time limit passes."""

    caller: tuple[Client, int] | None = None
    """The client that waits right now, and the number of its request."""

    reply_at: float = NEVER


class Activations:
    """Says which version the leader should migrate to, and answers those who have asked for it."""

    def __init__(self, replica: Replica[Any], out: Outputs) -> None:
        self.pending: list[_Activation] = []
        """Oldest first."""

        self._replica = replica
        self._out = out
        self._results = deque[tuple[int, str]](maxlen=MAX_ACTIVATIONS)
        """The ID of a request, and why it has failed, or ""."""

    @property
    def wanted(self) -> int:
        """The next version to reach, or 0."""
        migrated = migrated_version(self._replica.machine)
        return next((it.version for it in self.pending if it.version > migrated), 0)

    def add(self, client: Client, call: AskToActivate, now: float) -> None:
        """Take a request whose scripts all members have confirmed."""
        if self.rejoin(client, call, now):
            return
        if len(self.pending) >= MAX_ACTIVATIONS:
            self._out.replies.append((client, Overloaded(call.number)))
            return
        _, version = parts_of(call.version)
        self.pending.append(_Activation(call.request_id, version, now + call.time_limit))
        # Until its first reply, a client waits no longer than the time limit.
        self._hold(self.pending[-1], client, call.number, now + min(HOLD, call.time_limit / 2))

    def rejoin(self, client: Client, call: AskToActivate, now: float) -> bool:
        """Take a request if it was resent."""
        if not call.request_id:
            return False
        for request_id, failure in self._results:
            if request_id == call.request_id:
                self._out.replies.append((client, _result(call.number, failure)))
                return True
        for activation in self.pending:
            if activation.request_id == call.request_id:
                self._reply(activation, Migrating)
                self._hold(activation, client, call.number, now + HOLD)
                return True
        return False

    def _hold(self, activation: _Activation, client: Client, number: int, until: float) -> None:
        activation.caller = (client, number)
        activation.reply_at = until

    def advance(self, now: float, *, may_time_out: bool) -> float:
        """Send the replies that are due, and return the next deadline."""
        migrated = migrated_version(self._replica.machine)
        active = own_machine(self._replica.machine).active_version
        due = NEVER
        for activation in self.pending.copy():
            ends_at = activation.ends_at if may_time_out else NEVER
            if activation.version <= migrated or (now >= ends_at and activation.version <= active):
                self._end(activation, "")
            elif now >= ends_at:
                self._end(activation, _TOO_LATE.format(migrated + 1))
            else:
                if now >= activation.reply_at:
                    self._reply(activation, Migrating)
                due = min(due, ends_at, activation.reply_at)
        return due

    def is_overdue(self, version: int, now: float) -> bool:
        """Whether the time limit of any activation that needs this migration has passed."""
        return any(it.version >= version and now >= it.ends_at for it in self.pending)

    def fail(self, version: int, reason: str) -> None:
        """End the activations that need this migration."""
        for activation in self.pending.copy():
            if activation.version >= version:
                self._end(activation, reason[:MAX_REASON_LENGTH])

    def give_up(self) -> None:
        """Let the clients ask the next leader. A migration that was proposed may yet be chosen."""
        for activation in self.pending:
            self._reply(activation, Migrating)
        self.pending.clear()

    def _end(self, activation: _Activation, failure: str) -> None:
        self.pending.remove(activation)
        self._results.append((activation.request_id, failure))
        self._reply(activation, lambda number: _result(number, failure))

    def _reply(self, activation: _Activation, reply: Callable[[int], LogReply]) -> None:
        if activation.caller is not None:
            client, number = activation.caller
            self._out.replies.append((client, reply(number)))
        activation.caller = None
        activation.reply_at = NEVER


def _result(number: int, failure: str) -> LogReply:
    return MigrationFailed(number, failure) if failure else Done(number)


def activation_request(replica: Replica[Any], version: int, number: int) -> bytes:
    """Return the entry that activates a version. A class that it adds needs no boundary."""
    adds_class = bool(added_of(version)) and not is_own_active(replica.machine)
    if adds_class and executor_of(replica).switch.blueprint is not None:
        return encode_request(AddClass(version, number))
    return encode_request(ActivateVersion(version, number))
