"""Counts the votes in each ballot and each slot. No node sees all of them.

One decision is slot 0 of a log that has no others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from paxos.lab._text.log_words import say_entry
from paxos.log.messages import AcceptedIn, AcceptIn
from paxos.messages import NOTHING_ACCEPTED, Accept, Accepted, ProposalID
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.happenings import Left, TraceEvent
from paxos.quorum import Quorums


class Candidate(NamedTuple):
    """A value that was proposed in a ballot, for one slot."""

    id: ProposalID
    value: str
    slot: int = 0


class Vote(NamedTuple):
    """This node has voted for this candidate."""

    candidate: Candidate
    voter: str


class Choice(NamedTuple):
    """The vote that makes a value chosen, with all voters and what was chosen before."""

    candidate: Candidate
    voter: str
    voters: list[str]
    earlier: tuple[str, ...]
    """The values that were chosen in this slot before."""

    is_known: bool
    """Whether a node has learned before that something is chosen."""


class VoteCount:
    """Counts votes, and knows in which beat each was cast."""

    def __init__(self, quorums_at: Callable[[int], Quorums]) -> None:
        """`quorums_at` returns the quorums that decide in a slot."""
        self.ballots: dict[ProposalID, int] = {}
        """All ballots in the order in which they began, each with its first beat."""

        self.places: dict[ProposalID, int] = {}
        """The place of each ballot in this order."""

        self.proposed: dict[Candidate, int] = {}
        self.votes: dict[Vote, int] = {}
        self.voters: dict[str, int] = {}
        """Each node that has voted, with the beat of its first vote."""

        self.chosen: dict[Candidate, int] = {}
        """The candidates with a quorum of votes, each with the beat in which it got it."""

        self.quorums: dict[int, Quorums] = {}
        """The quorums of each slot in which somebody has voted."""

        self.is_known = False
        """Whether a node has learned that something is chosen."""

        self._quorums_at = quorums_at
        self._values: dict[tuple[int, ProposalID], str] = {}
        self._voters: dict[Candidate, tuple[str, ...]] = {}

    def copied(self, quorums_at: Callable[[int], Quorums]) -> VoteCount:
        """Return the same count, which goes on by itself."""
        count = VoteCount(quorums_at)
        for name, value in vars(self).items():
            if name != "_quorums_at":
                setattr(count, name, value.copy() if isinstance(value, dict) else value)
        return count

    def new_votes(self, happenings: Iterable[TraceEvent], disks: Mapping[str, Any]) -> list[Vote]:
        """Return the votes that were sent, or are found on these disks, for the first time."""
        found: dict[Vote, None] = {}
        for each in happenings:
            if not isinstance(each, Left):
                continue
            sender, message = each.envelope.sender, each.envelope.message
            if (proposed := proposal_in(message)) is not None:
                self._values[proposed.slot, proposed.id] = proposed.value
            elif sender.incarnation == FIRST_INCARNATION and (cast := self._vote_in(message)):
                found[Vote(cast, sender.node_id)] = None
        for name, disk in disks.items():
            if disk.accepted is not NOTHING_ACCEPTED:
                found[Vote(Candidate(disk.accepted.id, disk.accepted.value), name)] = None
        return [vote for vote in found if vote not in self.votes]

    def _vote_in(self, message: Any) -> Candidate | None:
        match message:
            case Accepted(proposal):
                return Candidate(proposal.id, str(proposal.value))
            case AcceptedIn(slot, id):
                return Candidate(id, self._values.get((slot, id), "?"), slot)
            case _:
                return None

    def count(self, vote: Vote) -> Choice | None:
        """Count a vote. Return the choice if it makes one."""
        candidate, voter = vote
        quorums = self.quorums.get(candidate.slot) or self._quorums_at(candidate.slot)
        self.quorums[candidate.slot] = quorums
        before = self._voters.get(candidate, ())
        was_chosen = quorums.has_phase2(before)
        voters = self._voters[candidate] = (*before, voter)
        if was_chosen or not quorums.has_phase2(voters):
            return None
        earlier = tuple(each.value for each in self.chosen if each.slot == candidate.slot)
        return Choice(candidate, voter, sorted(voters), earlier, self.is_known)

    def voters_of(self, candidate: Candidate, at: int) -> list[str]:
        """Return who had voted for a candidate at the end of this beat."""
        voters = self._voters.get(candidate, ())
        return [voter for voter in voters if self.votes.get(Vote(candidate, voter), at + 1) <= at]

    def note(self, happenings: Iterable[TraceEvent], votes: Iterable[Vote], at: int) -> None:
        """Note the beat of new ballots, proposals and votes."""
        for each in happenings:
            if isinstance(each, Left) and type(each.envelope.message).__name__ in BEGIN:
                ballot = ballot_of(each.envelope.message)
                self.ballots.setdefault(ballot, at)
                self.places.setdefault(ballot, len(self.places))
                if (proposed := proposal_in(each.envelope.message)) is not None:
                    self.proposed.setdefault(proposed, at)
        for vote in votes:
            self.votes[vote] = at
            self.voters.setdefault(vote.voter, at)
            if self.quorums[vote.candidate.slot].has_phase2(self._voters[vote.candidate]):
                self.chosen.setdefault(vote.candidate, at)


BEGIN = ("Prepare", "Accept", "PrepareFrom", "AcceptIn")
"""The messages of a proposer, with which a ballot may begin."""


def proposal_in(message: Any) -> Candidate | None:
    """Return what a message asks to vote for."""
    match message:
        case Accept(proposal):
            return Candidate(proposal.id, str(proposal.value))
        case AcceptIn(slot, proposal):
            entry: Any = proposal.value  # checkers do not know the type of an entry
            return Candidate(proposal.id, say_entry(entry), slot)
        case _:
            return None
