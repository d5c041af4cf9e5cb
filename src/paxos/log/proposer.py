"""The leader's role: prepare all slots together, then propose in one after another.

A command needs only phase 2, because its slot was prepared when the ballot started. The leader
keeps at most `window` slots open beyond those that it knows to be chosen (*Paxos Made Simple*,
section 3: "alpha"). So it knows the members of each slot, and followers keep little in memory. It
fills any gap below accepted entries with a no-op.

Read `prepare`, `receive_promise` and `propose` first. Until you read `paxos.log.slots`, it is
enough to know that `slots.at(n)` is the single-decree `Node` of slot n.

The rule that a new leader adopts the highest reported vote exists only once, in `paxos.node`. A
promise gets there in three steps, and a fifth method sends the result:

    Log._receive_promise           ignores it unless it is for the current ballot
    LogProposer.receive_promise    cuts it off at the end of the window
    Slots.receive_promise          splits it into one `Promise` for each slot
    Proposer.receive_promise       adopts the highest vote in one slot
    LogProposer.propose            asks for votes for what each slot has adopted

The leader also proposes membership changes, one at a time. A change is refused until the new
members have caught up, because otherwise the slots in which they must vote would stall.
"""

from collections.abc import Hashable
from typing import Self, cast

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import ENTRY_WEIGHT, NO_OP, Change, Commands, Configuration, Entry, Member
from paxos.log.events import ChangeRefused, CommandsRefused
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    LogMessage,
    PrepareFrom,
    PromiseFrom,
)
from paxos.log.slots import Slots
from paxos.machine import check_possible
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_CHOSEN,
    Accept,
    Accepted,
    Envelope,
    Identity,
    Proposal,
    ProposalID,
)
from paxos.node import Node, Phase


class ProposerStep[C: Hashable](Immutable):
    """The next state of the proposer and of the slots, with messages and events."""

    proposer: LogProposer[C]
    slots: Slots[C]
    messages: tuple[Envelope[LogMessage[C]], ...] = ()
    events: tuple[CommandsRefused[C] | ChangeRefused, ...] = ()


class LogProposer[C: Hashable](Immutable):
    """The state that only a proposer needs, besides its ballot in `Slots`."""

    leads: bool = False
    """Whether a quorum has promised this proposer's ballot in the current slot."""

    next_slot: int = 0
    """The next slot to propose in during a ballot. Every lower slot has a proposal or a decision.
    """

    open_weights: tuple[int, ...] = ()
    """The weight of each of this leader's entries, from the current slot up to `next_slot`."""

    queue: tuple[C, ...] = ()
    """The commands that are waiting for a slot."""

    queue_weight: int = 0
    """The total weight of the queued commands."""

    changes: tuple[Configuration, ...] = ()
    """The membership changes that are waiting for a slot."""

    resent_below: int = 0
    """Proposals below this slot predate the last heartbeat round, and are due to be resent."""

    handed_over_by: ProposalID = NO_PROPOSAL
    """The ballot of the leader that transfers its leadership to this node, if any."""

    learners: tuple[tuple[Identity, int], ...] = ()
    """The progress of non-voting nodes: the first slot that each has not learned yet.

    These are "learners" as in etcd. They are unrelated to the role `Learner`, which every node has.
    """

    @property
    def has_queue(self) -> bool:
        """Whether commands or changes wait for a slot."""
        return bool(self.queue or self.changes)

    # Phase 1, for all slots.

    def prepare(self, slots: Slots[C]) -> ProposerStep[C]:
        """Start a ballot in every slot from the first one not known to be chosen."""
        prepared = slots.prepare()
        start = slots.chosen_below
        proposer = replace(self, leads=False, next_slot=start, open_weights=())
        return ProposerStep(proposer, prepared, proposer.ask_for_promises(prepared))

    def without_ballot(self) -> Self:
        """Stop leading. Queued commands stay until `drop_queue`."""
        return replace(self, leads=False, next_slot=0, open_weights=(), handed_over_by=NO_PROPOSAL)

    def ask_for_promises(self, slots: Slots[C]) -> tuple[Envelope[LogMessage[C]], ...]:
        """Send a Prepare to each member whose promise does not cover the whole window."""
        limit = slots.chosen_below + slots.limits.window
        messages: tuple[Envelope[LogMessage[C]], ...] = ()
        for member in slots.voters:
            if slots.promises.end_of(member) < limit:
                messages += self._ask_for_promise(slots, member)
        return messages

    def _ask_for_promise(self, slots: Slots[C], member: str) -> tuple[Envelope[LogMessage[C]], ...]:
        """Request the next page of a member's promise. A leader skips slots with a proposal.

        A quorum has already promised those slots, and a member that has voted there would not
        reply.
        """
        slot = max(slots.promises.end_of(member), self.next_slot)
        return slots.to(PrepareFrom(slots.ballot, slot, self.handed_over_by), member)

    def receive_promise(
        self, slots: Slots[C], sender: str, page: PromiseFrom[C]
    ) -> ProposerStep[C]:
        """Count a page as a promise for each of its slots, and lead once the log can proceed.

        A page that extends beyond the window is truncated, because the members of later slots are
        not known yet.
        """
        window_end = slots.chosen_below + slots.limits.window
        end = page.end
        for slot, _ in page.accepted:
            if slot >= window_end:
                end = min(end, slot)
        if page.slot >= end:
            return ProposerStep(self, slots)

        step = self.lead_or_wait(slots.receive_promise(sender, page, end))
        if end >= min(window_end, EVERY_LATER_SLOT):  # the window needs no further page
            return step
        next_page = step.proposer._ask_for_promise(step.slots, sender)
        return replace(step, messages=step.messages + next_page)

    def lead_or_wait(self, slots: Slots[C]) -> ProposerStep[C]:
        """Lead as soon as the current slot is prepared."""
        if self.leads:
            return self.propose(slots)
        if slots.at(slots.chosen_below).proposer.phase is not Phase.LEADING:
            return ProposerStep(self, slots)
        return replace(self, leads=True).propose(slots)

    def has_all_reports(self, slots: Slots[C]) -> bool:
        """Whether quorums have reported every slot to this leader, so that it missed no change."""
        if not self.leads:
            return False
        promisers = slots.promises.for_all_from(slots.chosen_below)
        return all(
            configuration.quorums.has_phase1(promisers)
            for _, configuration in slots.configurations.steps
        )

    def knows_what_was_accepted(self, slots: Slots[C]) -> bool:
        """Whether this leader has learned every proposal that was accepted in a lower ballot.

        That holds once quorums of the current and all later configurations have reported every such
        slot. A member does not report slots that it has trimmed. In addition, every membership
        change that was found must be chosen: the new members may have decided more, under the
        ballot that added them.
        """
        return self.has_all_reports(slots) and not self.open_changes(slots)

    def open_changes(self, slots: Slots[C]) -> tuple[Configuration, ...]:
        """Return the changes in open slots, or in chosen slots after an open one."""
        changes: list[Configuration] = []
        for _, node in slots.between(slots.chosen_below, slots.end):
            for proposal in (node.learner.chosen, node.proposer.proposal):
                if isinstance(proposal, Proposal) and isinstance(proposal.value, Change):
                    changes.append(proposal.value.configuration)  # noqa: PERF401 - clearer as loops
        return tuple(changes)

    def may_change(self, slots: Slots[C]) -> bool:
        """Whether the previous membership change is in effect, so that another may be proposed.

        Then there is only one configuration, and this leader knows it.
        """
        return len(slots.configurations.steps) == 1 and self.knows_what_was_accepted(slots)

    # Phase 2, slot by slot.

    def append(self, slots: Slots[C], commands: tuple[C, ...]) -> ProposerStep[C]:
        """Queue commands, and propose as many as the window allows. Only a leader accepts them."""
        if not isinstance(cast("object", commands), tuple):  # a likely mistake
            raise MisuseError(
                f"{commands!r} is not a tuple: use Append((command,)) for one command"
            )
        check_possible(commands)
        limits = slots.limits
        weights = list(map(limits.weigh, commands))
        queue_weight = self.queue_weight + sum(weights)
        queue_length = len(self.queue) + len(commands)

        reason = None
        if not self.leads:
            reason = "this node does not lead"
        elif max(weights, default=0) > limits.batch_weight:
            reason = "a command is too large"
        elif queue_length > limits.queue or queue_weight > limits.queue_weight:
            reason = "overloaded: try again later"
        if reason is not None:
            return ProposerStep(self, slots, events=(CommandsRefused(commands, reason),))

        proposer = replace(self, queue=self.queue + commands, queue_weight=queue_weight)
        return proposer.propose(slots)

    def propose(self, slots: Slots[C]) -> ProposerStep[C]:
        """Propose in every free, prepared slot of the window."""
        proposer = self
        refused: tuple[ChangeRefused, ...] = ()
        if self.changes:
            proposer, refused = self._without_refused_changes(slots)

        messages: tuple[Envelope[LogMessage[C]], ...] = ()
        window_end = slots.window_start + slots.limits.window
        while proposer._may_propose(slots, window_end):
            slot = proposer.next_slot
            node = slots.at(slot)
            weight = 0  # of a slot that is already chosen
            if node.learner.chosen is NOTHING_CHOSEN:
                if node.proposer.phase is not Phase.LEADING:
                    break  # no quorum has promised for this slot yet
                adopted = node.proposer.proposal
                if adopted is not NO_VALUE:
                    # A promise has reported an entry here, which may be chosen: propose it again.
                    weight = slots.limits.weight(adopted.value)
                else:
                    queue_weight_before = proposer.queue_weight
                    entry, proposer = proposer._next_entry(slots, slot)
                    if entry is None:
                        break
                    # The commands of the entry weigh as much as the queue has lost.
                    weight = ENTRY_WEIGHT + queue_weight_before - proposer.queue_weight
                    slot_proposer, _ = node.proposer.propose(entry)
                    node = replace(node, proposer=slot_proposer)
                slots, accepts = _ask_for_votes(slots, slot, node)
                messages += accepts
            weights = (*proposer.open_weights, weight)
            proposer = replace(proposer, next_slot=slot + 1, open_weights=weights)
        return ProposerStep(proposer, slots, messages, refused)

    def fill_gaps(self, slots: Slots[C]) -> ProposerStep[C]:
        """Propose in the slots that an earlier leader's late Accept has left empty.

        Reads wait for those slots, and there may be no write to fill them.
        """
        if self.leads and self.next_slot < slots.end:
            return self.propose(slots)
        return ProposerStep(self, slots)

    def _may_propose(self, slots: Slots[C], end: int) -> bool:
        """Whether there is a free slot below `end`, and an entry to propose in it."""
        if not self.leads or self.next_slot >= end:
            return False
        is_change_pending = len(slots.configurations.steps) > 1
        return self.has_queue or self.next_slot < slots.end or is_change_pending

    def _next_entry(self, slots: Slots[C], slot: int) -> tuple[Entry[C] | None, Self]:
        """Return the entry for a free slot: a no-op for a gap, a change, or a batch of commands.

        A partial batch waits for the current persist if an earlier slot is open, because its votes
        would have to wait anyway. Any batch waits while the open slots exceed `window_weight`.
        While a membership change is pending, no-ops fill the idle slots, so that it takes effect
        soon.
        """
        if slot < slots.end:  # a hole: there is nothing to adopt here, and later slots may wait
            return NO_OP, self
        if self.changes and self.may_change(slots):
            if self._is_behind_open_slot(slots, slot):
                return None, self  # commands wait too, or they could starve the change
            return Change(self.changes[0]), replace(self, changes=self.changes[1:])

        limits = slots.limits
        if not self.queue or sum(self.open_weights) >= limits.window_weight:
            newest_start, _ = slots.configurations.steps[-1]
            if slot < newest_start:  # a membership change has yet to take effect
                return NO_OP, self
            return None, self

        count = len(self.queue)
        is_behind_persist = slots.saving_below is not None and slot != slots.chosen_below
        if is_behind_persist and count < limits.batch:
            return None, self

        weight = self.queue_weight
        if count > limits.batch or weight > limits.batch_weight:
            count, weight = limits.first_batch(self.queue)
        proposer = replace(self, queue=self.queue[count:], queue_weight=self.queue_weight - weight)
        return Commands(self.queue[:count]), proposer

    def _is_behind_open_slot(self, slots: Slots[C], slot: int) -> bool:
        """Whether a later leader could still put another change before one in this slot.

        A change replaces the whole member list, so it would undo that other change.
        """
        return slot > slots.chosen_below

    def advance(self, chosen_below: int, count: int) -> Self:
        """Move to the current slot `chosen_below`, which is `count` slots further than before."""
        next_slot = max(self.next_slot, chosen_below)
        return replace(self, next_slot=next_slot, open_weights=self.open_weights[count:])

    def proposals_again(self, slots: Slots[C]) -> tuple[Envelope[LogMessage[C]], ...]:
        """Resend proposals from before the last round to the members that have not voted for them.

        Only the oldest page is resent, to avoid flooding a network that is merely slow.
        """
        messages: tuple[Envelope[LogMessage[C]], ...] = ()
        weight = 0
        start = slots.chosen_below
        limits = slots.limits
        end = min(self.resent_below, self.next_slot, start + limits.page)
        for slot, node in slots.between(start, end):
            proposal = node.proposer.proposal
            if proposal is NO_VALUE:  # it is known to be chosen
                continue
            weight += limits.weight(proposal.value)
            if messages and weight > limits.page_weight:
                break
            voted = [voter for voter, vote in node.learner.votes if vote.id == slots.ballot]
            silent = tuple(member for member in slots.members_at(slot) if member not in voted)
            messages += _accept_in(slots, slot, node, silent)
        return messages

    def drop_queue(self) -> tuple[Self, tuple[CommandsRefused[C] | ChangeRefused, ...]]:
        """Refuse the queued commands and changes, which were never proposed."""
        reason = "this node no longer leads"
        events: tuple[CommandsRefused[C] | ChangeRefused, ...] = ()
        if self.queue:
            events += (CommandsRefused(self.queue, reason),)
        for configuration in self.changes:
            events += (ChangeRefused(configuration, reason),)
        return replace(self, queue=(), queue_weight=0, changes=()), events

    # Membership changes.

    def change_members(self, slots: Slots[C], configuration: Configuration) -> ProposerStep[C]:
        """As the leader, propose a membership change once the previous one is in effect."""
        reason = None
        if not self.leads:
            reason = "this node does not lead"
        elif len(self.changes) >= slots.limits.window:
            reason = "too many changes are waiting"
        if reason is not None:
            return ProposerStep(self, slots, events=(ChangeRefused(configuration, reason),))
        proposer = replace(self, changes=(*self.changes, configuration))
        return proposer.propose(slots)

    def name_disks(self, slots: Slots[C]) -> ProposerStep[C]:
        """As the leader, record the known incarnations of the initial members in the log.

        They were unknown at bootstrap. Until the log records them, a restarted node cannot tell an
        initial member from one that lost its data directory and came back under the same ID.
        """
        newest = slots.configurations.newest
        are_all_recorded = all(member.incarnation for member in newest.members)
        if are_all_recorded or self.changes or not self.may_change(slots):
            return ProposerStep(self, slots)

        identity = slots.blank.identity
        seen_incarnations = dict(slots.blank.incarnations)
        seen_incarnations[identity.node_id] = identity.incarnation
        members: list[Member] = []
        for member in newest.members:
            incarnation = member.incarnation or seen_incarnations.get(member.node_id, "")
            members.append(Member(member.node_id, incarnation, member.address))
        if tuple(members) == newest.members:
            return ProposerStep(self, slots)
        configuration = Configuration(tuple(members), newest.phase1, newest.phase2)
        return self.change_members(slots, configuration)

    def _without_refused_changes(self, slots: Slots[C]) -> tuple[Self, tuple[ChangeRefused, ...]]:
        """Refuse invalid changes at the head of the queue, until one can be proposed."""
        proposer = self
        refused: list[ChangeRefused] = []
        while proposer.changes and proposer.may_change(slots):
            configuration = proposer.changes[0]
            reason = proposer._reason_not_to_change(slots, configuration)
            if reason is None:
                break
            refused.append(ChangeRefused(configuration, reason))
            proposer = replace(proposer, changes=proposer.changes[1:])
        return proposer, tuple(refused)

    def _reason_not_to_change(self, slots: Slots[C], configuration: Configuration) -> str | None:
        for member in configuration.members:
            if member.node_id in slots.voters:
                if slots.has_another_disk(member):
                    return f"{member.node_id} lost its disk: give the new one its own node ID"
            elif not self._has_caught_up(member, slots.chosen_below - slots.limits.window):
                return f"{member.node_id} has not caught up yet: start it, and try again"
        return None

    def _has_caught_up(self, newcomer: Member, chosen_below: int) -> bool:
        """Whether `newcomer` has reported that it knows all slots below `chosen_below`."""
        for non_voter, slot in self.learners:
            is_same_node = non_voter.node_id == newcomer.node_id
            is_same_disk = newcomer.incarnation in ("", non_voter.incarnation)
            if is_same_node and is_same_disk and slot >= chosen_below:
                return True
        return False

    def having_heard(self, slots: Slots[C], non_voter: Identity, slot: int) -> Self:
        """Record how far a non-voting node has caught up."""
        if non_voter.node_id in slots.voters:
            return self
        non_voters = [
            (other, progress)
            for other, progress in self.learners
            if other.node_id != non_voter.node_id
        ]
        non_voters.append((non_voter, slot))
        most_recent = non_voters[-slots.limits.window :]
        return replace(self, learners=tuple(most_recent))


def _ask_for_votes[C: Hashable](
    slots: Slots[C], slot: int, node: Node[Entry[C]]
) -> tuple[Slots[C], tuple[Envelope[LogMessage[C]], ...]]:
    """Ask all members to accept the proposal of this slot.

    If this node is a member, it votes immediately. Its vote counts when it is durable, like any
    other. The only node of a cluster still sends itself the Accept, so that every proposal appears
    in a message.
    """
    sender = slots.blank.identity
    own_id = sender.node_id
    proposal = node.proposer.proposal
    members = slots.members_at(slot)
    if own_id in members and len(members) > 1 and proposal is not NO_VALUE:
        acceptor, reply = node.acceptor.receive_accept(Accept(proposal))
        if isinstance(reply, Accepted):
            slots = slots.put(slot, replace(node, acceptor=acceptor))
            slots = slots.promise(proposal.id)
            own_vote = Envelope(sender, own_id, AcceptedIn(slot, proposal.id))
            accept = AcceptIn(slot, proposal)
            accepts = [Envelope(sender, member, accept) for member in members if member != own_id]
            return slots, (own_vote, *accepts)
    return slots.put(slot, node), _accept_in(slots, slot, node, members)


def _accept_in[C: Hashable](
    slots: Slots[C], slot: int, node: Node[Entry[C]], members: tuple[str, ...]
) -> tuple[Envelope[LogMessage[C]], ...]:
    accept = node.proposer.unanswered
    assert isinstance(accept, Accept)  # noqa: S101 - it leads this slot and has proposed
    return slots.to(AcceptIn(slot, accept.proposal), *members)
