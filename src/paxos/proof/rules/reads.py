# ruff: noqa: D102 - the class docstring describes each mutant
"""Leaders that each break one rule about reads or leases.

The rules are described in the Markdown file of the same name.
"""

from dataclasses import replace
from typing import Any, Self

from paxos._engine.log_service import LogService
from paxos.log.entries import Configuration
from paxos.log.events import LogStep, ReadReady
from paxos.log.log_node import LogNode
from paxos.log.messages import PrepareFrom
from paxos.log.reads import Reader, ReadLeases, Reads
from paxos.messages import ProposalID
from paxos.proof.rules.log import AnyProposer, AnySlots, Step
from paxos.quorum import Quorums

# Reads.


class ReadsWithoutQuorum(LogNode[bytes]):
    """Answers reads without asking whether it still leads."""

    def _read(self, number: int, now: float) -> Step:
        if self.heartbeats.leads:
            slot = max(self.log.slots.end, self.log.chosen_below)
            return LogStep(self, (), (ReadReady(number, slot),))
        return super()._read(number, now)


class ReadsBeforeLastProposal(Reads):
    """Reads without waiting for the last slot that was proposed or reported."""

    def begin(self, quorums: tuple[Quorums, ...], slot: int) -> Self:
        return super().begin(quorums, max(slot - 1, 0))


class ReadsBeforeAllPromises(AnyProposer):
    """Answers reads before it has promises for all slots."""

    def knows_what_was_accepted(self, slots: AnySlots) -> bool:
        return self.leads


class ReadsDuringOpenChange(AnyProposer):
    """Answers reads although it has found an unfinished membership change."""

    def open_changes(self, slots: AnySlots) -> tuple[Configuration, ...]:
        return ()


class ConfirmsWithOldMembersOnly(Reads):
    """Does not ask the new members to confirm a read."""

    def confirm(self, member: str, number: int) -> tuple[Self, tuple[Reader, ...]]:
        asked = replace(self, quorums=self.quorums[:1])
        reads, confirmed = super(ConfirmsWithOldMembersOnly, asked).confirm(member, number)
        return (replace(reads, quorums=self.quorums) if reads.is_open else reads), confirmed


class ReusesRoundNumber(Reads):
    """Gives every round of confirmations the number 1."""

    def begin(self, quorums: tuple[Quorums, ...], slot: int) -> Self:
        return replace(super().begin(quorums, slot), last_round=1)


class JoinsRoundInProgress(Reads):
    """Lets a read join a round of confirmations that is already in progress."""

    def wait(self, *readers: Reader) -> Self:
        if self.is_open:
            return replace(self, asked=self.asked + readers)
        return super().wait(*readers)


class KeepsUnconfirmedPolls(LogService[Any]):
    """Holds the polls that have skipped their read, even after it has stepped down."""

    def _redirect_unconfirmed_polls(self) -> None:
        pass


# Read leases.


class IgnoresClockDrift(ReadLeases):
    """Does not shorten its lease to allow for clock drift."""

    def granted(self, member: str, ballot: ProposalID, seconds: float) -> Self:
        grantors = {**dict(self.grantors), member: self.asked_at + seconds}
        return replace(self, grantors=tuple(sorted(grantors.items())))


class ForgetsLeasesOnRestart(ReadLeases):
    """Promises immediately after a restart, without waiting for leases to expire."""

    def forbid(self, prepare: PrepareFrom, now: float) -> bool:
        reset = replace(self, silent_until=float("-inf"))
        return super(ForgetsLeasesOnRestart, reset).forbid(prepare, now)


class KeepsLeaseAfterTransfer(ReadLeases):
    """Keeps its lease when it transfers leadership."""

    def give_up(self, ballot: ProposalID) -> Self:
        return self
