# ruff: noqa: D102 - `NodeModel` says what its methods return
"""The model of single-decree nodes: their bounds, and the facts to check. See `model`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import cast

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.heartbeat import HeartbeatNode
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Accept,
    BallotLost,
    Chosen,
    Envelope,
    Event,
    LeadershipLost,
    Message,
    Nack,
    Prepare,
    Proposal,
    ProposalID,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState, Node, Phase
from paxos.proof.rules.breakage import AnyNode
from paxos.proof.scenario import abstract_time, commands
from paxos.proof.scenario.abstract_time import NOW
from paxos.proof.scenario.cluster import (
    CLUSTER_NAME,
    FIRST_INCARNATION,
    ClusterModel,
    Kind,
    has_quorums,
    plain_node,
)
from paxos.proof.scenario.invariants import INVARIANTS, NO_CONFLICT, Learned, Proposed
from paxos.proof.verify.log_bare import CrashTorn
from paxos.proof.verify.model import (
    MAX_COUNT,
    Action,
    AnyEnvelope,
    Down,
    Effect,
    Local,
    ModelStep,
    NodeModel,
    Running,
    State,
    in_order,
    option,
)
from paxos.proof.verify.verdicts import DECIDES, Rulebook, Violation


@dataclass(frozen=True)
class Bounds:
    """A cluster to explore, and limits on its events. Events without a limit here are unlimited.

    Raises:
        MisuseError: A limit is out of range, or a proposal names an unknown node.
    """

    cluster: ClusterModel

    proposals: tuple[tuple[str, str], ...]
    """Pairs of node and value. The node may be asked to propose the value any number of times."""

    ballots: int = field(metadata={"help": "ballots of all proposers together (default: 2)"})

    number: int | None = None
    """The highest ballot number that a node may use. 1 gives each proposer one ballot."""

    crashes: int = option(0, "kills and power cuts (default: 0)")
    restarts: bool = option(True, "crashed nodes start again")
    timeouts: int = option(0, "timers that may fire, with --kind heartbeat (default: 2)")
    slow_disks: bool = option(False, "disks may be slow, with --kind heartbeat")
    hints: bool = option(True, "deliver refusals and decisions; there are fewer states without")
    """Hints (nacks and decisions) only make a node do less, as if it received no more messages. So
    without them, the other nodes can still reach the same states. But see `left_out`.
    """

    every_step: bool = option(False, "include states that no node can tell from others")

    def __post_init__(self) -> None:
        limits = (self.ballots, self.crashes, self.timeouts, self.number or 0)
        if min(limits) < 0 or max(limits) > MAX_COUNT:
            raise MisuseError(f"each bound must be between 0 and {MAX_COUNT}")
        for node_id, _ in self.proposals:
            if node_id not in self.cluster.node_ids:
                raise MisuseError(f"{node_id} is not one of {self.cluster.node_ids}")

    @property
    def left_out(self) -> str | None:
        """The cases that even a complete exploration misses, or None.

        A proposer that gets a nack may start its next ballot. So without hints, the search is
        complete only if there is no next ballot: with `number=1`, or with two ballots in total,
        because it takes one of them to reject the other. Nodes with heartbeats react to hints in
        further ways.
        """
        if (disjoint := self.cluster.disjoint_quorums) is not None:
            first, second = (" ".join(quorum) for quorum in disjoint)
            return f"phase-1 quorum {{{first}}} and phase-2 quorum {{{second}}} do not intersect"
        may_begin_again = self.number != 1 and self.ballots > 2
        if not self.hints and (may_begin_again or self.cluster.kind is Kind.HEARTBEAT):
            return "without hints, a refused proposer does not start another ballot"
        return None

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes, in the order in which they are explored."""
        return self.cluster.node_ids


SOMETIMES = {
    "ballot-lost": "A quorum refuses a ballot.",
    "persist-lost": "A crash loses the write in progress.",
    "group-commit": "An input is handled while a persist is in progress.",
    "adopted": "A proposer proposes a value other than its own.",
    "leadership-lost": "A leader stops leading.",
    "vote-kept": "A node restarts with a vote on its disk.",
}
"""Situations that a good exploration reaches, in addition to those of the invariants."""

ALWAYS_WHEN_QUIET = (
    "Once the cluster is quiet, the highest ballot has decided, unless its proposer crashed; "
    "and if any node knows a decision, every member and every proposer does."
)


class DecisionModel(NodeModel):
    """Single-decree nodes."""

    bounds: Bounds

    def __init__(self, bounds: Bounds) -> None:
        super().__init__(bounds)
        # Assume that the applications proposed their values before anything else happened.
        given = [Proposed(*proposal) for proposal in bounds.proposals]
        self.rules = Rulebook(bounds.cluster.real_quorums, given)
        self._disjoint = bounds.cluster.disjoint_quorums
        self.may_reply = bounds.hints or bounds.cluster.kind is Kind.HEARTBEAT
        known = sorted((member, FIRST_INCARNATION) for member in bounds.cluster.members)
        self._incarnations = tuple(known)
        self.machine = type(bounds.cluster.start(bounds.cluster.identity(bounds.node_ids[0])))

    @property
    def alike(self) -> tuple[str, ...]:
        """The members that never propose.

        A node with heartbeats may propose even if its application never does. Symmetry is used only
        for three or more nodes: with two, it costs as much as it saves.
        """
        proposing = {node_id for node_id, _ in self.bounds.proposals}
        names = tuple(member for member in self.bounds.cluster.members if member not in proposing)
        words = {CLUSTER_NAME, FIRST_INCARNATION, *(value for _, value in self.bounds.proposals)}
        is_plain = self.bounds.cluster.kind is Kind.NODE and words.isdisjoint(names)
        return names if is_plain and len(names) > 2 and not self.bounds.cluster.own_quorums else ()

    @property
    def always(self) -> dict[str, str]:
        always = {invariant.id: invariant.always for invariant in INVARIANTS}
        if self.bounds.cluster.kind is Kind.NODE and self._disjoint is None:
            always[DECIDES] = ALWAYS_WHEN_QUIET
        return always

    @property
    def sometimes(self) -> dict[str, str]:
        bounds = self.bounds
        impossible = {
            "ballot-lost": not bounds.hints or bounds.ballots < 2,
            "persist-lost": not bounds.crashes,
            "group-commit": not (bounds.crashes or bounds.slow_disks),
            "adopted": bounds.ballots < 2,
            "leadership-lost": bounds.cluster.kind is not Kind.HEARTBEAT,
            "vote-kept": not (bounds.crashes and bounds.restarts),
        }
        known = {invariant.id: invariant.sometimes for invariant in INVARIANTS} | SOMETIMES
        return {id: sentence for id, sentence in known.items() if not impossible.get(id)}

    def choices(self, node_id: str, local: Running) -> list[Action]:
        node: AnyNode = local.snapshot.node
        proposals = self.bounds.proposals
        actions: list[Action] = [commands.ProposeValue(*p) for p in proposals if p[0] == node_id]
        if isinstance(node, HeartbeatNode) and self.bounds.timeouts:
            names = abstract_time.timers(node)
            of_disk = () if self.bounds.slow_disks else (abstract_time.PERSIST,)
            actions += [commands.Timer(node_id, name) for name in names if name not in of_disk]
        return actions

    def crashes(self, node_id: str, local: Running) -> list[Action]:
        """Return the only kind of crash that needs exploring. See `model`."""
        is_saving = local.writing is not None
        ending = commands.Ending.POWER_OLD if is_saving else commands.Ending.KILL_WRITTEN
        return [commands.Crash(node_id, ending)]

    def crashed(self, local: Running, action: commands.Crash | CrashTorn) -> Effect:
        return Effect(Down(local.disk), reached=() if local.writing is None else ("persist-lost",))

    def started(self, node_id: str, durable: DurableState[str] | None = None) -> Effect:
        cluster = self.bounds.cluster
        machine = cluster.start(cluster.identity(node_id), durable, NOW)
        snapshot = machine.snapshot()
        fresh = Running(self.normalised(snapshot), snapshot.saved)
        effect = self.performed(machine, fresh, fresh, commands.Restart(node_id))
        has_vote = durable is not None and durable.accepted is not NOTHING_ACCEPTED
        return effect._replace(reached=("vote-kept",) if has_vote else ())

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        """If two quorums are disjoint, use only those: that leads straight to two chosen values."""
        if self._disjoint is not None:
            quorum_for: dict[type, tuple[str, ...]]
            quorum_for = dict(zip((Prepare, Accept), self._disjoint, strict=True))
            if type(envelope.message) in quorum_for:
                return envelope.recipient in quorum_for[type(envelope.message)]
        has_hints = self.bounds.hints and self._disjoint is None
        return has_hints or not isinstance(envelope.message, Nack | Chosen)

    def ballot_of(self, local: Running) -> ProposalID:
        return plain_node(local.snapshot.node).proposer.ballot

    def normalised(self, snapshot: State) -> State:
        """Return the state without details that do not affect the exploration.

        All nodes know each other and no disk is lost, so incarnations never change. Messages that
        wait for the same persist are sent together, so their order does not matter.
        """
        node: AnyNode = snapshot.node
        if isinstance(node, HeartbeatNode):
            # Its value still matters after its last ballot, because it may forward it.
            node = abstract_time.normalised(replace(node, node=self._with_peers(node.node)))
        else:
            node = self._ended(self._with_peers(node))
        return snapshot._replace(node=node, now=NOW, waiting=in_order(snapshot.waiting))

    def _with_peers(self, node: Node[str]) -> Node[str]:
        if node.incarnations == self._incarnations:
            return node
        return replace(node, incarnations=self._incarnations)

    def _ended(self, node: Node[str]) -> Node[str]:
        """Forget a node's value and highest seen ID once its last ballot has proposed."""
        proposer = node.proposer
        if proposer.ballot.number != self.bounds.number or proposer.proposal is NO_VALUE:
            return node
        value, seen = proposer.proposal.value, proposer.ballot
        return replace(node, proposer=replace(proposer, value=value, highest_seen=seen))

    def observed(self, step: ModelStep) -> Effect:
        """Return the effect of a step, with the situations that it reaches and the facts to check.

        The invariants check each decision that a node learns, whether or not it reports it, unless
        it has just received it in a `Chosen`. A node may report only what it has learned itself. So
        every claim was checked when its sender learned it, and it stays true, because votes only
        accumulate. As a result, a `Chosen` is checked even if it is never delivered.
        """
        node, events = plain_node(step.node), cast("list[Event[str]]", step.events)
        messages: list[Message[str]] = [sending.envelope.message for sending in step.sent]
        claimed, reached, wrong = list[Proposal[str]](), list[str](), list[Violation]()
        for event in events:
            match event:
                case ValueChosen(proposal):
                    claimed.append(proposal)
                case BallotLost():
                    reached.append("ballot-lost")
                case LeadershipLost():
                    reached.append("leadership-lost")
                case Stopped(error):
                    wrong.append(Violation(NO_CONFLICT.id, f"{node.node_id} has stopped: {error}"))
                case _:
                    pass
        for message in messages:
            if isinstance(message, Accept) and message.proposal.value != node.proposer.value:
                reached.append("adopted")
        believed, before = node.chosen, plain_node(step.before.snapshot.node).chosen
        facts = dict.fromkeys(Learned(node.node_id, proposal) for proposal in claimed)
        if believed is not NOTHING_CHOSEN and believed != before:
            facts[Learned(node.node_id, believed)] = None
        match step.action:
            case commands.Deliver(Envelope(message=Chosen(received))):
                facts.pop(Learned(node.node_id, received), None)
            case _:
                pass
        claimed += [message.proposal for message in messages if isinstance(message, Chosen)]
        wrong += [
            Violation(
                "learns-what-is-chosen",
                f"{node.node_id} says that {claim.value!r} is chosen under {claim.id}"
                ", and has not learned that itself",
            )
            for claim in claimed
            if claim != believed
        ]
        return Effect(
            step.after,
            tuple(step.sent),
            tuple(facts),
            reached=tuple(reached),
            wrong=tuple(wrong),
        )

    # Liveness. Paxos guarantees none for dueling proposers. But if no node starts a higher ballot,
    # the highest one must finish. And once any node knows a decision, all members learn it, as does
    # each node that started a ballot, because it has asked.

    def undecided(self, nodes: list[Local]) -> str | None:
        bounds = self.bounds
        running = [node for local in nodes if (node := _taking_part(local)) is not None]
        highest = max(map(_newest_ballot, bounds.node_ids, nodes))
        owner = next((node for node in running if node.proposer.ballot == highest), None)
        is_known = any(node.chosen is not NOTHING_CHOSEN for node in running)
        are_enough = has_quorums(bounds.cluster.real_quorums, [node.node_id for node in running])
        may_fail = owner is None or _has_crashed_since(owner) or not are_enough
        if highest == NO_PROPOSAL or self._disjoint or (may_fail and not is_known):
            return None
        if bounds.hints:
            must_know = [node for node in running if self._must_learn(node)]
        else:  # the proposer counts votes itself, but a node that has decided sends none
            must_know = [] if owner is None or may_fail or is_known else [owner]
        for node in must_know:
            if node.chosen is NOTHING_CHOSEN:
                return f"nobody outbids {highest}, and {node.node_id} knows of no decision"
        return None

    def _must_learn(self, node: Node[str]) -> bool:
        """Whether a node receives each decision, or asks for it by beginning a ballot."""
        return node.node_id in self.bounds.cluster.members or node.proposer.ballot != NO_PROPOSAL


def _newest_ballot(node_id: str, local: Local) -> ProposalID:
    if isinstance(local, Down):
        return ProposalID(local.durable.ballot, node_id) if local.durable.ballot else NO_PROPOSAL
    return plain_node(local.snapshot.node).proposer.ballot


def _has_crashed_since(owner: Node[str]) -> bool:
    """Whether a node has restarted since it began its newest ballot, for which it had a value."""
    return owner.proposer.phase is Phase.IDLE and owner.proposer.value is NO_VALUE


def _taking_part(local: Local) -> Node[str] | None:
    """Return the node if it is running and makes progress without timers, or else None."""
    if isinstance(local, Down) or local.snapshot.stopped is not None:
        return None
    node = local.snapshot.node
    return None if isinstance(node, HeartbeatNode) else node
