"""The sans-I/O server and client that run a state machine on a replicated log.

`LogService` is a node and `Caller` is a client. Use them to run a cluster on your own network and
storage; `paxos.runtime` drives them with asyncio, TCP and files.
"""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.engine.client import Caller, CallerReady, PendingOperation, Priority, Problem
from paxos.engine.events import Called, JobDone, Note, PartReceived, PeerConnected, PeerLost, Stop
from paxos.engine.rpc import (
    Answered,
    Ask,
    AskForMembers,
    AskForTransfer,
    AskLogStatus,
    AskToActivate,
    Declined,
    Done,
    LogStatus,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)

if TYPE_CHECKING:
    from paxos.engine.log_service import LogService
else:  # clients do not need it
    __getattr__ = lazy_exports(__name__, "log_service")

__all__ = [
    "Answered",
    "Ask",
    "AskForMembers",
    "AskForTransfer",
    "AskLogStatus",
    "AskToActivate",
    "Called",
    "Caller",
    "CallerReady",
    "Declined",
    "Done",
    "JobDone",
    "LogService",
    "LogStatus",
    "NotLeader",
    "Note",
    "Overloaded",
    "PartReceived",
    "PeerConnected",
    "PeerLost",
    "PendingOperation",
    "Priority",
    "Problem",
    "Stop",
    "Submit",
    "Unclear",
]
