"""Keeps a node's verdict, and records the doubts that follow from it.

A majority can be wrong. So a verdict only keeps a state from spreading, and from being overwritten.
The operator picks a side.
"""

from typing import Any

from msgspec.structs import replace

from paxos._engine.divergence.findings import describe_outage
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.verdict import NodeHistory, QuorumVerdict
from paxos._engine.divergence.world import MonitorWorld
from paxos._engine.events import StepDown
from paxos._engine.log_service import LogService
from paxos.quorum import Quorums
from paxos.state_machine._disk.stored import rows_of
from paxos.state_machine._inspection.checksums import part_names
from paxos.state_machine._replica.replica import executor_of
from paxos.state_machine._trust import Doubt


class Containment:
    """The verdict on one node."""

    def __init__(
        self,
        world: MonitorWorld,
        service: LogService[Any],
        observer: Observer,
        history: NodeHistory,
        *,
        stops_serving: bool,
    ) -> None:
        """With `stops_serving`, any verdict takes the node out of service."""
        self.history = history
        self._world = world
        self._service = service
        self._node_id = service.node.node_id
        self._comparison = observer.comparison
        self._trust = observer.replay.trust
        self._stops_serving = stops_serving
        self._has_split = False
        self._stranded_at = 0
        """How many slots the node had applied when it declined a peer's snapshot."""

    def start(self) -> None:
        """Act on what is known from earlier processes, and from the replay."""
        if self._may_end_damage():  # if not, the same step differs again
            self.history = replace(self.history, damage="", damage_release="")
        damage = self.history.damage or self._trust.doubts.get(Doubt.DAMAGED, "")
        self._trust.set(Doubt.DAMAGED, damage)
        self._trust.listen(self._on_doubt)
        self._enforce()
        if damage:
            self._on_outage()

    def _may_end_damage(self) -> bool:
        """Whether this process has another SQLite than the one that differed, or accepts that."""
        is_other = self.history.damage_release not in {"", self._release}
        return is_other or executor_of(self._service.replica).accepts_rows_below > 0

    @property
    def _release(self) -> str:
        rows = rows_of(self._service.replica.machine)
        return "" if rows is None else rows.release

    @property
    def outage(self) -> str:
        """Why only a repair brings this node back into service, or an empty string."""
        doubts = self._trust.doubts
        return doubts.get(Doubt.DAMAGED) or doubts.get(Doubt.STRANDED, "")

    @property
    def verdict(self) -> QuorumVerdict | None:
        """The verdict in force. A stored one has no effect while no quorum agrees."""
        return None if self._has_split else self.history.verdict

    @property
    def declines_backups(self) -> bool:
        """Whether to leave a backup to others. If only results differ, one must be there."""
        verdict = self.verdict
        if Doubt.DAMAGED in self._trust.doubts:
            return True
        if verdict is None:
            return False
        return verdict.distrusts_state or any(map(self._service.is_connected, verdict.quorum))

    def update(self) -> None:
        """Act on the comparisons so far."""
        verdict = self.history.verdict
        if verdict is not None:
            verdict = self._unresolved(verdict)
        found = self._comparison.verdict(self._node_id, self._quorums)
        if found is not None:
            verdict = found.merge(verdict)
        if verdict is not None:
            all_parts = part_names(self._service.replica.machine)
            verdict = self._comparison.extended_to_state(verdict, all_parts)
        disagreement = self._disagreement() if verdict is None else None
        if disagreement is not None:
            disagreement = self._unresolved(disagreement)
        self.history = replace(self.history, verdict=verdict, disagreement=disagreement)
        if verdict is not None:
            self._has_split = self._comparison.has_split(verdict, self._quorums)
        self._world.save_history(self.history)
        self._enforce()

    def _unresolved(self, verdict: QuorumVerdict) -> QuorumVerdict | None:
        all_parts = part_names(self._service.replica.machine)
        return self._comparison.unresolved(verdict, self._node_id, self._quorums, all_parts)

    def _disagreement(self) -> QuorumVerdict | None:
        found = self._comparison.disagreement(self._node_id, self._quorums.members)
        earlier = self.history.disagreement
        return earlier if found is None else found.merge(earlier)

    def _enforce(self) -> None:
        """Record the doubts that follow from the history."""
        trust = self._trust
        known = self.history.verdict or self.history.disagreement
        trust.set(Doubt.DIFFERS, "" if known is None else str(known.divergence.difference))
        if trust.may.install or self._service.replica.applied_below > self._stranded_at:
            trust.set(Doubt.STRANDED, "")
        verdict = self.verdict
        outvoted = ""
        if verdict is not None and verdict.distrusts_state:
            outvoted = str(verdict.divergence)
            trust.distrusted = self._comparison.distrusted(verdict)
        trust.set(Doubt.OUTVOTED, outvoted)
        reason = str(verdict.divergence) if verdict is not None and self._stops_serving else ""
        is_new = reason != trust.doubts.get(Doubt.DIVERGED, "")
        trust.set(Doubt.DIVERGED, reason)
        if reason and is_new:
            self._world.feed(StepDown())

    def _on_doubt(self, doubt: Doubt) -> None:
        """This may run within a step of the service, so it must feed no input."""
        if doubt is Doubt.STRANDED:
            self._stranded_at = self._service.replica.applied_below
        if doubt in {Doubt.DAMAGED, Doubt.STRANDED}:
            self._world.call_at(self._world.now(), self._on_outage)

    def _on_outage(self) -> None:
        damage = self._trust.doubts.get(Doubt.DAMAGED, "")
        release = self._release if damage else ""
        self.history = replace(self.history, damage=damage, damage_release=release)
        self._world.save_history(self.history)
        if self.outage:
            self._world.error(describe_outage(self._node_id, self.outage))
            self._world.feed(StepDown())

    @property
    def _quorums(self) -> Quorums:
        return self._service.node.log.configurations.newest.quorums
