"""The requests and replies of log clients.

Each message is an array that starts with a tag. The client numbers each
request, and the reply repeats the number.
"""

from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta

from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.reports import NodeInfo, NodeMetrics, TrustStatus
from paxos.codec._decision import Value, Wire
from paxos.log.entries import MAX_ADDRESS_LENGTH, MAX_MEMBERS
from paxos.messages import MAX_NAME_LENGTH, Name, Number
from paxos.state_machine._calls.sessions import DetailedOutcome, Outcome, ShortText

# A node sends an outcome with or without the details of an error. A client decodes both as one.
if TYPE_CHECKING:
    _AnyOutcome = Outcome
else:
    _AnyOutcome = DetailedOutcome

DIGEST_BYTES: Final = 16

Address = Annotated[str, Meta(max_length=MAX_ADDRESS_LENGTH)]
Incarnation = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
Reason = Annotated[str, Meta(max_length=MAX_REASON_LENGTH)]

MemberFields: TypeAlias = tuple[Name, Incarnation, Address]
"""Node ID, incarnation (empty if it is not known), address."""


def numbers_from(start: int) -> Iterator[int]:
    """Count from `start`. Unlike `itertools.count`, the iterator can be copied."""
    return iter(range(start, 1 << 63))


class Position(NamedTuple):
    """How far a node has applied the log, and the digest of those entries and their results."""

    applied_below: Number
    digest: Annotated[bytes, Meta(max_length=DIGEST_BYTES)]


class Submit(Wire, tag="submit", frozen=True):
    """Request: append a session request to the log, and reply once it is applied."""

    number: Number
    request: Value
    time_left: Annotated[float, Meta(ge=0)] = inf
    """For how many more seconds the caller waits for the reply. See `admission`."""

    is_urgent: bool = False
    """Whether it overtakes all queued commands, including the same client's."""


class Ask(Wire, tag="ask", frozen=True):
    """Request: run a query. Unless `stale`, it sees all previously acknowledged commands."""

    number: Number
    query: Value
    stale: bool


class Poll(Wire, tag="poll", frozen=True):
    """Request: run a query, and reply once its result differs from a known one. See `long_poll`."""

    number: Number
    query: Value
    known: Annotated[bytes, Meta(max_length=DIGEST_BYTES)]
    """The digest of the last result that the client saw. If it is empty, any result differs."""

    timeout: Annotated[float, Meta(ge=0)] = 0.0
    """The seconds that the poll may last, if the node has offered that. See `poll_timeouts`."""


class AskAppliedBelow(Wire, tag="applied below", frozen=True):
    """Request: reply once this node has applied all previously acknowledged commands."""

    number: Number


class AskForMembers(Wire, tag="members", frozen=True):
    """Request: change the membership."""

    number: Number
    members: Annotated[tuple[MemberFields, ...], Meta(min_length=1, max_length=MAX_MEMBERS)]
    instead_of: Annotated[tuple[MemberFields, ...], Meta(max_length=MAX_MEMBERS)] = ()
    """If not empty, the change applies only if these are the current members.

    Of two concurrent changes, one is then declined as outdated.
    """

    phase1: Number = 0
    """The new size of a phase 1 quorum. If both sizes are 0, the quorums are unchanged."""

    phase2: Number = 0
    """The new size of a phase 2 quorum."""

    force: bool = False
    """Whether to make the change even if the reachable members would not form a quorum."""


class AskForTransfer(Wire, tag="transfer", frozen=True):
    """Request: transfer leadership to this member."""

    number: Number
    node_id: Name


class AskToActivate(Wire, tag="activate", frozen=True):
    """Request: activate this command version, if all nodes support it."""

    number: Number
    version: Number
    request_id: Number = 0
    """A random number that all retries share, so that a migration is not run again."""

    time_limit: Annotated[float, Meta(ge=0)] = inf
    """Seconds after which the leader interrupts the migrations, and undoes them."""


class AskToAcknowledge(Wire, tag="acknowledge", frozen=True):
    """Request: accept all differences between the results of the nodes so far."""

    number: Number


class AskToCompare(Wire, tag="compare", frozen=True):
    """Request: append a marker, at which all members read their states to compare them."""

    number: Number


class Inquiry(Wire, frozen=True):
    """A request that each node answers by itself, and that reveals no data of the application."""

    number: Number


class AskLogStatus(Inquiry, tag="log status", frozen=True):
    """Request: report the node's status."""


class Identify(Inquiry, tag="identify", frozen=True):
    """Request: describe the node."""

    cluster_id: Annotated[str, Meta(max_length=MAX_NAME_LENGTH)] = ""
    """The ID that the client expects, if any. Another cluster's node closes the connection."""


class Recall(Inquiry, tag="recall", frozen=True):
    """Request: report the digest at this earlier position, and from now on send `AnsweredAt`."""

    applied_below: Number


class AskForMetrics(Inquiry, tag="metrics", frozen=True):
    """Request: report the node's counters, load and health."""


ECHO_BYTES: Final = 16 << 10
"""More than a jumbo frame holds."""

Padding = Annotated[bytes, Meta(max_length=ECHO_BYTES)]


class Echo(Inquiry, tag="echo", frozen=True):
    """Request: send these bytes back, to show that large packets get through."""

    padding: Padding


class AskForFindings(Inquiry, tag="findings", frozen=True):
    """Request: report what the node knows about divergence."""


class AskForTrust(Inquiry, tag="trust", frozen=True):
    """Request: report the node's CAs, and its revoked IDs from this position on."""

    position: Number


class Introduce(Inquiry, tag="introduce", frozen=True):
    """Request: name this process as the caller in the history. It needs `NodeInfo.level` 2."""

    host: ShortText
    pid: Number


class AskForHistory(Wire, tag="history", frozen=True):
    """Request: send the page of the history at this slot. It needs `NodeInfo.level` 2."""

    number: Number
    slot: Number
    offset: Number
    """How many bytes of that page the client has."""


class AskForSnapshot(Wire, tag="snapshot", frozen=True):
    """Request: send a part of a snapshot that covers the slots below `below`, from `offset` on."""

    number: Number
    reader: Number
    """A random ID for one download. The node keeps the snapshot for this reader."""

    below: Number
    offset: Number


class Answered(Wire, tag="answered", frozen=True):
    """Reply: the outcome of a command or query."""

    number: int
    outcome: _AnyOutcome


class AnsweredAt(Answered, tag="answered at", frozen=True):
    """Reply: like `Answered`. Of the results that a node sends together, the first has this."""

    position: Position


class Recalled(Wire, tag="recalled", frozen=True):
    """Reply to `Recall`, with the node's current position."""

    number: int
    position: Position
    digest: bytes
    """That of the earlier position, or empty if the node cannot tell."""


class Unchanged(Wire, tag="unchanged", frozen=True):
    """Reply: a poll has ended, and its result is still the known one."""

    number: int
    offer: Annotated[float, Meta(ge=0)] = 0.0
    """The timeout that the next poll may ask for, in seconds."""


class AppliedBelow(Wire, tag="applied below", frozen=True):
    """Reply: the first slot that the node has not applied."""

    number: int
    slot: int


class Identified(Wire, tag="identified", frozen=True):
    """Reply to `Identify`."""

    number: int
    node: NodeInfo


class Echoed(Wire, tag="echoed", frozen=True):
    """Reply to `Echo`."""

    number: int
    padding: Padding


class MetricsReport(Wire, tag="metrics", frozen=True):
    """Reply to `AskForMetrics`."""

    number: int
    metrics: NodeMetrics


class FindingsReport(Wire, tag="findings", frozen=True):
    """Reply to `AskForFindings`."""

    number: int
    findings: bytes
    """The `Findings` in msgpack. Only the `paxos` command needs their types."""


class TrustReport(Wire, tag="trust", frozen=True):
    """Reply to `AskForTrust`."""

    number: int
    trust: TrustStatus


class Done(Wire, tag="done", frozen=True):
    """Reply: the requested change has completed or started."""

    number: int


class NotLeader(Wire, tag="not leader", frozen=True):
    """Reply: the request had no effect. Retry it on the named node, if there is one."""

    number: int
    node_id: str
    address: str


class Overloaded(Wire, tag="overloaded", frozen=True):
    """Reply: the request had no effect. Retry it later."""

    number: int


class Unclear(Wire, tag="unclear", frozen=True):
    """Reply: the command's outcome is unknown. Retry it with the same sequence number.

    This is also sent in place of a result if the client has too many unread replies.
    """

    number: int


class Declined(Wire, tag="declined", frozen=True):
    """Reply: the request had no effect, and retrying will not help."""

    number: int
    reason: Reason


class ClusterFull(Declined, tag="cluster full", frozen=True):
    """Reply: like `Declined`, because the cluster has no room for the command's data."""


class MigrationFailed(Wire, tag="migration failed", frozen=True):
    """Reply: a migration has failed. Unlike `Declined`, this covers earlier attempts too."""

    number: int
    reason: Reason


class Migrating(Wire, tag="migrating", frozen=True):
    """Reply: the migrations of an activation have not ended. Send the same request again."""

    number: int


class Denied(Declined, tag="denied", frozen=True):
    """Reply: like `Declined`, because of the client's token."""


class SnapshotPart(Wire, tag="snapshot part", frozen=True):
    """Reply: a part of a snapshot. A changed description means that the snapshot was replaced."""

    number: int
    machine: str
    """The name of the log's state machine."""

    description: bytes
    data: bytes


class HistoryPart(Wire, tag="history part", frozen=True):
    """Reply: a part of an encoded `HistoryPage`. A changed checksum means that it has changed."""

    number: int
    size: int
    checksum: int
    data: bytes


class LogStatus(Wire, tag="log state", frozen=True):
    """The status of a log node."""

    number: int
    node_id: str
    incarnation: str
    leads: bool
    leader: str
    """The leader, as far as this node knows, or an empty string."""

    promised: str
    chosen_below: int
    applied_below: int
    snapshot_below: int
    first_kept: int
    members: tuple[tuple[str, str, str], ...]
    digest: bytes
    """The digest of all applied entries and results. It matches on nodes at the same slot."""

    syncs: int
    version: int
    """The highest command version that this node's code supports."""

    active_version: int
    """The active command version, as of the last entry that this node has applied."""


LogCall: TypeAlias = (
    Submit
    | Ask
    | Poll
    | AskAppliedBelow
    | AskForMembers
    | AskForTransfer
    | AskToActivate
    | AskToAcknowledge
    | AskToCompare
    | AskLogStatus
    | Identify
    | Recall
    | AskForMetrics
    | Echo
    | AskForFindings
    | AskForTrust
    | AskForSnapshot
    | Introduce
    | AskForHistory
)
LogReply: TypeAlias = (
    Answered
    | AnsweredAt
    | Recalled
    | Unchanged
    | AppliedBelow
    | Done
    | NotLeader
    | Overloaded
    | Unclear
    | Declined
    | Denied
    | ClusterFull
    | MigrationFailed
    | Migrating
    | LogStatus
    | Identified
    | MetricsReport
    | Echoed
    | FindingsReport
    | TrustReport
    | SnapshotPart
    | HistoryPart
)
