"""The requests and replies of log clients.

In format version 1, each message is an array that starts with a tag. The client numbers each
request, and the reply repeats the number.
"""

from collections.abc import Iterator
from typing import Annotated, TypeAlias

from msgspec import Meta

from paxos.codec.decision import MAX_NAME_LENGTH, Name, Number, Value, Wire
from paxos.log.entries import MAX_ADDRESS_LENGTH, MAX_MEMBERS
from paxos.state_machine.sessions import Outcome

Address = Annotated[str, Meta(max_length=MAX_ADDRESS_LENGTH)]
Incarnation = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
Reason = Annotated[str, Meta(max_length=1000)]

MemberFields: TypeAlias = tuple[Name, Incarnation, Address]
"""Node ID, incarnation (empty if it is not known), address."""


def numbers_from(start: int) -> Iterator[int]:
    """Count from `start`. Unlike `itertools.count`, the iterator can be copied."""
    return iter(range(start, 1 << 63))


class Submit(Wire, tag="submit", frozen=True):
    """Request: append a session request to the log, and reply once it is applied."""

    number: Number
    request: Value


class TimedSubmit(Submit, tag="timed submit", frozen=True):
    """Request: like `Submit`, with what a busy leader needs to schedule it. See `admission`."""

    time_left: Annotated[float, Meta(ge=0)]
    """For how many more seconds the caller waits for the reply. It may be infinite."""

    is_urgent: bool
    """Whether it overtakes all queued commands, including the same client's."""


class Ask(Wire, tag="ask", frozen=True):
    """Request: run a query. Unless `stale`, it sees all previously acknowledged commands."""

    number: Number
    query: Value
    stale: bool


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


class ForceMembers(AskForMembers, tag="force members", frozen=True):
    """Request: like `AskForMembers`, even if the reachable members would not form a quorum."""


class AskForTransfer(Wire, tag="transfer", frozen=True):
    """Request: transfer leadership to this member."""

    number: Number
    node_id: Name


UNIQUE_NUMBERS = range(1 << 61, 1 << 62)
"""An `AskToActivate` with a random one of these numbers is recognized if it is sent again."""


class AskToActivate(Wire, tag="activate", frozen=True):
    """Request: activate this command version, if all nodes support it."""

    number: Number
    version: Number


class AskToAcknowledge(Wire, tag="acknowledge", frozen=True):
    """Request: accept all differences between the results of the nodes so far."""

    number: Number


class AskLogStatus(Wire, tag="log status", frozen=True):
    """Request: report the node's status."""

    number: Number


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
    outcome: Outcome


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


CLUSTER_FULL_PREFIX = "the cluster is full: "
"""Starts the `reason` if there is no memory for a command. Clients match it byte for byte."""


class Denied(Declined, tag="denied", frozen=True):
    """Reply: like `Declined`, because of the client's token. Earlier releases have no tokens."""


class SnapshotPart(Wire, tag="snapshot part", frozen=True):
    """Reply: a part of a snapshot. A changed description means that the snapshot was replaced."""

    number: int
    machine: str
    """The name of the log's state machine."""

    description: bytes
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
    | TimedSubmit
    | Ask
    | AskForMembers
    | ForceMembers
    | AskForTransfer
    | AskToActivate
    | AskToAcknowledge
    | AskLogStatus
    | AskForSnapshot
)
LogReply: TypeAlias = (
    Answered
    | Done
    | NotLeader
    | Overloaded
    | Unclear
    | Declined
    | Denied
    | LogStatus
    | SnapshotPart
)
