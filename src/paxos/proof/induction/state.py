"""The state of a cluster, as terms.

The network is the set of all messages that were ever sent. Any of them can be delivered at any
time, to any node, and any number of times. That covers loss, delay, duplication and reordering.

The state has every acceptor, but only two proposers and two learners: the one that takes a step,
and any other. No lemma relates one of them to another, so the proof holds for any number of them.
"""

from collections.abc import Sequence
from itertools import combinations
from typing import NamedTuple, Self

from paxos.node import Phase
from paxos.proof.induction.formulas import (
    FALSE,
    ID,
    NO_ID,
    TRUE,
    Term,
    and_,
    equal,
    implies,
    integer,
    or_,
    variable,
)
from paxos.quorum import Quorums

PHASES = {phase: integer(index) for index, phase in enumerate(Phase)}

NONE: Term = "0"
"""The value `None`. All other values are anonymous."""


class Maybe(NamedTuple):
    """A proposal, or none."""

    exists: Term
    id: ID
    value: Term

    @classmethod
    def named(cls, name: str) -> Self:
        """Return an arbitrary proposal, or none."""
        return cls(variable("flag", name), ID.named(name), variable("value", name))

    def equals(self, other: Maybe) -> Term:
        """Return `self == other`."""
        same = and_(self.id.equals(other.id), equal(self.value, other.value))
        return and_(equal(self.exists, other.exists), implies(self.exists, same))


NOTHING = Maybe(FALSE, NO_ID, NONE)


class Relation(NamedTuple):
    """A set of rows of integers, such as the messages of one type. It only grows."""

    name: str | None
    """The solver's name for an arbitrary set of earlier rows, or None if there are none."""

    width: int
    added: tuple[tuple[Term, ...], ...] = ()

    def has(self, *row: Term) -> Term:
        """Whether the set contains this row."""
        earlier = FALSE if self.name is None else f"({self.name} {' '.join(row)})"
        matches = [and_(*map(equal, row, added)) for added in self.added]
        return or_(earlier, *matches)

    def adding(self, *row: Term) -> Self:
        """Return the set with one more row."""
        return self._replace(added=(*self.added, row))


class AcceptorState(NamedTuple):
    """A member's acceptor, as it is on disk, and what it has sent."""

    promised: ID
    accepted: Maybe

    votes: Relation
    """Every proposal that it has accepted: an ID and a value."""

    empty_promises: Relation
    """Its promises that reported no vote: the promised ID."""

    promises: Relation
    """Its other promises: the promised ID, and the ID and value of the reported vote."""

    @classmethod
    def named(cls, name: str) -> Self:
        """Return an arbitrary acceptor."""
        return cls(
            ID.named(f"{name}.promised"),
            Maybe.named(f"{name}.accepted"),
            Relation(f"{name}.votes", 3),
            Relation(f"{name}.empty_promises", 2),
            Relation(f"{name}.promises", 5),
        )

    def voted(self, id: ID, value: Term) -> Term:
        """Whether it has ever accepted this proposal."""
        return self.votes.has(*id, value)


class ProposerState(NamedTuple):
    """A proposer."""

    node: Term
    has_value: Term
    value: Term
    ballot: ID
    phase: Term
    promised_by: tuple[Term, ...]
    """For each member, whether its promise is counted."""

    adopted: Maybe
    proposal: Maybe

    refused_by: tuple[Term, ...]
    highest_seen: ID
    """No lemma mentions these two, so they may be anything, and steps do not update them."""

    saved: Term
    """The ballot number that is known to be on disk. A Prepare with a higher one has to wait."""

    @classmethod
    def named(cls, name: str, members: Sequence[str]) -> Self:
        """Return an arbitrary proposer."""
        return cls(
            variable("node", name),
            variable("flag", f"{name}.value"),
            variable("value", f"{name}.value"),
            ID.named(f"{name}.ballot"),
            variable("phase", name),
            tuple(variable("flag", f"{name}.promised_by.{member}") for member in members),
            Maybe.named(f"{name}.adopted"),
            Maybe.named(f"{name}.proposal"),
            tuple(variable("flag", f"{name}.refused_by.{member}") for member in members),
            ID.named(f"{name}.highest_seen"),
            variable("number", f"{name}.saved"),
        )

    def is_in(self, phase: Phase) -> Term:
        """Whether its ballot is in this phase."""
        return equal(self.phase, PHASES[phase])

    def owns(self, id: ID) -> Term:
        """Whether an ID has this proposer's node ID."""
        return equal(id.node, self.node)


class LearnerState(NamedTuple):
    """A learner."""

    votes: tuple[Maybe, ...]
    """For each member, the vote that is counted."""

    chosen: Maybe

    @classmethod
    def named(cls, name: str, members: Sequence[str]) -> Self:
        """Return an arbitrary learner."""
        votes = tuple(Maybe.named(f"{name}.vote.{member}") for member in members)
        return cls(votes, Maybe.named(f"{name}.chosen"))


class State(NamedTuple):
    """A cluster and its network."""

    phase2_quorums: tuple[tuple[int, ...], ...]
    """The minimal phase-2 quorums, as indexes into `acceptors`."""

    acceptors: tuple[AcceptorState, ...]

    proposer: ProposerState
    other_proposer: ProposerState

    learner: LearnerState
    other_learner: LearnerState

    requests: Relation
    """The values that applications have proposed."""

    accepts: Relation
    """The Accept messages: an ID and a value."""

    announcements: Relation
    """The Chosen messages: an ID and a value."""

    @property
    def proposers(self) -> tuple[ProposerState, ProposerState]:
        """Both proposers."""
        return self.proposer, self.other_proposer

    @property
    def learners(self) -> tuple[LearnerState, LearnerState]:
        """Both learners."""
        return self.learner, self.other_learner

    @property
    def quorums(self) -> list[list[AcceptorState]]:
        """The acceptors of each minimal phase-2 quorum."""
        return [[self.acceptors[index] for index in quorum] for quorum in self.phase2_quorums]

    @property
    def relations(self) -> list[Relation]:
        """All sets of messages and requests."""
        relations = [self.requests, self.accepts, self.announcements]
        for acceptor in self.acceptors:
            relations += [acceptor.votes, acceptor.empty_promises, acceptor.promises]
        return relations

    def proposed(self, id: ID, value: Term) -> Term:
        """Whether an Accept was sent for this proposal."""
        return self.accepts.has(*id, value)

    def with_acceptor(self, index: int, acceptor: AcceptorState) -> Self:
        """Return the state with one acceptor replaced."""
        acceptors = list(self.acceptors)
        acceptors[index] = acceptor
        return self._replace(acceptors=tuple(acceptors))


def node_named(member: str) -> Term:
    """Return the node ID of a member."""
    return variable("node", f"member.{member}")


def arbitrary_state(quorums: Quorums) -> State:
    """Return a state in which everything is a variable."""
    members = quorums.members
    return State(
        _minimal_phase2_quorums(quorums),
        tuple(AcceptorState.named(f"acceptor.{member}") for member in members),
        ProposerState.named("proposer", members),
        ProposerState.named("other_proposer", members),
        LearnerState.named("learner", members),
        LearnerState.named("other_learner", members),
        requests=Relation("requests", 1),
        accepts=Relation("accepts", 3),
        announcements=Relation("announcements", 3),
    )


def initial_state(quorums: Quorums) -> State:
    """Return the state before any node has started."""
    arbitrary = arbitrary_state(quorums)  # supplies the quorums and the proposers' node IDs
    member_count = len(quorums.members)
    # A relation without a name is empty. In its width, an ID counts as 2, and a value as 1.
    acceptor = AcceptorState(
        promised=NO_ID,
        accepted=NOTHING,
        votes=Relation(None, width=3),  # an ID and a value
        empty_promises=Relation(None, width=2),  # the promised ID
        promises=Relation(None, width=5),  # the promised ID, and a vote's ID and value
    )
    idle_proposer = ProposerState(
        node=arbitrary.proposer.node,
        has_value=FALSE,
        value=NONE,
        ballot=NO_ID,
        phase=PHASES[Phase.IDLE],
        promised_by=(FALSE,) * member_count,
        adopted=NOTHING,
        proposal=NOTHING,
        refused_by=(FALSE,) * member_count,
        highest_seen=NO_ID,
        saved="0",  # the ballot number on disk, as a term
    )
    learner = LearnerState(votes=(NOTHING,) * member_count, chosen=NOTHING)
    return State(
        phase2_quorums=arbitrary.phase2_quorums,
        acceptors=(acceptor,) * member_count,
        proposer=idle_proposer,
        other_proposer=idle_proposer._replace(node=arbitrary.other_proposer.node),
        learner=learner,
        other_learner=learner,
        requests=Relation(None, width=1),  # a value
        accepts=Relation(None, width=3),  # an ID and a value
        announcements=Relation(None, width=3),  # an ID and a value
    )


def some(id: ID, value: Term) -> Maybe:
    """Return a proposal that exists."""
    return Maybe(TRUE, id, value)


def _minimal_phase2_quorums(quorums: Quorums) -> tuple[tuple[int, ...], ...]:
    members = quorums.members
    minimal: list[tuple[int, ...]] = []
    for size in range(len(members) + 1):
        for indexes in combinations(range(len(members)), size):
            contains_one = any(set(smaller) <= set(indexes) for smaller in minimal)
            if not contains_one and quorums.has_phase2([members[index] for index in indexes]):
                minimal.append(indexes)
    return tuple(minimal)
