"""Replicated state machines: the base classes for applications, and the replica that runs them."""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = [
    "paxos.state_machine._replica.replica",
    "paxos.state_machine._replica.snapshots",
]

from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    OpenSession,
    Origin,
    Outcome,
    RequestError,
    SessionClient,
    SessionExpiredError,
    SessionID,
    SessionLimits,
    Verdict,
    encode_request,
)
from paxos.state_machine._classes.application import (
    Call,
    MachineMethod,
    StateMachine,
    TypedStateMachine,
    command,
    query,
)
from paxos.state_machine._classes.timers import Outbox, Timers
from paxos.state_machine._errors import (
    CommandError,
    MachineError,
    MalformedCommandError,
    UnknownCommandError,
)
from paxos.state_machine._replica.replica import Replica, Restored
from paxos.state_machine._replica.snapshots import (
    Description,
    SnapshotError,
    SnapshotStream,
    decode_description,
    encode_description,
)
from paxos.state_machine._types.stored_as import StoredAs
from paxos.state_machine._types.versions import Since

__all__ = [
    "ActivateVersion",
    "Call",
    "ClientRequest",
    "CommandError",
    "Description",
    "MachineError",
    "MachineMethod",
    "MalformedCommandError",
    "OpenSession",
    "Origin",
    "Outbox",
    "Outcome",
    "Replica",
    "RequestError",
    "Restored",
    "SessionClient",
    "SessionExpiredError",
    "SessionID",
    "SessionLimits",
    "Since",
    "SnapshotError",
    "SnapshotStream",
    "StateMachine",
    "StoredAs",
    "Timers",
    "TypedStateMachine",
    "UnknownCommandError",
    "Verdict",
    "command",
    "decode_description",
    "encode_description",
    "encode_request",
    "query",
]
