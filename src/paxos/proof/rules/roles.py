# ruff: noqa: D102 - the class docstring describes each mutant
"""Acceptors, proposers, learners and quorums that each break one rule.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Collection, Iterable
from typing import Any, Self

from msgspec.structs import replace

from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import Acceptor, Learner, Node, Phase, Proposer
from paxos.proof.rules.breakage import WithAccept, WithChosen
from paxos.quorum import Quorums

# Acceptors.


class AcceptsBelowItsPromise(Acceptor[str]):
    """Accepts every proposal, even one below its promise."""

    def receive_accept(self, accept: Accept[str]) -> tuple[Self, Accepted[str] | Nack]:
        unbound = replace(self, promised=NO_PROPOSAL)
        acceptor, reply = super(AcceptsBelowItsPromise, unbound).receive_accept(accept)
        return replace(acceptor, promised=max(self.promised, acceptor.promised)), reply


class LowersItsPromise(Acceptor[str]):
    """Replaces a higher promise by a lower one."""

    def receive_prepare(self, prepare: Prepare) -> tuple[Self, Promise[str] | Nack | None]:
        unbound = replace(self, promised=NO_PROPOSAL)
        return super(LowersItsPromise, unbound).receive_prepare(prepare)


class AcceptsWithoutPromising(Acceptor[str]):
    """Accepts a proposal without promising its ID."""

    def receive_accept(self, accept: Accept[str]) -> tuple[Self, Accepted[str] | Nack]:
        acceptor, reply = super().receive_accept(accept)
        return replace(acceptor, promised=self.promised), reply


class KeepsItsFirstVote(Acceptor[str]):
    """Never changes its first vote."""

    def receive_accept(self, accept: Accept[str]) -> tuple[Self, Accepted[str] | Nack]:
        if self.accepted in (NOTHING_ACCEPTED, accept.proposal):
            return super().receive_accept(accept)
        return self, Nack(accept.proposal.id, self.promised)


class OmitsVoteFromPromise(Acceptor[str]):
    """Promises without reporting its vote."""

    def receive_prepare(self, prepare: Prepare) -> tuple[Self, Promise[str] | Nack | None]:
        acceptor, reply = super().receive_prepare(prepare)
        if isinstance(reply, Promise):
            reply = Promise[str](reply.id, NOTHING_ACCEPTED)
        return acceptor, reply


class ReportsThePromisedID(Acceptor[str]):
    """Reports its vote under the ID that it promised last."""

    def receive_prepare(self, prepare: Prepare) -> tuple[Self, Promise[str] | Nack | None]:
        acceptor, reply = super().receive_prepare(prepare)
        if isinstance(reply, Promise) and self.accepted is not NOTHING_ACCEPTED:
            reply = Promise(reply.id, Proposal(self.promised, self.accepted.value))
        return acceptor, reply


class RepromisesWithCurrentVote(Acceptor[str]):
    """Answers a repeated Prepare with its current vote."""

    def receive_prepare(self, prepare: Prepare) -> tuple[Self, Promise[str] | Nack | None]:
        if prepare.id == self.promised:
            return self, Promise(prepare.id, self.accepted)
        return super().receive_prepare(prepare)


# Proposers.


class AdoptsNothing(Proposer[str]):
    """Proposes its own value, whatever the promises report."""

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        return super().receive_promise(sender, Promise(promise.id, NOTHING_ACCEPTED))


class AdoptsTheLowest(Proposer[str]):
    """Adopts the reported vote with the lowest ID."""

    def _prefer(self, votes: Iterable[Proposal[str]]) -> Proposal[str]:
        return min(votes, key=lambda vote: vote.id)

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        votes: Any = self.adopted, promise.accepted
        if promise.id != self.ballot or NOTHING_ACCEPTED in votes:
            return super().receive_promise(sender, promise)
        wrong = self._prefer(votes)
        holding = replace(self, adopted=wrong)
        return super(AdoptsTheLowest, holding).receive_promise(sender, Promise(promise.id, wrong))


class AdoptsTheGreatestValue(AdoptsTheLowest):
    """Adopts the reported value that comes last in the alphabet."""

    def _prefer(self, votes: Iterable[Proposal[str]]) -> Proposal[str]:
        return max(votes, key=lambda vote: str(vote.value))


class CountsStalePromises(Proposer[str]):
    """Counts promises of earlier ballots for the current one."""

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        return super().receive_promise(sender, Promise(self.ballot, promise.accepted))


class CountsDuplicatePromises(Proposer[str]):
    """Counts a repeated promise as one from another member."""

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        if promise.id == self.ballot and sender in self.promised_by:
            sender = next(m for m in self.quorums.members if m not in self.promised_by)
        return super().receive_promise(sender, promise)


class ChangesItsProposal(Proposer[str]):
    """Adopts a vote that is reported after it has proposed, in the same ballot."""

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        vote = promise.accepted
        if self.phase is Phase.PREPARING or promise.id != self.ballot or vote is NOTHING_ACCEPTED:
            return super().receive_promise(sender, promise)
        second = Proposal(self.ballot, vote.value)
        return replace(self, proposal=second), Accept(second)


class ReusesItsID(Proposer[str]):
    """Reuses the ID of its first ballot for every later one."""

    def prepare(self) -> tuple[Self, Prepare]:
        following, prepare = super().prepare()
        if self.ballot == NO_PROPOSAL:
            return following, prepare
        return replace(following, ballot=self.ballot), Prepare(self.ballot)


class SharesItsIDs(Proposer[str]):
    """Leaves its name out of its proposal IDs."""

    def prepare(self) -> tuple[Self, Prepare]:
        following, prepare = super().prepare()
        shared = ProposalID(prepare.id.number, self.quorums.members[0])
        return replace(following, ballot=shared, highest_seen=shared), Prepare(shared)


# Learners.


class CountsVotesAcrossBallots(Learner[str]):
    """Adds up votes for one value from different ballots."""

    def receive_accepted(self, sender: str, accepted: Accepted[str]) -> WithChosen[Self]:
        learner, chosen = super().receive_accepted(sender, accepted)
        value = accepted.proposal.value
        voters = [voter for voter, vote in learner.votes if vote.value == value]
        if not learner.quorums.has_phase2(voters):
            return learner, chosen
        return learner.receive_chosen(Chosen(accepted.proposal)), Chosen(accepted.proposal)


class CountsDuplicateVotes(Learner[str]):
    """Counts a repeated vote as one from another member."""

    def receive_accepted(self, sender: str, accepted: Accepted[str]) -> WithChosen[Self]:
        if (sender, accepted.proposal) in self.votes:
            voters = [voter for voter, _ in self.votes]
            sender = next(m for m in self.quorums.members if m not in voters)
        return super().receive_accepted(sender, accepted)


# Quorums.


class OnePromiseIsEnough(Quorums):
    """Treats a single promise as a quorum."""

    def has_phase1(self, promisers: Collection[str]) -> bool:
        return len(promisers) > 0


class OneVoteIsEnough(Quorums):
    """Treats a single vote as a quorum."""

    def has_phase2(self, voters: Collection[str]) -> bool:
        return len(voters) > 0


class HalfIsEnough(Quorums):
    """Treats half of the members as a quorum, so two quorums need not overlap."""

    def has_phase1(self, promisers: Collection[str]) -> bool:
        return 2 * self.weight(promisers) >= self.weight(self.members)

    def has_phase2(self, voters: Collection[str]) -> bool:
        return 2 * self.weight(voters) >= self.weight(self.members)


class CountsNonMembers(Quorums):
    """Counts every node, member or not."""

    def is_member(self, node_id: str) -> bool:
        return True

    def weight(self, nodes: Collection[str]) -> int:
        return len(set(nodes))


# Nodes.


class SendsToItselfAsNonMember(Node[str]):
    """Sends its messages to itself too, although it is not a member."""

    def to_members(self, message: Message[str]) -> tuple[Envelope[Message[str]], ...]:
        others = tuple(e for e in super().to_members(message) if e.recipient != self.node_id)
        return others + self.to(self.node_id, message)
