"""Messages between nodes, and events for the application.

In order: proposals and their IDs, the messages of *Paxos Made Simple*, the messages of leader
election, the envelopes that carry them, and events.

Messages and events are immutable, and generic in the type of the value that nodes agree on. That
value must be immutable and hashable, too. It is only compared for equality, so 0, "", b"" and None
are values like any other.
"""

import enum
from collections.abc import Hashable, Iterable
from dataclasses import fields
from functools import cache
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    Literal,
    NamedTuple,
    TypeAlias,
    TypeVar,
    cast,
)

from msgspec import Meta

from paxos.errors import FaultError, MisuseError
from paxos.immutable import Encodable, Immutable

V = TypeVar("V", bound=Hashable)


# Types of fields, with their limits. `codec` checks these when it decodes a message or a state.

MAX_NAME_LENGTH = 64
"""The maximum length of a cluster name, node ID or incarnation, in characters."""

MAX_NUMBER = (1 << 63) - 1
"""The highest ballot number. A million ballots a second would take 292,000 years to reach it."""

Name = Annotated[str, Meta(min_length=1, max_length=MAX_NAME_LENGTH)]
Number = Annotated[int, Meta(ge=0, le=MAX_NUMBER)]
Seconds = Annotated[float, Meta(ge=-1.7976931348623157e308, le=1.7976931348623157e308)]
"""A finite number of seconds."""


# Proposals.


class ProposalID(NamedTuple):
    """The number of a proposal, made unique by the ID of the node that issues it.

    >>> ProposalID(2, "A") > ProposalID(1, "B") > ProposalID(1, "A")
    True
    """

    number: Number
    node_id: Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]

    def __str__(self) -> str:
        return f"{self.number}.{self.node_id}" if self.number else "none"

    def next_for(self, node_id: str) -> ProposalID:
        """Return the lowest ID of `node_id` above this one, whatever the order of node IDs."""
        return ProposalID(self.number + 1, node_id)


NO_PROPOSAL = ProposalID(0, "")
"""Lower than every real ID, whose numbers start at 1. It avoids comparisons with `None`."""

IDOrNone = Annotated[ProposalID, "or NO_PROPOSAL"]
"""A real ID or `NO_PROPOSAL`. If a field is a plain `ProposalID`, `codec` accepts only real IDs."""


class Proposal[V: Hashable](Encodable):
    """A value, and the ID under which it is proposed."""

    id: ProposalID
    value: V


class Absent(enum.Enum):
    """Markers for "no value" and "no proposal". They are truthy, and distinct from None."""

    NO_VALUE = "no value"
    NOTHING_ACCEPTED = "nothing accepted"
    NOTHING_CHOSEN = "nothing chosen"

    def __repr__(self) -> str:
        return self.name


NO_VALUE: Final = Absent.NO_VALUE
NOTHING_ACCEPTED: Final = Absent.NOTHING_ACCEPTED
NOTHING_CHOSEN: Final = Absent.NOTHING_CHOSEN

NoValue: TypeAlias = Literal[Absent.NO_VALUE]
NothingAccepted: TypeAlias = Literal[Absent.NOTHING_ACCEPTED]
NothingChosen: TypeAlias = Literal[Absent.NOTHING_CHOSEN]


# Paxos. Phase 1 is Prepare and Promise, phase 2 Accept and Accepted (*Paxos Made Simple*, 2.2).


class Binding(Encodable):
    """The base class of messages that may be sent only after the sender's state is durable.

    A Prepare must wait because its number must never be reused after a crash. A Promise and a vote
    must wait because they bind the acceptor (*Paxos Made Simple*, 2.5: "before actually sending").
    """


class Prepare(Binding, tag="prepare"):
    """Phase 1a: "promise me to accept nothing below this ID, and tell me what you accepted"."""

    id: ProposalID


class Promise[V: Hashable](Binding):
    """Phase 1b: the promise, with the highest-numbered proposal that the sender has accepted.

    It has no tag, because `codec` encodes it in another form, with null for "nothing accepted".
    """

    id: ProposalID
    accepted: Proposal[V] | NothingAccepted


class Accept[V: Hashable](Encodable, tag="accept"):
    """Phase 2a: "accept this proposal". Goes to every acceptor, not only to those that promised."""

    proposal: Proposal[V]


class Accepted[V: Hashable](Binding, tag="accepted"):
    """Phase 2b: a vote. A value is chosen once a quorum has voted for it in one ballot."""

    proposal: Proposal[V]


class Nack(Encodable, tag="nack"):
    """A refusal: "I have promised a higher ID." Only a hint; dropping it costs nothing but time.

    *Paxos Made Simple*, 2.2: an acceptor that ignores a request should probably tell its proposer.
    """

    id: ProposalID
    promised: ProposalID


class Chosen[V: Hashable](Encodable, tag="chosen"):
    """Announces the chosen value (*Paxos Made Simple*, 2.3: a distinguished learner)."""

    proposal: Proposal[V]


# Progress: see `heartbeat`.


class Request[V: Hashable](Encodable, tag="request"):
    """A value for the leader to propose. A node that has no value adopts and forwards it."""

    value: V


class Heartbeat(Encodable, tag="heartbeat"):
    """A periodic message to all members. It asks "do you follow me?" or "may I lead?"."""

    leading: IDOrNone
    """The ballot that the sender leads; `NO_PROPOSAL` if it asks whether it may lead."""

    round: Seconds
    """When this round started, in seconds on the sender's clock. Only the sender uses it."""


class HeartbeatAnswer(Encodable, tag="heartbeat answer"):
    """The reply to a `Heartbeat`."""

    follows: IDOrNone
    """The ballot of the leader that the sender follows, or `NO_PROPOSAL` if there is none."""

    round: Seconds
    """The `round` of the heartbeat that this answers."""


# Messages that must wait until the state is on disk, and messages that need not.

Waiting: TypeAlias = Prepare | Promise[V] | Accepted[V]
"""Messages that wait for the disk: all that are `Binding`."""

Free: TypeAlias = Accept[V] | Nack | Chosen[V] | Request[V] | Heartbeat | HeartbeatAnswer
"""Messages that may be sent immediately: they remain true even if the sender crashes right now.

An Accept qualifies, because its Prepare was durable before it was sent. The others report
decisions, or are only hints.
"""

Message: TypeAlias = Waiting[V] | Free[V]

MESSAGES: Final = (
    Prepare,
    Promise,
    Accept,
    Accepted,
    Nack,
    Chosen,
    Request,
    Heartbeat,
    HeartbeatAnswer,
)


# Envelopes.

FORMAT_VERSION = 1
"""The version of the message format. A node drops envelopes of any other version."""


class Identity(Immutable):
    """The identity of a node. The incarnation is a random ID, generated with the node's store."""

    cluster: str
    node_id: str
    incarnation: str
    epoch: int = 0
    """The configuration of the cluster that the node belongs to. With fixed members it is always 0.
    """


M_co = TypeVar("M_co", covariant=True)


class Envelope(Immutable, Generic[M_co]):  # noqa: UP046 - pyright would infer invariance
    """A message on its way from one node to another, or to itself."""

    sender: Identity
    recipient: str
    message: M_co
    version: int = FORMAT_VERSION


class CheckedEnvelope[M](Envelope[M]):
    """An envelope whose message a codec has validated, so that the node need not do it again."""


# Events: what a node reports to its application.


class ValueChosen[V: Hashable](Immutable):
    """This node has learned that the proposal is chosen. The decision is final."""

    proposal: Proposal[V]

    def __str__(self) -> str:
        return f"knows that {self.proposal.value!r} is chosen, under {self.proposal.id}"


class BallotLost(Immutable):
    """This node's ballot can no longer win: too many members refused it. Wait, then try again."""

    id: ProposalID
    promised: ProposalID
    """The highest promise that the refusing acceptors reported."""

    def __str__(self) -> str:
        return f"has lost its ballot {self.id}: {self.promised} was promised"


class LeadershipAcquired(Immutable):
    """A phase-1 quorum has promised this node's ballot: it leads until it learns otherwise."""

    id: ProposalID

    def __str__(self) -> str:
        return f"leads with ballot {self.id}"


class LeadershipLost(Immutable):
    """This node has stopped leading. Its proposals may still be chosen."""

    id: ProposalID
    reason: str

    def __str__(self) -> str:
        return f"stopped leading ballot {self.id}: {self.reason}"


class LeaderChanged(Immutable):
    """This node now follows another leader, or none if the ballot is `NO_PROPOSAL`."""

    leader: ProposalID

    def __str__(self) -> str:
        return f"follows ballot {self.leader}" if self.leader.number else "has no leader"


class EnvelopeRefused(Immutable):
    """An envelope was dropped, because it is addressed to another node or cannot be genuine."""

    sender: Identity
    reason: str

    def __str__(self) -> str:
        return f"has dropped an envelope from {self.sender.node_id}: {self.reason}"


class Stopped(Immutable, gc=True):
    """The machine has stopped permanently. It handles and sends no further messages."""

    error: FaultError

    def __str__(self) -> str:
        return f"has stopped: {self.error}"


Event: TypeAlias = (
    ValueChosen[V]
    | BallotLost
    | LeadershipAcquired
    | LeadershipLost
    | LeaderChanged
    | EnvelopeRefused
    | Stopped
)


# Helpers.


def flaw_in(message: Any, kinds: tuple[type, ...]) -> str | None:
    """Return why a message is not a valid one of these kinds, or None if it is.

    For example, a JSON transport may have turned its tuples or proposal IDs into lists.
    """
    if not isinstance(message, kinds):
        return f"{message!r} is not a message for this kind of node"
    try:
        hash(message)
    except TypeError as error:
        return f"{error}: values must be hashable"
    for name, is_id in _fields_with_proposals(cast("Any", type(message))):
        field_value = getattr(message, name)
        flaw = _flaw_in_id(field_value) if is_id else _flaw_in_proposals(field_value)
        if flaw is not None:
            return flaw
    return None


def _flaw_in_id(id: object) -> str | None:
    match id:
        case ProposalID(number=int(), node_id=str()):
            return None
        case _:
            return f"{id!r} is not a ProposalID of a number and a name"


def _flaw_in_proposals(part: Any) -> str | None:
    """Return why a field that holds proposals is invalid, or None if it is valid."""
    match part:
        case Proposal(id, value):
            if value != value:  # noqa: PLR0124 - NaN would look like data corruption
                return f"{value!r} does not equal itself"
            return _flaw_in_id(id)
        case Absent.NOTHING_ACCEPTED:
            return None
        case [int(), proposal]:  # the vote of one slot
            return _flaw_in_proposals(proposal)
        case [*items]:
            for item in items:
                flaw = _flaw_in_proposals(item)
                if flaw is not None:
                    return flaw
            return None
        case _:
            return f"{part!r} is not a Proposal"


@cache
def _fields_with_proposals(kind: Any) -> list[tuple[str, bool]]:
    """Return each field that holds a proposal ID or proposals, and whether it is an ID field."""
    found: list[tuple[str, bool]] = []
    for field in fields(kind):
        if "Proposal" in str(field.type):
            is_id = field.type in (ProposalID, IDOrNone)
            found.append((field.name, is_id))
    return found


class CompactIDs:
    """Packs proposal IDs into integers that sort in the same order.

    The high bits hold the number, and the low bits hold the node's index among the sorted node IDs.
    Every node must therefore be given the same members. `NO_PROPOSAL` is 0.

    >>> compact = CompactIDs(["A", "B", "C"], bits=16)
    >>> compact.pack(ProposalID(5, "C"))
    22
    >>> compact.unpack(22)
    ProposalID(number=5, node_id='C')
    """

    __slots__ = ("_index_bits", "_index_of", "_node_ids", "max_number")

    def __init__(self, node_ids: Iterable[str], bits: int = 64) -> None:
        """Take all node IDs that may ever propose, and the integer's size in bits.

        Raises:
            MisuseError: A node ID appears twice, or no bits are left for the number.
        """
        self._node_ids = tuple(sorted(node_ids))
        self._index_of = {node_id: index for index, node_id in enumerate(self._node_ids)}
        if not self._node_ids or len(self._index_of) != len(self._node_ids):
            raise MisuseError("node IDs must be unique, and at least one is required")
        self._index_bits = (len(self._node_ids) - 1).bit_length()
        if bits <= self._index_bits:
            raise MisuseError(f"{bits} bits leave no room for the ballot number: increase `bits`")
        self.max_number = (1 << (bits - self._index_bits)) - 1

    def pack(self, proposal_id: ProposalID) -> int:
        """Return the integer for this ID. Raises `MisuseError` if the ID does not fit."""
        if proposal_id == NO_PROPOSAL:
            return 0
        number, node_id = proposal_id
        if node_id not in self._index_of:
            raise MisuseError(f"{node_id!r} is not one of {self._node_ids}")
        if not 1 <= number <= self.max_number:
            raise MisuseError(f"number {number} is not within 1..{self.max_number}: use more bits")
        return (number << self._index_bits) | self._index_of[node_id]

    def unpack(self, packed: int) -> ProposalID:
        """Return the ID that was packed. Raises `MisuseError` for an integer not made by `pack`."""
        if packed == 0:
            return NO_PROPOSAL
        number = packed >> self._index_bits
        index = packed & ((1 << self._index_bits) - 1)
        if not 1 <= number <= self.max_number or index >= len(self._node_ids):
            raise MisuseError(f"{packed} is not a valid proposal ID for {self._node_ids}")
        return ProposalID(number, self._node_ids[index])
