"""Checks every message of a log against the rules of *Paxos Made Simple*.

A message about many slots is treated as one message per slot. `Witness` never inspects nodes: it
derives each slot's members and chosen entry from the votes that were sent. A node whose disk was
replaced after it joined counts as a different node.

The simulator passes it a whole run. The explorer passes it only the messages that one check needs.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from paxos.log.entries import NO_OP, Change, Configuration, Configurations, Entry
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    PrepareFrom,
    PromiseFrom,
    SavedBelow,
    text_of_entry,
)
from paxos.log.slots import LogState
from paxos.messages import NO_PROPOSAL, NOTHING_ACCEPTED, Identity, Proposal, ProposalID

AnyProposal: TypeAlias = Proposal[Entry[Any]]
Voter: TypeAlias = tuple[str, str]
"""A node's ID, and its incarnation."""


def too_early(sender: str, message: Any, disk: LogState[Any]) -> str | None:
    """Describe the violation if a message reports state that is not on its sender's disk."""
    match message:
        case PrepareFrom(id) if disk.ballot < id.number:
            return f"{sender} prepares {id} before its disk knows of it"
        case PromiseFrom(id) | AcceptedIn(_, id) if disk.promised < id:
            return f"{sender} binds itself to {id}, and its disk holds a promise of {disk.promised}"
        case AcceptedIn(slot, id):
            reported_votes = [(slot, id)]
        case PromiseFrom(accepted=accepted):
            reported_votes = [(slot, proposal.id) for slot, proposal in accepted]
        case SavedBelow(slot) if disk.chosen_below < slot:
            claim = f"{sender} says that its disk knows all below {slot} chosen"
            return f"{claim}, and it knows it below {disk.chosen_below}"
        case _:
            return None
    # Each vote that the message reports must be on disk, unless a higher one has replaced it.
    for slot, id in reported_votes:
        vote_on_disk = disk.vote(slot)
        # The disk no longer stores the slots below `first`.
        if slot >= disk.first and (vote_on_disk is NOTHING_ACCEPTED or vote_on_disk.id < id):
            return f"{sender} votes for {id} in slot {slot}, and its disk holds no such vote"
    return None


@dataclass(slots=True)
class _Slot:
    """The proposals and votes seen for one slot."""

    proposed: dict[ProposalID, AnyProposal] = field(default_factory=dict[ProposalID, AnyProposal])
    votes: defaultdict[ProposalID, set[Voter]] = field(default_factory=lambda: defaultdict(set))
    chosen: AnyProposal | None = None
    """The chosen proposal with the lowest ID."""

    def __deepcopy__(self, _: object) -> _Slot:
        votes = {id: set(voters) for id, voters in self.votes.items()}
        return _Slot(self.proposed.copy(), defaultdict(set, votes), self.chosen)


@dataclass(slots=True)
class _Voter:
    """The promises and votes of one node."""

    promised: ProposalID = NO_PROPOSAL
    voted: dict[int, ProposalID] = field(default_factory=dict[int, ProposalID])
    """The highest ID that the node voted for in each slot."""


class Witness:
    """Checks the messages that nodes send, and the entries that they report as chosen."""

    def __init__(
        self, configurations: Configurations, window: int, report: Callable[[str, str], object]
    ) -> None:
        """Start with the members of slot 0. `report` receives each violation's rule ID and text."""
        self.configurations = configurations
        """The configuration of each slot, as far as it is determined."""

        self.chosen_below = 0
        """All slots below this one are chosen, whether or not any node knows it."""

        self.proposed_changes: dict[int, list[Configuration]] = {}
        """The proposed membership changes, by slot."""

        self.reached: set[str] = set()
        """The coverage conditions that the run has met."""

        self._window = window
        """How many slots, starting at the first unchosen one, may have proposals."""

        self._report = report
        self._slots = defaultdict[int, _Slot](_Slot)
        self._promises = defaultdict[ProposalID, list[tuple[Voter, PromiseFrom[Any]]]](list)
        self._voters = defaultdict[Voter, _Voter](_Voter)
        self._compared_below = defaultdict[ProposalID, int](int)
        """For each ballot, the slot below which its proposals are known to match the chosen ones.
        """

    def check_message(self, sender: Identity, message: Any) -> None:
        """Check a message as it is sent."""
        node_id = sender.node_id
        # For the type checker: `match` narrows `message` to a `PromiseFrom` with an unknown type
        # argument, but this alias stays `Any`.
        untyped_message = message
        match message:
            case PrepareFrom(id) if id.node_id != node_id:
                self._report("one-value-an-id", f"{node_id} prepares {id}")
            case PromiseFrom():
                self._promise((node_id, sender.incarnation), untyped_message)
            case AcceptIn(slot, proposal):
                self._accept(node_id, slot, proposal)
            case AcceptedIn(slot, id):
                self._accepted((node_id, sender.incarnation), slot, id)
            case ChosenBelow(id, slot):
                self._check_chosen_below(node_id, below=slot, ballot=id)
            case SavedBelow(slot):
                # This message makes no claim about the proposals of any ballot.
                self._check_chosen_below(node_id, below=slot, ballot=NO_PROPOSAL)
            case Decisions(first, proposals):
                self.reached.add("taught")  # coverage: a node has sent chosen entries to another
                for slot, proposal in enumerate(proposals, first):
                    self.check_chosen(node_id, slot, proposal)
            case _:
                pass

    def check_chosen(self, node_id: str, slot: int, proposal: AnyProposal) -> None:
        """Check a proposal that a node, or its store, reports as chosen.

        The proposal may have a higher ID than the one that was chosen first. Its value must be the
        same (P2b in *Paxos Made Simple*).
        """
        chosen = self._slots[slot].chosen
        self.reached.add("learns-what-is-chosen")  # the run has exercised this invariant
        if chosen is None or chosen.value != proposal.value or proposal.id < chosen.id:
            self._report(
                "learns-what-is-chosen",
                f"{node_id} believes that {text_of_entry(proposal.value)} is chosen in slot {slot} "
                f"under {proposal.id}, and no quorum of those who decide there voted for that",
            )
        if chosen is not None:
            self._agree(slot, chosen, proposal)

    def _agree(self, slot: int, one: AnyProposal, other: AnyProposal) -> None:
        if one.value != other.value:
            values = [text_of_entry(proposal.value) for proposal in (one, other)]
            self._report(
                "agreement",
                f"in slot {slot}, {values[0]!r} is chosen under {one.id}, and {values[1]!r} under"
                f" {other.id}",
            )

    def _promise(self, voter: Voter, page: PromiseFrom[Any]) -> None:
        """Check that a promise omits no vote, and reports only proposals that were made.

        A promise may be sent in pages, each of which covers the slots from `slot` up to `end`.
        """
        history = self._voters[voter]
        node_id, _ = voter
        if page.id < history.promised:
            self._report(
                "promise-kept", f"{node_id} promised {history.promised}, and promises {page.id}"
            )
        history.promised = max(history.promised, page.id)
        for slot, proposal in page.accepted:
            proposed = self._slots[slot].proposed.get(proposal.id)
            if proposed is None or proposed.value != proposal.value:
                sentence = f"{node_id} tells of {proposal} in slot {slot}, and nobody proposed that"
                self._report("one-value-an-id", sentence)
        reported_ids = {slot: proposal.id for slot, proposal in page.accepted}
        for slot, voted_id in history.voted.items():
            if page.slot <= slot < page.end and reported_ids.get(slot, NO_PROPOSAL) < voted_id:
                self._report(
                    "promise-tells-all",
                    f"in slot {slot}, {node_id} voted for {voted_id}, and its promise of"
                    f" {page.id} does not tell of it",
                )
        self._promises[page.id].append((voter, page))
        # Record which cases this promise exercises. These are not violations.
        if page.accepted:
            self.reached.add("promise-tells-all")
        if page.end != EVERY_LATER_SLOT:
            self.reached.add("page-split")

    def _accept(self, sender: str, slot: int, proposal: AnyProposal) -> None:
        """Record a proposal, and check its ID, its slot and its value."""
        record = self._slots[slot]
        value = proposal.value
        earlier = record.proposed.get(proposal.id)
        if earlier is not None:
            if earlier.value != value:
                values = f"{text_of_entry(earlier.value)!r} and {text_of_entry(value)!r}"
                sentence = f"in slot {slot}, {values} are proposed under one ID, {proposal.id}"
                self._report("one-value-an-id", sentence)
            return  # this ID was checked when it was first proposed in this slot
        record.proposed[proposal.id] = proposal
        # Record which invariants this proposal exercises. These are not violations.
        if slot >= self._window:
            self.reached.add("within-the-window")
        if value == NO_OP:
            self.reached.add("validity")  # a no-op is an entry that no client has proposed

        if proposal.id.node_id != sender:
            self._report("one-value-an-id", f"{sender} proposes under {proposal.id}")
        if slot >= self.chosen_below + self._window:
            self._report(
                "within-the-window",
                f"{sender} proposes in slot {slot}, and slot {self.chosen_below} is not chosen: "
                "nobody knows yet who decides there",
            )
        if isinstance(value, Change):
            self.proposed_changes.setdefault(slot, []).append(value.configuration)
        self._check_proposal(sender, slot, proposal)

    def _check_proposal(self, sender: str, slot: int, proposal: AnyProposal) -> None:
        """Check that the value is the highest vote that a phase-1 quorum reported, if any (P2c)."""
        quorums = self.configurations.at(slot).quorums
        proposed = self._slots[slot].proposed
        reported_ids: dict[str, ProposalID] = {}  # each promiser's vote in this slot
        for voter, promise in self._promises[proposal.id]:
            if promise.slot <= slot < promise.end and self._is_member(slot, voter):
                node_id, _ = voter
                votes = (vote.id for voted_slot, vote in promise.accepted if voted_slot == slot)
                reported_ids[node_id] = next(votes, NO_PROPOSAL)
        # Some quorum must report no vote at all, or none above a vote for the proposed value.
        known_ids = [id for id in reported_ids.values() if id in proposed]
        ids_with_this_value = [id for id in known_ids if proposed[id].value == proposal.value]
        for highest_vote in (NO_PROPOSAL, *ids_with_this_value):
            promisers_not_above = [
                node_id for node_id, id in reported_ids.items() if id <= highest_vote
            ]
            if quorums.has_phase1(promisers_not_above):
                if slot > 0 and highest_vote != NO_PROPOSAL:
                    self.reached.add("promises-allow-it")  # coverage: a value was adopted
                return
        # No quorum allows this value. Report whether the value or the lack of a quorum is at fault.
        if quorums.has_phase1(list(reported_ids)):
            action = f"{sender} proposes {text_of_entry(proposal.value)} in slot {slot}"
            reason = "what was promised demands another value"
        else:
            action = f"{sender} proposes in slot {slot}"
            promisers = " and ".join(reported_ids)
            reason = f"{promisers} alone promised it" if promisers else "nobody promised it"
        self._report("promises-allow-it", f"{action} under {proposal.id}, and {reason}")

    def _accepted(self, voter: Voter, slot: int, id: ProposalID) -> None:
        history = self._voters[voter]
        record = self._slots[slot]
        self.reached.add("durable-first")
        if history.promised > id:
            sentence = f"{voter[0]} promised {history.promised}, and afterwards votes for {id}"
            self._report("promise-kept", f"in slot {slot}, {sentence}")
        history.voted[slot] = max(id, history.voted.get(slot, NO_PROPOSAL))
        record.votes[id].add(voter)
        if len(record.votes[id]) > 1:
            self.reached.add("one-value-an-id")
        if id in record.proposed:
            self._count(slot, id)
        else:
            self._report("one-value-an-id", f"{voter[0]} votes for {id}, that nobody proposed")

    def _count(self, slot: int, id: ProposalID) -> None:
        """Check whether an entry is now chosen, which may determine the members of later slots."""
        record = self._slots[slot]
        member_voters = [voter[0] for voter in record.votes[id] if self._is_member(slot, voter)]
        if not self.configurations.at(slot).quorums.has_phase2(member_voters):
            return
        proposal = record.proposed[id]
        earlier_choice = record.chosen
        if earlier_choice is None:
            record.chosen = proposal
            self._advance()
        elif earlier_choice.id != id:
            self.reached.add("agreement")
            record.chosen, other = sorted((earlier_choice, proposal), key=lambda chosen: chosen.id)
            self._agree(slot, record.chosen, other)

    def _advance(self) -> None:
        while (chosen := self._slots[self.chosen_below].chosen) is not None:
            value = chosen.value
            slot = self.chosen_below
            self.chosen_below += 1
            if isinstance(value, Change):
                self.configurations = self.configurations.having_chosen(slot, value, self._window)
            if len(self.configurations.steps) > 1 and self.configurations.steps[1][0] <= slot:
                self.reached.add("changed")

    def _check_chosen_below(self, sender: str, below: int, ballot: ProposalID) -> None:
        """Check a claim that all slots below `below` are chosen.

        The claim also implies that the proposals of `ballot` in those slots have the chosen values.
        """
        if below > 0:
            self.reached.add("chosen-below-is-chosen")  # coverage, not a violation
        if below > self.chosen_below:
            self._report(
                "chosen-below-is-chosen",
                f"{sender} says that slot {self.chosen_below} is chosen, and no quorum voted there",
            )
            return
        for slot in range(self._compared_below[ballot], below):  # skip those compared earlier
            record = self._slots[slot]
            proposal = record.proposed.get(ballot)
            if proposal is None or record.chosen is None:
                continue
            if proposal.value != record.chosen.value:
                self._report(
                    "chosen-below-is-chosen",
                    f"{sender} says that votes for {proposal.id} in slot {slot} are for what is"
                    f" chosen, and they are for {text_of_entry(proposal.value)}",
                )
        self._compared_below[ballot] = max(below, self._compared_below[ballot])

    def _is_member(self, slot: int, voter: Voter) -> bool:
        return self.configurations.at(slot).incarnation_of(voter[0]) in ("", voter[1])
