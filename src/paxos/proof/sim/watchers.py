"""The checkers for leaders and for disks, which apply to every kind of cluster."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeAlias

from paxos.durable.errors import CorruptError
from paxos.heartbeat import MAX_LAG
from paxos.messages import (
    NO_PROPOSAL,
    HeartbeatAnswer,
    LeadershipAcquired,
    LeadershipLost,
    ProposalID,
    ValueChosen,
)
from paxos.proof.scenario import happenings
from paxos.proof.sim import claims
from paxos.proof.sim.process import Work
from paxos.proof.sim.stage import Stage
from paxos.quorum import Quorums

Handlers: TypeAlias = Mapping[type[Any], Callable[[Any], object]]
"""Event handlers, by event type."""


@dataclass(slots=True)
class _Leading:
    """The leadership state of one node. Times are on the node's own clock."""

    ballot: ProposalID = NO_PROPOSAL
    since: float = 0.0
    quorums: Quorums | None = None
    """The quorums of the node's current slot. A change of quorums resets `since`."""

    answered: dict[str, float] = field(default_factory=dict[str, float])
    disk_lag: float = 0.0
    """The time that a save may take beyond one election timeout, because earlier saves were slow.
    """


class Checker(Protocol):
    """Checks the invariants of one kind of cluster."""

    needs_every_byte: bool
    """Whether a node must detect any corruption of its latest state."""

    @property
    def handlers(self) -> Handlers:
        """The checker's event handlers."""
        ...

    @property
    def reached(self) -> set[str]:
        """The IDs of exercised invariants, in addition to those recorded in `Verdicts`."""
        ...

    def check(self, node_id: str) -> None:
        """Check a node after a command."""
        ...

    def lost(self, found: Any, acknowledged: Any, cut_off: Sequence[Work]) -> Iterator[str]:
        """Describe each piece of acknowledged state that is missing from the recovered state."""
        ...


class Leaders:
    """Checks that a node remains the leader only while it could get a value chosen."""

    def __init__(self, stage: Stage, window: float, verdicts: claims.Verdicts) -> None:
        """`window` is the election timeout, in seconds."""
        self._stage = stage
        self._window = window
        self._verdicts = verdicts
        self._nodes: defaultdict[str, _Leading] = defaultdict(_Leading)
        self.handlers: Handlers = {
            happenings.Arrived: self._arrived,
            happenings.Told: self._told,
            happenings.SaveEnded: self._persist_ended,
            happenings.SaveFailed: self._persist_ended,
            happenings.Crashed: self._ended,
            happenings.Ended: self._ended,
        }

    def _ended(self, ended: happenings.Crashed | happenings.Ended) -> None:
        self._nodes.pop(ended.node_id, None)

    def _persist_ended(self, ended: happenings.SaveEnded | happenings.SaveFailed) -> None:
        leading, began = self._nodes[ended.node_id], self._persist_began(ended.node_id)
        if began is not None:
            took = self._reading(ended.node_id) - began
            most = MAX_LAG * self._window + 2 * leading.disk_lag
            leading.disk_lag = max(leading.disk_lag, min(3 * took, most))

    def _arrived(self, arrived: happenings.Arrived) -> None:
        envelope, message = arrived.envelope, arrived.envelope.message
        if isinstance(message, HeartbeatAnswer):
            leading = self._nodes[envelope.recipient]
            if leading.ballot == message.follows != NO_PROPOSAL:
                leading.answered[envelope.sender.node_id] = self._reading(envelope.recipient)

    def _told(self, told: happenings.Told) -> None:
        leading, event = self._nodes[told.node_id], told.event
        if isinstance(event, LeadershipAcquired):
            leading.ballot, leading.since = event.id, self._reading(told.node_id)
            leading.answered.clear()
        elif isinstance(event, LeadershipLost):
            leading.ballot = NO_PROPOSAL
            self._verdicts.reach(claims.LEADER_CAN_COMMIT)
        elif isinstance(event, ValueChosen):  # the decision ends leadership without an event
            leading.ballot = NO_PROPOSAL

    def _persist_began(self, node_id: str) -> float | None:
        """Return when the node requested its pending persist, which may be queued behind jobs."""
        process = self._stage.servers[node_id].process
        return None if process is None else process.asked_to_save_at

    def _reading(self, node_id: str) -> float:
        return self._stage.servers[node_id].now()

    @property
    def newest(self) -> str | None:
        """The leader with the highest ballot, if there is one."""
        leading = [
            (node.ballot, n) for n, node in self._nodes.items() if node.ballot != NO_PROPOSAL
        ]
        return max(leading)[1] if leading else None

    def below(self, id: ProposalID) -> list[str]:
        """Return the nodes that still believe they lead with a ballot lower than `id`."""
        return [n for n, node in self._nodes.items() if NO_PROPOSAL != node.ballot < id]

    def check(self, node_id: str, quorums: Quorums, deadline: float | None) -> None:
        """Check a node after a command."""
        leading, reading = self._nodes[node_id], self._reading(node_id)
        if leading.ballot == NO_PROPOSAL:
            return
        if leading.quorums is not quorums and leading.quorums != quorums:
            leading.quorums, leading.since = quorums, reading  # new members get a full timeout
        if deadline is not None and deadline <= reading:
            return  # it will step down at its next tick
        began = self._persist_began(node_id)
        if began is not None and began + self._window + leading.disk_lag <= reading:
            self._verdicts.report(
                claims.LEADER_CAN_COMMIT,
                f"{node_id} leads with {leading.ballot}, and its persist began"
                f" {reading - began:.3f} s ago",
            )
        if leading.since + self._window > reading:
            return
        limit = reading - self._window
        followers = [name for name, at in leading.answered.items() if at > limit]
        if not quorums.has_phase2(followers):
            self._verdicts.report(
                claims.LEADER_CAN_COMMIT,
                f"{node_id} leads with {leading.ballot}, and within {self._window} s only"
                f" {', '.join(sorted(followers)) or 'nobody'} answered that it follows",
            )


class Disks:
    """Checks that stores recover all acknowledged state, and report only real corruption."""

    def __init__(self, stage: Stage, checker: Checker, verdicts: claims.Verdicts) -> None:
        self._stage = stage
        self._checker = checker
        self._verdicts = verdicts
        self._rotten: dict[str, bool] = {}
        """The nodes with a corrupted disk. False if a newer state may have replaced the damage."""

        self.handlers: Handlers = {
            happenings.SaveBegan: self._work_began,
            happenings.JobBegan: self._work_began,
            happenings.SaveFailed: self._save_failed,
            happenings.Damaged: self._damaged,
            happenings.Restarted: self._restarted,
            happenings.StayedDown: self._stayed_down,
            happenings.Ended: self._stayed_down,
        }

    def _work_began(self, began: happenings.SaveBegan | happenings.JobBegan) -> None:
        if began.node_id in self._rotten:
            self._rotten[began.node_id] = False

    def _save_failed(self, _: happenings.SaveFailed) -> None:
        self._verdicts.reach(claims.NO_SURPRISE)

    def _damaged(self, damaged: happenings.Damaged) -> None:
        server = self._stage.servers[damaged.node_id]
        if damaged.how == "rot":
            self._rotten[damaged.node_id] = not (server.is_saving or server.cut_off)
        else:
            self._rotten.pop(damaged.node_id, None)

    def _restarted(self, restarted: happenings.Restarted) -> None:
        """Check that the node recovered its acknowledged state, plus at most in-flight writes."""
        node_id, found = restarted.node_id, restarted.state
        acknowledged, cut_off = self._stage.servers[node_id].before_start
        if cut_off:
            self._verdicts.reach(claims.NOTHING_LOST)
        if self._checker.needs_every_byte and self._rotten.get(node_id):
            sentence = f"{node_id} starts from a disk that decayed"
            self._verdicts.report(claims.DECAY_IS_FOUND, sentence)
        for what in self._checker.lost(found, acknowledged, cut_off):
            self._verdicts.report(claims.NOTHING_LOST, f"{node_id} acknowledged {what}")

    def _stayed_down(self, stayed: happenings.StayedDown | happenings.Ended) -> None:
        if stayed.error is None:
            return
        is_damage = isinstance(stayed.error, CorruptError)
        if is_damage and stayed.node_id not in self._rotten:
            sentence = f"the disk of {stayed.node_id} did not decay: {stayed.error}"
            self._verdicts.report(claims.DECAY_IS_FOUND, sentence)
        self._verdicts.reach(claims.DECAY_IS_FOUND if is_damage else claims.NO_SURPRISE)
