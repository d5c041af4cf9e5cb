"""Model-checks the bootstrap protocol in every order of starts, messages, crashes and lost disks.

    found = explore_bootstrap(BootstrapBounds(lost=2))
    found.states, found.way

The model drives the real `Bootstrapper`. A node may act on any combination of replies that the
others ever sent, which covers restarts and lost, delayed and duplicated messages. A crash may occur
between any two effects: unsaved state is lost, and saved state may be reported at any later time.

The invariant is that a second log never decides anything while a disk that bootstrapped the first
one still exists. Such a disk shows that there is data to lose.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from functools import cache
from itertools import product
from typing import Final, NamedTuple, TypeAlias

from paxos.engine.bootstrap import Answer, Bootstrapper, BootstrapPlan, BootstrapRecord, Voter
from paxos.errors import MisuseError
from paxos.immutable import Immutable, replace
from paxos.log.entries import Configuration, Member

BROKEN: Final = "a second log decides something, while {} still has a disk of the first one"


class BootstrapBounds(Immutable):
    """Limits on the events of an exploration."""

    lost: int = 2
    """How many disks may be lost."""

    edited: tuple[str, ...] = ()
    """If not empty, one node's cluster file may be changed to list these members."""

    rounds: int = 1
    """The last round in which a node may join a plan."""

    members: tuple[str, ...] = ("A", "B", "C")


class BootstrapResult(Immutable):
    """The result of an exploration."""

    states: int
    way: tuple[str, ...] = ()
    """A shortest path to a second log. Empty if there is none within the bounds."""


class NodeState(NamedTuple):
    """The state of one initial member."""

    record: BootstrapRecord
    """The record on its disk."""

    votes: bool = False
    lost: int = 0
    """How many disks it has lost."""

    @property
    def answer(self) -> Answer:
        """Its reply to the other nodes."""
        plan = self.record.plan
        if plan is None or not self.votes:
            return self.record
        members = plan.configuration.members
        return Voter(self.record.node_id, tuple((m.node_id, m.incarnation) for m in members))


Sent: TypeAlias = tuple[int, ...]
"""For each node, a bit set of all replies that it ever sent."""


class State(NamedTuple):
    """The nodes, and the logs that have decided something, oldest first."""

    nodes: tuple[int, ...]
    """The node states, as numbers, which are faster to compare."""

    decided: tuple[BootstrapPlan, ...] = ()


Point: TypeAlias = tuple[State, Sent]
Step: TypeAlias = tuple[str, Point]
"""An event, and the point that it leads to."""

Before: TypeAlias = dict[Point, Step | None]
"""The step that led to each point, or None for the start."""


class BootstrapModel:
    """The possible events of the initial members, within bounds."""

    def __init__(
        self, bounds: BootstrapBounds, bootstrapper: type[Bootstrapper] = Bootstrapper
    ) -> None:
        """`bootstrapper` is the class under test: the real one, or a mutant."""
        self._bounds = bounds
        self._bootstrapper = bootstrapper
        self._nodes = list[NodeState]()
        self._numbers = dict[NodeState, int]()
        self._changes = cache(self._possible_steps)
        self._after = cache(self._after_answers)

    def start(self) -> Point:
        """Return the initial point, at which each disk has its ID."""
        members, edited = self._bounds.members, self._bounds.edited
        names = sorted({*members, *edited})
        files = [members if name in members else edited for name in names]
        nodes = tuple(
            self._number(NodeState(BootstrapRecord(name, f"{name}0", file)))
            for name, file in zip(names, files, strict=True)
        )
        return State(nodes), tuple(1 << node for node in nodes)

    def nodes_of(self, point: Point) -> list[NodeState]:
        """Return the node states at a point."""
        return [self._nodes[number] for number in point[0].nodes]

    def steps(self, point: Point) -> Iterator[Step]:
        """Yield everything that can happen next."""
        (_, decided), sent = point
        nodes = self.nodes_of(point)
        for at, node in enumerate(nodes):
            others = sent[:at] + sent[at + 1 :]
            changes = () if node.votes else self._changes(point[0].nodes[at], others)
            for what, after in (*changes, *self._faults(nodes, node)):
                yield what, self._with(point, at, after)
        for plan in {peer.record.plan for peer in nodes if peer.votes}:
            if plan is not None and plan not in decided and has_quorum(nodes, plan):
                state = point[0]._replace(decided=(*decided, plan))
                yield f"the log of {disks_in(plan)} decides something", (state, sent)

    def _number(self, node: NodeState) -> int:
        if node not in self._numbers:
            self._numbers[node] = len(self._nodes)
            self._nodes.append(node)
        return self._numbers[node]

    def _with(self, point: Point, at: int, node: NodeState) -> Point:
        """Return the point after a node has changed, with its new reply marked as sent."""
        (nodes, decided), sent = point
        number = self._number(node)
        state = State((*nodes[:at], number, *nodes[at + 1 :]), decided)
        return state, (*sent[:at], sent[at] | 1 << number, *sent[at + 1 :])

    def _possible_steps(self, number: int, others: Sent) -> tuple[tuple[str, NodeState], ...]:
        """Return a node's possible steps, given all replies that the others have sent."""
        steps = [
            self._after(number, tuple(bit for bit in replies if bit is not None))
            for replies in product(*((None, *bits_of(mask)) for mask in others))
        ]
        return tuple(dict.fromkeys(step for step in steps if step is not None))

    def _after_answers(self, number: int, replies: tuple[int, ...]) -> tuple[str, NodeState] | None:
        """Return the step that a node takes after it receives these replies."""
        node = self._nodes[number]
        bootstrapper = self._bootstrapper(node.record, file_of(node.record.initial_members))
        answers = [self._nodes[reply].answer for reply in replies]
        bootstrapper.replies |= {answer.node_id: answer for answer in answers[1:]}
        try:
            for answer in answers[:1]:
                bootstrapper.receive(answer)  # it decides only on the last reply
        except MisuseError:
            return None
        if bootstrapper.may_vote:
            return f"{node.record.disk} may vote", node._replace(votes=True)
        record = bootstrapper.to_save
        if record is None or record.round > self._bounds.rounds:
            return None
        return f"{record.disk} {change_in(record)}", node._replace(record=record)

    def _faults(self, nodes: list[NodeState], node: NodeState) -> Iterator[tuple[str, NodeState]]:
        """Yield the loss of this node's disk, and an edit of its cluster file."""
        name, bounds = node.record.node_id, self._bounds
        if sum(peer.lost for peer in nodes) < bounds.lost:
            lost = node.lost + 1
            yield (
                f"{name} loses its disk",
                NodeState(
                    BootstrapRecord(name, f"{name}{lost}", node.record.initial_members), lost=lost
                ),
            )
        with_old_file = [peer for peer in nodes if peer.record.initial_members == bounds.members]
        if bounds.edited and len(with_old_file) == len(bounds.members) and node in with_old_file:
            record = replace(node.record, initial_members=bounds.edited)
            yield (f"{name}'s file lists {'+'.join(bounds.edited)}", node._replace(record=record))


def explore_bootstrap(
    bounds: BootstrapBounds, bootstrapper: type[Bootstrapper] = Bootstrapper
) -> BootstrapResult:
    """Visit every point within the bounds, or stop at the first violation."""
    model, before = BootstrapModel(bounds, bootstrapper), dict[Point, Step | None]()
    for point in points(model, before):
        witness = forgotten(model.nodes_of(point), point[0].decided)
        if witness:
            return BootstrapResult(len(before), (*path_to(point, before), BROKEN.format(witness)))
    return BootstrapResult(len(before))


def points(model: BootstrapModel, before: Before) -> Iterator[Point]:
    """Yield all points breadth first, and record the path to each in `before`.

    A point is skipped if another one has the same node states and at least the same sent replies,
    because everything that can follow this one can follow the other.
    """
    seen, start = defaultdict[State, list[Sent]](list), model.start()
    before[start], seen[start[0]] = None, [start[1]]
    waiting = deque([start])
    while waiting:
        point = waiting.popleft()
        if point[1] not in seen[point[0]]:
            continue
        yield point
        for what, after in model.steps(point):
            if add_if_new(seen[after[0]], after[1]):
                before[after] = what, point
                waiting.append(after)


def add_if_new(known: list[Sent], sent: Sent) -> bool:
    """Add `sent` to `known` unless an entry covers it, and return whether it was added."""
    if any(all(new & ~old == 0 for new, old in zip(sent, other, strict=True)) for other in known):
        return False
    known[:] = [
        other for other in known if any(old & ~new for new, old in zip(sent, other, strict=True))
    ]
    known.append(sent)
    return True


def path_to(point: Point, before: Before) -> list[str]:
    """Return the events from the start to this point."""
    way = list[str]()
    while (step := before[point]) is not None:
        what, point = step
        way.append(what)
    return way[::-1]


def forgotten(nodes: list[NodeState], decided: tuple[BootstrapPlan, ...]) -> str:
    """Return a node that still has a disk of an earlier log, although a later one has decided."""
    for plan in decided[:-1]:
        for node in nodes:
            if node.record.is_in(plan):
                return node.record.node_id
    return ""


def has_quorum(nodes: list[NodeState], plan: BootstrapPlan) -> bool:
    """Whether enough nodes vote in this log."""
    voters = {peer.record.node_id for peer in nodes if peer.votes and peer.record.plan == plan}
    quorums = plan.configuration.quorums
    return quorums.has_phase1(voters) and quorums.has_phase2(voters)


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
    if record.joined is None:
        return f"gives up {disks_in(record.plan)}"
    return f"joins {disks_in(record.plan)}"


def bits_of(mask: int) -> Iterator[int]:
    """Yield the index of each bit that is set."""
    while mask:
        bit = mask & -mask
        yield bit.bit_length() - 1
        mask ^= bit
