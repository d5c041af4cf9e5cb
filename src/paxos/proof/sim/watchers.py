"""The watchers that judge every cluster: one its leaders, and one its disks."""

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
"""Watches some kinds of events."""


@dataclass(slots=True)
class _Leading:
    """One node while it leads. Instants are on its own clock."""

    ballot: ProposalID = NO_PROPOSAL
    since: float = 0.0
    quorums: Quorums | None = None
    """The quorums of its current slot, and since when they decide."""

    answered: dict[str, float] = field(default_factory=dict[str, float])
    disk_lag: float = 0.0
    """How much longer than a window its saves may take by now, because they were slow."""


class Checker(Protocol):
    """Checks the invariants of one kind of cluster."""

    needs_every_byte: bool
    """Whether a node must find any damage to its newest state."""

    @property
    def handlers(self) -> Handlers:
        """The events that it watches."""
        ...

    @property
    def reached(self) -> set[str]:
        """The IDs of tested invariants, besides those of its verdicts."""
        ...

    def check(self, node_id: str) -> None:
        """Check a node after a command."""
        ...

    def lost(self, found: Any, acknowledged: Any, cut_off: Sequence[Work]) -> Iterator[str]:
        """Yield what a disk has acknowledged and lost, from its states and interrupted work."""
        ...


class Leaders:
    """Watches the leaders of one stage."""

    def __init__(self, stage: Stage, window: float, verdicts: claims.Verdicts) -> None:
        """`window` is the liveness window."""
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
        elif isinstance(event, ValueChosen):  # leadership ends silently with the decision
            leading.ballot = NO_PROPOSAL

    def _persist_began(self, node_id: str) -> float | None:
        """Return since when a node has waited for its persist, also behind earlier jobs."""
        process = self._stage.servers[node_id].process
        return None if process is None else process.asked_to_save_at

    def _reading(self, node_id: str) -> float:
        return self._stage.servers[node_id].now()

    @property
    def newest(self) -> str | None:
        """The node that leads under the highest ballot, if there is one."""
        leading = [
            (each.ballot, n) for n, each in self._nodes.items() if each.ballot != NO_PROPOSAL
        ]
        return max(leading)[1] if leading else None

    def below(self, id: ProposalID) -> list[str]:
        """Return the nodes that still lead under a lower ballot, as far as they know."""
        return [n for n, each in self._nodes.items() if NO_PROPOSAL != each.ballot < id]

    def judge(self, node_id: str, quorums: Quorums, deadline: float | None) -> None:
        """Check a node after a command."""
        leading, reading = self._nodes[node_id], self._reading(node_id)
        if leading.ballot == NO_PROPOSAL:
            return
        if leading.quorums is not quorums and leading.quorums != quorums:
            leading.quorums, leading.since = quorums, reading  # new members must answer from now on
        if deadline is not None and deadline <= reading:
            return  # it will stop at its next tick
        began = self._persist_began(node_id)
        if began is not None and began + self._window + leading.disk_lag <= reading:
            self._verdicts.find(
                claims.LEADER_CAN_COMMIT,
                f"{node_id} leads with {leading.ballot}, and its persist began"
                f" {reading - began:.3f} s ago",
            )
        if leading.since + self._window > reading:
            return
        limit = reading - self._window
        followers = [name for name, at in leading.answered.items() if at > limit]
        if not quorums.has_phase2(followers):
            self._verdicts.find(
                claims.LEADER_CAN_COMMIT,
                f"{node_id} leads with {leading.ballot}, and within {self._window} s only"
                f" {', '.join(sorted(followers)) or 'nobody'} answered that it follows",
            )


class Disks:
    """Watches the disks of one stage."""

    def __init__(self, stage: Stage, judge: Checker, verdicts: claims.Verdicts) -> None:
        self._stage = stage
        self._judge = judge
        self._verdicts = verdicts
        self._rotten: dict[str, bool] = {}
        """The nodes whose disk was damaged. False if a newer state may have replaced that one."""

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
        """Check that the acknowledged state is there, and at most a part of the state under way."""
        node_id, found = restarted.node_id, restarted.state
        acknowledged, cut_off = self._stage.servers[node_id].before_start
        if cut_off:
            self._verdicts.reach(claims.NOTHING_LOST)
        if self._judge.needs_every_byte and self._rotten.get(node_id):
            sentence = f"{node_id} starts from a disk that decayed"
            self._verdicts.find(claims.DECAY_IS_FOUND, sentence)
        for what in self._judge.lost(found, acknowledged, cut_off):
            self._verdicts.find(claims.NOTHING_LOST, f"{node_id} acknowledged {what}")

    def _stayed_down(self, stayed: happenings.StayedDown | happenings.Ended) -> None:
        if stayed.error is None:
            return
        is_damage = isinstance(stayed.error, CorruptError)
        if is_damage and stayed.node_id not in self._rotten:
            sentence = f"the disk of {stayed.node_id} did not decay: {stayed.error}"
            self._verdicts.find(claims.DECAY_IS_FOUND, sentence)
        self._verdicts.reach(claims.DECAY_IS_FOUND if is_damage else claims.NO_SURPRISE)
