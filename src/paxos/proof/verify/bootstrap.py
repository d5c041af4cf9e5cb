"""Model-checks the bootstrap protocol in every order of starts, messages, crashes and lost disks.

    found = explore_bootstrap(BootstrapBounds(lost=2))
    found.states, found.way

The model drives the real `Bootstrapper`. A node may act on any combination of replies that the
others ever sent, which covers restarts and lost, delayed and duplicated messages. A crash may occur
between any two effects: unsaved state is lost, and saved state may be reported at any later time.

The invariant is that a second log never chooses an entry while any disk that bootstrapped the first
log still exists, because that disk may hold acknowledged data.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import product
from typing import NamedTuple, TypeAlias

from paxos._engine.cluster.bootstrap import (
    Answer,
    Bootstrapper,
    BootstrapPlan,
    BootstrapRecord,
    Voter,
)
from paxos.errors import MisuseError
from paxos.immutable import Immutable, replace
from paxos.log.entries import Configuration, Member
from paxos.proof.scenario.cluster import has_quorums
from paxos.proof.verify.memory import Numbered, Walk, WalkResult, bits_of


class BootstrapBounds(Immutable):
    """Limits on the events of an exploration."""

    lost: int = 2
    """How many disks may be lost."""

    edited: tuple[str, ...] = ()
    """If not empty, one node's cluster file may be changed to list these members."""

    rounds: int = 1
    """The last round in which a node may join a plan."""

    members: tuple[str, ...] = ("A", "B", "C")


class NodeState(NamedTuple):
    """The state of one initial member."""

    record: BootstrapRecord
    """The bootstrap record on the node's disk."""

    votes: bool = False
    lost: int = 0
    """How many disks the node has lost."""

    @property
    def answer(self) -> Answer:
        """The node's reply to the other nodes."""
        plan = self.record.plan
        if plan is None or not self.votes:
            return self.record
        members = plan.configuration.members
        return Voter(self.record.node_id, tuple((m.node_id, m.incarnation) for m in members))


Sent: TypeAlias = tuple[int, ...]
"""For each node, a bit set of all replies that it ever sent."""


class State(NamedTuple):
    """The nodes, and the bootstrapped logs that have chosen an entry, oldest first."""

    nodes: tuple[int, ...]
    """The index of each node's state. Indexes are faster to compare than states."""

    decided: tuple[BootstrapPlan, ...] = ()


Point: TypeAlias = tuple[State, Sent]
Step: TypeAlias = tuple[str, Point]
"""A description of an event, and the point (state and sent replies) that it leads to."""

_Change: TypeAlias = tuple[str, int]
"""A description of an event at one node, and the index of that node's new state."""


class BootstrapModel:
    """A model of the initial members, which generates their possible events."""

    def __init__(
        self, bounds: BootstrapBounds, bootstrapper: type[Bootstrapper] = Bootstrapper
    ) -> None:
        """Create a model of `bootstrapper`, which is the real class or a mutant."""
        self._bounds = bounds
        self._bootstrapper = bootstrapper
        self._nodes = Numbered[NodeState]()
        self._seen = defaultdict[State, list[int]](list)
        self._changes = cache(self._possible_steps)
        self._faults_at = cache(self._numbered_faults)
        self._decisions = cache(self._possible_decisions)

    def walk(self) -> Walk[Point]:
        """Return a search from the initial state, in which each disk has only its ID."""
        members = self._bounds.members
        edited = self._bounds.edited
        files = dict.fromkeys(edited, edited) | dict.fromkeys(members, members)
        records = (BootstrapRecord(name, f"{name}0", files[name]) for name in sorted(files))
        state = State(tuple(self._nodes.number(NodeState(record)) for record in records))
        sent = tuple(1 << node for node in state.nodes)
        self._seen[state] = [_all_replies(sent)]
        return Walk((state, sent), self._new_steps)

    def _new_steps(self, point: Point) -> Iterator[Step]:
        """Yield the steps that lead to a point that is not covered yet.

        A point is covered if another one has the same node states and at least the same sent
        replies, because everything that can follow the first can also follow the second.
        """
        state, sent = point
        if _all_replies(sent) not in self._seen[state]:
            return  # a point that was found later covers this one
        for event, (state, sent) in self.steps(point):
            known = self._seen[state]
            replies = _all_replies(sent)
            if not _is_covered(replies, known):
                known[:] = [other for other in known if other & replies != other]
                known.append(replies)
                yield event, (state, sent)

    def nodes_of(self, point: Point) -> list[NodeState]:
        """Return the node states at a point."""
        return [self._nodes[number] for number in point[0].nodes]

    def steps(self, point: Point) -> Iterator[Step]:
        """Yield each possible event at this point, with the point that it leads to."""
        state, sent = point
        for at, number in enumerate(state.nodes):
            others = sent[:at] + sent[at + 1 :]
            for what, after in self._changes(number, others) + self._faults_at(state.nodes, at):
                yield what, self._with(point, at, after)
        for plan in self._decisions(state.nodes):
            if plan not in state.decided:
                decided = State(state.nodes, (*state.decided, plan))
                yield f"the log of {disks_in(plan)} decides something", (decided, sent)

    def _possible_decisions(self, numbers: tuple[int, ...]) -> list[BootstrapPlan]:
        """Return the plans in whose logs a quorum of these nodes votes."""
        nodes = [self._nodes[number] for number in numbers]
        plans = {peer.record.plan for peer in nodes if peer.votes}
        return [plan for plan in plans if plan is not None and has_quorum(nodes, plan)]

    def _with(self, point: Point, at: int, number: int) -> Point:
        """Return the point after a node has changed, with its new reply marked as sent."""
        (nodes, decided), sent = point
        state = State((*nodes[:at], number, *nodes[at + 1 :]), decided)
        return state, (*sent[:at], sent[at] | 1 << number, *sent[at + 1 :])

    def _possible_steps(
        self, number: int, others: Sent, replies: tuple[int, ...] = ()
    ) -> tuple[_Change, ...]:
        """Return a node's possible steps after `replies`, and at most one more from each peer.

        `others` has all that those peers have sent. The recursion lets many points share results.
        """
        if self._nodes[number].votes:
            return ()
        if not others:
            step = self._after_answers(number, replies)
            return () if step is None else (step,)
        rest = others[1:]
        steps = self._changes(number, rest, replies)
        for reply in bits_of(others[0]):
            steps += self._changes(number, rest, (*replies, reply))
        return tuple(dict.fromkeys(steps))

    def _after_answers(self, number: int, replies: tuple[int, ...]) -> _Change | None:
        """Return the step that a node takes after it receives these replies, if any.

        `number` and `replies` are indexes into `_nodes`: of the node's own state, and of the states
        in which its peers replied.
        """
        node = self._nodes[number]
        bootstrapper = self._bootstrapper(node.record, file_of(node.record.initial_members))
        answers = [self._nodes[reply].answer for reply in replies]
        # Store all answers but the first. Receiving that one triggers the decision.
        for answer in answers[1:]:
            bootstrapper.replies[answer.node_id] = answer
        try:
            if answers:
                bootstrapper.receive(answers[0])
        except MisuseError:  # the node refuses to continue, so it takes no step
            return None
        # `record.disk` is the ID of the node's disk, which names the node in descriptions.
        if bootstrapper.may_vote:
            return f"{node.record.disk} may vote", self._nodes.number(node._replace(votes=True))
        record = bootstrapper.to_save
        if record is None or record.round > self._bounds.rounds:
            return None
        after = self._nodes.number(node._replace(record=record))
        return f"{record.disk} {change_in(record)}", after

    def _numbered_faults(self, numbers: tuple[int, ...], at: int) -> tuple[_Change, ...]:
        nodes = [self._nodes[number] for number in numbers]
        faults = self._faults(nodes, nodes[at])
        return tuple((what, self._nodes.number(after)) for what, after in faults)

    def _faults(self, nodes: list[NodeState], node: NodeState) -> Iterator[tuple[str, NodeState]]:
        """Yield the possible faults of a node: a lost disk, or an edited cluster file."""
        name = node.record.node_id
        bounds = self._bounds
        if sum(peer.lost for peer in nodes) < bounds.lost:
            lost = node.lost + 1
            blank = BootstrapRecord(name, f"{name}{lost}", node.record.initial_members)
            yield f"{name} loses its disk", NodeState(blank, lost=lost)
        with_old_file = [peer for peer in nodes if peer.record.initial_members == bounds.members]
        if bounds.edited and len(with_old_file) == len(bounds.members) and node in with_old_file:
            record = replace(node.record, initial_members=bounds.edited)
            yield (f"{name}'s file lists {'+'.join(bounds.edited)}", node._replace(record=record))


def explore_bootstrap(
    bounds: BootstrapBounds, bootstrapper: type[Bootstrapper] = Bootstrapper
) -> WalkResult:
    """Visit every point within the bounds, or stop at the first violation."""
    model = BootstrapModel(bounds, bootstrapper)
    for point in (walk := model.walk()):
        for plan, node in product(point[0].decided[:-1], model.nodes_of(point)):
            if node.record.is_in(plan):
                why = f"{node.record.node_id} still has a disk of the first one"
                way = (*walk.way_to(point), f"a second log decides something, while {why}")
                return WalkResult(len(walk.before), way)
    return WalkResult(len(walk.before))


def _all_replies(sent: Sent) -> int:
    """Return one bit set of the replies of all nodes. No two nodes share a bit."""
    return sum(sent)


def _is_covered(replies: int, known: list[int]) -> bool:
    """Whether one of the known bit sets contains all these replies."""
    return replies in map(replies.__and__, known)


def has_quorum(nodes: list[NodeState], plan: BootstrapPlan) -> bool:
    """Whether a quorum of nodes votes in the log that this plan bootstraps."""
    voters = {peer.record.node_id for peer in nodes if peer.votes and peer.record.plan == plan}
    return has_quorums(plan.configuration.quorums, voters)


@cache
def file_of(members: tuple[str, ...]) -> Configuration:
    """Return the configuration of a cluster file that lists these members."""
    return Configuration(tuple(Member(name, "") for name in members))


def disks_in(plan: BootstrapPlan) -> str:
    """Format the disks of a plan."""
    return "+".join(member.incarnation for member in plan.configuration.members)


def change_in(record: BootstrapRecord) -> str:
    """Describe the record that a node has just saved."""
    if record.plan is None:
        return f"goes on to round {record.round}"
    return f"{'gives up' if record.joined is None else 'joins'} {disks_in(record.plan)}"
