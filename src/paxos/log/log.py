"""Multi-Paxos: a sequence of decisions (*Paxos Made Simple*, section 3).

Read `paxos.node` first. A log runs its three roles once for each numbered slot, and every rule of
single-decree Paxos holds in each slot. A log adds:

1. **One Prepare for all slots.** A new leader prepares every slot from the first one that it does
   not know to be chosen. From then on, a command needs only phase 2.
2. **No gaps.** Where the leader finds a hole below what others have accepted, it proposes a no-op.
3. **A window.** It proposes in at most `window` slots beyond those that it knows to be chosen.
4. **In order.** A slot is reported to the application once all earlier ones are chosen.
5. **Membership changes are log entries,** which take effect `window` slots later.

`Slots` is the state that all roles share, and handles messages about all slots. `LogProposer` has
the leader's part, and `LogView` the fields and properties. `Log` has the acceptor and the learner,
and routes messages:

| message | handled by | answer |
|---|---|---|
| `PrepareFrom` | the acceptor: `_receive_prepare` | `PromiseFrom`, or `Nack` |
| `PromiseFrom` | the proposer: `_receive_promise` | with a quorum: `AcceptIn` to all members |
| `AcceptIn` | the acceptor: `_receive_accept` | `AcceptedIn`, or `Nack` |
| `AcceptedIn` | the learner: `_receive_accepted` | with a quorum: `ChosenBelow` to all others |
| `ChosenBelow` | the learner: `_receive_chosen_below` | `Learn`, if it lacks entries |
| `Learn` | the learner: `_receive_learn` | `Decisions` |
| `Decisions` | the learner: `_receive_decisions` | `Learn`, if there is more |
| `Nack` | the proposer: `_receive_nack` | |
| `SavedBelow` | a removed member: `_receive_saved_below` | |
"""

from collections.abc import Hashable
from typing import Self, cast

from msgspec.structs import replace

from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Change, Configuration, Configurations, Entry, Limits
from paxos.log.events import EntriesWanted, EntryChosen, LogEvent, LogStep, MembersChanged, Removed
from paxos.log.log_view import LogView
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    LOG_MESSAGES,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    Learn,
    LogMessage,
    PrepareFrom,
    PromiseFrom,
    SavedBelow,
)
from paxos.log.proposer import LogProposer, ProposerStep
from paxos.log.slots import LogState, Slots, StoredLogState, then, vote_of
from paxos.messages import (
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Identity,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import DurableState, Node


class Log[C: Hashable](LogView[C]):
    """A proposer, an acceptor and a learner for every slot of one log."""

    @classmethod
    def recover(cls, identity: Identity, state: LogState[C], limits: Limits[C]) -> Self:
        """Return the log after a restart, which ends every ballot (see `Node.recover`)."""
        if not state.configurations.steps:
            raise MisuseError(
                "this log state has no members: pass the members when you create a log"
            )
        start = state.chosen_below
        configurations = state.configurations
        chosen_count = max(start - state.first, 0)
        votes = state.votes[chosen_count:]

        promised = state.promised
        for vote in votes:
            if vote is not NOTHING_ACCEPTED:
                promised = max(promised, vote.id)  # accepting also promises
        durable = DurableState[Entry[C]](state.ballot, promised)
        quorums = configurations.at(start).quorums
        blank = Node[Entry[C]].recover(identity, quorums, durable)

        # Adopt the configurations first, so that each vote is restored into a slot with the
        # right members.
        slots = Slots(limits, blank, configurations, chosen_below=start, first=start)
        log = cls(slots, LogProposer())
        if isinstance(state, StoredLogState) and state.window != limits.window:
            log = replace(log, wrong_window=state.window)
        slots = log._with_configurations(configurations).slots
        nodes: list[Node[Entry[C]]] = []
        for slot, vote in enumerate(votes, start):
            acceptor = replace(blank.acceptor, accepted=vote)
            nodes.append(replace(slots.blank_at(slot), acceptor=acceptor))
        return replace(log, slots=replace(slots, nodes=tuple(nodes)))

    # Incoming messages.

    def admit(self, envelope: Envelope[object]) -> LogStep[Self, C]:
        """Refuse a misaddressed or forged envelope (see `Node.admit`)."""
        blank = self.slots.blank
        refused = blank.refusal(envelope, LOG_MESSAGES)
        if refused is not None:
            return LogStep(self, events=(refused,))
        remembering = blank.remember(envelope.sender)
        if remembering is blank:
            return LogStep(self)
        return LogStep(self._with_blank(remembering))

    def observe(self, proposal_id: ProposalID) -> Self:
        """Remember that this ID exists, so that the next ballot starts above it."""
        blank = self.slots.blank.observe(proposal_id)
        return self if blank is self.slots.blank else self._with_blank(blank)

    def _with_blank(self, blank: Node[Entry[C]]) -> Self:
        return replace(self, slots=replace(self.slots, blank=blank))

    def handle(self, sender: Identity, message: LogMessage[C]) -> LogStep[Self, C]:
        """Handle a message from an admitted envelope. The most frequent messages come first.

        Add new messages about learning or membership to `_handle_rare`.
        """
        match message:
            case AcceptIn():
                return self._receive_accept(sender.node_id, message)
            case AcceptedIn():
                return self._receive_accepted(sender.node_id, message)
            case ChosenBelow():
                return self._receive_chosen_below(sender.node_id, message)
            case PrepareFrom():
                return self._receive_prepare(sender.node_id, message)
            case PromiseFrom():
                return self._receive_promise(sender.node_id, message)
            case Nack():
                return self._receive_nack(sender.node_id, message)
            case _:
                return self._handle_rare(sender, message)

    def _handle_rare(self, sender: Identity, message: LogMessage[C]) -> LogStep[Self, C]:
        match message:
            case Learn(slot):
                confirmation = self._confirm_removal(sender.node_id)
                return then(confirmation, self._receive_learn(sender, slot))
            case Decisions():
                return self._receive_decisions(sender.node_id, message)
            case SavedBelow(slot) if slot > self.chosen_below:
                return self._learn_from(sender.node_id, slot)  # it may have missed its removal
            case SavedBelow(slot):
                return self._receive_saved_below(sender.node_id, slot)
            case _:
                return LogStep(self)

    # The acceptor (PMS 2.2, phases 1b and 2b).

    def _receive_prepare(self, sender: str, prepare: PrepareFrom) -> LogStep[Self, C]:
        """Promise for all slots, and report the first page of accepted values.

        Each slot in memory handles the Prepare separately. If one has accepted a value under this
        same ID, the Prepare is a duplicate, and gets no reply, as in single-decree Paxos.
        """
        # The blank node stands for all slots that no message has mentioned yet.
        acceptor, reply = self.slots.blank.acceptor.receive_prepare(Prepare(prepare.id))
        if isinstance(reply, Nack):
            return LogStep(self, self.to(sender, reply))
        log = self._promise(acceptor.promised)

        start = max(prepare.slot, self.chosen_below)
        accepted: list[tuple[int, Proposal[Entry[C]]]] = []
        for slot, node in self.slots.between(start, self.slots.end):
            _, promise = node.acceptor.receive_prepare(Prepare(prepare.id))
            if not isinstance(promise, Promise):
                return LogStep(log)
            vote = vote_of(node)
            if vote is not NOTHING_ACCEPTED:
                accepted.append((slot, vote))

        # The page ends at the first vote that does not fit into it.
        page_length = self.slots.limits.how_many([vote.value for _, vote in accepted])
        end = EVERY_LATER_SLOT
        if page_length < len(accepted):
            end, _ = accepted[page_length]
        page = PromiseFrom(prepare.id, start, end, self.chosen_below, tuple(accepted[:page_length]))
        return LogStep(log, log.to(sender, page))

    def _receive_accept(self, sender: str, accept: AcceptIn[C]) -> LogStep[Self, C]:
        """Vote. Notify a proposer that is behind, and catch up from one that is far ahead."""
        slot = accept.slot
        if slot < self.slots.first:  # chosen, and no longer in memory
            return LogStep(self, self.to(sender, self._progress_report()))
        if slot >= self.slots.window_start + self.slots.limits.reach:
            return self.ask_to_learn(sender)

        node = self.slots.at(slot)
        step = node.handle(sender, Accept(accept.proposal))
        log = self._promise(step.node.acceptor.promised)
        log = replace(log, slots=log.slots.put(slot, step.node))

        # Translate the reply of a single decision into that of a log.
        answer: tuple[Envelope[LogMessage[C]], ...] = ()
        for envelope in step.messages:  # at most one
            match envelope.message:
                case Accepted(proposal):
                    answer = log.to(sender, AcceptedIn(slot, proposal.id))
                case Chosen(proposal):
                    answer = log.to(sender, Decisions(slot, (proposal,), log.chosen_below))
                case refusal:  # an acceptor sends nothing else
                    answer = log.to(sender, cast("Nack", refusal))
        return LogStep(log, answer)

    def _promise(self, promised: ProposalID) -> Self:
        """Increase the promised ballot in every slot."""
        slots = self.slots.promise(promised)
        return self if slots is self.slots else replace(self, slots=slots)

    # The proposer (PMS 2.2, phases 1a and 2a): see `LogProposer`.

    def prepare(self) -> LogStep[Self, C]:
        """Start a ballot in every slot from the first one not known to be chosen."""
        return self._apply_proposer_step(self.proposer.prepare(self.slots))

    def abandon(self) -> Self:
        """End this node's ballot, if there is one. Queued commands stay until `drop_queue`."""
        if not self.slots.has_ballot:
            return self
        return self._with_slots(self.slots.abandon())

    def append(self, commands: tuple[C, ...]) -> LogStep[Self, C]:
        """Queue commands, and propose as many as the window allows. Only a leader accepts them."""
        return self._apply_proposer_step(self.proposer.append(self.slots, commands))

    def propose(self) -> LogStep[Self, C]:
        """As leader, propose in every free, prepared slot of the window."""
        if not self.proposer.leads:
            return LogStep(self)
        return self._apply_proposer_step(self.proposer.propose(self.slots))

    def change_members(self, configuration: Configuration) -> LogStep[Self, C]:
        """Propose a membership change, as soon as the previous one is in effect."""
        self._check_window(configuration, MisuseError)
        return self._apply_proposer_step(self.proposer.change_members(self.slots, configuration))

    def fill_gaps(self) -> LogStep[Self, C]:
        """As the leader, propose in each slot that is in use, but has no proposal."""
        return self._apply_proposer_step(self.proposer.fill_gaps(self.slots))

    def name_disks(self) -> LogStep[Self, C]:
        """As the leader, record the incarnations of the initial members in the log."""
        return self._apply_proposer_step(self.proposer.name_disks(self.slots))

    def take_over_from(self, leader: ProposalID) -> Self:
        """Record the ballot of the leader that is transferring leadership, for the next Prepare."""
        return replace(self, proposer=replace(self.proposer, handed_over_by=leader))

    def without_non_voters(self, node_ids: list[str]) -> Self:
        """Forget the progress of these non-voting nodes, so that they cannot be added yet."""
        non_voters = tuple(
            (non_voter, slot)
            for non_voter, slot in self.proposer.learners
            if non_voter.node_id not in node_ids
        )
        proposer = replace(self.proposer, learners=non_voters)
        return replace(self, proposer=proposer)

    def drop_queue(self) -> LogStep[Self, C]:
        """Refuse the queued commands and changes, which were never proposed."""
        proposer, refused = self.proposer.drop_queue()
        return LogStep(replace(self, proposer=proposer), events=refused)

    def send_again(self) -> LogStep[Self, C]:
        """Retransmit unanswered messages, and announce which slots are chosen."""
        log = replace(self, learning=None)  # so that it may ask for decisions again
        slots = self.slots
        if not slots.has_ballot:
            return LogStep(log)

        proposer = self.proposer
        messages = proposer.ask_for_promises(slots)
        # Members give no promise for slots that they have trimmed, so learn those slots instead.
        for member, start, _ in slots.promises.ranges:
            if start > slots.chosen_below:
                messages += slots.to(Learn(slots.chosen_below), member)

        if proposer.leads:
            messages += proposer.proposals_again(slots)
            messages += self.to_others(self._progress_report())
            proposer = replace(proposer, resent_below=proposer.next_slot)
            log = replace(log, proposer=proposer)
        return LogStep(log, messages)

    def _receive_promise(self, sender: str, page: PromiseFrom[C]) -> LogStep[Self, C]:
        """Count a promise for this ballot. If its sender is ahead, request the missing entries.

        Its votes are adopted in each slot, by `Proposer.receive_promise`: see `paxos.log.proposer`.
        """
        if page.id != self.ballot or not self.slots.has_ballot or sender not in self.voters:
            return LogStep(self)
        step = self._apply_proposer_step(self.proposer.receive_promise(self.slots, sender, page))
        return then(step, step.node._learn_from(sender, page.chosen_below))

    def _receive_nack(self, sender: str, nack: Nack) -> LogStep[Self, C]:
        """Count a refusal of the ballot. It holds for every slot."""
        return LogStep(self._with_slots(self.slots.receive_nack(sender, nack)))

    def _apply_proposer_step(self, step: ProposerStep[C]) -> LogStep[Self, C]:
        """Apply a step of the proposer."""
        log = self
        if step.proposer is not self.proposer or step.slots is not self.slots:
            log = replace(self, proposer=step.proposer, slots=step.slots)
        return LogStep(log, step.messages, step.events)

    def _with_slots(self, slots: Slots[C]) -> Self:
        """Replace the slots, and stop leading if their ballot has ended."""
        if slots.has_ballot or not self.slots.has_ballot:
            return replace(self, slots=slots)
        return replace(self, slots=slots, proposer=self.proposer.without_ballot())

    # The learner (PMS 2.3).

    def ask_to_learn(self, *teachers: str) -> LogStep[Self, C]:
        """Ask these nodes for later decisions, unless an earlier request is still unanswered."""
        if self.learning == self.chosen_below:
            return LogStep(self)
        log = replace(self, learning=self.chosen_below)
        return LogStep(log, self.slots.to(Learn(self.chosen_below), *teachers))

    def _learn_from(self, teacher: str, chosen_below: int) -> LogStep[Self, C]:
        """Ask a node for decisions if it is ahead of this one."""
        if chosen_below <= self.chosen_below or teacher == self.node_id:
            return LogStep(self)
        return self.ask_to_learn(teacher)

    def _receive_accepted(self, sender: str, vote: AcceptedIn) -> LogStep[Self, C]:
        """Count a vote for this node's proposal with the given slot and ballot ID."""
        node = self.slots.get(vote.slot)
        if node is None:
            return LogStep(self)
        proposal = node.proposer.proposal
        if not isinstance(proposal, Proposal) or proposal.id != vote.id:
            return LogStep(self)
        learner, _ = node.learner.receive_accepted(sender, Accepted(proposal))
        if learner is node.learner:  # the vote changed nothing
            return LogStep(self)

        step = node.learn(learner)
        log = replace(self, slots=self.slots.put(vote.slot, step.node))
        if not step.events:  # the slot has no quorum yet
            return LogStep(log)
        return log._promise(vote.id)._advance()

    def _receive_chosen_below(self, sender: str, message: ChosenBelow) -> LogStep[Self, C]:
        """Treat this node's votes in the leader's ballot as chosen. Request the other entries."""
        slots = self.slots
        for slot, node in slots.between(self.chosen_below, message.slot):
            vote = node.acceptor.accepted
            if vote is not NOTHING_ACCEPTED and vote.id == message.id:
                slots = slots.put(slot, _having_learned(node, vote))
        log = self if slots is self.slots else replace(self, slots=slots)
        step = log._advance()
        return then(step, step.node._learn_from(sender, message.slot))

    def _receive_learn(self, sender: Identity, slot: int) -> LogStep[Self, C]:
        """Send the decisions from this slot on, as many as fit into one message.

        If the sender is ahead of this node, request the missing slots from it. Do so every time: a
        reply may be lost, and without a leader nothing else retries the request.
        """
        proposer = self.proposer.having_heard(self.slots, sender, slot)
        log = self if proposer is self.proposer else replace(self, proposer=proposer)
        if slot > self.chosen_below:  # the sender is ahead
            log = replace(log, learning=None)  # ask even if a request is outstanding
            return log._learn_from(sender.node_id, slot)
        if not 0 <= slot < self.chosen_below:
            return LogStep(log)
        if slot < self.slots.first:  # these entries are only on disk
            return LogStep(log, events=(EntriesWanted(sender.node_id, slot),))

        proposals = [
            node.learner.chosen
            for _, node in self.slots.between(slot, self.chosen_below)
            if node.learner.chosen is not NOTHING_CHOSEN
        ]
        count = self.slots.limits.how_many([proposal.value for proposal in proposals])
        decisions = Decisions(slot, tuple(proposals[:count]), self.chosen_below)
        return LogStep(log, log.to(sender.node_id, decisions))

    def _receive_decisions(self, sender: str, message: Decisions[C]) -> LogStep[Self, C]:
        """Learn as many of these decisions as fit into memory, and request more."""
        slots = self.slots
        memory_end = slots.window_start + slots.limits.reach
        highest_id = self.promised
        for slot, proposal in enumerate(message.proposals, message.slot):
            if slots.chosen_below <= slot < memory_end:
                node = _having_learned(slots.at(slot), proposal)
                slots = slots.put(slot, node)
                highest_id = max(highest_id, proposal.id)

        log = self
        if slots is not self.slots:
            # A decision goes to disk like a vote, and also promises (see `LogState.promised`).
            log = replace(self, slots=slots)._promise(highest_id)
        step = log._advance()
        return then(step, step.node._learn_from(sender, message.chosen_below))

    def _advance(self) -> LogStep[Self, C]:
        """Report newly chosen slots, in order. A leader also announces them, and proposes more."""
        end = self.slots.first_open()
        if end == self.chosen_below:
            return LogStep(self)
        step = self._report(end)
        log = step.node

        # A membership change may have been chosen in these slots, or take effect after them.
        old_configurations = self.slots.configurations
        configurations = log.slots.configurations
        is_change_chosen = configurations is not old_configurations
        is_change_pending = len(configurations.steps) > 1
        if is_change_chosen or is_change_pending:
            log = log._with_configurations(configurations)
            step = then(step, log._start_removal(before=self))
            log = step.node

        if log.proposer.leads:
            messages = log.to_others(log._progress_report())
            if log.slots.configurations is not old_configurations:
                # Removed members get this one last time, so that they learn of their removal.
                removed = [member for member in self.voters if member not in log.voters]
                messages += log.slots.to(log._progress_report(), *removed)
            if is_change_chosen or not log.slots.promises.holds_for_all_from(end):
                messages += log.proposer.ask_for_promises(log.slots)
            step = replace(step, messages=step.messages + messages)

        if log.slots.has_ballot:
            step = then(step, log._lead_or_wait())
        return step

    def _report(self, end: int) -> LogStep[Self, C]:
        """Report the slots up to `end` as chosen to the application, in order."""
        log = self
        events: list[LogEvent[C]] = []
        for slot, node in self.slots.between(self.chosen_below, end):
            chosen = node.learner.chosen
            assert chosen is not NOTHING_CHOSEN  # noqa: S101 - `first_open` ensures it
            events.append(EntryChosen(slot, chosen))
            if isinstance(chosen.value, Change):
                log, changed = log._having_changed(slot, chosen.value)
                events.append(changed)
            if chosen.id > self.ballot:
                # Our ballot has ended, so voters must not treat their votes in it as chosen.
                log = log.abandon()
        return LogStep(log._move_to(end), (), tuple(events))

    def _move_to(self, slot: int) -> Self:
        """Advance to this slot. All earlier ones are chosen."""
        slots = replace(self.slots, chosen_below=slot)
        proposer = self.proposer
        if slots.has_ballot:
            proposer = proposer.advance(slot, slot - self.chosen_below)
        return replace(self, slots=slots, proposer=proposer)

    def _lead_or_wait(self) -> LogStep[Self, C]:
        """Resume proposing in the current slot, if it is prepared."""
        return self._apply_proposer_step(self.proposer.lead_or_wait(self.slots))

    def install(self, chosen_below: int, configurations: Configurations) -> LogStep[Self, C]:
        """Continue after a snapshot. The caller has applied all slots below `chosen_below`."""
        if chosen_below <= self.chosen_below:
            return LogStep(self)
        # A snapshot does not name the ballot that chose its slots. If that was a higher one, ours
        # has ended, and voters must not treat their votes in it as chosen.
        log = self.abandon() if self.leads else self
        log = replace(log, slots=log.slots.forget(chosen_below))
        log = log._move_to(chosen_below)
        log = log._with_configurations(configurations)
        # This node knew the members of its old window. Those of later slots may have changed.
        old_window_end = self.chosen_below + self.slots.limits.window
        log = replace(log, slots=log.slots.with_new_members(old_window_end))

        step = log._start_removal(before=self)
        step = then(step, step.node._advance())
        return then(step, step.node._lead_or_wait())

    def persist_began(self) -> Self:
        """Record that the current state is being written to disk."""
        return replace(self, slots=self.slots.persist_began())

    def persist_ended(self) -> LogStep[Self, C]:
        """Forget the chosen slots that are now on disk, and propose what was queued meanwhile."""
        log = replace(self, slots=self.slots.persist_ended())
        return log.propose()

    # Membership changes (PMS 3).

    def _check_window(self, configuration: Configuration, error: type[Exception]) -> None:
        """Refuse a change of voters that would take effect in another slot after a restart."""
        has_same_voters = configuration.quorums == self.configurations.newest.quorums
        if self.wrong_window is not None and not has_same_voters:
            raise error(
                f"the members cannot change, because the store of {self.node_id} has "
                f"window={self.wrong_window}, but its Limits has window="
                f"{self.slots.limits.window}: use one window for all stores and nodes"
            )

    def _having_changed(self, slot: int, change: Change) -> tuple[Self, MembersChanged]:
        """Schedule the new membership to take effect `window` slots after `slot`."""
        self._check_window(change.configuration, FaultError)  # which stops the machine
        window = self.slots.limits.window
        configurations = self.configurations.having_chosen(slot, change, window)
        start, _ = configurations.steps[-1]
        log = replace(self, slots=replace(self.slots, configurations=configurations))
        log = log._without_promises_of_other_disks()
        slots = log.slots.with_new_members(start)
        return replace(log, slots=slots), MembersChanged(change.configuration, start)

    def _with_configurations(self, configurations: Configurations) -> Self:
        """Adopt the configurations of the current slot and later ones."""
        present = configurations.from_slot(self.chosen_below)
        log = replace(self, slots=replace(self.slots, configurations=present))
        log = log._without_promises_of_other_disks()
        return replace(log, slots=log.slots.with_present_members())

    def _without_promises_of_other_disks(self) -> Self:
        """Drop the promises that a member gave before it lost its data directory."""
        return self._with_slots(self.slots.without_promises_of_other_disks())

    # Leaving the cluster. A removed member is still needed to finish the slots in which it had a
    # vote. So it waits until enough current members have persisted those slots as chosen.

    def _start_removal(self, before: Self) -> LogStep[Self, C]:
        """After a membership change, notify the removed members, or wait for confirmation."""
        start = self.configurations.start
        if start == before.configurations.start:
            return LogStep(self)
        if self.is_member:
            removed = [member for member in before.voters if member not in self.voters]
            messages = self.slots.to(SavedBelow(start), *removed)
            return LogStep(replace(self, removal_saved_by=None), messages)
        if before.is_listed or self.removal_saved_by is not None:
            return LogStep(replace(self, removal_saved_by=()))
        return LogStep(self)

    def _confirm_removal(self, non_voter: str) -> LogStep[Self, C]:
        """Notify a non-voting node that it is no longer needed, in case it missed the message."""
        start = self.configurations.start
        if not start or non_voter in self.voters:
            return LogStep(self)
        return LogStep(self, self.to(non_voter, SavedBelow(start)))

    def _receive_saved_below(self, member: str, slot: int) -> LogStep[Self, C]:
        """Count a member's confirmation, and leave once every phase-1 quorum includes one.

        Any future leader then learns that all earlier slots are chosen, and need not prepare them.
        """
        if self.removal_saved_by is None or self.is_member:
            return LogStep(self)
        if slot < self.configurations.start or not self.quorums.is_member(member):
            return LogStep(self)
        saved_by = tuple(sorted({*self.removal_saved_by, member}))
        if not self.quorums.blocks_phase1(saved_by):
            return LogStep(replace(self, removal_saved_by=saved_by))
        return LogStep(replace(self, removal_saved_by=None), events=(Removed(),))


def _having_learned[C: Hashable](
    node: Node[Entry[C]], proposal: Proposal[Entry[C]]
) -> Node[Entry[C]]:
    """Return a slot's `Node` after passing the decision to its learner."""
    learner = node.learner.receive_chosen(Chosen(proposal))
    return node.learn(learner).node
