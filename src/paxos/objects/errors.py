"""The exceptions that both `paxos.objects` and `paxos.blocking` export."""

from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.objects._values.decoding import DecodeError
from paxos.objects.lock_handle import LockLostError, UnavailableError
from paxos.runtime._data_dir.errors import StorageError
from paxos.runtime.errors import (
    AccessDeniedError,
    AddressTakenError,
    ClusterFullError,
    RefusedError,
    SyncHungError,
    UnreachableError,
)
from paxos.runtime.log_client import ClusterMismatchError, OverloadedError, UnknownOutcomeError
from paxos.state_machine.errors import CommandError, MachineError, UnknownCommandError
from paxos.state_machine.sessions import RequestError, SessionExpiredError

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
