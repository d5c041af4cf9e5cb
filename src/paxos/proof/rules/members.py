# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one membership rule.

The rules are described in the Markdown file of the same name.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any, Self

from paxos._engine.cluster.rollback_detection import GONE, PeerDisks
from paxos._engine.cluster.upgrade import Upgrade
from paxos._engine.log_service import LogService
from paxos._wire.peers import DiskPosition, DiskReport, Lineage
from paxos._wire.protocol import RefusalKind
from paxos.codec._decision import MalformedError
from paxos.log.entries import Change, Configuration
from paxos.log.events import LogStep, MembersChanged, Removed
from paxos.log.log_node import LogNode
from paxos.log.messages import EVERY_LATER_SLOT, LogMessage
from paxos.log.proposer import ProposerStep
from paxos.log.slots import Promises
from paxos.messages import Identity, Nack
from paxos.node import Phase
from paxos.proof.rules.log import AnyLog, AnyProposer, AnySlots, State, Step
from paxos.store._disk_tasks import SavePeerPositions


class AppliesChangeEarly(AnyLog):
    """Applies a membership change from the next slot on."""

    def _having_changed(self, slot: int, change: Change) -> tuple[Self, MembersChanged]:
        configurations = self.configurations.having_chosen(slot, change, 1)
        slots = replace(self.slots, configurations=configurations).with_new_members(slot + 1)
        return replace(self, slots=slots), MembersChanged(change.configuration, slot + 1)


class SkipsPrepareForNewMembers(AnyProposer):
    """Counts promises of the old members for slots that the new ones decide."""

    def propose(self, slots: AnySlots) -> ProposerStep[bytes]:
        if not self.leads:
            return super().propose(slots)
        everybody = tuple([(voter, 0, EVERY_LATER_SLOT) for voter in slots.voters])
        leader = replace(slots.blank.proposer, phase=Phase.LEADING, promised_by=())
        blank = replace(slots.blank, proposer=leader)
        step = super().propose(replace(slots, blank=blank, promises=Promises(everybody)))
        return replace(step, slots=replace(step.slots, blank=slots.blank, promises=slots.promises))


class LeavesEarly(AnyLog):
    """Stops responding as soon as its removal is chosen, although it still decides some slots."""

    def handle(self, sender: Identity, message: LogMessage[bytes]) -> Step:
        names = [member.node_id for member in self.configurations.newest.members]
        if self.is_member and self.node_id not in names:
            return LogStep(self)
        return super().handle(sender, message)


class ReportsRemovalEarly(AnyLog):
    """Reports that it can be shut down as soon as it has lost its vote."""

    def _advance(self) -> Step:
        step: Step = super()._advance()
        if step.node.removal_saved_by is None:
            return step
        log = replace(step.node, removal_saved_by=None)
        return replace(step, node=log, events=(*step.events, Removed()))


class DoesNotSaveMembership(AnyLog):
    """Does not write to disk that the former members' slots are chosen."""

    def is_saved_by(self, saved: State) -> bool:
        known = max(saved.chosen_below, self.configurations.start)
        return super().is_saved_by(replace(saved, chosen_below=known))


class ChangesMembersLocally(AnyLog):
    """Applies a requested membership change immediately, and only on the leader."""

    def change_members(self, configuration: Configuration) -> Step:
        if not self.leads:
            return super().change_members(configuration)
        _, changed = self._having_changed(self.chosen_below, Change(configuration))
        log = self._with_configurations(type(self.configurations).fixed(configuration))
        return LogStep(log, (), (changed,))


class CountsLostDiskPromise(AnyLog):
    """Counts a promise although its sender's disk has been replaced since."""

    def _without_promises_of_other_disks(self) -> Self:
        return self


class ReaddsLeavingMember(AnyProposer):
    """Adds a removed member again before it has left."""

    def may_change(self, slots: AnySlots) -> bool:
        return self.knows_what_was_accepted(slots)


class IgnoresPeerProgress(AnyLog):
    """Does not catch up from a peer whose request shows that the peer is ahead."""

    def _receive_learn(self, sender: Identity, slot: int) -> Step:
        return super()._receive_learn(sender, min(slot, self.chosen_below))


class IgnoresHigherPromises(LogNode[bytes]):
    """Ignores members that have promised a higher ballot than its own."""

    def _has_lost(self, member: str, nack: Nack, now: float) -> bool:
        return False


class DoesNotRecordDisks(AnyLog):
    """Does not record the disks of the initial members in the log."""

    def name_disks(self) -> Step:
        return LogStep(self)


class IdentifiesItselfByName(AnyLog):
    """Takes any member with its node ID for itself."""

    def _has_own_id_with(self, *incarnations: str) -> bool:
        return self.node_id in self.voters


class VotesForNonMembers(LogNode[bytes]):
    """Votes for proposers that are not members according to its own log."""

    def _has_no_vote(self, sender: Identity) -> bool:
        return False


class ChangesMembersBeforeAllPromises(AnyProposer):
    """Changes the membership before it has promises for all slots."""

    def has_all_reports(self, slots: AnySlots) -> bool:
        return self.leads


class PipelinesChanges(AnyProposer):
    """Proposes a membership change while earlier slots are open."""

    def _is_behind_open_slot(self, slots: AnySlots, slot: int) -> bool:
        return False


class AcceptsStalePeers(PeerDisks):
    """Accepts a peer that runs from a stale data directory."""

    def check(self, node_id: str, incarnation: str, report: DiskReport, synced: int = 0) -> None:
        with suppress(MalformedError):
            super().check(node_id, incarnation, report, synced)


class VotesWhileStale(PeerDisks):
    """Keeps voting although a peer reports that its data directory is stale."""

    def refused(self, kind: RefusalKind) -> SavePeerPositions | None:
        return None


class RejectsOriginalOfCopy(PeerDisks):
    """Rejects a peer's original data directory too, once it has rejected a copy."""

    def check(self, node_id: str, incarnation: str, report: DiskReport, synced: int = 0) -> None:
        try:
            super().check(node_id, incarnation, report, synced)
        except MalformedError:
            self._known[node_id, incarnation] = GONE
            raise


class ComparesLengths(PeerDisks):
    """Accepts any data directory that has enough batches."""

    def _lacks(self, lineage: Lineage, known: DiskPosition | None) -> bool:
        return super()._lacks(tuple(DiskPosition(0, it.synced, it.synced) for it in lineage), known)


class RecordsInheritedBatches(PeerDisks):
    """Records all batches of a data directory, wherever they were written."""

    def _observed_runs(self, lineage: Lineage, known: DiskPosition | None) -> set[int]:
        return {it.run for it in lineage}


class ReportsPeerWhileStale(PeerDisks):
    """Reports a peer as stale although its own data directory lacks what that peer has recorded."""

    def _may_accuse(self, recorded: DiskPosition | None, synced: int) -> bool:
        return True


class ReportsPeerBeforeJoining(PeerDisks):
    """Reports a peer as stale although it is not a member itself."""

    def check(self, node_id: str, incarnation: str, report: DiskReport, synced: int = 0) -> None:
        self.is_member = True
        super().check(node_id, incarnation, report, synced)


class _UpgradeOfConnected(Upgrade):
    connected: dict[str, int]

    def _other_members(self) -> list[str]:
        return [name for name in super()._other_members() if name in self.connected]


class SwitchesWithoutAbsentMembers(LogService[Any]):
    """Switches formats once the members that are connected support the new ones."""

    def _new_upgrade(self) -> Upgrade:
        upgrade = _UpgradeOfConnected(self._machine, self.replica)
        upgrade.connected = self._connected
        return upgrade
