"""The checker for a single-decree cluster: the safety invariants, and the handling of ticks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos.errors import ConflictError
from paxos.messages import (
    Accepted,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    Proposal,
    Request,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState
from paxos.proof.scenario import happenings
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.scenario.invariants import (
    DURABLE_FIRST,
    INVARIANTS,
    NO_CONFLICT,
    Fact,
    Learned,
    Moment,
    Proposed,
    Sent,
)
from paxos.proof.scenario.words import text_of_durable
from paxos.proof.sim import claims
from paxos.proof.sim.process import Work
from paxos.proof.sim.stage import Stage
from paxos.proof.sim.watchers import Handlers, Leaders
from paxos.quorum import Quorums
from paxos.service import Save

_LIVENESS_ONLY = (Heartbeat, HeartbeatAnswer, Request)
"""Messages that only affect liveness. They are numerous, and no safety invariant uses them."""


class DecisionChecker:
    """The `Checker` for a single-decree cluster."""

    needs_every_byte = True

    def __init__(
        self, quorums: Quorums, stage: Stage, leaders: Leaders, verdicts: claims.Verdicts
    ) -> None:
        """`quorums` must be the real quorums, not a mutant's."""
        self.reached = set[str]()
        self._stage = stage
        self._leaders = leaders
        self._quorums = quorums
        self._verdicts = verdicts
        self._check_fact = FactChecker(quorums, verdicts)
        self._ticked: float | None = None
        """The node's clock reading at the current tick. `check` clears it."""

        self._votes: dict[str, Proposal[str]] = {}
        """The first vote that each node has received."""

        self.handlers: Handlers = {
            happenings.Left: self._check_fact,
            happenings.Asked: self._check_fact,
            happenings.Ticked: self._tick,
            happenings.Arrived: self._arrived,
            happenings.Told: self._told,
        }

    def check(self, node_id: str) -> None:
        ticked, self._ticked = self._ticked, None
        machine = self._stage.servers[node_id].machine
        if machine is None:
            return
        # A leader whose tick is due will step down at that tick.
        due = machine.deadline if ticked is None else None
        self._leaders.check(node_id, self._quorums, due)
        if ticked is not None and machine.deadline is not None and machine.deadline <= ticked:
            sentence = f"at {ticked} {node_id} is ticked, and still waits for {machine.deadline}"
            self._verdicts.report(claims.TICK_MOVES_ON, sentence)

    def lost(
        self,
        found: DurableState[str],
        acknowledged: DurableState[str],
        cut_off: Sequence[Work],
    ) -> Iterator[str]:
        if found not in (acknowledged, *(work.state for work in cut_off if isinstance(work, Save))):
            yield (
                f"{text_of_durable(acknowledged)}, and its disk gives back {text_of_durable(found)}"
            )

    def _tick(self, event: happenings.Ticked) -> None:
        self._ticked = event.now
        machine = self._stage.servers[event.node_id].machine
        if machine and machine.deadline is not None and machine.deadline <= event.now:
            self._verdicts.reach(claims.TICK_MOVES_ON)

    def _arrived(self, event: happenings.Arrived) -> None:
        envelope = event.envelope
        message = envelope.message
        if isinstance(message, Accepted):
            voted = self._votes.setdefault(envelope.recipient, message.proposal)
            if voted.id != message.proposal.id and voted.value == message.proposal.value:
                self._verdicts.reach(NO_CONFLICT)

    def _told(self, told: happenings.Told) -> None:
        self._check_fact(told)
        node_id, event = told.node_id, told.event
        if isinstance(event, Stopped) and isinstance(event.error, ConflictError):
            self._verdicts.report(NO_CONFLICT, f"{node_id} stops: {event.error}")


class FactChecker:
    """Collects the facts of one run, and applies the invariants to each new one.

    Each fact is checked once, since a duplicate message or decision cannot cause a new violation.
    The exception is `DURABLE_FIRST`: the sender's disk may have lost the state in the meantime.
    """

    def __init__(self, quorums: Quorums, verdicts: claims.Verdicts) -> None:
        """`quorums` must be the real quorums, not a mutant's."""
        self._quorums = quorums
        self._verdicts = verdicts
        self._facts = happenings.Values[Fact, None]()

    def __call__(self, event: happenings.TraceEvent) -> None:
        """Check the fact that an event establishes, if any."""
        fact = _fact_in(event)
        if fact is None:
            return
        verdicts, moment = self._verdicts, Moment(self._quorums, self._facts, fact)
        is_new = fact not in self._facts
        for invariant in INVARIANTS if is_new else (DURABLE_FIRST,):
            if invariant.judges(fact):
                sentence = invariant.broken_by(moment)
                if sentence is not None and (
                    is_new or happenings.Broke(invariant.id, sentence) not in verdicts.broken
                ):
                    verdicts.report(invariant, sentence)
                if invariant.id not in verdicts.reached and invariant.reached_by(moment):
                    verdicts.reach(invariant)
        self._facts[fact] = None


def _fact_in(event: happenings.TraceEvent) -> Fact | None:
    match event:
        case happenings.Left(envelope, disk) if not isinstance(envelope.message, _LIVENESS_ONLY):
            return Sent(_member(envelope.sender), envelope.message, disk)
        case happenings.Told(node_id, ValueChosen(proposal)):
            return Learned(node_id, proposal)
        case happenings.Asked(node_id, value):
            return Proposed(node_id, value)
        case _:
            return None


def _member(sender: Identity) -> str:
    """Return the sender's name as a voter. A node with a replaced disk gets a nonmember's name.

    Such a node may have broken its promises, so counting its votes is a violation.
    """
    if sender.incarnation == FIRST_INCARNATION:
        return sender.node_id
    return f"{sender.node_id}:{sender.incarnation}"
