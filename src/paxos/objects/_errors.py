"""The exceptions that both `paxos.objects` and `paxos.blocking` export."""

from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.objects._leases.lock_handle import LockLostError, UnavailableError
from paxos.objects._values.decoding import DecodeError
from paxos.runtime._data_dir.errors import StorageError
from paxos.runtime._errors import (
    AccessDeniedError,
    AddressTakenError,
    ClusterFullError,
    ClusterMismatchError,
    OverloadedError,
    RefusedError,
    SyncHungError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.state_machine._calls.sessions import RequestError, SessionExpiredError
from paxos.state_machine._errors import CommandError, MachineError, UnknownCommandError

__all__ = [
    "AccessDeniedError",
    "AddressTakenError",
    "ClusterFullError",
    "ClusterMismatchError",
    "CommandError",
    "DecodeError",
    "FaultError",
    "LockLostError",
    "MachineError",
    "MisuseError",
    "OlderNodeError",
    "OverloadedError",
    "PaxosError",
    "RefusedError",
    "RequestError",
    "SessionExpiredError",
    "StorageError",
    "SyncHungError",
    "UnavailableError",
    "UnknownCommandError",
    "UnknownOutcomeError",
    "UnreachableError",
]


class OlderNodeError(FaultError):
    """No call raises this, because a client and a node with different protocols never connect."""
