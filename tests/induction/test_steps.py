"""No step is vacuous: a bug in each is found. The mutants of the rules cover the other steps."""

import pytest
from msgspec.structs import replace

from induction.proving import failure_of, name_of
from paxos.errors import ConflictError
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import Acceptor, Learner, Node, Phase, Proposer
from paxos.proof.induction.prover import Cause


class IgnoresNone(Proposer):
    def receive_promise(self, sender, promise):
        if promise.accepted is not NOTHING_ACCEPTED and promise.accepted.value is None:
            promise = Promise(promise.id, NOTHING_ACCEPTED)
        return super().receive_promise(sender, promise)


class ProposesNone(Proposer):
    def propose(self, value):
        return super().propose(None)


class ProposesInPhaseOne(Proposer):
    def propose(self, value):
        return self, Accept(Proposal(self.ballot, value))


class PreparesAhead(Proposer):
    def prepare(self):
        proposer, prepare = super().prepare()
        return proposer, Prepare(prepare.id.next_for(self.node_id))


class CountsHigherPromises(Proposer):
    """Can propose before its own ballot number is on disk."""

    def receive_promise(self, sender, promise):
        if promise.id > self.ballot and promise.accepted is NOTHING_ACCEPTED:
            promise = Promise(self.ballot, NOTHING_ACCEPTED)
        return super().receive_promise(sender, promise)


class TakesOverTheRefusingBallot(Proposer):
    def receive_nack(self, sender, nack):
        return replace(self.abandon(), ballot=max(self.ballot, nack.promised))


class RestartsPhaseOneOnObserve(Proposer):
    def observe(self, proposal_id):
        if self.phase is not Phase.LEADING:
            return self
        return replace(self.abandon(), phase=Phase.PREPARING)


class ForgetsItsBallot(Proposer):
    def receive_nack(self, sender, nack):
        return self

    def abandon(self):
        return type(self)(self.node_id, self.quorums)


class RetransmitsItsOwnValue(Proposer):
    @property
    def unanswered(self):
        if self.proposal is NO_VALUE or self.value is NO_VALUE:
            return None
        return Accept(Proposal(self.ballot, self.value))


class ComparesOnlyNumbers(Acceptor):
    def receive_accept(self, accept):
        if accept.proposal.id.number < self.promised.number:
            return self, Nack(accept.proposal.id, self.promised)
        return type(self)(max(self.promised, accept.proposal.id), accept.proposal), Accepted(
            accept.proposal
        )


class StartsWithAVote(Acceptor):
    accepted: Proposal = Proposal(NO_PROPOSAL, None)


class AnnouncesOneVote(Learner):
    def receive_accepted(self, sender, accepted):
        learner, _ = super().receive_accepted(sender, accepted)
        return learner, Chosen(accepted.proposal) if self.quorums.is_member(sender) else None


class BelievesNonmembers(Learner):
    def receive_accepted(self, sender, accepted):
        member = sender if self.quorums.is_member(sender) else "A"
        return super().receive_accepted(member, accepted)


class LearnsNone(Learner):
    def receive_chosen(self, chosen):
        return type(self)(self.quorums, chosen=Proposal(chosen.proposal.id, None))


class FearsEveryOtherValue(Acceptor):
    def receive_accept(self, accept):
        if self.accepted is not NOTHING_ACCEPTED and self.accepted.value != accept.proposal.value:
            raise ConflictError("another value")
        return super().receive_accept(accept)


class ForgetsOnlyAtB(Node):
    @classmethod
    def recover(cls, identity, quorums, durable=None):
        return super().recover(identity, quorums, None if identity.node_id == "B" else durable)


class ForgetsItsBallotAfterAVote(Node):
    @classmethod
    def recover(cls, identity, quorums, durable=None):
        if durable is not None and durable.accepted is not NOTHING_ACCEPTED:
            durable = replace(durable, ballot=0)
        return super().recover(identity, quorums, durable)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "step", "claim"),
    [
        (IgnoresNone, "Proposer.receive_promise", "adopted-is-highest"),
        (ProposesNone, "Proposer.propose", "values-are-requested"),
        (ProposesInPhaseOne, "Proposer.propose", "one-value-per-ballot"),
        (PreparesAhead, "Proposer.prepare", "prepare-names-ballot"),
        (CountsHigherPromises, "Proposer.receive_promise", "ballots-are-saved"),
        (TakesOverTheRefusingBallot, "Proposer.receive_nack", "ballots-are-owned"),
        (RestartsPhaseOneOnObserve, "Proposer.receive_nack", "proposal-is-remembered"),
        (ForgetsItsBallot, "Proposer.abandon", "ballots-are-saved"),
        (RetransmitsItsOwnValue, "Proposer.unanswered", "one-value-per-ballot"),
        (ComparesOnlyNumbers, "Acceptor.receive_accept", "proposals-are-safe"),
        (StartsWithAVote, "the first start", "votes-are-proposed"),
        (AnnouncesOneVote, "Learner.receive_accepted", "announced-is-chosen"),
        (BelievesNonmembers, "Learner.receive_accepted", "counted-votes-are-cast"),
        (LearnsNone, "Learner.receive_chosen", "learned-is-chosen"),
        (FearsEveryOtherValue, "Acceptor.receive_accept", "never-raises"),
        (ForgetsOnlyAtB, "Node.recover", "proposals-are-safe"),
        (ForgetsItsBallotAfterAVote, "Node.recover", "ballots-are-saved"),
    ],
    ids=name_of,
)
def test_each_seeded_bug_breaks_the_expected_claim_in_the_expected_step(kind, step, claim):
    failure = failure_of(kind, "AB")
    assert (failure.cause, failure.step, failure.claim.name) == (Cause.VIOLATION, step, claim)


# Safe classes in another style.


class NeverAnswersWithNack(Acceptor):
    def receive_prepare(self, prepare):
        acceptor, reply = super().receive_prepare(prepare)
        if reply is None or isinstance(reply, Nack):
            return self, None
        return acceptor, reply


class SkipsNumbers(Proposer):
    STRIDE = 10

    def prepare(self):
        ballot = ProposalID(self.ballot.number + self.STRIDE, self.node_id)
        proposer = type(self)(self.node_id, self.quorums, self.value, ballot, Phase.PREPARING)
        return proposer, Prepare(ballot)


@pytest.mark.long
@pytest.mark.parametrize("kind", [NeverAnswersWithNack, SkipsNumbers], ids=name_of)
def test_a_safe_class_is_proved(kind):
    assert failure_of(kind, "AB") is None
