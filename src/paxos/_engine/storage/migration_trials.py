"""Activations whose entry cannot carry the scripts, as under a plain `serve_log`. No I/O.

Each node runs its own scripts, and stops if they fail. So the leader refuses new commands, waits
for the earlier ones, and tries the scripts on the state that the next entry will find.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from paxos._engine.calls.admission import Admission
from paxos._engine.events import Client, Outputs
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import AskToActivate, LogReply, MigrationFailed, Submit
from paxos.log.log import Log
from paxos.state_machine._calls.sessions import ActivateVersion, encode_request
from paxos.state_machine._disk.migrations import basis_of_trial, try_activation
from paxos.state_machine._replica.replica import Replica

MAX_WAITING: Final = 16

_OUTDATED: Final = (
    "the trial of the migrations took so long that another leader accepted writes, on which they "
    "may fail. Pause the writes, and activate again, or pass `with_objects` to `serve_log`"
)


class _Request(NamedTuple):
    client: Client
    call: AskToActivate


class _SlowTrial(NamedTuple):
    """A trial that has passed, but may have cost this node its leadership."""

    request_id: int
    version: int
    basis: object


class MigrationTrials:
    """Proposes an activation only after its migrations have passed a trial."""

    def __init__(
        self,
        replica: Replica[Any],
        admission: Admission,
        refusal: Callable[[int], LogReply],
        out: Outputs,
    ) -> None:
        """`refusal` returns the reply that makes a client try again, given its number."""
        self._replica = replica
        self._admission = admission
        self._refusal = refusal
        self._out = out
        self._waiting = deque[_Request]()
        self._failed: dict[int, str] = {}
        """The reason for the latest failure, by the ID of its request."""

        self._slow: _SlowTrial | None = None
        """The latest slow trial. Repeating it for the same request would depose every leader."""

    def begin(self, client: Client, call: AskToActivate) -> None:
        """Start an activation that all nodes support. Call `advance` next."""
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append(_Request(client, call))
        else:
            self._out.replies.append((client, self._refusal(call.number)))

    def advance(self, log: Log[bytes], timeout: float) -> Iterator[tuple[Client, Submit]]:
        """Yield the requests to propose at once."""
        while self._waiting:
            if log.leads and not self._is_drained(log):
                self._admission.pause()
                return
            self._admission.resume()
            client, call = self._waiting.popleft()
            number = call.number
            if not log.leads:
                self._out.replies.append((client, self._refusal(number)))
            elif failure := self._why_refuse(call.request_id, call.version, timeout):
                self._out.replies.append((client, MigrationFailed(number, failure)))
            else:
                request = encode_request(ActivateVersion(call.version, call.request_id))
                self._admission.tried = request
                yield client, Submit(number, request)

    def _is_drained(self, log: Log[bytes]) -> bool:
        return self._admission.is_idle and log.proposer.next_slot <= self._replica.applied_below

    def _why_refuse(self, request_id: int, version: int, timeout: float) -> str:
        """Return why the migrations fail or may fail, or ""."""
        if request_id in self._failed:  # a slow trial makes its client resend the request
            return self._failed[request_id]
        failure = self._try(request_id, version, timeout)[:MAX_REASON_LENGTH]
        if failure and request_id:
            self._failed = {request_id: failure}
        return failure

    def _try(self, request_id: int, version: int, timeout: float) -> str:
        machine = self._replica.machine
        slow = self._slow
        if slow is not None and slow.version == version:
            if slow.basis == basis_of_trial(machine, version):
                return ""
            self._slow = None
            if request_id == slow.request_id or not request_id:
                return _OUTDATED
        trial = try_activation(machine, version)
        if not trial.failure and trial.seconds > timeout / 2:
            self._slow = _SlowTrial(request_id, version, basis_of_trial(machine, version))
        return trial.failure
