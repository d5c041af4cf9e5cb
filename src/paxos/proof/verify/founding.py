"""Explores the founding rule: every order of starts, messages, crashes and lost disks.

    found = explore_founding(FoundingBounds(lost=2))
    found.states, found.way

It drives `Bootstrapper`, which users run. Messages have any age: a founder may act on any
combination of what the others ever said. So lost, delayed and repeated messages are included, and
restarts. A crash may come between any two effects: what was not saved has not happened, and what
was saved may be heard at any later time.

A second log must never decide anything while a disk exists that founded the first one. That disk is
the witness that there is something to lose.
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


class FoundingBounds(Immutable):
    """How much may happen."""

    lost: int = 2
    """How many disks are lost."""

    edited: tuple[str, ...] = ()
    """If not empty: the cluster file of one founder may change, and names these founders then."""

    rounds: int = 1
    """The last round in which anybody joins a founding."""

    founders: tuple[str, ...] = ("A", "B", "C")


class FoundingResult(Immutable):
    """The result of an exploration."""

    states: int
    way: tuple[str, ...] = ()
    """A shortest way to a second log. Empty if there is none within the bounds."""


class FounderNode(NamedTuple):
    """A founder."""

    record: BootstrapRecord
    """The card on its disk."""

    votes: bool = False
    lost: int = 0
    """How many disks it has lost."""

    @property
    def answer(self) -> Answer:
        """Its answer to those that ask."""
        founding = self.record.founding
        if founding is None or not self.votes:
            return self.record
        members = founding.configuration.members
        return Voter(
            self.record.node_id, tuple((each.node_id, each.incarnation) for each in members)
        )


Said: TypeAlias = tuple[int, ...]
"""All that each node ever said: a bit for each answer."""


class State(NamedTuple):
    """The nodes, and the logs that have decided something, the oldest first."""

    nodes: tuple[int, ...]
    """The number of each node. Numbers are compared faster than cards."""

    decided: tuple[BootstrapPlan, ...] = ()


Place: TypeAlias = tuple[State, Said]
Step: TypeAlias = tuple[str, Place]
"""An event, and the place to which it leads."""

Before: TypeAlias = dict[Place, Step | None]
"""The step that has led to each place. None for the start."""


class FoundingModel:
    """All that can happen to some founders, within bounds."""

    def __init__(self, bounds: FoundingBounds, founder: type[Bootstrapper] = Bootstrapper) -> None:
        """Take the class that decides: the real one, or a mutant."""
        self._bounds = bounds
        self._founder = founder
        self._nodes = list[FounderNode]()
        self._numbers = dict[FounderNode, int]()
        self._changes = cache(self._after_hearing)
        self._after = cache(self._after_answers)

    def start(self) -> Place:
        """Return the start: each disk has drawn its number."""
        founders, edited = self._bounds.founders, self._bounds.edited
        names = sorted({*founders, *edited})
        files = [founders if name in founders else edited for name in names]
        nodes = tuple(
            self._number(FounderNode(BootstrapRecord(name, f"{name}0", file)))
            for name, file in zip(names, files, strict=True)
        )
        return State(nodes), tuple(1 << node for node in nodes)

    def nodes_of(self, place: Place) -> list[FounderNode]:
        """Return the nodes."""
        return [self._nodes[number] for number in place[0].nodes]

    def steps(self, place: Place) -> Iterator[Step]:
        """Yield everything that can happen next."""
        (_, decided), said = place
        nodes = self.nodes_of(place)
        for at, node in enumerate(nodes):
            others = said[:at] + said[at + 1 :]
            changes = () if node.votes else self._changes(place[0].nodes[at], others)
            for what, after in (*changes, *self._faults(nodes, node)):
                yield what, self._with(place, at, after)
        for founding in {each.record.founding for each in nodes if each.votes}:
            if founding is not None and founding not in decided and has_quorum(nodes, founding):
                state = place[0]._replace(decided=(*decided, founding))
                yield f"the log of {disks_in(founding)} decides something", (state, said)

    def _number(self, node: FounderNode) -> int:
        if node not in self._numbers:
            self._numbers[node] = len(self._nodes)
            self._nodes.append(node)
        return self._numbers[node]

    def _with(self, place: Place, at: int, node: FounderNode) -> Place:
        """Return the place after a node has changed. From now on, it may have said so."""
        (nodes, decided), said = place
        number = self._number(node)
        state = State((*nodes[:at], number, *nodes[at + 1 :]), decided)
        return state, (*said[:at], said[at] | 1 << number, *said[at + 1 :])

    def _after_hearing(self, number: int, others: Said) -> tuple[tuple[str, FounderNode], ...]:
        """Return what a founder may do when the others have said this."""
        steps = [
            self._after(number, tuple(bit for bit in replies if bit is not None))
            for replies in product(*((None, *bits_of(each)) for each in others))
        ]
        return tuple(dict.fromkeys(step for step in steps if step is not None))

    def _after_answers(
        self, number: int, replies: tuple[int, ...]
    ) -> tuple[str, FounderNode] | None:
        """Return what a founder does when it knows these answers."""
        node = self._nodes[number]
        founder = self._founder(node.record, file_of(node.record.founders))
        answers = [self._nodes[each].answer for each in replies]
        founder.replies |= {answer.node_id: answer for answer in answers[1:]}
        try:
            for answer in answers[:1]:
                founder.receive(answer)  # only now does it decide
        except MisuseError:
            return None
        if founder.may_vote:
            return f"{node.record.disk} may vote", node._replace(votes=True)
        record = founder.to_save
        if record is None or record.round > self._bounds.rounds:
            return None
        return f"{record.disk} {change_in(record)}", node._replace(record=record)

    def _faults(
        self, nodes: list[FounderNode], node: FounderNode
    ) -> Iterator[tuple[str, FounderNode]]:
        """Yield the loss of this node's disk, and the change of its file."""
        name, bounds = node.record.node_id, self._bounds
        if sum(each.lost for each in nodes) < bounds.lost:
            lost = node.lost + 1
            yield (
                f"{name} loses its disk",
                FounderNode(
                    BootstrapRecord(name, f"{name}{lost}", node.record.founders), lost=lost
                ),
            )
        with_old_file = [each for each in nodes if each.record.founders == bounds.founders]
        if bounds.edited and len(with_old_file) == len(bounds.founders) and node in with_old_file:
            record = replace(node.record, founders=bounds.edited)
            yield (
                f"the file of {name} names {'+'.join(bounds.edited)}",
                node._replace(record=record),
            )


def explore_founding(
    bounds: FoundingBounds, founder: type[Bootstrapper] = Bootstrapper
) -> FoundingResult:
    """See every place within the bounds, or the first second log."""
    model, before = FoundingModel(bounds, founder), dict[Place, Step | None]()
    for place in places(model, before):
        witness = forgotten(model.nodes_of(place), place[0].decided)
        if witness:
            return FoundingResult(len(before), (*way_to(place, before), BROKEN.format(witness)))
    return FoundingResult(len(before))


def places(model: FoundingModel, before: Before) -> Iterator[Place]:
    """Yield all places, the nearest first. `before` then knows the way to each.

    A place is left out if the nodes are the same in another one, and have said at least as much:
    everything that can follow here can follow there, too.
    """
    seen, start = defaultdict[State, list[Said]](list), model.start()
    before[start], seen[start[0]] = None, [start[1]]
    waiting = deque([start])
    while waiting:
        place = waiting.popleft()
        if place[1] not in seen[place[0]]:
            continue
        yield place
        for what, after in model.steps(place):
            if is_news(seen[after[0]], after[1]):
                before[after] = what, place
                waiting.append(after)


def is_news(known: list[Said], said: Said) -> bool:
    """Whether nobody has said as much before. If so, it replaces what said less."""
    if any(all(new & ~old == 0 for new, old in zip(said, each, strict=True)) for each in known):
        return False
    known[:] = [
        each for each in known if any(old & ~new for new, old in zip(said, each, strict=True))
    ]
    known.append(said)
    return True


def way_to(place: Place, before: Before) -> list[str]:
    """Return what has happened from the start to this place."""
    way = list[str]()
    while (step := before[place]) is not None:
        what, place = step
        way.append(what)
    return way[::-1]


def forgotten(nodes: list[FounderNode], decided: tuple[BootstrapPlan, ...]) -> str:
    """Return a node that still has a disk of an earlier log, although another one has decided."""
    for founding in decided[:-1]:
        for node in nodes:
            if node.record.is_in(founding):
                return node.record.node_id
    return ""


def has_quorum(nodes: list[FounderNode], founding: BootstrapPlan) -> bool:
    """Whether enough nodes vote in this log."""
    voters = {
        each.record.node_id for each in nodes if each.votes and each.record.founding == founding
    }
    quorums = founding.configuration.quorums
    return quorums.has_phase1(voters) and quorums.has_phase2(voters)


@cache
def file_of(founders: tuple[str, ...]) -> Configuration:
    """Return the founders as a cluster file has them."""
    return Configuration(tuple(Member(name, "") for name in founders))


def disks_in(founding: BootstrapPlan) -> str:
    """Name the disks of a founding."""
    return "+".join(each.incarnation for each in founding.configuration.members)


def change_in(record: BootstrapRecord) -> str:
    """Say what a founder has just saved."""
    if record.founding is None:
        return f"goes on to round {record.round}"
    if record.joined is None:
        return f"gives up {disks_in(record.founding)}"
    return f"joins {disks_in(record.founding)}"


def bits_of(mask: int) -> Iterator[int]:
    """Yield the place of each bit that is set."""
    while mask:
        bit = mask & -mask
        yield bit.bit_length() - 1
        mask ^= bit
