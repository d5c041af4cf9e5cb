"""Decides when a running node saves its results and compares itself, and reports what it finds.

All work follows an applied entry or a peer's message, so an idle cluster has no timer.
"""

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from paxos._engine.divergence.comparison import (
    DigestHistory,
    DigestReport,
    decode_report,
    encode_report,
)
from paxos._engine.divergence.containment import Containment
from paxos._engine.divergence.findings import (
    MANUAL,
    Divergence,
    Findings,
    describe_replay,
    unique,
)
from paxos._engine.divergence.first_run import FirstRun
from paxos._engine.divergence.markers import Markers
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.scans import Scans
from paxos._engine.divergence.world import MonitorWorld
from paxos._engine.log_service import LogService
from paxos._wire.peers import Digests
from paxos.log.entries import Entry
from paxos.state_machine._disk.stored import durable_receipts, has_uncommitted_rows
from paxos.state_machine._inspection.logged_calls import names_in
from paxos.state_machine._replica.replica import is_at_rest
from paxos.state_machine._replica.snapshots import MAX_COMPARED
from paxos.state_machine._trust import Doubt
from paxos.timing import NEVER

CHECK_DELAY: Final = 1.0
"""Seconds from a change to the next comparison. Without another entry by then, writes have paused.
"""

SAVE_INTERVAL: Final = 0.1
SAVE_BURST: Final = 32
"""The rate limit for saving results: a token bucket with this refill interval and capacity."""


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
        self._commands: dict[int, tuple[str, ...]] = {}
        """The commands of the slot in which the results started to differ."""

        self._is_check_scheduled = False
        self._is_saving = False
        self._has_unsaved = False
        self._save_at = -NEVER
        self._sample_at = -NEVER
        self._sampled_below = -1
        self._scans: Scans | None = None
        if durable_receipts(service.replica.machine) is not None:
            self._scans = Scans(world, service, observer, containment, self._check_soon)
            observer.after_entry = self._scans.start_if_due
        self._markers = Markers(world, service, observer, self._report_changes)
        observer.on_marker = self._markers.on_marker
        observer.after_install = self.cancel_reads
        observer.on_change = self._on_change

    def start(self) -> None:
        """Act on a stored verdict, before the node serves anyone."""
        self.containment.start()
        self._update_findings()
        self._log_findings()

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
                    f"stop calling it, and back up each member. See {MANUAL}"
                )
        return ""

    @property
    def history(self) -> DigestHistory:
        """The most recent digests of this node's replica."""
        return self._comparison.history

    @property
    def has_findings(self) -> bool:
        """Whether this node differs from a member, from the log, or from its own past."""
        if self.containment.outage:
            return True
        return self.divergence is not None or self.replay.difference is not None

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
            self.containment.outage,
            self._markers.reading,
            copy_bytes,
        )

    def stop(self) -> FirstRun:
        """Return the last page of a clean stop, with a sample of the state if that is quick."""
        self._observer.on_change = None
        self._observer.on_marker = None
        self.cancel_reads()
        self._observer.sample(MAX_COMPARED)
        return self.replay.take_unsaved()

    def cancel_reads(self) -> None:
        """Stop any read of the state that is running in the background."""
        self._markers.cancel()
        if self._scans is not None:
            self._scans.cancel()

    # Peers.

    def on_handshake(self, node_id: str) -> None:
        """Start an exchange. Each direction has its own connection, and the later one succeeds."""
        self._report_to(node_id, wants_reply=True)
        self._check_soon()

    def receive(self, node_id: str, message: Digests) -> None:
        """Handle a peer's report. Raises `MalformedError`."""
        report = decode_report(message)
        self._comparison.receive(node_id, report)
        self._update_findings()
        if report.wants_reply:
            self._report_to(node_id)
        self._check_soon()

    def _report_to(self, node_id: str, *, wants_reply: bool = False) -> None:
        report = self._report_for(node_id)
        self._sent[node_id] = report
        self._world.send(node_id, encode_report(replace(report, wants_reply=wants_reply)))

    def _report_for(self, node_id: str) -> DigestReport:
        report = self._comparison.report_to(node_id)
        if Doubt.DAMAGED in self.replay.trust.doubts:  # two such nodes must not outvote a sound one
            report = replace(report, states={})
        verdict = self.containment.verdict or UNSET
        return replace(report, verdict=verdict, log_end=self._service.node.log.slots.end)

    # The file of results.

    def _on_change(self) -> None:
        if self.replay.is_unreported:
            self._report_replay()
        if not self._has_unsaved:
            self._save_soon()
        if not self._is_check_scheduled:  # saves a call for each entry
            self._check_soon()

    def _report_replay(self) -> None:
        """Report a difference in an entry that was applied after the start."""
        self.replay.is_unreported = False
        difference = self.replay.difference
        if difference is not None:
            self._world.error(describe_replay(self._node_id, difference))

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
        if self._scans is not None:
            self._scans.start_if_in_doubt(is_paused=is_paused)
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
        replica = self._service.replica
        is_readable = is_at_rest(replica) and not has_uncommitted_rows(replica.machine)
        if is_due and has_changed and is_readable:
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
        self.containment.update()
        divergence = comparison.divergence(self._node_id, quorums.members)
        verdict = self.containment.verdict
        if verdict is not None:
            divergence = verdict.added_to(divergence)
        elif divergence is None and (disagreement := self.containment.history.disagreement):
            divergence = disagreement.divergence  # a restart has erased its comparisons
        if divergence is not None:
            divergence = self._with_groups(self._with_commands(divergence))
        self.divergence = divergence

    def _with_groups(self, divergence: Divergence) -> Divergence:
        groups = [divergence.own_side, *self._comparison.groups_in(divergence.other_side)]
        return replace(divergence, groups=tuple(sorted(groups)))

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

    def _log_findings(self) -> None:
        if self.divergence == self._logged:
            return
        self._logged = self.divergence
        if self.divergence is None:
            self._world.warning(f"{self._node_id} no longer differs from any member")
        else:
            self._world.error(f"{self._node_id}: {self.divergence}")
