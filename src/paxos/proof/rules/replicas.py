# ruff: noqa: D102 - the class docstring describes each mutant
"""Replicas, state machines and a client that each break one rule.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Callable, Iterable

from paxos._engine.client.caller import Caller
from paxos._engine.client.dialer import Dialer
from paxos._wire.rpc import LogStatus
from paxos.proof.sim.log.key_value import KeyValueMachine, RecordMachine
from paxos.state_machine._calls.sessions import ClientRequest, Outcome, Sessions, answered
from paxos.state_machine._classic.journal import State
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._replica.executor import Executor
from paxos.state_machine._replica.replica import Replica


class _SessionsWithoutCache(Sessions):
    """Runs each request, without looking for an earlier result."""

    def apply(
        self,
        request: ClientRequest,
        run: Callable[[bytes], bytes],
        is_exempt: Callable[[bytes], bool] | None = None,
    ) -> Outcome:
        command = request.command
        return answered(request.session, request.sequence, run, command, self.limits, is_exempt)


class AppliesRetries(Replica[KeyValueMachine]):
    """Applies a repeated request each time that it is chosen."""

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.sessions.__class__ = _SessionsWithoutCache
        super()._check_ready_to_apply(slot)


class NondeterministicMachine(KeyValueMachine):
    """Makes its state depend on a counter that snapshots do not include."""

    def __init__(self) -> None:
        super().__init__()
        self.applied = 0

    def apply(self, command: bytes) -> bytes:
        answer = super().apply(command)
        self.applied += 1
        if self.applied % 5 == 0:
            self.values["five"] = f"{self.applied}"
        return answer


class _ForgetsSteps(Executor[KeyValueMachine]):
    """Restores the snapshot of its savepoint, without the commands that followed."""

    def _undo(self, errors: Iterable[BaseException]) -> None:
        if self.savepoint is not None:
            self.savepoint.steps.clear()
        super()._undo(errors)


class RollsBackToSnapshot(Replica[KeyValueMachine]):
    """Undoes not only the command that failed, but also all others since the last snapshot."""

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.__class__ = _ForgetsSteps
        super()._check_ready_to_apply(slot)


class KeepsAliases(Tracker):
    """Does not copy an object that a command has put into the state twice."""

    __slots__ = ()

    def settle(self, state: State) -> None:
        self.journal.unsettled.clear()
        self.accept(state)


class SharesARecord(RecordMachine):
    """Keeps one record in two places, although a snapshot restores two records."""

    def __init__(self, *_args: object, **_kwargs: object) -> None:
        vars(self)[Tracker.KEY].__class__ = KeepsAliases


class _DialerWithFixedMembers(Dialer):
    def update_members(self, status: LogStatus) -> None:
        pass


class NeverUpdatesMembers(Caller):
    """Never updates its list of members."""

    _dialer_class = _DialerWithFixedMembers


class _TrustingDialer(Dialer):
    def update_members(self, status: LogStatus) -> None:
        self._known_below = 0
        super().update_members(status)


class TrustsLastReport(Caller):
    """Trusts the membership report that arrived last."""

    _dialer_class = _TrustingDialer
