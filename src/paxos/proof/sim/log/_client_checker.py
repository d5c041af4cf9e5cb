"""Checks each command that a client sends or ends against the replies that it has received.

A wrong number or order does harm only if an old request also arrives at the wrong moment. So the
step itself counts as the violation. The checker keeps its own records: the client may be a mutant.
"""

from dataclasses import dataclass

from paxos._engine.client.operations import PendingOperation, Priority, Problem
from paxos._wire import rpc
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log._session_checker import NOT_APPLIED
from paxos.state_machine._calls.sessions import ClientRequest, Outcome, SessionID, decode_request


@dataclass(eq=False)
class _Command:
    """One command, across all of its attempts."""

    priority: Priority
    request: ClientRequest | None = None
    """The latest attempt."""

    open_attempts: int = 0
    """How many attempts were not refused, and so may take effect."""


class ClientChecker:
    """The checker for one client."""

    def __init__(self, verdicts: Verdicts) -> None:
        self._verdicts = verdicts
        self._pending: dict[PendingOperation, _Command] = {}
        """The commands that have not ended, oldest first."""

        self._abandoned: list[_Command] = []
        """The commands that have ended without a result, but may still take effect."""

        self._must_follow: dict[_Command, list[_Command]] = {}
        """For each release, the earlier commands that had no result when it began."""

        self._in_flight: dict[int, _Command] = {}
        self._owners: dict[tuple[SessionID | None, int], _Command] = {}
        self._has_slow_commands: dict[SessionID | None, bool] = {}

    def began(self, operation: PendingOperation) -> None:
        """Record a new operation."""
        if operation.command is None:
            return
        command = _Command(operation.priority)
        if command.priority is Priority.RELEASE:
            earlier = [*self._abandoned, *self._pending.values()]
            self._must_follow[command] = [one for one in earlier if one.priority is Priority.NORMAL]
        self._pending[operation] = command

    def sent(self, call: rpc.LogCall) -> None:
        """Check a call that leaves the client."""
        request = decode_request(call.request) if isinstance(call, rpc.Submit) else None
        if not isinstance(request, ClientRequest) or request.session is None:
            return
        operation = next((one for one in self._pending if one.call.number == call.number), None)
        if operation is None:
            self._report(request, "is sent although its call has ended")
            return
        command = self._pending[operation]
        self._check_numbers(command, request)
        self._check_session(command, request)
        if command.priority is Priority.RELEASE:
            self._check_release(command, request)
        elif command.priority is Priority.NORMAL and command.request is None:
            self._check_order(command, request)
        command.request = request
        command.open_attempts += 1
        self._in_flight[call.number] = command

    def heard(self, reply: rpc.LogReply) -> None:
        """Record a reply on the current connection."""
        command = self._in_flight.pop(reply.number, None)
        if command is None or isinstance(reply, rpc.Unclear):
            return
        if not isinstance(reply, rpc.Answered) or reply.outcome.verdict in NOT_APPLIED:
            command.open_attempts -= 1

    def turned_away(self) -> None:
        """Record that the node has ignored all requests on the current connection."""
        for command in self._in_flight.values():
            command.open_attempts -= 1
        self._in_flight.clear()

    def disconnected(self) -> None:
        """Record that the requests in flight will get no reply."""
        self._in_flight.clear()

    def ended(self, operation: PendingOperation) -> None:
        """Check what the client reports about an operation."""
        command = self._pending.pop(operation, None)
        if command is None or command.request is None:
            return
        if isinstance(operation.reply, rpc.Answered):
            command.open_attempts = 0  # any other attempt is a duplicate
            outcome = operation.reply.outcome
            is_own_outcome = _request_id(outcome) == _request_id(command.request)
            if not is_own_outcome or outcome.verdict in NOT_APPLIED:
                self._report(command.request, f"ends with {outcome!r:.160}")
        elif command.open_attempts:
            self._abandoned.append(command)
            if operation.problem is not Problem.UNKNOWN:
                self._report(command.request, "is reported as not applied, but may be")

    def _check_numbers(self, command: _Command, request: ClientRequest) -> None:
        owner = self._owners.setdefault(_request_id(request), command)
        if owner is not command:
            self._report(request, "has the number of another command")
        previous = _open_request(command)
        if previous is not None and _request_id(previous) != _request_id(request):
            self._report(request, f"repeats request {previous.sequence}, which may be applied too")
        for pending in self._pending.values():
            other = _open_request(pending)
            if other is None or other.session != request.session:
                continue
            if other.sequence < request.acknowledged_below:
                self._report(request, f"acknowledges request {other.sequence}, which is pending")

    def _check_session(self, command: _Command, request: ClientRequest) -> None:
        """Check that no slow command can use up the window that renewals need."""
        is_slow = command.priority is Priority.SLOW
        if self._has_slow_commands.setdefault(request.session, is_slow) != is_slow:
            sentence = f"session {request.session} has both slow commands and others"
            self._verdicts.report("locks-are-kept", sentence)

    def _check_order(self, command: _Command, request: ClientRequest) -> None:
        """Check that a first attempt overtakes no earlier command that is waiting to be sent."""
        in_flight = set(self._in_flight.values())
        for earlier in self._pending.values():
            if earlier is command:
                return
            if earlier.priority is Priority.NORMAL and earlier not in in_flight:
                self._report(request, "overtakes an earlier command")

    def _check_release(self, release: _Command, request: ClientRequest) -> None:
        """Check that no earlier command can take effect after a release."""
        for earlier in self._must_follow[release]:
            if earlier in self._pending.values():
                self._report(request, "is a release, and overtakes an earlier command")
            abandoned = _open_request(earlier)
            if abandoned is None or abandoned.session != request.session:
                continue
            self._verdicts.reach("clients-keep-order")
            if abandoned.sequence >= request.acknowledged_below:
                self._report(request, f"is a release that request {abandoned.sequence} may follow")

    def _report(self, request: ClientRequest, what: str) -> None:
        sentence = f"request {request.sequence} of session {request.session} {what}"
        self._verdicts.report("clients-keep-order", sentence)


def _open_request(command: _Command) -> ClientRequest | None:
    """Return the latest attempt if the command may still take effect."""
    return command.request if command.open_attempts else None


def _request_id(message: ClientRequest | Outcome) -> tuple[SessionID | None, int]:
    return message.session, message.sequence
