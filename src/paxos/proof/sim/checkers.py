"""The checkers for leaders and for disks, which apply to every kind of cluster."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from paxos._engine.pacing.round_trips import MAX_TIMEOUT_FACTOR
from paxos.durable.errors import CorruptError
from paxos.messages import (
    NO_PROPOSAL,
    HeartbeatAnswer,
    LeadershipAcquired,
    LeadershipLost,
    ProposalID,
    ValueChosen,
)
from paxos.proof.scenario import trace
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.process import Work
from paxos.quorum import Quorums
from paxos.timing import MAX_LAG


@dataclass(slots=True)
class _Leading:
    """The leadership state of one node. Times are on the node's own clock."""

    ballot: ProposalID = NO_PROPOSAL
    since: float = 0.0
    timeouts: dict[ProposalID, float] = field(default_factory=dict[ProposalID, float])
    """The longest election timeout that the node has had while leading with each ballot."""

    quorums: Quorums | None = None
    """The quorums of the node's current slot. A change of quorums resets `since`."""

    answered: dict[str, float] = field(default_factory=dict[str, float])
    disk_lag: float = 0.0
    """How much longer than an election timeout a save may take, given that earlier ones were slow.
    """


class Leaders:
    """Checks that a node remains the leader only while it could get a value chosen."""

    def __init__(self, stage: Stage, window: float, verdicts: Verdicts) -> None:
        """Start with no leaders. `window` is the election timeout, in seconds."""
        self._stage = stage
        self._window = window
        self._verdicts = verdicts
        self.bulk_time = 0.0
        """How much longer a persist may take because it has large values, in seconds."""

        self._nodes: defaultdict[str, _Leading] = defaultdict(_Leading)

    def on_ended(self, ended: trace.Crashed | trace.Ended) -> None:
        self._nodes.pop(ended.node_id, None)

    def on_persist_ended(self, ended: trace.SaveEnded | trace.SaveFailed) -> None:
        leading = self._nodes[ended.node_id]
        began = self._persist_began(ended.node_id)
        if began is not None:
            took = self._reading(ended.node_id) - began
            most = MAX_LAG * self._window + 2 * leading.disk_lag
            leading.disk_lag = max(leading.disk_lag, min(3 * took, most))

    def on_arrived(self, arrived: trace.Arrived) -> None:
        envelope = arrived.envelope
        message = arrived.envelope.message
        if isinstance(message, HeartbeatAnswer):
            leading = self._nodes[envelope.recipient]
            if leading.ballot == message.follows != NO_PROPOSAL:
                leading.answered[envelope.sender.node_id] = self._reading(envelope.recipient)

    def on_told(self, told: trace.Told) -> None:
        leading = self._nodes[told.node_id]
        event = told.event
        if isinstance(event, LeadershipAcquired):
            leading.ballot = event.id
            leading.since = self._reading(told.node_id)
            leading.answered.clear()
        elif isinstance(event, LeadershipLost):
            leading.ballot = NO_PROPOSAL
            self._verdicts.reach("leader-can-commit")
        elif isinstance(event, ValueChosen):  # no `LeadershipLost` follows a decision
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
        ballots = [(node.ballot, n) for n, node in self._nodes.items()]
        return max(ballots)[1] if ballots and max(ballots)[0] != NO_PROPOSAL else None

    def below(self, id: ProposalID) -> list[str]:
        """Return the nodes that still believe they lead with a ballot lower than `id`."""
        return [n for n, node in self._nodes.items() if NO_PROPOSAL != node.ballot < id]

    def check_disk(self, node_id: str, action: str) -> None:
        """Report `action` as a violation if the node's disk hangs.

        A persist gets extra time after slow ones (`disk_lag`), and for large values (`bulk_time`).
        """
        began = self._persist_began(node_id)
        now = self._reading(node_id)
        allowed = self._window + self._nodes[node_id].disk_lag + self.bulk_time
        if began is not None and began + allowed <= now:
            sentence = f"{action}, and its persist began {now - began:.3f} s ago"
            self._verdicts.report("leader-can-commit", sentence)

    def record_timeout(self, node_id: str, ballot: ProposalID, timeout: float) -> None:
        """Record a leader's election timeout. `check` allows the longest one, up to a cap."""
        timeouts = self._nodes[node_id].timeouts
        capped = min(timeout, MAX_TIMEOUT_FACTOR * self._window)
        timeouts[ballot] = max(timeouts.get(ballot, 0.0), capped)

    def check(self, node_id: str, quorums: Quorums, deadline: float | None, timeout: float) -> None:
        """Check, after a command, that a node leads only if it could get a value chosen.

        `deadline` is when the node's next tick is due, or None if no tick can excuse it. `timeout`
        is its current election timeout, which may adapt. `self._window` is the configured one.
        """
        leading = self._nodes[node_id]
        node_now = self._reading(node_id)  # the time on the node's own clock
        if leading.ballot == NO_PROPOSAL:
            return  # the node does not lead
        self.record_timeout(node_id, leading.ballot, timeout)
        if leading.quorums is not quorums and leading.quorums != quorums:
            leading.quorums = quorums
            leading.since = node_now  # new members get a full timeout
        if deadline is not None and deadline <= node_now:
            return  # it will step down at its next tick
        subject = f"{node_id} leads with {leading.ballot}"

        # A leader must step down if its disk hangs.
        self.check_disk(node_id, subject)

        # It must also step down if no quorum answers it.
        max_silence = leading.timeouts[leading.ballot]
        followers = [
            name
            for name, answered_at in leading.answered.items()
            if answered_at > node_now - max_silence
        ]
        has_led_for_a_timeout = leading.since + max_silence <= node_now
        if has_led_for_a_timeout and not quorums.has_phase2(followers):
            names = ", ".join(sorted(followers)) or "nobody"
            sentence = (
                f"{subject}, and within {max_silence} s only {names} answered that it follows"
            )
            self._verdicts.report("leader-can-commit", sentence)


class Checker:
    """The base class for the checker of one kind of cluster.

    It checks that stores recover all acknowledged state, and report only real corruption.
    """

    needs_every_byte = False
    """Whether a node must detect any corruption of its latest state."""

    def __init__(self, stage: Stage, leaders: Leaders, verdicts: Verdicts) -> None:
        self._stage = stage
        self._leaders = leaders
        self._verdicts = verdicts
        self._rotten: dict[str, bool] = {}
        """The nodes with a corrupted disk. The value is False if the damage may be overwritten."""

        self.observers: list[object] = [self]

    @property
    def reached(self) -> frozenset[str]:
        """The IDs of the invariants that were exercised."""
        return frozenset(self._verdicts.reached)

    def check(self, node_id: str) -> None:
        """Check a node after a command."""

    def lost(self, found: Any, acknowledged: Any, cut_off: Sequence[Work]) -> Iterator[str]:
        """Describe each piece of acknowledged state that is missing from the recovered state."""
        raise NotImplementedError(f"{type(self).__name__} must override `lost`")

    def on_work_began(self, began: trace.SaveBegan | trace.JobBegan) -> None:
        if began.node_id in self._rotten:
            self._rotten[began.node_id] = False

    def on_save_failed(self, _: trace.SaveFailed) -> None:
        self._verdicts.reach("no-surprise")

    def on_rot(self, damaged: trace.Damaged) -> None:
        server = self._stage.servers[damaged.node_id]
        if damaged.how == "rot":
            self._rotten[damaged.node_id] = not (server.is_saving or server.cut_off)
        else:
            self._rotten.pop(damaged.node_id, None)

    def on_recovered(self, restarted: trace.Restarted) -> None:
        """Check that the node recovered its acknowledged state, plus at most in-flight writes."""
        node_id = restarted.node_id
        found = restarted.state
        acknowledged, cut_off = self._stage.servers[node_id].before_start
        if cut_off:
            self._verdicts.reach("nothing-lost")
        if self.needs_every_byte and self._rotten.get(node_id):
            self._verdicts.report("decay-is-found", f"{node_id} starts from a disk that decayed")
        for what in self.lost(found, acknowledged, cut_off):
            self._verdicts.report("nothing-lost", f"{node_id} acknowledged {what}")

    def on_stayed_down(self, stayed: trace.StayedDown | trace.Ended) -> None:
        if stayed.error is None:
            return
        is_damage = isinstance(stayed.error, CorruptError)
        if is_damage and stayed.node_id not in self._rotten:
            sentence = f"the disk of {stayed.node_id} did not decay: {stayed.error}"
            self._verdicts.report("decay-is-found", sentence)
        self._verdicts.reach("decay-is-found" if is_damage else "no-surprise")
