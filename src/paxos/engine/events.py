"""Inputs and outputs of a service."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, Protocol, TypeAlias, TypeVar

from paxos.engine.rpc import LogCall, LogReply, Part
from paxos.immutable import Immutable
from paxos.log.events import ChangeMembers, Installed
from paxos.log.messages import Decisions, LogMessage
from paxos.machine import Ready, Tick
from paxos.messages import Envelope
from paxos.state_machine.application import StateMachine
from paxos.state_machine.replica import Replica, Restored
from paxos.state_machine.snapshots import Description
from paxos.store.jobs import Chunks, Job, SnapshotInfo

M = TypeVar("M", bound=StateMachine)
C = TypeVar("C")

Client: TypeAlias = Any
"""The world's own reference to a client."""


class Called(Immutable, Generic[C], gc=True):
    """Input: a client sent a call."""

    client: Client
    call: C


class PartReceived(Immutable):
    """Input: another node sent a message about a snapshot."""

    sender: str
    part: Part


class PeerConnected(Immutable):
    """Input: a node has connected to this one. `version` is the newest one that its code knows."""

    node_id: str
    version: int


class PeerLost(Immutable):
    """Input: that node is no longer connected to this one."""

    node_id: str


class RefusedByNode(Immutable):
    """Input: that node refuses to hear this one, and says why."""

    node_id: str
    reason: str


class Stop(Immutable):
    """Input: the node should stop soon. Go on until `Service.may_stop` is true."""


class GiveWay(Immutable):
    """Input: another member should lead, because new clients cannot connect to this node."""


class Restore(Immutable, Generic[M], gc=True):
    """A job that may take long, and changes neither the log nor the replica.

    Run it beside everything else, on its own thread if there are threads.
    """

    replica: Replica[M]
    description: Description
    chunks: Chunks

    def perform(self) -> Restored[M]:
        """Restore the snapshot beside the replica. Raises `SnapshotError` if that fails."""
        try:
            return self.replica.restored(self.description, self.chunks)
        finally:
            self.chunks.close()


AnyJob: TypeAlias = Job | Restore[Any]


class JobDone(Immutable, gc=True):
    """Input: a job has ended, with a result or an error."""

    job: AnyJob
    result: Any = None
    error: Exception | None = None


ServiceInput: TypeAlias = (
    Envelope[LogMessage[bytes]]
    | Called[LogCall]
    | PartReceived
    | PeerConnected
    | PeerLost
    | RefusedByNode
    | JobDone
    | Tick
    | Stop
    | GiveWay
)

LogOrder: TypeAlias = ChangeMembers | Installed
"""Inputs that the parts of a service have for the log's machine."""


CatchUpMessage: TypeAlias = Part | Decisions[bytes]
"""A message to or from a node that has missed something: a part of a snapshot, or old entries."""


class Note(NamedTuple):
    """A line for the text log of the node. With an error, it is a warning."""

    text: str
    error: Exception | None = None


ServiceReady = Ready
"""The name in earlier versions."""


@dataclass(slots=True)
class Outbox:
    """Collects the outputs of a service's parts until `ready` returns them."""

    orders: list[LogOrder] = field(default_factory=list[LogOrder])
    replies: list[tuple[Client, LogReply]] = field(default_factory=list[tuple[Client, LogReply]])
    parts: list[tuple[str, CatchUpMessage]] = field(
        default_factory=list[tuple[str, CatchUpMessage]]
    )
    jobs: list[AnyJob] = field(default_factory=list[AnyJob])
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
        """How many syncs the disk was asked for."""
        ...

    @property
    def log_bytes(self) -> int:
        """How many bytes of log follow the snapshot that was there at opening."""
        ...
