"""A log node without heartbeats, and its disk, for the explorer.

`BareLog` is a `LogNode` without timers or reads. The explorer makes the choices that heartbeats
normally make: which node starts a ballot, and when messages are resent.
"""

from collections.abc import Iterable
from typing import Any, Self, TypeAlias

from msgspec.structs import replace

from paxos.immutable import Immutable
from paxos.log.entries import Change, Configurations, Entry
from paxos.log.events import Append, ChangeMembers, LogStep, Read
from paxos.log.log import Log
from paxos.log.messages import Decisions, LogMessage
from paxos.log.slots import ChosenRecord, LogState, PromiseRecord, Record, VoteRecord
from paxos.machine import PersistBegan, PersistEnded, PersistInput, Tick
from paxos.messages import NOTHING_ACCEPTED, Envelope, NothingAccepted, Proposal
from paxos.node import Phase


class BeginBallot(Immutable):
    """An input that makes a node start a ballot, even if there is a leader."""


class AskNode(Immutable):
    """An action that gives a node an input other than a message."""

    node_id: str
    input: Append[str] | ChangeMembers | BeginBallot | Read | Tick

    def __str__(self) -> str:
        match self.input:
            case BeginBallot():
                return f"{self.node_id} begins a ballot"
            case Append(commands):
                return f"{self.node_id} is asked for {' '.join(commands)}"
            case ChangeMembers(configuration):
                names = "+".join(member.node_id for member in configuration.members)
                return f"{self.node_id} is asked to change the members to {names}"
            case Read():
                return f"{self.node_id} is asked to read"
            case Tick():
                return f"{self.node_id} resends its unanswered messages"


class CrashTorn(Immutable):
    """A node crashes, and only the first `records` records of its pending write reach the disk."""

    node_id: str
    records: int

    def __str__(self) -> str:
        if not self.records:
            return f"{self.node_id} crashes, and loses its unsynced data"
        return f"{self.node_id} crashes after writing {self.records} record(s)"


BareInput: TypeAlias = (
    Envelope[LogMessage[str]] | Append[str] | ChangeMembers | BeginBallot | Tick | PersistInput
)


class BareLog(Immutable):
    """A node that acts only on inputs from the explorer."""

    log: Log[str]

    @property
    def node_id(self) -> str:
        """The node's ID."""
        return self.log.node_id

    @property
    def durable(self) -> LogState[str]:
        """The state that must survive a crash."""
        return self.log.durable

    @property
    def deadline(self) -> None:
        """Always None, because the node has no timers."""
        return None

    def is_saved_by(self, saved: LogState[str]) -> bool:
        """Whether the saved state covers everything that must be durable."""
        return self.log.is_saved_by(saved)

    def step(self, input: BareInput, now: float) -> LogStep[Self, str]:
        """Handle one input. A tick repeats unanswered messages.

        `_with_follow_up` adds what a real `LogNode` does after each step: it abandons the ballot of
        a removed member, and drops the queued commands of a node that does not lead.
        """
        del now  # there are no timers
        log = self.log
        match input:
            case Envelope():
                return self._receive(input)
            case Append(commands):
                return self._with_follow_up(log.append(commands))
            case ChangeMembers(configuration):
                return self._with_follow_up(log.change_members(configuration))
            case BeginBallot():
                return self._with_follow_up(log.prepare())
            case Tick() if not log.is_member and log.phase is Phase.IDLE:
                # Like `LogNode`, a nonvoting node asks all members for what it missed.
                return self._with_follow_up(log.ask_to_learn(*log.voters))
            case Tick():
                return self._with_follow_up(log.send_again())
            case PersistBegan():
                return LogStep(replace(self, log=log.persist_began()))
            case PersistEnded():
                return self._with_follow_up(log.persist_ended())
            case _:
                return LogStep(self)

    def _receive(self, envelope: Envelope[LogMessage[str]]) -> LogStep[Self, str]:
        admitted = self.log.admit(envelope)
        if admitted.events:
            return LogStep(self, (), admitted.events)
        step = admitted.node.handle(envelope.sender, envelope.message)
        return self._with_follow_up(step)

    def _with_follow_up(self, step: LogStep[Log[str], str]) -> LogStep[Self, str]:
        """Apply the follow-up that `LogNode` performs after each step of its log."""
        log = step.node
        events = step.events
        if self.log.is_member and not log.is_member:
            log = log.abandon()
        if log.phase is not Phase.LEADING and log.proposer.has_queue:
            dropped = log.drop_queue()
            log, events = dropped.node, events + dropped.events
        return LogStep(replace(self, log=log), step.messages, events)


class LogDisk(LogState[str]):
    """An immutable model of a disk. It keeps the newest record of each kind and slot."""

    def with_records(self, records: Iterable[Record[str]]) -> Self:
        """Return the disk after these records are written to it."""
        disk = self
        for record in records:
            match record:
                case PromiseRecord(ballot, promised):
                    disk = replace(disk, ballot=ballot, promised=promised)
                case VoteRecord(slot, proposal):
                    before = [disk.vote(at) for at in range(max(slot, len(disk.votes)))]
                    disk = replace(disk, votes=(*before[:slot], proposal, *before[slot + 1 :]))
                case ChosenRecord(below):
                    disk = replace(disk, chosen_below=max(disk.chosen_below, below))
        return disk

    @property
    def chosen(self) -> tuple[Proposal[Entry[str]] | NothingAccepted, ...]:
        """The entries that the disk marks as chosen, in slot order."""
        return tuple(self.vote(slot) for slot in range(self.chosen_below))

    def state(self, initial: Configurations, window: int) -> LogState[str]:
        """Return the state that a node recovers from this disk, given the initial members."""
        configurations = initial
        for slot, held in enumerate(self.chosen):
            if held is not NOTHING_ACCEPTED and isinstance(held.value, Change):
                configurations = configurations.having_chosen(slot, held.value, window)
        return LogState(
            self.ballot,
            self.promised,
            self.chosen_below,
            self.votes[self.chosen_below :],
            self.chosen_below,
            configurations.from_slot(self.chosen_below),
        )

    def decisions(self, slot: int, page: int) -> Decisions[str] | None:
        """Return a page of chosen entries from this slot on, or None if any is missing."""
        entries: Any = self.chosen[slot : slot + page]
        if not entries or NOTHING_ACCEPTED in entries:
            return None
        return Decisions[str](slot, entries, self.chosen_below)
