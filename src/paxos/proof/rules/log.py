# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one rule about slots, and log mutants for the single-decree rules.

The rules are described in the Markdown file of the same name.
"""

from dataclasses import replace
from typing import Any, Self, TypeAlias

from paxos._engine.replication.thrifty import Thrifty
from paxos.errors import FaultError
from paxos.log.entries import Entry
from paxos.log.events import EntryChosen, LogStep
from paxos.log.log import Log
from paxos.log.log_node import LogMachine
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    LogMessage,
    PrepareFrom,
    PromiseFrom,
)
from paxos.log.proposer import LogProposer, ProposerStep
from paxos.log.slots import ChosenRecord, LogState, Record, Slots, records_since, then
from paxos.messages import NOTHING_ACCEPTED, NOTHING_CHOSEN, Chosen, Envelope, Proposal, ProposalID

AnyLog: TypeAlias = Log[bytes]
AnyProposer: TypeAlias = LogProposer[bytes]
AnySlots: TypeAlias = Slots[bytes]
Step: TypeAlias = LogStep[Any, bytes]
Page: TypeAlias = PromiseFrom[bytes]
State: TypeAlias = LogState[bytes]
CommandList: TypeAlias = tuple[bytes, ...]

# Promises for many slots.


class TrustsFirstPromisePage(AnyLog):
    """Treats the first page of a promise as a promise for all later slots."""

    def _receive_promise(self, sender: str, page: Page) -> Step:
        return super()._receive_promise(sender, replace(page, end=EVERY_LATER_SLOT))


class IgnoresTrims(AnyLog):
    """Treats trimmed slots as promised slots without votes."""

    def _receive_promise(self, sender: str, page: Page) -> Step:
        whole = replace(page, slot=min(page.slot, self.chosen_below), chosen_below=0)
        return super()._receive_promise(sender, whole)


class ReportsOnlyFirstVote(AnyLog):
    """Reports only the first vote in its promise for many slots."""

    def _receive_prepare(self, sender: str, prepare: PrepareFrom) -> Step:
        step: Step = super()._receive_prepare(sender, prepare)
        return replace(step, messages=tuple(map(_with_first_vote_only, step.messages)))


def _with_first_vote_only(envelope: Envelope[LogMessage[bytes]]) -> Envelope[LogMessage[bytes]]:
    page = envelope.message
    if not isinstance(page, PromiseFrom):
        return envelope
    return replace(envelope, message=replace(page, accepted=page.accepted[:1]))


class PromisesForNewSlotsOnly(AnyLog):
    """Applies a promise only to slots of which it has no record."""

    def _promise(self, promised: ProposalID) -> Self:
        raised = super()._promise(promised)
        return replace(raised, slots=replace(raised.slots, nodes=self.slots.nodes))


class PromisesAfterVoting(AnyLog):
    """Promises a ballot again after voting in it, and does not report the vote."""

    def _receive_prepare(self, sender: str, prepare: PrepareFrom) -> Step:
        step: Step = super()._receive_prepare(sender, prepare)
        if step.messages or prepare.id != self.promised:
            return step
        page: Page = PromiseFrom(prepare.id, prepare.slot, EVERY_LATER_SLOT, 0)
        return replace(step, messages=step.node.to(sender, page))


# Proposals of a leader, and their slots.


class SkipsUnchosenSlots(AnyProposer):
    """Assumes that all its votes are chosen when it becomes the leader."""

    def lead_or_wait(self, slots: AnySlots) -> ProposerStep[bytes]:
        step = super().lead_or_wait(slots)
        if self.leads or not step.proposer.leads:
            return step
        leader = replace(self, leads=True, next_slot=max(slots.end, slots.chosen_below))
        return leader.propose(slots)


class LeavesHoles(AnyProposer):
    """Proposes nothing in empty slots when it becomes the leader."""

    def _next_entry(self, slots: AnySlots, slot: int) -> tuple[Entry[bytes] | None, Self]:
        return (None, self) if slot < slots.end else super()._next_entry(slots, slot)


class IgnoresReportedVotes(AnyLog):
    """Ignores reported votes when it becomes the leader."""

    def _receive_promise(self, sender: str, page: Page) -> Step:
        return super()._receive_promise(sender, replace(page, accepted=()))


class ProposesBeyondTheWindow(AnyProposer):
    """Proposes beyond its pipeline window, where the membership is not known yet."""

    def propose(self, slots: AnySlots) -> ProposerStep[bytes]:
        limits = slots.limits
        wider = replace(slots, limits=replace(limits, window=limits.window + 3))
        step = super().propose(wider)
        return replace(step, slots=replace(step.slots, limits=limits))


class RequeuesProposedCommands(AnyLog):
    """Queues its proposed commands again after it has lost its ballot."""

    def abandon(self) -> Self:
        again: CommandList = ()
        for _, node in self.slots.between(self.chosen_below, self.proposer.next_slot):
            proposal = node.proposer.proposal
            if isinstance(proposal, Proposal):
                again += getattr(proposal.value, "commands", ())
        log = super().abandon()
        queue = again[: self.slots.limits.queue] + log.proposer.queue
        return replace(log, proposer=replace(log.proposer, queue=queue))


class RefusesProposedCommands(AnyLog):
    """Refuses even its already proposed commands when it is deposed."""

    def drop_queue(self) -> Step:
        proposed: CommandList = ()
        for node in self.slots.nodes:
            vote = node.acceptor.accepted
            if vote is not NOTHING_ACCEPTED and vote.id == self.ballot:
                proposed += getattr(vote.value, "commands", ())
        proposer = replace(self.proposer, queue=self.proposer.queue + proposed)
        return super(RefusesProposedCommands, replace(self, proposer=proposer)).drop_queue()


# Chosen entries.


class TrustsCommitIndexOnly(AnyLog):
    """Assumes that all its votes below the announced slot are chosen."""

    def _receive_chosen_below(self, sender: str, message: ChosenBelow) -> Step:
        slots = self.slots
        for slot, node in slots.between(self.chosen_below, message.slot):
            vote = node.acceptor.accepted
            if vote is NOTHING_ACCEPTED:
                break
            slots = slots.put(slot, node.handle(sender, Chosen(vote)).node)
        step: Step = replace(self, slots=slots)._advance()
        return then(step, step.node._learn_from(sender, message.slot))


class LeadsAfterPreemption(AnyLog):
    """Continues its ballot after it has learned of a decision in a higher one."""

    def abandon(self) -> Self:
        return self


class ReportsVoteAsDecision(AnyLog):
    """Reports its vote as a decision."""

    def _receive_accept(self, sender: str, accept: AcceptIn[bytes]) -> Step:
        step: Step = super()._receive_accept(sender, accept)
        if not any(isinstance(envelope.message, AcceptedIn) for envelope in step.messages):
            return step
        decision = Decisions(accept.slot, (accept.proposal,), accept.slot + 1)
        return replace(step, messages=step.messages + step.node.to(sender, decision))


class ReportsOutOfOrder(AnyLog):
    """Reports chosen slots without waiting for earlier ones."""

    def _advance(self) -> Step:
        step: Step = super()._advance()
        log = step.node
        for slot, node in log.slots.between(log.chosen_below + 1, log.slots.end):
            chosen = node.learner.chosen
            if chosen is not NOTHING_CHOSEN:
                return replace(step, events=(*step.events, EntryChosen(slot, chosen)))
        return step


class TrimsUnsavedSlots(AnyLog):
    """Forgets chosen slots after any write, even one that started before they were chosen."""

    def persist_ended(self) -> Step:
        log = replace(self, slots=replace(self.slots, saving_below=self.chosen_below))
        return super(TrimsUnsavedSlots, log).persist_ended()


# Thrifty replication.


class TrustsOneQuorum(Thrifty):
    """Never sends Accepts to the members outside the quorum that chose the latest slot."""

    def _compact(self, held: list[Envelope[Any]]) -> list[Envelope[Any]]:
        return [sent for sent in super()._compact(held) if not isinstance(sent.message, AcceptIn)]


class ReportsOpenSlotsAsChosen(Thrifty):
    """Turns delayed Accepts into decisions, whether or not their slots are chosen."""

    def _is_chosen(self, accept: AcceptIn[bytes], report: ChosenBelow) -> bool:
        return True


# Single-decree rules, broken in a log.


class ForgetsLogBallotNumber(AnyLog):
    """Does not save its ballot number."""

    @property
    def durable(self) -> State:
        return replace(super().durable, ballot=0)


class LeadsWithAFullDisk(LogMachine[bytes]):
    """Continues to lead although its disk is full."""

    __slots__ = ()

    def failed(self, error: FaultError) -> None:
        saved = self._saved
        if self._saving is not None:
            self.persisted()
            self._saved = saved


def marks_first(saved: State, state: State) -> tuple[Record[bytes], ...]:
    """A mutant of `records_since` that marks slots as chosen before their entries are written."""
    records = records_since(saved, state)
    marks = tuple(record for record in records if isinstance(record, ChosenRecord))
    return (*marks, *(record for record in records if record not in marks))
