"""Counts the votes in each ballot and slot, from a global view that no node has.

A single decision is treated as slot 0.
"""

from collections.abc import Collection, Iterable, Mapping
from copy import copy
from itertools import combinations
from typing import Any, NamedTuple

from paxos.lab._text.log_words import say_entry
from paxos.log.events import MembersChanged
from paxos.log.messages import AcceptedIn, AcceptIn, PrepareFrom
from paxos.messages import NOTHING_ACCEPTED, Accept, Accepted, Identity, Prepare, ProposalID
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.trace import Left
from paxos.proof.verify import log_bounds
from paxos.quorum import Quorums

FIRST_DISKS = (FIRST_INCARNATION, log_bounds.FIRST_INCARNATION)
"""What the simulator and the explorer call a node's original disk."""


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
        """The beat in which each candidate was first proposed."""

        self.votes: dict[Vote, int] = {}
        """The beat in which each vote was cast."""

        self.chosen: dict[Candidate, int] = {}
        """The beat in which each chosen candidate reached a quorum."""

        self.is_known = False
        """Whether a node has learned that something is chosen."""

        self._quorums: dict[Candidate, Quorums] = {}
        self._values: dict[tuple[int, ProposalID], str] = {}
        """The proposed value, by slot and ballot."""

    def copied(self) -> VoteCount:
        """Return an independent copy."""
        count = copy(self)
        vars(count).update({name: copy(value) for name, value in vars(self).items()})
        return count

    def quorums_at(self, slot: int) -> Quorums:
        """Return the quorums that decide in a slot."""
        return self.configurations[max(first for first in self.configurations if first <= slot)]

    def quorums_of(self, candidate: Candidate) -> Quorums:
        """Return the quorums of a candidate's slot, as they were when it was chosen.

        They can change afterward only if a rule is removed.
        """
        return self._quorums.get(candidate) or self.quorums_at(candidate.slot)

    def rivals_of(self, candidate: Candidate) -> list[Candidate]:
        """Return the other values that a lower ballot has chosen in a candidate's slot."""
        in_slot = [other for other in self.chosen if other.slot == candidate.slot]
        earlier = [other for other in in_slot if other.id < candidate.id]
        return [other for other in earlier if other.value != candidate.value]

    def voters_of(self, candidate: Candidate, at: int) -> list[str]:
        """Return the members that had voted for a candidate by the end of this beat, sorted."""
        members = sorted(self.quorums_of(candidate).members)
        return [name for name in members if self.votes.get(Vote(candidate, name), at + 1) <= at]

    def count(self, events: Iterable[Any], disks: Mapping[str, Any], at: int) -> Choice | None:
        """Record the ballots, proposals and votes of a step, and the votes on these disks.

        Returns:
            The first vote that completes a quorum, or None.
        """
        votes: list[Vote] = []
        for event in events:
            if isinstance(event, Left):  # a node has sent a message
                votes += self._read(event.envelope.sender, event.envelope.message, at)
                continue
            reported = getattr(event, "event", None)  # what a node tells its application
            if isinstance(reported, MembersChanged):
                self.configurations[reported.slot] = reported.configuration.quorums
        for name, disk in disks.items():  # a disk may hold a vote that was never sent
            if disk.accepted is not NOTHING_ACCEPTED:
                candidate = Candidate(disk.accepted.id, disk.accepted.value)
                votes.append(Vote(candidate, name))
        first_choice = None
        for vote in votes:
            if vote not in self.votes:
                choice = self._count(vote, at)
                first_choice = first_choice or choice
        return first_choice

    def _read(self, sender: Identity, message: Any, at: int) -> list[Vote]:
        """Record a message's ballot and proposal. Return its vote, if it is one that counts."""
        if type(message) in (Prepare, Accept, PrepareFrom, AcceptIn):
            ballot = ballot_of(message)
            self.ballots.setdefault(ballot, at)
            self.places.setdefault(ballot, len(self.places))  # number them in starting order
        proposed = proposal_in(message)
        if proposed is not None:
            self.proposed.setdefault(proposed, at)
            self._values[proposed.slot, proposed.id] = proposed.value
        if sender.incarnation not in FIRST_DISKS:  # it has lost its disk, so it is no member
            return []
        match message:
            case Accepted(proposal):
                candidate = Candidate(proposal.id, str(proposal.value))
                return [Vote(candidate, sender.node_id)]
            case AcceptedIn(slot, id):
                value = self._values.get((slot, id), "?")  # only the AcceptIn carries the value
                return [Vote(Candidate(id, value, slot), sender.node_id)]
            case _:
                return []

    def _count(self, vote: Vote, at: int) -> Choice | None:
        self.votes[vote] = at
        candidate = vote.candidate
        voters = self.voters_of(vote.candidate, at)
        if candidate in self.chosen or not self.quorums_at(candidate.slot).has_phase2(voters):
            return None
        earlier = tuple(other.value for other in self.chosen if other.slot == candidate.slot)
        self.chosen[candidate] = at
        self._quorums[candidate] = self.quorums_at(candidate.slot)
        return Choice(*vote, voters, earlier)

    def merge_into(self, at: int) -> None:
        """Move everything that was recorded for a later beat into this one."""
        records: list[dict[Any, int]] = [self.ballots, self.proposed, self.votes, self.chosen]
        for beats in records:
            for key in reversed(beats):
                if beats[key] <= at:
                    break
                beats[key] = at


def up_to[T](at: int, beats: Mapping[T, int]) -> list[T]:
    """Return the ballots or candidates whose beat is not after `at`."""
    return [key for key, beat in beats.items() if beat <= at]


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
