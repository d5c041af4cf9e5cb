"""Decides when a running node saves its results and compares itself, and reports what it finds.

All work follows an applied entry or a peer's message, so an idle cluster has no timer.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, Protocol

from msgspec import UNSET
from msgspec.structs import replace

from paxos._engine.divergence.comparison import (
    DigestReport,
    FirstRun,
    decode_report,
    encode_report,
)
from paxos._engine.divergence.containment import Containment, ContainmentWorld
from paxos._engine.divergence.database import DatabaseParts, DatabaseWorld, Replacement, Scans
from paxos._engine.divergence.findings import (
    MANUAL,
    Difference,
    Divergence,
    Findings,
    Span,
    describe_overwritten,
    describe_replay,
    describe_unchecked,
    unique,
)
from paxos._engine.divergence.markers import Markers, MarkerWorld
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.record import RunRecord
from paxos._engine.divergence.sources import advice_on
from paxos._engine.log_service import LogService
from paxos._wire.peers import Digests
from paxos.heartbeat import NEVER
from paxos.log.entries import Entry
from paxos.quorum import Quorums
from paxos.state_machine._disk.stored import durable_receipts
from paxos.state_machine._inspection.checksums import part_names
from paxos.state_machine._inspection.logged_calls import names_in
from paxos.state_machine._replica.replica import is_at_rest
from paxos.state_machine._replica.snapshots import MAX_COMPARED
from paxos.state_machine._trust import Doubt

CHECK_DELAY: Final = 1.0
"""Seconds from a change to the next comparison. Without another entry by then, writes have paused.
"""

SAVE_INTERVAL: Final = 0.1
SAVE_BURST: Final = 32
"""The rate limit for saving results: a token bucket with this refill interval and capacity."""


class MonitorWorld(ContainmentWorld, DatabaseWorld, MarkerWorld, Protocol):
    """The I/O that a `Monitor` needs. Disk tasks run in order with those of the service."""

    def send(self, node_id: str, message: Digests) -> None:
        """Send a message to a peer, if it is connected."""

    def save(self, record: RunRecord, done: Callable[[], None]) -> None:
        """Add to the file of results."""

    def keep_earlier_state(self) -> None:
        """Copy the snapshot and the log, before another snapshot replaces them."""

    def read_entry(self, slot: int, done: Callable[[Entry[bytes]], None]) -> None:
        """Look up a chosen entry. One that was trimmed is a no-op."""


class Monitor:
    """The divergence checks of a node that has replayed its log."""

    def __init__(
        self,
        world: MonitorWorld,
        service: LogService[Any],
        observer: Observer,
        containment: Containment,
    ) -> None:
        self.divergence: Divergence | None = None
        self.replay = observer.replay
        self._world = world
        self._service = service
        self._node_id = service.node.node_id
        self._observer = observer
        self._comparison = observer.comparison
        self.containment = containment
        self._sent: dict[str, DigestReport] = {}
        """The last report to each peer that has connected."""

        self._logged: Divergence | None = None
        self._logged_unchecked: Difference | None = None
        self._commands: dict[int, tuple[str, ...]] = {}
        """The commands of the slot in which the results started to differ."""

        self._is_check_scheduled = False
        self._is_saving = False
        self._has_unsaved = False
        self._save_at = -NEVER
        self._sample_at = -NEVER
        self._sampled_below = -1
        self._database: DatabaseParts | None = None
        if durable_receipts(service.replica.machine) is not None:
            self._database = DatabaseParts(
                Replacement(world, service, observer, containment),
                Scans(world, service, observer, containment, self._check_soon),
            )
            observer.after_entry = self._database.after_entry
        self._markers = Markers(world, service, observer, containment, self._report_changes)
        observer.on_marker = self._markers.on_marker
        observer.after_install = self._after_install
        observer.on_change = self._on_change

    def start(self) -> None:
        """Act on a stored verdict, before the node serves anyone."""
        if self._database is not None:
            self._database.replacement.begin_run()
        self.containment.record_answers()
        self.containment.enforce()
        self._update_findings()
        self._log_findings()
        self._log_overwritten()

    def why_not_add(self, node_ids: Iterable[str]) -> str:
        """Return why one of these nodes must not become a member, or an empty string."""
        quorums = self._service.node.log.configurations.newest.quorums
        for node_id in node_ids:
            difference = self._comparison.outvoted_state_of(node_id, self._node_id, quorums)
            if difference is not None and not quorums.is_member(node_id):
                return (
                    f"{node_id} has diverged from the members: {difference}. Stop it, move its "
                    "data directory aside, and start it with an empty data directory, joins = "
                    "true and the same code as theirs. If a command is not deterministic, first "
                    f"stop calling it, and back up each member. See {MANUAL}#find-the-cause"
                )
        return ""

    @property
    def has_findings(self) -> bool:
        """Whether this node differs from a member, or from its own past."""
        overwritten = self.containment.history.overwritten
        if overwritten is not None and not overwritten.is_possible_only:
            return True
        return self.divergence is not None or self.replay.difference is not None

    @property
    def may_replace_database(self) -> bool:
        """Whether this node has a database that a copy may replace."""
        return self._database is not None and self._database.replacement.may_replace

    def findings(self, copy_bytes: int = 0) -> Findings:
        """Answer `paxos status`, with a new sample of the state."""
        self._observer.sample(MAX_COMPARED)
        self._update_findings()
        if self.divergence is not None:  # the sample may end a verdict, here or on a peer
            self._check_soon()
        return Findings(
            self.divergence,
            self.replay.difference,
            self._comparison.newest_states(),
            self.containment.history.overwritten,
            self.replay.unchecked,
            self.replay.runs_old_code,
            self._markers.reading,
            copy_bytes,
        )

    def stop(self) -> RunRecord:
        """Return the last page of a clean stop, with a sample of the state if that is quick."""
        self._observer.on_change = None
        self._observer.on_marker = None
        self.cancel_reads()
        self.containment.record_stop()
        self._observer.sample(MAX_COMPARED)
        self.replay.record_stop()
        return self.replay.take_unsaved()

    def on_leadership_change(self) -> None:
        """Save this node's terms, so that it can still confirm its results after a kill."""
        self._world.call_at(self._world.now(), self.containment.record_answers)
        self._check_soon()  # a member may be waiting for a marker

    def cancel_reads(self) -> None:
        """Stop any read of the state that is running in the background."""
        self._markers.cancel()
        if self._database is not None:
            self._database.scans.cancel()

    # Peers.

    def on_handshake(self, node_id: str) -> None:
        """Start an exchange. Each direction has its own connection, and the later one succeeds."""
        self.containment.late.on_handshake(node_id, self._service.node.log.slots.end)
        self._report_to(node_id, wants_reply=True)
        self._check_soon()

    def receive(self, node_id: str, message: Digests) -> None:
        """Handle a peer's report. Raises `MalformedError`."""
        report = decode_report(message)
        self._comparison.receive(node_id, report)
        self.containment.late.on_report(node_id, report, self._service.replica.applied_below)
        self._update_findings()
        if report.wants_reply:
            self._report_to(node_id)
        self._check_soon()

    def _report_to(self, node_id: str, *, wants_reply: bool = False) -> None:
        report = self._report_for(node_id)
        self._sent[node_id] = report
        self._world.send(node_id, encode_report(replace(report, wants_reply=wants_reply)))

    def _report_for(self, node_id: str) -> DigestReport:
        report = self._comparison.report_to(node_id, self._first_run())
        report = replace(report, log_end=self._service.node.log.slots.end)
        if self.replay.is_provisional:
            return report.withheld()
        history = self.containment.history
        first_runs = history.first_runs() if history.runs else UNSET
        return replace(
            report,
            verdict=self.containment.verdict or UNSET,
            first_runs=first_runs,
            answered_below=self.containment.answers.below,
            late=self.containment.late.span,
            reading=self._markers.reading,
        )

    def _first_run(self) -> FirstRun | None:
        if self.replay.difference is not None:
            return None
        start = max(self.replay.logged.stop, self._comparison.missed_below)
        quorums = self._service.node.log.configurations.newest.quorums
        if not self._comparison.has_heard_quorum(self._node_id, quorums):
            start = max(start, self._service.replica.applied_below)  # any entry may be old
        answers = self.containment.answers
        calls = self.replay.unchecked
        unchecked = None
        if calls is not None and calls.first < answers.below:
            unchecked = Span(calls.first, min(calls.last, answers.below - 1))
        return FirstRun(
            start,
            self.replay.checks_whole_state,
            self.replay.code_checksum,
            led=answers.led,
            unchecked=unchecked,
            code_since=self.replay.code_since,
            unrecorded=answers.unrecorded,
        )

    # The record.

    def _on_change(self) -> None:
        if self.replay.is_unreported and not self.replay.is_provisional:
            self._report_replay()
        if not self._has_unsaved:
            self._save_soon()
        if not self._is_check_scheduled:  # saves a call for each entry
            self._check_soon()

    def _after_install(self) -> None:
        self.cancel_reads()
        if self.containment.is_replacing:
            self.replay.resolve()
        had_verdict = self.containment.verdict is not None
        self.containment.start_over()
        if self._database is not None:
            self._database.replacement.start_over()
        self._log_overwritten()
        if had_verdict:  # the service takes no input before it has finished the installation
            self._world.call_at(self._world.now(), partial(self._update_findings))

    def _report_replay(self) -> None:
        """Report a difference in an entry that was applied after the start."""
        self.replay.is_unreported = False
        difference = self.replay.difference
        if difference is not None:
            is_old = self.replay.runs_old_code
            self._world.error(describe_replay(self._node_id, difference, runs_old_code=is_old))
            self._world.keep_earlier_state()

    def _save_soon(self) -> None:
        self._has_unsaved = True
        if self._is_saving:
            return
        self._is_saving = True
        start_of_burst = self._world.now() - SAVE_BURST * SAVE_INTERVAL
        self._save_at = max(self._save_at, start_of_burst) + SAVE_INTERVAL
        self._world.call_at(self._save_at, self._save)

    def _save(self) -> None:
        self._has_unsaved = False
        self._world.save(self.replay.take_unsaved(), self._on_saved)

    def _on_saved(self) -> None:
        self._is_saving = False
        if self._has_unsaved:
            self._save_soon()

    # The comparison.

    def _check_soon(self) -> None:
        if not self._is_check_scheduled:
            self._is_check_scheduled = True
            check = partial(self._check, self._service.replica.applied_below)
            self._world.call_at(self._world.now() + CHECK_DELAY, check)

    def _check(self, earlier_applied_below: int) -> None:
        self._is_check_scheduled = False
        self._observer.commit_storage()
        applied_below = self._service.replica.applied_below
        is_paused = applied_below == earlier_applied_below
        if is_paused:
            self._sample_in_pause(applied_below)
        if applied_below != self._sampled_below:
            self._check_soon()
        self._forget_departed_peers()
        self._update_findings()
        self._log_findings()
        if self._database is not None:
            self._database.scans.start_if_in_doubt(is_paused=is_paused)
            if self._database.replacement.advance():
                self._check_soon()
        if self._markers.advance():
            self._check_soon()
        self._send_reports()

    def _report_changes(self) -> None:
        self._send_reports()
        self._check_soon()

    def _send_reports(self) -> None:
        for node_id, sent in self._sent.items():
            if self._service.is_connected(node_id) and self._report_for(node_id) != sent:
                self._report_to(node_id)

    def _sample_in_pause(self, applied_below: int) -> None:
        now = self._world.now()
        is_due = now >= self._sample_at or self._comparison.is_sampled_by_peer(applied_below)
        has_changed = applied_below != self._sampled_below
        if is_due and has_changed and is_at_rest(self._service.replica):
            self._observer.sample()
            self._sampled_below = applied_below
            self._sample_at = now + self._observer.sampler.interval
            self._save_soon()

    def _forget_departed_peers(self) -> None:
        members = self._service.node.log.voters
        for node_id in list(self._sent):
            if node_id not in members and not self._service.is_connected(node_id):
                del self._sent[node_id]
        self._comparison.keep_only(self._sent)

    def _update_findings(self) -> None:
        comparison = self._comparison
        quorums = self._service.node.log.configurations.newest.quorums
        comparison.compare()
        self._pause_or_resume_snapshots(quorums)
        if self.replay.is_provisional:
            return
        self.containment.update()
        self._markers.update()
        if self._database is not None:
            self._database.replacement.update()
        divergence = comparison.divergence(self._node_id, quorums.members, with_verdicts=True)
        verdict = self.containment.verdict
        if verdict is not None:
            divergence = verdict.added_to(divergence)
        if divergence is not None:
            divergence = self._with_answers(self._with_commands(divergence), quorums)
            divergence = self._with_advice(divergence, quorums)
        self.divergence = divergence

        replayed = self.replay.difference
        if replayed is not None and not self._may_have_answered(replayed):
            witness = comparison.witness_of(replayed, quorums.members)
            if witness is not None:
                self.record_repair(witness)

    def _may_have_answered(self, replayed: Difference) -> bool:
        first = replayed.first
        if replayed.attributes:  # the state may have differed long before any result
            first = min(first, self.replay.logged.start)
        return first < self.containment.answers.below

    def _pause_or_resume_snapshots(self, quorums: Quorums) -> None:
        """If a peer's replay is provisional, wait until a quorum agrees on what this node missed.

        It may have run the same edit without a record, which a snapshot would make permanent.
        """
        comparison = self._comparison
        trust = self.replay.trust
        is_paused = Doubt.UNCOMPARED in trust.doubts
        has_missed_entries = comparison.missed_below > self.replay.logged.stop
        if is_paused or (has_missed_entries and comparison.has_withheld_report()):
            parts = part_names(self._service.replica.machine)
            agrees = comparison.agrees_on_missed(parts, self._node_id, quorums)
            trust.set(Doubt.UNCOMPARED, "" if agrees else "a peer doubts the missed entries")

    def record_repair(self, witness: str) -> None:
        """Accept a replay that differs, because this member has the same results."""
        if self.replay.is_unreported:
            self._world.keep_earlier_state()
        self.replay.resolve()
        self._sampled_below = -1  # the record lacks a sample of the repaired state
        self._on_change()
        self._world.warning(
            f"the replay has repaired {self._node_id}: it now agrees with {witness}"
        )

    def _with_answers(self, divergence: Divergence, quorums: Quorums) -> Divergence:
        """Add the members whose repair would give up calls."""
        first = divergence.difference.first
        node_ids = self._comparison.answering_since(first, quorums.members)
        if first < self.containment.answers.below:
            node_ids.append(self._node_id)
        return replace(divergence, answered_by=tuple(sorted(node_ids)))

    def _with_advice(self, divergence: Divergence, quorums: Quorums) -> Divergence:
        reports = self._comparison.reports(quorums.members)
        reports[self._node_id] = self._report_for(self._node_id)
        groups = [divergence.own_side, *self._comparison.groups_in(divergence.other_side)]
        difference = divergence.difference
        last = max([difference.last, *self._comparison.last_causes(divergence.other_side)])
        advice = advice_on(divergence, groups, Span(difference.first, last), reports)
        return replace(divergence, advice=advice)

    def _with_commands(self, divergence: Divergence) -> Divergence:
        """Add the names of the commands, once the difference is narrowed down to one slot."""
        if divergence.difference.first != divergence.difference.last:
            return divergence
        slot = divergence.difference.first
        if slot not in self._commands:
            self._commands = {slot: ()}
            self._world.read_entry(slot, partial(self._on_entry_read, slot))
        difference = replace(divergence.difference, commands=self._commands[slot])
        return replace(divergence, difference=difference)

    def _on_entry_read(self, slot: int, entry: Entry[bytes]) -> None:
        self._commands = {slot: unique(names_in(entry).values())}
        self._check_soon()

    def _log_overwritten(self) -> None:
        overwritten = self.containment.history.overwritten
        if overwritten is None:
            return
        if overwritten.is_possible_only:
            self._world.warning(describe_overwritten(self._node_id, overwritten))
        else:
            self._world.error(describe_overwritten(self._node_id, overwritten))

    def _log_findings(self) -> None:
        unchecked = self.replay.unchecked
        if unchecked is not None and unchecked != self._logged_unchecked:
            is_old = self.replay.runs_old_code
            self._world.warning(describe_unchecked(self._node_id, unchecked, runs_old_code=is_old))
        self._logged_unchecked = unchecked
        if self.divergence == self._logged:
            return
        self._logged = self.divergence
        if self.divergence is None:
            self._world.warning(f"{self._node_id} no longer differs from any member")
        else:
            self._world.error(f"{self._node_id}: {self.divergence}")
