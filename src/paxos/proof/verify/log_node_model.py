# ruff: noqa: D102 - `NodeModel` says what its methods return
"""The explorer's model of whole log nodes. It adds reads and removals to `log_model`."""

from typing import Any

from paxos.log.events import EntryChosen, Read, ReadReady, Removed
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.messages import EVERY_LATER_SLOT, Confirm, Learn, PrepareFrom, PromiseFrom
from paxos.log.reads import Reads
from paxos.machine import Tick
from paxos.messages import Envelope, Heartbeat, ProposalID
from paxos.proof.scenario.commands import Deliver
from paxos.proof.verify.log_bare import AskNode, BareLog, BeginBallot, LogDisk
from paxos.proof.verify.log_bounds import LogBounds, identity_of
from paxos.proof.verify.log_invariants import FRESH_READS, SAFE_REMOVAL, Left
from paxos.proof.verify.log_model import LogModel, log_of
from paxos.proof.verify.log_untimed import CLIENT, ReadAfter, UntimedNode, slots_to_see
from paxos.proof.verify.model import Action, AnyEnvelope, Effect, ModelStep, Running, Sending
from paxos.proof.verify.verdicts import MembersSaved, Violation

DEPOSED_READ = "deposed-read"


def model_of(bounds: LogBounds) -> LogModel:
    """Return the model that these bounds need."""
    return LogNodeModel(bounds) if bounds.has_whole_nodes else LogModel(bounds)


class LogNodeModel(LogModel):
    """The model of nodes that run `LogNode`."""

    def __init__(self, bounds: LogBounds) -> None:
        super().__init__(bounds)
        self.alike = ()
        if bounds.elected:
            self.opening = _election(bounds.proposers[0], bounds.members)
        if bounds.reads:
            self.always[FRESH_READS.id] = FRESH_READS.always
            self.sometimes[FRESH_READS.id] = FRESH_READS.sometimes
        if bounds.reads and bounds.ballots > 1:
            self.sometimes[DEPOSED_READ] = "A deposed leader tries to confirm a stale read."
        if "released" in self.sometimes:
            self.always[SAFE_REMOVAL.id] = SAFE_REMOVAL.always

    def node_with(self, log: Log[str]) -> BareLog:
        bounds = self.bounds
        breakage = bounds.rules.breakage
        return UntimedNode(
            log,
            node_class=breakage.part(LogNode),
            reads=breakage.made_part(Reads, Reads()),
            reads_left=bounds.reads if log.node_id in bounds.who_reads else 0,
            caught_up=tuple(map(identity_of, bounds.node_ids)) if bounds.changes else (),
        )

    def choices(self, node_id: str, local: Running) -> list[Action]:
        actions: list[Action]
        if log_of(local).may_lead:
            actions = super().choices(node_id, local)
        else:
            actions = [AskNode(node_id, Tick())]
        # A read that follows no write cannot be stale, but its round may confuse a later read.
        reads_left = local.snapshot.node.reads_left
        if reads_left > 1:
            actions.append(AskNode(node_id, Read(reads_left)))
        return actions

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        match envelope.message:
            case Heartbeat():
                return False
            case Learn():
                return envelope.sender.node_id in self.bounds.who_is_taught
            case _:
                return super().is_delivered(envelope)

    def _is_promised_enough(self, log: Log[str]) -> bool:
        return False  # reads depend on who has promised which slots

    def observed(self, step: ModelStep) -> Effect:
        effect = super().observed(step)
        log: Log[str] = step.node.log
        sent = list(effect.sent)
        facts = [*effect.facts, *self._saved_members(step)]
        reached = list(effect.reached)
        violations = list(effect.wrong)
        for event in step.events:
            match event:
                case EntryChosen(slot):
                    for reader in self.bounds.who_reads:
                        read = Envelope(identity_of(CLIENT), reader, ReadAfter(slot))
                        sent.append(Sending(read, step.after.disk))
                case ReadReady(number, slot) if slot < slots_to_see(number):
                    sentence = (
                        f"{log.node_id} answers a read without slot {slot}, "
                        "which was acknowledged before the read arrived"
                    )
                    violations.append(Violation(FRESH_READS.id, sentence))
                case ReadReady(number) if slots_to_see(number):
                    reached.append(FRESH_READS.id)
                case Removed() if SAFE_REMOVAL.id in self.always:
                    facts.append(Left(log.node_id, log.configurations.start, log.quorums))
                case _:
                    pass
        if _asks_to_confirm_stale_read(step):
            reached.append(DEPOSED_READ)
        return Effect(step.after, tuple(sent), tuple(facts), tuple(reached), tuple(violations))

    def _saved_members(self, step: ModelStep) -> list[MembersSaved]:
        """Return a fact if this step has saved that new members are in effect."""
        before: LogDisk = step.before.disk
        after: LogDisk = step.after.disk
        if SAFE_REMOVAL.id not in self.always or after.chosen_below == before.chosen_below:
            return []
        start = after.state(self.bounds.initial, self.bounds.window).configurations.start
        return [MembersSaved(step.node.node_id, start)] if start > before.chosen_below else []


def _asks_to_confirm_stale_read(step: ModelStep) -> bool:
    """Whether the step starts a round that must fail, because its answer would be stale."""
    reads: Reads = step.node.reads
    starts_round = any(isinstance(envelope.message, Confirm) for envelope, _ in step.sent)
    return starts_round and any(reads.slot < slots_to_see(read.number) for read in reads.asked)


def _election(leader: str, members: tuple[str, ...]) -> tuple[Action, ...]:
    """Return the steps in which all members promise the first ballot of this node."""
    ballot = ProposalID(1, leader)
    prepare: Any = PrepareFrom(ballot, 0)
    promise: Any = PromiseFrom[str](ballot, 0, EVERY_LATER_SLOT, 0)
    actions: list[Action] = [AskNode(leader, BeginBallot())]
    for member in members:
        actions.append(Deliver(Envelope(identity_of(leader), member, prepare)))
        actions.append(Deliver(Envelope(identity_of(member), leader, promise)))
    return tuple(actions)
