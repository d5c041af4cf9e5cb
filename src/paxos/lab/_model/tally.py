"""Counts the votes in each ballot and slot, from a global view that no node has.

A single decision is treated as slot 0.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from copy import copy
from itertools import combinations
from typing import Any, NamedTuple, cast

from paxos.lab._text.log_words import say_entry
from paxos.log.events import MembersChanged
from paxos.log.messages import AcceptedIn, AcceptIn
from paxos.messages import NOTHING_ACCEPTED, Accept, Accepted, ProposalID
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.happenings import Left, Told, TraceEvent
from paxos.quorum import Quorums


class Candidate(NamedTuple):
    """A value that was proposed in a ballot, for one slot."""

    id: ProposalID
    value: str
    slot: int = 0


class Vote(NamedTuple):
    """One node's vote for a candidate."""

    candidate: Candidate
    voter: str


class Choice(NamedTuple):
    """The vote that completes a quorum, with its context."""

    candidate: Candidate
    voter: str
    voters: list[str]
    earlier: tuple[str, ...]
    """The values that were chosen in this slot before."""

    is_known: bool
    """Whether any node had already learned a decision."""


class VoteCount:
    """Counts votes, and records the beat in which each was cast."""

    def __init__(self, initial: Quorums) -> None:
        """Start counting, with the quorums of the initial members."""
        self.configurations = {0: initial}
        """The quorums of each membership, by the first slot in which it decides."""

        self.ballots: dict[ProposalID, int] = {}
        """The first beat of each ballot, in starting order."""

        self.places: dict[ProposalID, int] = {}
        """The index of each ballot in that order."""

        self.proposed: dict[Candidate, int] = {}
        self.votes: dict[Vote, int] = {}
        self.voters: dict[str, int] = {}
        """Each node that has voted, with the beat of its first vote."""

        self.chosen: dict[Candidate, int] = {}
        """The beat in which each chosen candidate reached a quorum."""

        self.is_known = False
        """Whether a node has learned that something is chosen."""

        self._values: dict[tuple[int, ProposalID], str] = {}
        self._voters: dict[Candidate, tuple[str, ...]] = {}

    def copied(self) -> VoteCount:
        """Return an independent copy."""
        count = copy(self)
        vars(count).update({name: copy(value) for name, value in vars(self).items()})
        return count

    def quorums_at(self, slot: int) -> Quorums:
        """Return the quorums that decide in a slot."""
        return self.configurations[max(first for first in self.configurations if first <= slot)]

    def new_votes(self, happenings: Iterable[TraceEvent], disks: Mapping[str, Any]) -> list[Vote]:
        """Return the votes that were sent, or are found on these disks, for the first time."""
        found: dict[Vote, None] = {}
        for happening in happenings:
            if isinstance(happening, Told) and isinstance(
                event := cast("Any", happening.event), MembersChanged
            ):
                self.configurations[event.slot] = event.configuration.quorums
            if not isinstance(happening, Left):
                continue
            sender, message = happening.envelope.sender, happening.envelope.message
            if (proposed := proposal_in(message)) is not None:
                self._values[proposed.slot, proposed.id] = proposed.value
            elif sender.incarnation == FIRST_INCARNATION and (voted := self._vote_in(message)):
                found[Vote(voted, sender.node_id)] = None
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
        """Count a vote. Return a `Choice` if it completes a quorum."""
        candidate, voter = vote
        quorums = self.quorums_at(candidate.slot)
        before = self._voters.get(candidate, ())
        was_chosen = quorums.has_phase2(before)
        voters = self._voters[candidate] = (*before, voter)
        if was_chosen or not quorums.has_phase2(voters):
            return None
        earlier = tuple(other.value for other in self.chosen if other.slot == candidate.slot)
        return Choice(candidate, voter, sorted(voters), earlier, self.is_known)

    def voters_of(self, candidate: Candidate, at: int) -> list[str]:
        """Return the nodes that had voted for a candidate by the end of this beat."""
        voters = self._voters.get(candidate, ())
        return [voter for voter in voters if self.votes.get(Vote(candidate, voter), at + 1) <= at]

    def note(self, happenings: Iterable[TraceEvent], votes: Iterable[Vote], at: int) -> None:
        """Record the beat of new ballots, proposals and votes."""
        for happening in happenings:
            if isinstance(happening, Left) and type(happening.envelope.message).__name__ in BEGIN:
                ballot = ballot_of(happening.envelope.message)
                self.ballots.setdefault(ballot, at)
                self.places.setdefault(ballot, len(self.places))
                if (proposed := proposal_in(happening.envelope.message)) is not None:
                    self.proposed.setdefault(proposed, at)
        for vote in votes:
            self.votes[vote] = at
            self.voters.setdefault(vote.voter, at)
            if self.quorums_at(vote.candidate.slot).has_phase2(self._voters[vote.candidate]):
                self.chosen.setdefault(vote.candidate, at)


def missing(quorums: Quorums, supporters: Collection[str], *, is_phase1: bool) -> int:
    """Return how many more members a quorum needs at least, for any quorum system."""
    is_enough = quorums.has_phase1 if is_phase1 else quorums.has_phase2
    others = [name for name in quorums.members if name not in supporters]
    for size in range(len(others)):
        if any(is_enough({*supporters, *more}) for more in combinations(others, size)):
            return size
    return len(others)


def enough(quorums: Quorums, *, is_phase1: bool) -> str:
    """Say how many members make a quorum. Empty if that depends on which members they are."""
    size = missing(quorums, (), is_phase1=is_phase1)
    is_enough = quorums.has_phase1 if is_phase1 else quorums.has_phase2
    is_any = all(map(is_enough, combinations(quorums.members, size)))
    return f"{size} of {len(quorums.members)}" if is_any else ""


BEGIN = ("Prepare", "Accept", "PrepareFrom", "AcceptIn")
"""The message types that can introduce a ballot."""


def proposal_in(message: Any) -> Candidate | None:
    """Return the candidate that an Accept proposes, or None for other messages."""
    match message:
        case Accept(proposal):
            return Candidate(proposal.id, str(proposal.value))
        case AcceptIn(slot, proposal):
            entry: Any = proposal.value  # type checkers cannot infer the entry type
            return Candidate(proposal.id, say_entry(entry), slot)
        case _:
            return None
