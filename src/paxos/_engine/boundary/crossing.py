"""Takes a node across the boundary, and the log too while that node leads."""

from collections.abc import Callable, Collection
from typing import Final, Literal, NamedTuple, TypeAlias

from paxos._engine.boundary.votes import agreed_digest, describe_obstacle, is_quorum
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import Note, Outputs, StoreView
from paxos._engine.leadership.backlog import Backlog
from paxos._engine.storage.classic_copy import is_unsaved
from paxos._engine.storage.snapshot_taking import SnapshotTaking
from paxos._wire.peers import AskConversion, ConversionMessage, ConversionReport
from paxos.errors import FaultError
from paxos.log.events import Append
from paxos.log.log_node import LogMachine
from paxos.messages import NO_PROPOSAL
from paxos.state_machine._calls.sessions import (
    KeepCalls,
    Request,
    Seal,
    encode_request,
)
from paxos.state_machine._classes.mode import Mode
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import is_own_active
from paxos.state_machine._replica.replica import RESTORED_FROM, executor_of
from paxos.timing import NEVER

Stage: TypeAlias = Literal["classic", "converting", "converted", "once"]
"""A converted node has a sealed state in its snapshot. "once" means that there was no boundary."""

ASK_INTERVAL: Final = 0.5
PROPOSE_INTERVAL: Final = 1.0
SAVE_INTERVAL: Final = 5.0
"""Seconds after which a question, a lost proposal or a failed snapshot is repeated."""


class Saving(NamedTuple):
    """How a node saves its converted state."""

    store: StoreView
    taking: SnapshotTaking
    take_snapshot: Callable[[], None]


class Crossing:
    """Exists on every node, because even classic code must answer the leader."""

    def __init__(
        self,
        machine: LogMachine[bytes],
        requests: PendingRequests,
        saving: Saving,
        connected: Collection[str],
        out: Outputs,
    ) -> None:
        self._machine = machine
        self._requests = requests
        self._store, self._taking, self._take_snapshot = saving
        self._connected = connected
        self._out = out
        self._switch = executor_of(requests.replica).switch
        self.is_done = self._switch.mode is Mode.ALWAYS_CLASSIC
        """Whether `advance` has nothing left to do, as long as this process runs."""

        self._save_at = -NEVER
        self._saved_before = self._store.snapshot
        self._asker = ""
        """The leader that waits for this node's digest."""

        self._backlog = Backlog(machine, requests.replica)
        self._start_over()

    def _start_over(self) -> None:
        self.disagreement = ""
        """Why commands must fail, if no quorum has saved one converted state, or can."""

        self.has_proposed_boundary = False
        self._ballot = NO_PROPOSAL
        self._reports: dict[str, ConversionReport] = {}
        self.due = NEVER
        """When to ask the members again. Heartbeats are frequent enough for a failed snapshot."""

        self._proposed_at: dict[type, float] = {}
        self._patient_until = -NEVER
        """Until then, the leader waits for a connected member that has not answered."""

        self._backlog.reset()

    @property
    def saved_digest(self) -> bytes:
        """The digest of this node's conversion, once no restart can change it."""
        replica = self._requests.replica
        recorded = recorded_of(replica.machine)
        snapshot = self._store.snapshot
        if recorded is None or recorded.conversion is None or snapshot is None:
            return b""
        is_being_replaced = snapshot.chosen_below > replica.applied_below
        if is_being_replaced or is_unsaved(replica.machine, self._store):
            return b""
        return recorded.conversion.digest

    @property
    def stage(self) -> Stage:
        """How far this node has come."""
        replica = self._requests.replica
        recorded = recorded_of(replica.machine)
        if recorded is None:
            stays = self._switch.blueprint is None or self._requests.sessions.keeps_calls
            if stays or not is_own_active(replica.machine):
                return "classic"
            is_new = replica.is_blank and replica.applied_below < RESTORED_FROM
            return "once" if is_new else "converting"
        if recorded.conversion is None:
            return "once"
        return "converted" if recorded.is_sealed and self.saved_digest else "converting"

    def receive(self, sender: str, message: ConversionMessage) -> None:
        """Handle a peer's question or answer."""
        if isinstance(message, AskConversion):
            self._report_to(sender)
        elif self._ballot != NO_PROPOSAL:
            self._reports[sender] = message

    def forget(self, node_id: str, now: float) -> None:
        """Handle a peer that has connected or left. It may have other code, or another state."""
        self._reports.pop(node_id, None)
        if self._ballot != NO_PROPOSAL:
            self._restart_asking(now)

    def advance(self, now: float, *, leads: bool) -> None:
        """Save the converted state, and do the leader's part."""
        replica = self._requests.replica
        # A snapshot of the old state may have been in the way.
        may_save = now >= self._save_at or self._store.snapshot is not self._saved_before
        if may_save and is_unsaved(replica.machine, self._store):
            self._save(now)
        if self._asker and self.saved_digest:
            self._report_to(self._asker)
        has_work = is_own_active(replica.machine) and not self._is_log_settled()
        if leads and has_work and not replica.is_blank:
            self._lead(now)
        elif self._ballot != NO_PROPOSAL:
            self._start_over()
        if self._is_log_settled() and not is_unsaved(replica.machine, self._store):
            self.is_done = True

    def _is_log_settled(self) -> bool:
        recorded = recorded_of(self._requests.replica.machine)
        if recorded is not None:
            return recorded.is_sealed
        return self._switch.blueprint is None and self._requests.sessions.keeps_calls

    def _save(self, now: float) -> None:
        self._save_at = now + SAVE_INTERVAL
        self._saved_before = self._store.snapshot
        self._take_snapshot()

    def _report_to(self, leader: str) -> None:
        report = self._own_report()
        self._asker = "" if report.digest else leader
        self._out.parts.append((leader, report))

    def _own_report(self) -> ConversionReport:
        digest = self.saved_digest
        cannot_save = not digest and self._taking.has_failed_conversion
        return ConversionReport(self._switch.blueprint is not None, digest, cannot_save)

    # The leader.

    def _lead(self, now: float) -> None:
        ballot = self._machine.node.log.ballot
        if ballot != self._ballot:
            self._start_over()
            self._ballot = ballot
            self._restart_asking(now)
        if now >= self.due:
            self._ask(now)
        if not self._backlog.is_applied() or self._switch.is_converting:
            return
        if recorded_of(self._requests.replica.machine) is None:
            self._choose_mode(now)
        else:
            self._seal(now)

    def _restart_asking(self, now: float) -> None:
        self.due = now
        self._patient_until = now + self._machine.node.heartbeats.timeout

    def _ask(self, now: float) -> None:
        self.due = now + ASK_INTERVAL
        for node_id in self._machine.node.log.voters:
            if node_id in self._connected:
                self._out.parts.append((node_id, AskConversion()))

    def _members_reports(self) -> dict[str, ConversionReport]:
        node = self._machine.node
        reports = self._reports | {node.node_id: self._own_report()}
        return {name: reports[name] for name in node.log.voters if name in reports}

    def _awaits_answer(self, now: float) -> bool:
        voters = self._machine.node.log.voters
        is_any_silent = any(
            name in self._connected and name not in self._reports for name in voters
        )
        return is_any_silent and now < self._patient_until

    def _choose_mode(self, now: float) -> None:
        log = self._machine.node.log
        reports = self._members_reports()
        is_kept = self._requests.sessions.keeps_calls
        if not all(report.allows_records for report in reports.values()):
            self.has_proposed_boundary = False
            if not is_kept:
                self._propose(KeepCalls(), now)
            return
        is_unanimous = len(reports) == len(log.voters)
        has_quorum = is_quorum(reports, log.configurations.newest.quorums)
        is_due = is_unanimous or (has_quorum and not is_kept and not self._awaits_answer(now))
        # A node that may take no snapshot may yet have its replay refused.
        self.has_proposed_boundary = is_due and self._requests.trust.may.snapshot
        if self.has_proposed_boundary:
            self._propose(self._switch.new_boundary(is_unanimous=is_unanimous), now)

    def _seal(self, now: float) -> None:
        reports = self._members_reports()
        digests = {name: report.digest for name, report in reports.items()}
        if agreed := agreed_digest(digests, self._machine.node.log.configurations.newest.quorums):
            self.disagreement = ""
            self._propose(Seal(agreed), now)
            return
        unable = [name for name, report in reports.items() if report.cannot_save]
        disagreement = "" if self._awaits_answer(now) else describe_obstacle(digests, unable)
        if disagreement and disagreement != self.disagreement:
            self._out.notes.append(Note(f"refuses commands: {disagreement}", FaultError()))
        self.disagreement = disagreement

    def _propose(self, request: Request, now: float) -> None:
        """Append a request, and again if the log should refuse it."""
        if now >= self._proposed_at.get(type(request), -NEVER) + PROPOSE_INTERVAL:
            self._proposed_at[type(request)] = now
            self._out.orders.append(Append((encode_request(request),)))
