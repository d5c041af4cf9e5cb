# ruff: noqa: D102 - `NodeModel` says what its methods return
"""The explorer's model of single-decree nodes, and its bounds. `model` has the base class."""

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
    ProposalID,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState, Node, Phase, Proposer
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
from paxos.proof.scenario.invariants import INVARIANTS, Learned, Proposed
from paxos.proof.verify.log_bare import CrashTorn
from paxos.proof.verify.model import (
    Action,
    AnyEnvelope,
    Down,
    Effect,
    Local,
    ModelStep,
    NodeModel,
    Running,
    State,
    check_counts,
    in_order,
    option,
    stopped,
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
    """The (node, value) pairs. A node may be asked to propose its value any number of times."""

    ballots: int = field(metadata={"help": "total number of ballots (default: 2)"})

    number: int | None = None
    """The highest ballot number that a node may use. 1 gives each proposer one ballot."""

    crashes: int = option(0, "maximum number of crashes (default: 0)")
    restarts: bool = option(True, "restart crashed nodes")
    timeouts: int = option(0, "number of timeouts, with --kind heartbeat (default: 2)")
    slow_disks: bool = option(False, "allow slow disks, with --kind heartbeat")
    hints: bool = option(True, "deliver nacks and decisions, which adds many states")
    """Hints (nacks and decisions) only make a node do less, as if it received no more messages. So
    the other nodes can reach the same states without hints, with the exceptions in `left_out`.
    """

    every_step: bool = option(False, "do not merge states that no node can tell apart")

    def __post_init__(self) -> None:
        check_counts(self.ballots, self.crashes, self.timeouts, self.number or 0)
        for node_id, _ in self.proposals:
            if node_id not in self.cluster.node_ids:
                raise MisuseError(f"{node_id} is not one of {self.cluster.node_ids}")

    @property
    def left_out(self) -> str | None:
        """A description of the cases that even a complete search would miss, or None.

        A proposer that gets a nack may start its next ballot. So without hints, the search is
        complete only if there is no next ballot. That is the case with `number=1`, and with two
        ballots in total, because a nack requires two ballots already. Nodes with heartbeats react
        to hints in other ways too.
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
"""The coverage conditions that a search should reach, in addition to those of the invariants."""

SHOWN_BY: dict[type, str] = {BallotLost: "ballot-lost", LeadershipLost: "leadership-lost"}
"""Maps event types to the coverage conditions that they satisfy."""

ALWAYS_WHEN_QUIET = (
    "Once the cluster is quiet, the highest ballot has decided, unless its proposer crashed; "
    "and if any node knows a decision, every member and every proposer does."
)


class DecisionModel(NodeModel):
    """The model of single-decree nodes."""

    bounds: Bounds

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        cluster = bounds.cluster
        has_heartbeats = cluster.kind is not Kind.NODE
        self._disjoint = cluster.disjoint_quorums  # two quorums that do not intersect, or None
        self._incarnations = tuple(sorted((name, FIRST_INCARNATION) for name in cluster.members))
        # Whether a node may send something without changing its state. Hints are nacks and
        # decisions.
        self.may_reply = bounds.hints or has_heartbeats
        # Start one node, only to find out the class of its machine.
        self.machine = type(cluster.start(cluster.identity(bounds.node_ids[0])))

        # Assume that the applications proposed their values before anything else happened.
        proposed = [Proposed(node_id, value) for node_id, value in bounds.proposals]
        self.rules = Rulebook(cluster.real_quorums, proposed)

        # Members that never propose are interchangeable, unless heartbeats can make them propose.
        # With only two such members, symmetry costs as much as it saves.
        proposers = {node_id for node_id, _ in bounds.proposals}
        voters = tuple(member for member in cluster.members if member not in proposers)
        # Renaming a node must not change any other string in a state.
        values = [value for _, value in bounds.proposals]
        other_strings = {CLUSTER_NAME, FIRST_INCARNATION, *values}
        are_alike = (
            not has_heartbeats and other_strings.isdisjoint(voters) and not cluster.own_quorums
        )
        self.alike = voters if are_alike and len(voters) > 2 else ()

        # `always` describes each invariant to check, by ID. `DECIDES` is the liveness invariant.
        self.always = {invariant.id: invariant.always for invariant in INVARIANTS}
        if not has_heartbeats and self._disjoint is None:
            self.always[DECIDES] = ALWAYS_WHEN_QUIET

        # `sometimes` describes the coverage conditions, which a search should reach at least once.
        # Leave out those that these bounds rule out.
        impossible = {
            "ballot-lost": not bounds.hints or bounds.ballots < 2,
            "persist-lost": not bounds.crashes,
            "group-commit": not (bounds.crashes or bounds.slow_disks),
            "adopted": bounds.ballots < 2,
            "leadership-lost": not has_heartbeats,
            "vote-kept": not (bounds.crashes and bounds.restarts),
        }
        descriptions = {invariant.id: invariant.sometimes for invariant in INVARIANTS} | SOMETIMES
        self.sometimes = {
            id: sentence for id, sentence in descriptions.items() if not impossible.get(id)
        }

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
        """Return a crash that loses unsynced data. See `model` for why that suffices."""
        is_saving = local.writing is not None
        ending = commands.Ending.POWER_OLD if is_saving else commands.Ending.KILL_WRITTEN
        return [commands.Crash(node_id, ending)]

    def crashed(self, local: Running, action: commands.Crash | CrashTorn) -> Effect:
        return Effect(Down(local.disk), reached=() if local.writing is None else ("persist-lost",))

    def started(self, node_id: str, durable: DurableState[str] | None = None) -> Effect:
        cluster = self.bounds.cluster
        machine = cluster.start(cluster.identity(node_id), durable, NOW)
        effect = self.start(node_id, machine, machine.snapshot().saved)
        has_vote = durable is not None and durable.accepted is not NOTHING_ACCEPTED
        return effect._replace(reached=("vote-kept",) if has_vote else ())

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        """Whether to deliver a message. If two quorums are disjoint, only they get requests."""
        if self._disjoint is not None and type(envelope.message) in (Prepare, Accept):
            promisers, voters = self._disjoint
            return envelope.recipient in (voters if type(envelope.message) is Accept else promisers)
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
            # Keep the value after the node's last ballot, because the node may forward it.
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
        value = proposer.proposal.value
        seen = proposer.ballot
        return replace(node, proposer=replace(proposer, value=value, highest_seen=seen))

    def observed(self, step: ModelStep) -> Effect:
        """Return the effect of a step, with its coverage conditions and the facts to check.

        The invariants check each decision that a node learns, reported or not, unless the decision
        has just arrived in a `Chosen` message. A node may report only what it has learned itself.
        So every reported decision was checked when its sender learned it, and it stays true,
        because votes only accumulate. As a result, a `Chosen` is checked even if it is never
        delivered.
        """
        node = plain_node(step.node)
        events = cast("list[Event[str]]", step.events)
        messages: list[Message[str]] = [sending.envelope.message for sending in step.sent]
        violations = [
            stopped(node.node_id, event) for event in events if isinstance(event, Stopped)
        ]

        # Collect the coverage conditions that this step satisfies.
        reached = [SHOWN_BY[type(event)] for event in events if type(event) in SHOWN_BY]
        accepts = [message for message in messages if isinstance(message, Accept)]
        if any(accept.proposal.value != node.proposer.value for accept in accepts):
            reached.append("adopted")
        reached += ["promise-kept" for message in messages if isinstance(message, Nack)]

        # Collect the decisions to check, in a dict that serves as an ordered set.
        announced = [event.proposal for event in events if isinstance(event, ValueChosen)]
        facts = dict.fromkeys(Learned(node.node_id, proposal) for proposal in announced)
        own_decision = node.chosen
        own_decision_before = plain_node(step.before.snapshot.node).chosen
        if own_decision is not NOTHING_CHOSEN and own_decision != own_decision_before:
            facts[Learned(node.node_id, own_decision)] = None
        match step.action:
            case commands.Deliver(Envelope(message=Chosen(received))):
                facts.pop(Learned(node.node_id, received), None)
            case _:
                pass

        # The node may report or send only the decision that it has learned.
        announced += [message.proposal for message in messages if isinstance(message, Chosen)]
        for announcement in announced:
            if announcement != own_decision:
                sentence = (
                    f"{node.node_id} says that {announcement.value!r} is chosen "
                    f"under {announcement.id}, and has not learned that itself"
                )
                violations.append(Violation("learns-what-is-chosen", sentence))
        return Effect(step.after, tuple(step.sent), tuple(facts), tuple(reached), tuple(violations))

    # Liveness. Paxos does not guarantee progress while proposers duel. But if no node starts a
    # higher ballot, the highest one must finish. And once any node knows a decision, all members
    # must learn it, and so must each node that has started a ballot.

    def undecided(self, nodes: list[Local]) -> str | None:
        """Describe the violation if a node in this quiescent state lacks a decision that is due.

        A decision is due at the proposer of the highest ballot, if quorums are running. With hints
        (nacks and `Chosen` messages), it is due at other nodes too. Return None if there is no
        violation. `nodes` has the state of each node.
        """
        bounds = self.bounds
        cluster = self.bounds.cluster
        if cluster.kind is Kind.HEARTBEAT or self._disjoint:
            return None  # progress depends on timers, or on messages that are never delivered
        highest_ballot = NO_PROPOSAL
        running = list[Node[str]]()
        for node_id, local in zip(bounds.node_ids, nodes, strict=True):
            if isinstance(local, Running):
                highest_ballot = max(highest_ballot, self.ballot_of(local))
                if local.snapshot.stopped is None:
                    running.append(local.snapshot.node)
            elif local.durable.ballot:  # the node is down, but its disk has its last ballot number
                highest_ballot = max(highest_ballot, ProposalID(local.durable.ballot, node_id))
        is_decision_known = any(node.chosen is not NOTHING_CHOSEN for node in running)
        self.was_decision_due |= is_decision_known  # a due one that is missing ends the search
        must_know: list[Node[str]] = []
        running_ids = [node.node_id for node in running]
        if has_quorums(cluster.real_quorums, running_ids) and not is_decision_known:
            # The proposer of the highest ballot must learn the decision by counting votes. That is
            # certain only if no node has decided yet, because such a node no longer sends votes.
            must_know = [node for node in running if _still_runs(node.proposer, highest_ballot)]
        if bounds.hints and (must_know or is_decision_known):
            # With hints, `Chosen` messages are delivered. So the decision reaches every member, and
            # every node that began a ballot.
            must_know = [
                node
                for node in running
                if node.node_id in cluster.members or node.proposer.ballot != NO_PROPOSAL
            ]
        for node in must_know:
            if highest_ballot != NO_PROPOSAL and node.chosen is NOTHING_CHOSEN:
                return (
                    f"no ballot exceeds {highest_ballot}, but {node.node_id} knows of no decision"
                )
        return None


def _still_runs(proposer: Proposer[str], ballot: ProposalID) -> bool:
    """Whether a proposer began this ballot, and has not lost its value in a crash since."""
    has_restarted = proposer.phase is Phase.IDLE and proposer.value is NO_VALUE
    return proposer.ballot == ballot and not has_restarted
