"""The messages between the nodes of a log: those of `paxos.messages`, with slots.

To add a message, define its class here, with a tag and a `__str__`. Derive it from `Binding` if it
must wait for the disk, and list it in `LogWaiting` or `LogFree`. The codec, the simulator and the
explorer read those lists.

`PrepareFrom` and `PromiseFrom` cover many slots. Every other message of the algorithm concerns one
slot, or reports which slots are chosen.
"""

from collections.abc import Hashable
from typing import Annotated, Final, TypeAlias, get_args, get_origin

from msgspec import Meta

from paxos.immutable import Encodable
from paxos.log.entries import NO_OP, C, Change, Commands, Entry
from paxos.messages import (
    NO_PROPOSAL,
    Binding,
    Heartbeat,
    HeartbeatAnswer,
    IDOrNone,
    Nack,
    Number,
    Proposal,
    ProposalID,
    Seconds,
)

MAX_READS: Final = 4096
"""The maximum number of waiting reads. Rounds are quick, so thousands indicate overload."""

ReadNumbers = Annotated[tuple[Number, ...], Meta(min_length=1, max_length=MAX_READS)]

MAX_PAGE: Final = 1024
"""The maximum number of entries in one message."""

EVERY_LATER_SLOT: Final = 1 << 62
"""The end of a promise for all slots from its first one on. No log grows that long."""


def text_of_entry(entry: object) -> str:
    """Describe an entry in a word or two."""
    match entry:
        case Commands(commands):
            return " ".join(map(str, commands))
        case Change(configuration):
            return "members " + "+".join(member.node_id for member in configuration.members)
        case _:  # a user's own classes may propose anything
            return "no-op" if entry == NO_OP else str(entry)


def text_of_proposal[C: Hashable](proposal: Proposal[Entry[C]]) -> str:
    """Describe what is proposed in a slot, in a few words."""
    return f"{text_of_entry(proposal.value)} under {proposal.id}"


class PrepareFrom(Binding, tag="prepare from"):
    """Phase 1a for every slot from `slot` on (PMS 3: one message for infinitely many instances)."""

    id: ProposalID
    slot: Number
    handed_over_by: IDOrNone = NO_PROPOSAL
    """The ballot of the leader that requested this handover. Its followers may then abandon it."""

    def __str__(self) -> str:
        return f"prepare {self.id} from slot {self.slot} on"


class PromiseFrom[C: Hashable](Binding, tag="promise from"):
    """Phase 1b for the slots from `slot` up to, but not including, `end`.

    This is one page of a promise: it covers those slots and no others, and reports everything that
    the sender has accepted in them. Another `PrepareFrom` requests the next page.
    """

    id: ProposalID
    slot: Number
    end: Number
    chosen_below: Number
    """All earlier slots are chosen. The sender reports no votes for them, so it promises nothing
    there. A leader must learn their entries before it proceeds.
    """

    accepted: Annotated[
        tuple[tuple[Number, Proposal[Entry[C]]], ...], Meta(max_length=MAX_PAGE)
    ] = ()
    """Sorted by slot."""

    def __str__(self) -> str:
        until = "" if self.end == EVERY_LATER_SLOT else f" up to slot {self.end - 1}"
        votes = "".join(f", {slot}: {text_of_proposal(vote)}" for slot, vote in self.accepted)
        return f"promise {self.id} from slot {self.slot} on{until}{votes}"


class AcceptIn[C: Hashable](Encodable, tag="accept"):
    """Phase 2a in one slot."""

    slot: Number
    proposal: Proposal[Entry[C]]

    def __str__(self) -> str:
        return f"accept in slot {self.slot}: {text_of_proposal(self.proposal)}"


class AcceptedIn(Binding, tag="accepted"):
    """Phase 2b in one slot. The leader knows what it proposed under this ID."""

    slot: Number
    id: ProposalID

    def __str__(self) -> str:
        return f"accepted in slot {self.slot}: {self.id}"


class ChosenBelow(Encodable, tag="chosen below"):
    """The leader of this ballot knows that all slots below `slot` are chosen.

    A vote under this same ballot has the chosen value. Any other vote proves nothing (Ongaro and
    Ousterhout's quiz, question 4), so its node must request the entry.
    """

    id: IDOrNone
    """`NO_PROPOSAL` if the sender does not lead. No vote has this ballot."""

    slot: Number

    def __str__(self) -> str:
        return f"all below slot {self.slot} is chosen, says the leader of {self.id}"


class Learn(Encodable, tag="learn"):
    """Ask for the decisions from this slot on. The sender knows all earlier ones."""

    slot: Number

    def __str__(self) -> str:
        return f"what is chosen from slot {self.slot} on?"


class SavedBelow(Binding, tag="saved below"):
    """Notify a removed member that all slots below `slot` are chosen and on the sender's disk.

    The current members decide from that slot on. Removed members are needed until enough of the
    current ones have sent this, because no other node could finish the earlier slots.
    """

    slot: Number

    def __str__(self) -> str:
        return f"all below slot {self.slot} is chosen, and saved here"


class Decisions[C: Hashable](Encodable, tag="decisions"):
    """The decisions in the slots from `slot` on, without a gap."""

    slot: Number
    proposals: Annotated[tuple[Proposal[Entry[C]], ...], Meta(max_length=MAX_PAGE)]
    chosen_below: Number
    """The first slot that the sender has not learned. If it is beyond this page, more follow."""

    def __str__(self) -> str:
        chosen = ", ".join(map(text_of_proposal, self.proposals))
        return f"chosen from slot {self.slot} on: {chosen}"


class Confirm(Encodable, tag="confirm"):
    """Ask whether this ballot is still the highest one promised: a round for all waiting reads."""

    id: ProposalID
    round: Number
    """The round's number, which is unique within this ballot and process."""


class Confirmed(Encodable, tag="confirmed"):
    """The reply to `Confirm`: the sender has promised no higher ballot."""

    id: ProposalID
    round: Number
    lease: Seconds = 0.0
    """For how many seconds, by its own clock, the sender will promise nothing to other nodes (see
    `reads`). 0 without a read lease.
    """


class AskToRead(Encodable, tag="ask to read"):
    """Ask the leader which slots a follower must apply before it serves these reads."""

    numbers: ReadNumbers


class ReadFrom(Encodable, tag="read from"):
    """The reply to `AskToRead`: serve these reads once all slots below `slot` are applied."""

    numbers: ReadNumbers
    slot: Number


class TakeOver(Encodable, tag="take over"):
    """Transfer this ballot's leadership to the recipient, once it has caught up."""

    id: ProposalID
    slot: Number
    """The recipient must first learn all earlier slots, so that it can lead without a delay."""


LogWaiting: TypeAlias = PrepareFrom | PromiseFrom[C] | AcceptedIn | SavedBelow

LogFree: TypeAlias = (
    AcceptIn[C]
    | Nack
    | ChosenBelow
    | Learn
    | Decisions[C]
    | Confirm
    | Confirmed
    | AskToRead
    | ReadFrom
    | TakeOver
    | Heartbeat
    | HeartbeatAnswer
)
"""`Confirmed` concerns a promise, but need not wait for the disk. The promise in memory is at least
as high as the one on disk, so the sender has promised nothing higher, saved or not.
"""

LogMessage: TypeAlias = LogWaiting[C] | LogFree[C]

LOG_MESSAGES: Final = tuple[type, ...](get_origin(kind) or kind for kind in get_args(LogMessage))
