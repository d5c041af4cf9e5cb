"""Messages between clients and nodes of a log, and between nodes about snapshots.

This is format version 1: arrays, told apart by their tags. The client numbers each call, and the
answer repeats the number.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, TypeAlias

from msgspec import Meta

from paxos.codec.decision import MAX_NAME_LENGTH, Name, Number, Value, Wire
from paxos.codec.log import MAX_ADDRESS_LENGTH, MAX_MEMBERS
from paxos.state_machine.sessions import Outcome

Address = Annotated[str, Meta(max_length=MAX_ADDRESS_LENGTH)]
Incarnation = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
Reason = Annotated[str, Meta(max_length=1000)]

MemberFields: TypeAlias = tuple[Name, Incarnation, Address]
"""Node ID, incarnation (empty if it is not known), address."""


def numbers_from(start: int) -> Iterator[int]:
    """Number calls from here on. Unlike `itertools.count`, the numbers can be copied."""
    return iter(range(start, 1 << 63))


class Submit(Wire, tag="submit", frozen=True):
    """Put this request into the log, and answer when it is applied."""

    number: Number
    request: Value


class Ask(Wire, tag="ask", frozen=True):
    """Answer this query. Unless `stale`, the answer reflects all commands acknowledged before."""

    number: Number
    query: Value
    stale: bool


class AskForMembers(Wire, tag="members", frozen=True):
    """Change the members to these."""

    number: Number
    members: Annotated[tuple[MemberFields, ...], Meta(min_length=1, max_length=MAX_MEMBERS)]
    instead_of: Annotated[tuple[MemberFields, ...], Meta(max_length=MAX_MEMBERS)] = ()
    """If not empty: change them only if these are the current members. So of two clients that
    change the members at once, one is told that its list is outdated."""

    phase1: Number = 0
    """How many promises make a quorum from then on. If both phases are 0, quorums stay as they are.
    """

    phase2: Number = 0
    """How many votes make a quorum."""


class AskForTransfer(Wire, tag="transfer", frozen=True):
    """Hand the leadership over to this member."""

    number: Number
    node_id: Name


class AskToActivate(Wire, tag="activate", frozen=True):
    """Let the log activate this version of the commands, if all nodes know it."""

    number: Number
    version: Number


class AskLogStatus(Wire, tag="log status", frozen=True):
    """Report this node's status."""

    number: Number


class AskForSnapshot(Wire, tag="snapshot", frozen=True):
    """Send a part of a snapshot that holds all slots below `below`, from byte `offset` on."""

    number: Number
    reader: Number
    """A random number, the same in all calls for one snapshot. The node keeps it for this reader.
    """

    below: Number
    offset: Number


class Answered(Wire, tag="answered", frozen=True):
    """The command was applied, or the query answered, with this outcome."""

    number: int
    outcome: Outcome


class Done(Wire, tag="done", frozen=True):
    """The requested change has happened or has begun."""

    number: int


class NotLeader(Wire, tag="not leader", frozen=True):
    """Nothing was done: ask the named node, if there is one."""

    number: int
    node_id: str
    address: str


class Overloaded(Wire, tag="overloaded", frozen=True):
    """Nothing was done: ask again later."""

    number: int


class Unclear(Wire, tag="unclear", frozen=True):
    """The command was proposed, but its outcome is unknown. Repeat it with the same number.

    Also sent if the client had too many unread answers.
    """

    number: int


class Declined(Wire, tag="declined", frozen=True):
    """Nothing was done, and asking again would not help."""

    number: int
    reason: Reason


class SnapshotPart(Wire, tag="snapshot part", frozen=True):
    """A part of a snapshot. It is another snapshot than before if the description differs."""

    number: int
    machine: str
    """The name of the log's state machine."""

    description: bytes
    data: bytes


class LogStatus(Wire, tag="log state", frozen=True):
    """A node's report on itself."""

    number: int
    node_id: str
    incarnation: str
    leads: bool
    leader: str
    """The leader, as far as this node knows, or an empty text."""

    promised: str
    chosen_below: int
    applied_below: int
    snapshot_below: int
    first_kept: int
    members: tuple[tuple[str, str, str], ...]
    digest: bytes
    """The digest of all applied entries and answers: equal on nodes that have applied the same
    slots."""

    syncs: int
    version: int
    """The newest version of the commands that this node's code knows."""

    active_version: int
    """The version that the log has activated, as far as this node has applied it."""


class Offer(Wire, tag="offer", frozen=True):
    """The sender's log no longer has the entries you need. It has a snapshot of all slots below."""

    chosen_below: Number
    size: Number
    description: Value


class Want(Wire, tag="want", frozen=True):
    """Send the offered snapshot, from this byte on."""

    chosen_below: Number
    offset: Number


class Piece(Wire, tag="piece", frozen=True):
    """A part of the snapshot. `rollback_detection` also sends its reports in this form."""

    chosen_below: Number
    offset: Number
    data: Value


LogCall: TypeAlias = (
    Submit | Ask | AskForMembers | AskForTransfer | AskToActivate | AskLogStatus | AskForSnapshot
)
LogReply: TypeAlias = (
    Answered | Done | NotLeader | Overloaded | Unclear | Declined | LogStatus | SnapshotPart
)
Part: TypeAlias = Offer | Want | Piece
