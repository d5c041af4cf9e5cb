"""The safety invariants, which hold regardless of what the network, disks and clocks do.

A run is a growing set of *facts*: proposed values, sent messages and learned values. An invariant
examines one new fact together with all earlier ones, and returns a description of the violation, or
None. So the simulator can check it after every effect, and the explorer can cache the result.

Each invariant ("always") has a coverage condition ("sometimes"). A run that never meets the
condition has not exercised the invariant.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any, TypeAlias

from paxos.immutable import Immutable
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Message,
    Nack,
    NothingAccepted,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import DurableState
from paxos.quorum import Quorums


class Proposed(Immutable):
    """An application asked a node to propose this value."""

    node_id: str
    value: str


@dataclass(frozen=True)
class Sent:
    """A node sent a message."""

    sender: str
    message: Message[str]
    disk: DurableState[str] | None = field(default=None, compare=False)
    """The sender's durable state at that moment, or None if it was not read."""


class Learned(Immutable):
    """A node reported to its application that this proposal is chosen."""

    node_id: str
    proposal: Proposal[str]


Fact: TypeAlias = Proposed | Sent | Learned
Facts: TypeAlias = Collection[Fact]


class Moment(Immutable):
    """The input to an invariant: a new fact, together with all earlier ones."""

    quorums: Quorums
    before: Facts
    new: Fact

    def sent(self, kind: Any, by: str | None = None) -> list[Any]:
        """Return the earlier messages of a given type, optionally only those sent by one node."""
        sent = (fact for fact in self.before if isinstance(fact, Sent))
        return [f.message for f in sent if isinstance(f.message, kind) and by in (None, f.sender)]

    @property
    def message(self) -> Any:
        """The message that the new fact records, or the fact itself if it is not a message."""
        return about(self.new)


class Invariant(Immutable):
    """A property that must always hold, and a situation that exercises it.

    Invariants about time, disks or clients have no check functions, because the simulator checks
    them itself.
    """

    id: str
    always: str
    source: str
    sometimes: str
    kinds: tuple[type[Any], ...] = ()
    """The types of messages or other facts to which the invariant applies."""

    by: Callable[[Fact, Fact], bool] = lambda new, old: False
    """Whether the result for a new fact depends on a given earlier fact. Only a search that caches
    results uses this.
    """

    broken_by: Callable[[Moment], str | None] = lambda moment: None
    """A function that describes the violation that a new fact causes, or returns None."""

    reached_by: Callable[[Moment], bool] = lambda moment: False
    """Whether the new fact meets the "sometimes" condition."""

    def judges(self, new: Fact) -> bool:
        """Whether the invariant applies to a new fact."""
        return isinstance(about(new), self.kinds)


def about(fact: Fact) -> Any:
    """Return the message of a `Sent` fact, or any other fact unchanged."""
    return getattr(fact, "message", fact)


def _is_any(*kinds: type[Any]) -> Callable[[Fact, Fact], bool]:
    return lambda new, old: isinstance(about(old), kinds)


def _is_own(kind: type[Any]) -> Callable[[Fact, Fact], bool]:
    return lambda new, old: isinstance(about(old), kind) and _sender(old) == _sender(new)


def _sender(fact: Fact) -> str:
    return fact.sender if isinstance(fact, Sent) else fact.node_id


def chosen_proposals(quorums: Quorums, facts: Facts) -> list[Proposal[str]]:
    """Return the proposals accepted by a phase-2 quorum, whether or not any node knows it."""
    voters: dict[Proposal[str], set[str]] = {}
    for fact in facts:
        if isinstance(fact, Sent) and isinstance(fact.message, Accepted):
            voters.setdefault(fact.message.proposal, set()).add(fact.sender)
    chosen = [proposal for proposal, who in voters.items() if quorums.has_phase2(who)]
    return sorted(chosen, key=lambda proposal: (proposal.id, proposal.value))


def _agreement(moment: Moment) -> str | None:
    facts = [*moment.before, moment.new]
    learned = [fact.proposal for fact in facts if isinstance(fact, Learned)]
    for one, other in combinations(chosen_proposals(moment.quorums, facts) + learned, 2):
        if one.value != other.value:
            return f"{one.value!r} is chosen under {one.id}, and {other.value!r} under {other.id}"
    return None


def _chosen_twice(moment: Moment) -> bool:
    return len({p.id for p in chosen_proposals(moment.quorums, [*moment.before, moment.new])}) > 1


def _validity(moment: Moment) -> str | None:
    value = moment.message.proposal.value
    if any(isinstance(fact, Proposed) and fact.value == value for fact in moment.before):
        return None
    return f"{_sender(moment.new)} sends {value!r}, which nobody proposed"


def _choice_of_two(moment: Moment) -> bool:
    """Whether the new fact is a vote for one value after a different value was proposed."""
    new = moment.message
    values = {old.proposal.value for old in moment.sent(Accept | Accepted)}
    return bool(values - {new.proposal.value}) and isinstance(new, Accepted)


def _one_value_an_id(moment: Moment) -> str | None:
    proposal = moment.message.proposal
    for other in (message.proposal for message in moment.sent(Accept | Accepted)):
        if other.id == proposal.id and other.value != proposal.value:
            return f"{other.value!r} and {proposal.value!r} are proposed under one ID, {other.id}"
    return None


def _promise_kept(moment: Moment) -> str | None:
    if isinstance(moment.message, Nack):
        return None
    id = about(moment.new).proposal.id
    voter = _sender(moment.new)
    for promise in moment.sent(Promise, voter):
        if promise.id > id:
            return f"{voter} promised {promise.id}, and afterwards votes for {id}"
    return None


def _promise_tells_all(moment: Moment) -> str | None:
    promise = moment.message
    voter = _sender(moment.new)
    for id in (vote.proposal.id for vote in moment.sent(Accepted, voter)):
        if _id_of(promise.accepted) < id < promise.id:
            return f"{voter} voted for {id}, and its promise of {promise.id} does not tell of it"
    return None


def _learns_what_is_chosen(moment: Moment) -> str | None:
    claim = moment.message.proposal
    who = _sender(moment.new)
    if claim in chosen_proposals(moment.quorums, moment.before):
        return None
    belief = f"{claim.value!r} is chosen under {claim.id}"
    return f"{who} believes that {belief}, and no quorum voted for that"


def _id_of(vote: Proposal[str] | NothingAccepted) -> ProposalID:
    return NO_PROPOSAL if vote is NOTHING_ACCEPTED else vote.id


def _durable_first(moment: Moment) -> str | None:
    """Describe the violation if a message reports state that is not on its sender's disk."""
    # `moment.new` is the fact to check. Its `disk` is None if the sender's disk was not read.
    if not isinstance(moment.new, Sent) or moment.new.disk is None:
        return None
    sender = moment.new.sender
    disk = moment.new.disk
    accepted_id = _id_of(disk.accepted)
    promised_id = max(disk.promised, accepted_id)  # accepting implies promising
    match moment.new.message:
        case Prepare(id) if disk.ballot < id.number:
            return f"{sender} prepares {id} before its disk knows of it"
        case Promise(id) if promised_id < id:
            return f"{sender} promises {id}, and its disk holds a promise of {promised_id}"
        case Accepted(proposal) if accepted_id < proposal.id:
            held = "no vote" if accepted_id == NO_PROPOSAL else f"a vote for {accepted_id}"
            return f"{sender} votes for {proposal.id}, and its disk holds {held}"
        case _:
            return None


DURABLE_FIRST = Invariant(
    "durable-first",
    "No prepare, promise or vote is sent before it is on its sender's disk.",
    "PMS 2.5: an acceptor records its response in stable storage before sending it",
    "A vote is sent.",
    kinds=(Prepare, Promise, Accepted),
    broken_by=_durable_first,
    reached_by=lambda moment: isinstance(moment.message, Accepted),
)
"""The only invariant that depends on the sender's disk. It must also be checked for duplicate
messages, because the disk may have changed.
"""

INVARIANTS: tuple[Invariant, ...] = (
    Invariant(
        "agreement",
        "At most one value is chosen, and nodes learn only that one.",
        "PMS 2.1: only a single value is chosen",
        "A value is chosen under two IDs.",
        kinds=(Accepted, Learned),
        by=_is_any(Accepted, Learned),
        broken_by=_agreement,
        reached_by=_chosen_twice,
    ),
    Invariant(
        "validity",
        "Proposals and votes contain only values that an application has proposed.",
        "PMS 2.1: only a value that has been proposed may be chosen",
        "A node votes for a value after a different value was proposed.",
        kinds=(Accept, Accepted),
        by=_is_any(Proposed, Accept, Accepted),
        broken_by=_validity,
        reached_by=_choice_of_two,
    ),
    Invariant(
        "one-value-an-id",
        "Each proposal ID is used for at most one value.",
        "PMS 2.2: different proposals have different numbers",
        "Two acceptors vote under one ID.",
        kinds=(Accept, Accepted),
        by=_is_any(Accept, Accepted),
        broken_by=_one_value_an_id,
        reached_by=lambda moment: moment.message in moment.sent(Accepted),
    ),
    Invariant(
        "promise-kept",
        "A node that has promised an ID never votes for a lower one, not even after a crash.",
        "PMS 2.2, P1a; 2.5",
        "An acceptor rejects a ballot below its promise.",
        kinds=(Accepted, Nack),
        by=_is_own(Promise),
        broken_by=_promise_kept,
        reached_by=lambda moment: isinstance(moment.message, Nack),
    ),
    Invariant(
        "promise-tells-all",
        "A promise reports its sender's highest vote in any lower ballot.",
        "PMS 2.2, phase 1b",
        "A promise reports a vote.",
        kinds=(Promise,),
        by=_is_own(Accepted),
        broken_by=_promise_tells_all,
        reached_by=lambda moment: moment.message.accepted is not NOTHING_ACCEPTED,
    ),
    Invariant(
        "learns-what-is-chosen",
        "A node learns or reports a value as chosen only if a quorum voted for it in one ballot.",
        "PMS 2.1: a process never learns that a value has been chosen unless it actually has been",
        "A node learns a value.",
        kinds=(Learned, Chosen),
        by=_is_any(Accepted),
        broken_by=_learns_what_is_chosen,
        reached_by=lambda moment: True,
    ),
    DURABLE_FIRST,
)
"""The invariants that both the simulator and the explorer check."""

# The simulator and the explorer each check the following in their own way.

NO_CONFLICT = Invariant(
    "no-conflict",
    "No node ever sees two conflicting values.",
    "PMS 2.2, P2a: every higher-numbered proposal accepted has the chosen value",
    "A node receives votes for one value under two IDs.",
)
WITHIN_THE_WINDOW = Invariant(
    "within-the-window",
    "No entry is proposed in slot i + window before slot i is chosen.",
    "PMS 3: a leader can propose at most alpha commands ahead",
    "A membership change takes effect.",
)
IN_ORDER = Invariant(
    "in-order",
    "A node reports each slot once, in order and without a gap.",
    "PMS 3: commands are executed in the order of their instances",
    "A hole is filled by a no-op.",
)
