"""Why Paxos is safe: three theorems, and the lemmas from which they follow.

Together, the lemmas are an *inductive invariant*. They hold in a new cluster, and if all of them
hold before a step, then all of them hold after it. So they hold in every state of every run. None
is redundant: the proof fails without any one of them.

Each claim yields formulas about a state. A formula must hold for all IDs `b`, `c` and `r`, and for
all values `v` and `w`. Sections and properties are those of *Paxos Made Simple* (PMS).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from inspect import getdoc
from typing import TypeAlias

from paxos.node import Phase
from paxos.proof.induction.formulas import (
    ID,
    NO_ID,
    Term,
    and_,
    at_most,
    equal,
    implies,
    less,
    not_,
    or_,
    variable,
)
from paxos.proof.induction.state import State, some

b = ID.named("b")
c = ID.named("c")
r = ID.named("r")
v = variable("value", "v")
w = variable("value", "w")

QUANTIFIED = (*b, *c, *r, v, w)

Formulas: TypeAlias = Callable[[State], Iterator[Term]]


@dataclass(frozen=True)
class Proposition:
    """Something that must be proved."""

    name: str
    sentence: str
    source: str


@dataclass(frozen=True)
class StateClaim(Proposition):
    """A theorem or a lemma: a claim about every state."""

    formulas: Formulas


THEOREMS: list[StateClaim] = []
LEMMAS: list[StateClaim] = []


def _add_to(claims: list[StateClaim], source: str) -> Callable[[Formulas], Formulas]:
    def add(formulas: Formulas) -> Formulas:
        name = formulas.__name__.replace("_", "-")
        sentence = (getdoc(formulas) or "").partition("\n")[0]
        claims.append(StateClaim(name, sentence, source, formulas))
        return formulas

    return add


def theorem(source: str) -> Callable[[Formulas], Formulas]:
    """Declare a theorem. The first line of its docstring states it."""
    return _add_to(THEOREMS, source)


def lemma(source: str) -> Callable[[Formulas], Formulas]:
    """Declare a lemma. The first line of its docstring states it."""
    return _add_to(LEMMAS, source)


# Two definitions.


def is_chosen(state: State, id: ID, value: Term) -> Term:
    """Whether all acceptors of some quorum have voted for this proposal."""
    unanimous: list[Term] = []
    for quorum in state.quorums:
        votes = [acceptor.voted(id, value) for acceptor in quorum]
        unanimous.append(and_(*votes))
    return or_(*unanimous)


def is_ruled_out(state: State, id: ID, value: Term) -> Term:
    """Whether this proposal is not chosen, and never can be.

    Every quorum has an acceptor that has not voted for it, and has promised not to. This is how a
    proposer knows the future: "by extracting a promise" (PMS 2.2).
    """
    blocked: list[Term] = []
    for quorum in state.quorums:
        refusals = [and_(not_(it.voted(id, value)), id.below(it.promised)) for it in quorum]
        blocked.append(or_(*refusals))
    return and_(*blocked)


# The safety requirements of consensus.


@theorem("PMS 2.1")
def agreement(state: State) -> Iterator[Term]:
    """Only a single value is chosen."""
    yield implies(and_(is_chosen(state, b, v), is_chosen(state, c, w)), equal(v, w))


@theorem("PMS 2.1")
def validity(state: State) -> Iterator[Term]:
    """Only a value that an application has proposed is chosen."""
    yield implies(is_chosen(state, b, v), state.requests.has(v))


@theorem("PMS 2.1")
def learning(state: State) -> Iterator[Term]:
    """A node never learns or announces a value unless it is chosen."""
    learned = state.learner.chosen
    is_learned = learned.equals(some(b, v))
    is_announced = state.announcements.has(*b, v)
    yield implies(or_(is_learned, is_announced), is_chosen(state, b, v))


# Proposals. The first two lemmas imply agreement, and most others exist to preserve them.


@lemma("PMS 2.2: different proposals have different numbers")
def one_value_per_ballot(state: State) -> Iterator[Term]:
    """At most one value is proposed under each ID."""
    yield implies(and_(state.proposed(b, v), state.proposed(b, w)), equal(v, w))


@lemma("PMS 2.2, P2b")
def proposals_are_safe(state: State) -> Iterator[Term]:
    """Once a value is proposed, no other value can be chosen under a lower ID."""
    is_rival = and_(c.below(b), not_(equal(v, w)))
    yield implies(and_(state.proposed(b, v), is_rival), is_ruled_out(state, c, w))


@lemma("PMS 2.2, phase 2a")
def values_are_requested(state: State) -> Iterator[Term]:
    """Every value in a proposer or in an Accept came from an application."""
    yield implies(state.proposed(b, v), state.requests.has(v))
    for proposer in state.proposers:
        yield implies(proposer.has_value, state.requests.has(proposer.value))


# Acceptors.


@lemma("PMS 2.2, phase 2b")
def votes_are_proposed(state: State) -> Iterator[Term]:
    """An acceptor votes only for what was proposed."""
    for acceptor in state.acceptors:
        yield implies(acceptor.voted(b, v), state.proposed(b, v))


@lemma("PMS 2.2: an acceptor remembers the highest-numbered proposal that it has accepted")
def highest_vote_is_kept(state: State) -> Iterator[Term]:
    """An acceptor holds the highest of its votes."""
    for acceptor in state.acceptors:
        held = acceptor.accepted
        yield implies(held.exists, acceptor.voted(held.id, held.value))
        yield implies(acceptor.voted(b, v), and_(held.exists, b.at_most(held.id)))


@lemma("implicit in PMS 2.2, where an Accept goes only to acceptors that have promised")
def voting_promises(state: State) -> Iterator[Term]:
    """An acceptor's promise is at least as high as its vote."""
    for acceptor in state.acceptors:
        held = acceptor.accepted
        yield implies(held.exists, held.id.at_most(acceptor.promised))


@lemma("PMS 2.2, P1a")
def promises_are_kept(state: State) -> Iterator[Term]:
    """An acceptor's promise is at least as high as every Promise that it has sent."""
    for acceptor in state.acceptors:
        yield implies(acceptor.empty_promises.has(*b), b.at_most(acceptor.promised))
        yield implies(acceptor.promises.has(*b, *r, v), b.at_most(acceptor.promised))


@lemma("PMS 2.2, phase 1b and P1a")
def promises_report_votes(state: State) -> Iterator[Term]:
    """A Promise reports a real vote, and its sender has no vote between that and the promised ID.

    This must stay true after the Promise is sent, which is why an acceptor refuses lower IDs.
    """
    for acceptor in state.acceptors:
        voted_below = and_(acceptor.voted(c, w), c.below(b))
        yield implies(acceptor.empty_promises.has(*b), not_(voted_below))
        reported = acceptor.promises.has(*b, *r, v)
        yield implies(reported, acceptor.voted(r, v))
        yield implies(and_(reported, voted_below), c.at_most(r))


# Proposers.


@lemma("PMS 2.5: proposers choose their numbers from disjoint sets")
def ballots_are_owned(state: State) -> Iterator[Term]:
    """A proposer's ballot has a positive number, and its own node ID."""
    for proposer in state.proposers:
        ballot = proposer.ballot
        has_none = and_(ballot.equals(NO_ID), proposer.is_in(Phase.IDLE))
        yield or_(has_none, and_(less("0", ballot.number), proposer.owns(ballot)))


@lemma("PMS 2.5: a proposer remembers its highest number in stable storage")
def ballots_are_saved(state: State) -> Iterator[Term]:
    """A ballot's number is on its proposer's disk before it is promised, led or proposed in."""
    for proposer in state.proposers:
        saved = proposer.saved
        yield and_(at_most("0", saved), at_most(saved, proposer.ballot.number))
        yield implies(proposer.is_in(Phase.LEADING), at_most(proposer.ballot.number, saved))
        uses = [state.proposed(b, v)]
        for acceptor in state.acceptors:
            uses += [acceptor.empty_promises.has(*b), acceptor.promises.has(*b, *r, v)]
        for is_used in uses:
            yield implies(and_(is_used, proposer.owns(b)), at_most(b.number, saved))


@lemma("PMS 2.2, phase 2a")
def proposal_is_remembered(state: State) -> Iterator[Term]:
    """During a ballot, a proposer holds a proposal if and only if it has sent it in that ballot."""
    for proposer in state.proposers:
        ballot = proposer.ballot
        held = proposer.proposal
        was_sent = and_(held.id.equals(ballot), state.proposed(ballot, held.value))
        yield implies(held.exists, and_(proposer.is_in(Phase.LEADING), was_sent))
        is_active = not_(proposer.is_in(Phase.IDLE))
        yield implies(and_(is_active, state.proposed(ballot, v)), held.exists)


@lemma("PMS 2.2, P2c")
def adopted_is_proposed(state: State) -> Iterator[Term]:
    """A proposer adopts only what was proposed."""
    for proposer in state.proposers:
        adopted = proposer.adopted
        has_adopted = and_(proposer.is_in(Phase.PREPARING), adopted.exists)
        yield implies(has_adopted, state.proposed(adopted.id, adopted.value))


@lemma("PMS 2.2, P2c (b)")
def adopted_is_highest(state: State) -> Iterator[Term]:
    """Each counted acceptor has promised the ballot, and has no earlier vote above the adopted one.

    With a phase-1 quorum of them, every phase-2 quorum contains one. So the adopted value is safe.
    """
    for proposer in state.proposers:
        adopted = proposer.adopted
        for acceptor, is_listed in zip(state.acceptors, proposer.promised_by, strict=True):
            is_counted = and_(proposer.is_in(Phase.PREPARING), is_listed)
            yield implies(is_counted, proposer.ballot.at_most(acceptor.promised))
            voted_below = and_(acceptor.voted(c, w), c.below(proposer.ballot))
            is_covered = and_(adopted.exists, c.at_most(adopted.id))
            yield implies(and_(is_counted, voted_below), is_covered)


@lemma("PMS 2.2, P2c (a)")
def free_leader_is_safe(state: State) -> Iterator[Term]:
    """While a leader has no proposal, nothing can be chosen below its ballot."""
    for proposer in state.proposers:
        is_free = and_(proposer.is_in(Phase.LEADING), not_(proposer.proposal.exists))
        yield implies(and_(is_free, c.below(proposer.ballot)), is_ruled_out(state, c, w))


# Learners.


@lemma("PMS 2.3")
def counted_votes_are_cast(state: State) -> Iterator[Term]:
    """A learner counts a vote only for the acceptor that has cast it."""
    for learner in state.learners:
        for acceptor, vote in zip(state.acceptors, learner.votes, strict=True):
            yield implies(vote.exists, acceptor.voted(vote.id, vote.value))


@lemma("PMS 2.3")
def learned_is_chosen(state: State) -> Iterator[Term]:
    """A quorum has voted for the proposal that a learner holds as chosen."""
    for learner in state.learners:
        learned = learner.chosen
        yield implies(learned.exists, is_chosen(state, learned.id, learned.value))


@lemma("PMS 2.3: a distinguished learner")
def announced_is_chosen(state: State) -> Iterator[Term]:
    """A quorum has voted for the proposal in every Chosen message."""
    yield implies(state.announcements.has(*b, v), is_chosen(state, b, v))


# Claims about a single step. `steps` checks them, and its model of a crash relies on the first two.

DURABLE_STATE_ADVANCES = Proposition(
    "durable-state-advances",
    "A ballot number or a promise never falls, and a new vote is for a proposal that was sent, at "
    "or above the promise.",
    "PMS 2.2, P1a, and 2.5",
)

PREPARE_NAMES_BALLOT = Proposition(
    "prepare-names-ballot",
    "A Prepare carries its sender's ballot, so that saving the ballot saves its number.",
    "PMS 2.5",
)

NEVER_RAISES = Proposition(
    "never-raises",
    "No method raises ConflictError, or any other exception.",
    "PMS 2.2, P2a",
)
