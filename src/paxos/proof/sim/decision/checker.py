"""The checker for a single-decree cluster: the safety invariants, and the handling of ticks."""

from collections.abc import Iterator, Sequence
from typing import Any

from paxos.errors import ConflictError
from paxos.messages import (
    Accepted,
    Heartbeat,
    HeartbeatAnswer,
    Proposal,
    Request,
    Stopped,
    ValueChosen,
)
from paxos.proof.scenario import trace
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.scenario.invariants import (
    DURABLE_FIRST,
    INVARIANTS,
    Fact,
    Learned,
    Moment,
    Proposed,
    Sent,
)
from paxos.proof.scenario.syntax import text_of_durable
from paxos.proof.sim.checkers import Checker, Leaders
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.process import Work
from paxos.quorum import Quorums
from paxos.service import Save

_LIVENESS_ONLY = (Heartbeat, HeartbeatAnswer, Request)
"""Messages that only affect liveness. They are numerous, and no safety invariant uses them."""


class DecisionChecker(Checker):
    """The checker for a single-decree cluster."""

    needs_every_byte = True

    def __init__(self, stage: Stage, leaders: Leaders, verdicts: Verdicts) -> None:
        super().__init__(stage, leaders, verdicts)
        self._quorums = stage.nodes.cluster.real_quorums
        self._check_fact = FactChecker(self._quorums, verdicts)
        self._ticked: float | None = None
        """The node's clock reading at the current tick. `check` clears it."""

        self._votes: dict[str, Proposal[str]] = {}
        """The first vote that each node has received."""

    def check(self, node_id: str) -> None:
        ticked, self._ticked = self._ticked, None
        machine = self._stage.servers[node_id].machine
        if machine is None:
            return
        # A leader whose tick is due will step down at that tick.
        due = machine.deadline if ticked is None else None
        self._leaders.check(node_id, self._quorums, due, self._stage.cluster.timing.window)
        if ticked is not None and machine.deadline is not None and machine.deadline <= ticked:
            sentence = f"at {ticked} {node_id} is ticked, and still waits for {machine.deadline}"
            self._verdicts.report("tick-moves-on", sentence)

    def lost(self, found: Any, acknowledged: Any, cut_off: Sequence[Work]) -> Iterator[str]:
        if found not in (acknowledged, *(work.state for work in cut_off if isinstance(work, Save))):
            saved = text_of_durable(acknowledged)
            recovered = text_of_durable(found)
            yield f"{saved}, and its disk gives back {recovered}"

    def on_fact(self, event: trace.Left | trace.Asked | trace.Told) -> None:
        self._check_fact(event)

    def on_tick(self, event: trace.Ticked) -> None:
        self._ticked = event.now
        machine = self._stage.servers[event.node_id].machine
        if machine and machine.deadline is not None and machine.deadline <= event.now:
            self._verdicts.reach("tick-moves-on")

    def on_arrived(self, event: trace.Arrived) -> None:
        envelope = event.envelope
        message = envelope.message
        if isinstance(message, Accepted):
            voted = self._votes.setdefault(envelope.recipient, message.proposal)
            if voted.id != message.proposal.id and voted.value == message.proposal.value:
                self._verdicts.reach("no-conflict")

    def on_told(self, told: trace.Told) -> None:
        node_id = told.node_id
        event = told.event
        if isinstance(event, Stopped) and isinstance(event.error, ConflictError):
            self._verdicts.report("no-conflict", f"{node_id} stops: {event.error}")


class FactChecker:
    """Collects the facts of one run, and checks each new fact against the invariants.

    A *fact* is a proposed value, a sent message or a learned decision. Each is checked once, since
    a duplicate cannot cause a new violation. The exception is `DURABLE_FIRST`: the sender's disk
    may have lost the state in the meantime.
    """

    def __init__(self, quorums: Quorums, verdicts: Verdicts) -> None:
        """Start with no facts. `quorums` must be the real quorums, not a mutant's."""
        self._quorums = quorums
        self._verdicts = verdicts
        self._facts = trace.Values[Fact, None]()

    def __call__(self, event: trace.TraceEvent) -> None:
        """Check the fact that an event establishes, if any."""
        fact = _fact_in(event)
        if fact is None:
            return
        verdicts = self._verdicts
        moment = Moment(self._quorums, self._facts, fact)
        is_new = fact not in self._facts
        # A repeated fact is checked only for durability, and the same violation is reported once.
        invariants = INVARIANTS if is_new else (DURABLE_FIRST,)
        already_reported = () if is_new else verdicts.broken
        for invariant in invariants:
            if not invariant.judges(fact):
                continue
            violation = invariant.broken_by(moment)  # a description, if there is one
            if violation and trace.Broke(invariant.id, violation) not in already_reported:
                verdicts.report(invariant.id, violation)
            # For coverage, record the first fact that really exercises the invariant.
            if invariant.id not in verdicts.reached and invariant.reached_by(moment):
                verdicts.reach(invariant.id)
        self._facts[fact] = None  # the dict serves as an ordered set


def _fact_in(event: trace.TraceEvent) -> Fact | None:
    match event:
        case trace.Left(envelope, disk) if not isinstance(envelope.message, _LIVENESS_ONLY):
            # A node with a replaced disk may have broken its promises, so it counts as a nonmember.
            name = envelope.sender.node_id
            incarnation = envelope.sender.incarnation
            voter = name if incarnation == FIRST_INCARNATION else f"{name}:{incarnation}"
            return Sent(voter, envelope.message, disk)
        case trace.Told(node_id, ValueChosen(proposal)):
            return Learned(node_id, proposal)
        case trace.Asked(node_id, value):
            return Proposed(node_id, value)
        case _:
            return None
