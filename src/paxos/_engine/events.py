"""The inputs and outputs of a service."""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = [
    "paxos.state_machine._replica.replica",
    "paxos.state_machine._replica.snapshots",
]

from abc import abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, Protocol, TypeAlias

from paxos._engine.capacity.headroom import Free
from paxos._wire.peers import Part
from paxos._wire.protocol import RefusalKind
from paxos._wire.rpc import LogCall, LogReply
from paxos.immutable import Immutable
from paxos.log.events import Append, ChangeMembers, Installed
from paxos.log.messages import Decisions, LogMessage
from paxos.machine import Tick
from paxos.messages import Envelope
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._errors import MachineError, line_of
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.replica import Replica, Restored
from paxos.state_machine._replica.snapshots import Description
from paxos.store._disk_tasks import DiskTask
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import Chunks

Client: TypeAlias = Any
"""The driver's own handle for a client. The service returns it with each reply."""


class Called[C](Immutable, gc=True):
    """Input: a client sent a request."""

    client: Client
    call: C


class CallBatch(Immutable, gc=True):
    """Input: clients sent these commands and queries. Handling them together is faster."""

    calls: list[Called[LogCall]]


class PartReceived(Immutable):
    """Input: a peer sent a message about a snapshot or a database."""

    sender: str
    part: Part


class PeerConnected(Immutable):
    """Input: a peer has connected. `version` is the highest command version that it supports."""

    node_id: str
    version: int
    incarnation: str = ""


class PeerAnnounced(Immutable):
    """Input: a connected peer has named the highest format level that its code supports."""

    node_id: str
    level: int


class PeerLost(Immutable):
    """Input: a peer has disconnected."""

    node_id: str


class ProbeAcknowledged(Immutable):
    """Input: a peer has acknowledged the probe that its link sent at `sent_at`."""

    node_id: str
    sent_at: float


class PromiseInTransit(Immutable):
    """Input: a link has sent or received a fragment of a large promise."""


LinkEvent: TypeAlias = ProbeAcknowledged | PromiseInTransit


class RefusedByNode(Immutable):
    """Input: a peer has refused this node's connection."""

    node_id: str
    kind: RefusalKind


class Stop(Immutable):
    """Input: shut down gracefully. Keep driving the service until `may_stop` is true."""


class StepDown(Immutable):
    """Input: transfer leadership, because new clients cannot connect to this node."""


class HostFailed(Immutable):
    """Input: this node's host could not accept a connection, dial, or open a file."""

    reason: str


class ReportedUnreachable(Immutable):
    """Input: a peer that keeps redirecting clients to this node cannot connect to it."""

    node_id: str
    last_client_at: float
    """When a client last connected to this node."""

    drops_large_packets: bool = False
    """Whether the peer can connect, but loses large packets on the way to this node alone."""


class Measured(Immutable):
    """Input: the free memory and disk space of this node."""

    free: Free


class FilesChanged(Immutable):
    """Input: the bytes of this node's log and snapshots, and of the one that it is writing."""

    size: int
    written: int


class SnapshotWanted(Immutable):
    """Input: take a snapshot now, because it replaces a file that was deleted."""


class Restore[M: StateMachine](Immutable, gc=True):
    """A long-running task that changes neither the log nor the replica.

    It can run concurrently with everything else, preferably on its own thread.
    """

    replica: "Replica[M]"  # noqa: UP037 - msgspec would evaluate it, and so import it
    description: "Description"  # noqa: UP037 - as above
    chunks: Chunks

    def perform(self) -> Restored[M]:
        """Load the snapshot into a new machine. Raises `SnapshotError` if that fails."""
        try:
            return self.replica.restored(self.description, self.chunks)
        finally:
            self.chunks.close()


class CodeJob:  # `isinstance` is slow with an `ABC`
    """A task that runs the user's code, and so may take any time. It needs a thread of its own."""

    is_query: ClassVar[bool] = False
    """Queries and commands each have one job at a time, and must not wait for each other."""

    time_limit = 0.0
    """In seconds, if the job has its own."""

    @abstractmethod
    def perform(self, must_stop: Callable[[], bool]) -> None:
        """Do the work, or a part of it if `must_stop` says so. The job keeps its own results."""


class Abandon(Immutable, gc=True):
    """A task that ends a `CodeJob` which is out of time or memory. Neither needs a `JobDone`."""

    job: CodeJob


AnyTask: TypeAlias = DiskTask | Restore[Any] | CodeJob | Abandon


class JobDone(Immutable, gc=True):
    """Input: a task has finished with a result or an error."""

    job: AnyTask
    result: Any = None
    error: Exception | None = None


class LowOnMemory(Immutable, gc=True):
    """Input: a running job is about to use up the memory of its node."""

    job: CodeJob


HostInput: TypeAlias = HostFailed | ReportedUnreachable | Measured | FilesChanged | SnapshotWanted

RareInput: TypeAlias = (
    PartReceived
    | PeerConnected
    | PeerAnnounced
    | PeerLost
    | LinkEvent
    | RefusedByNode
    | JobDone
    | LowOnMemory
    | Stop
    | StepDown
    | HostInput
)

ServiceInput: TypeAlias = (
    Envelope[LogMessage[bytes]] | Called[LogCall] | CallBatch | Tick | RareInput
)

LogOrder: TypeAlias = ChangeMembers | Installed | Append[bytes]
"""Inputs for the log's machine that components of the service produce."""


CatchUpMessage: TypeAlias = Part | Decisions[bytes]
"""A message to or from a lagging node: a snapshot message, or old entries."""


class UserCodeError(Exception):
    """The error of a note about an exception in the user's code."""

    def __init__(self, text: str, frames: BaseException | None, client: Client = None) -> None:
        """`frames` has the traceback to log. `client` has made the call, if it is known."""
        super().__init__(text)
        self.frames = frames
        self.client = client


class Note(NamedTuple):
    """A message for the node's text log. It is a warning if it has an error."""

    text: str
    error: Exception | None = None

    @property
    def traceback_of(self) -> BaseException | None:
        """The exception whose traceback follows the text, if there is one."""
        return self.error.frames if isinstance(self.error, UserCodeError) else None


def failed_query_note(name: str, error: MachineError, client: Client) -> Note:
    """Return the note about a failed query. Only its client gets the message."""
    text = for_log(f"caught an exception in a query: {name}: {error}", error)
    if line := line_of(error.__cause__ or error):
        text += f" ({line})"
    return Note(text, UserCodeError(text, None, client))


@dataclass(slots=True)
class Outputs:
    """Collects the outputs of a service's components until `ready` returns them."""

    orders: list[LogOrder] = field(default_factory=list[LogOrder])
    replies: list[tuple[Client, LogReply]] = field(default_factory=list[tuple[Client, LogReply]])
    parts: list[tuple[str, CatchUpMessage]] = field(
        default_factory=list[tuple[str, CatchUpMessage]]
    )
    jobs: list[AnyTask] = field(default_factory=list[AnyTask])
    notes: list[Note] = field(default_factory=list[Note])


class StoreView(Protocol):
    """The part of a node's store that its service reads."""

    @property
    def snapshot(self) -> SnapshotInfo | None:
        """The newest snapshot."""
        ...

    @property
    def first_kept(self) -> int:
        """The first slot whose entry the log still has."""
        ...

    @property
    def sync_count(self) -> int:
        """The number of syncs issued so far."""
        ...

    @property
    def log_bytes(self) -> int:
        """The bytes of log after the snapshot that existed when the store was opened."""
        ...
