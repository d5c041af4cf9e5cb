# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one liveness rule. They are safe, but may never decide.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Collection, Mapping
from typing import Any, Self

from msgspec.structs import replace

from paxos.heartbeat import NEVER, HeartbeatNode, Heartbeats, Reaction, Stance, Timing
from paxos.machine import Step
from paxos.messages import (
    NO_PROPOSAL,
    Accept,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Message,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from paxos.node import Node, Proposer
from paxos.quorum import Quorums


class UsesFixedBackoff(Timing):
    """Uses the same delay as all other nodes, no matter how often it has failed."""

    def delay(self, node_id: str, attempt: int) -> float:
        return super().delay("", min(attempt, 1))


class LeadsWithoutFollowers(Heartbeats):
    """Continues to lead without followers."""

    def count(self, answers: Mapping[str, float]) -> Self:
        return replace(super().count(answers), waits_until=NEVER)


class IgnoresHungDisk(Heartbeats):
    """Continues to lead and to answer while its disk hangs."""

    def persist_began(self, now: float) -> Self:
        return self


class SkipsPreVote(Heartbeats):
    """Starts a ballot without asking whether the others have a live leader."""

    def ask(self, now: float) -> Reaction:
        reaction = super().ask(now)
        is_asking = reaction.heartbeats.stance is Stance.ASKING
        return reaction.heartbeats.challenge(now) if is_asking else reaction


class PreVotesForPhase1Only(Heartbeats):
    """Starts a ballot when enough members agree to promise, but too few to vote."""

    def receive_answer(self, sender: str, answer: HeartbeatAnswer, now: float) -> Reaction:
        reaction = super().receive_answer(sender, answer, now)
        beats = reaction.heartbeats
        willing = [member for member, until in beats.answers if now < until]
        if beats.stance is Stance.ASKING and beats.quorums.has_phase1(willing):
            return beats.challenge(now)
        return reaction


class PromisesLatePrepares(Heartbeats):
    """Answers a late Prepare with a promise, although it follows an established leader."""

    def ignores(self, prepare: ProposalID, now: float) -> bool:
        return False


class CountsLateAnswers(Heartbeats):
    """Treats a reply as fresh when it arrives, no matter how old its heartbeat is."""

    def receive_answer(self, sender: str, answer: HeartbeatAnswer, now: float) -> Reaction:
        return super().receive_answer(sender, HeartbeatAnswer(answer.follows, now), now)


class CountsStalePreVotes(Heartbeats):
    """Counts replies to heartbeats that it sent before its pre-vote started."""

    def ask(self, now: float) -> Reaction:
        reaction = super().ask(now)
        return reaction._replace(heartbeats=replace(reaction.heartbeats, asked_at=-NEVER))


class FollowsOldRounds(Heartbeats):
    """Follows a leader again after a late or repeated heartbeat."""

    def _follow(self, heartbeat: Heartbeat, now: float) -> Self:
        reset = replace(self, heard=Heartbeat(NO_PROPOSAL, -NEVER))
        return super(FollowsOldRounds, reset)._follow(heartbeat, now)


class FollowsOutdatedLeader(Heartbeats):
    """Follows a leader whose proposals it would refuse."""

    def receive_heartbeat(self, heartbeat: Heartbeat, promised: ProposalID, now: float) -> Reaction:
        return super().receive_heartbeat(heartbeat, NO_PROPOSAL, now)


class DoesNotYieldToBallots(Heartbeats):
    """Does not wait when another node has started a ballot."""

    def receive_prepare(self, prepare: ProposalID, now: float) -> Self:
        return self


class WaitsForPromisesForever(Heartbeats):
    """Waits for promises forever."""

    def _change_stance(self, stance: Stance, waits_until: float, **changes: Any) -> Self:
        deadline = NEVER if stance is Stance.CHALLENGING else waits_until
        return super()._change_stance(stance, deadline, **changes)


class KeepsItsTimeoutFixed(Heartbeats):
    """Gives every ballot the same timeout, no matter how often it was too short."""

    def challenge(self, now: float) -> Reaction:
        reaction = super().challenge(now)
        if not reaction.challenge:
            return reaction
        fixed = replace(reaction.heartbeats, waits_until=now + self.timing.window)
        return reaction._replace(heartbeats=fixed)


class DoesNotForwardValue(HeartbeatNode[str]):
    """Keeps its value instead of sending it to its leader."""

    def _forward_value(self, *recipients: str) -> tuple[Envelope[Message[str]], ...]:
        return ()


class SendsAcceptToPromisersOnly(Node[str]):
    """Sends its Accept only to members that have promised."""

    def handle(self, sender: str, message: Message[str]) -> Step[Any, str]:
        step = super().handle(sender, message)
        if not isinstance(message, Promise):
            return step
        promisers = (*self.proposer.promised_by, sender)
        return step._replace(messages=tuple(e for e in step.messages if e.recipient in promisers))


class WithholdsDecision(Node[str]):
    """Stops replying after it has learned the decision."""

    def tell(self, late_comer: str) -> Step[Any, str]:
        return Step(self)


class CountsStaleNacks(Proposer[str]):
    """Applies nacks of earlier ballots to the current one."""

    def receive_nack(self, sender: str, nack: Nack) -> Self:
        return super().receive_nack(sender, Nack(self.ballot, nack.promised))


class GivesUpAtOneNack(Proposer[str]):
    """Gives up its ballot at the first nack."""

    def receive_nack(self, sender: str, nack: Nack) -> Self:
        proposer = super().receive_nack(sender, nack)
        return proposer.abandon() if nack.id == self.ballot else proposer


class NeverRetransmits(Proposer[str]):
    """Never repeats a message."""

    @property
    def unanswered(self) -> Prepare | Accept[str] | None:
        return None


class WaitsForAll(Quorums):
    """Requires all members for a quorum."""

    def has_phase1(self, promisers: Collection[str]) -> bool:
        return self.weight(promisers) == self.weight(self.members)

    def has_phase2(self, voters: Collection[str]) -> bool:
        return self.weight(voters) == self.weight(self.members)
