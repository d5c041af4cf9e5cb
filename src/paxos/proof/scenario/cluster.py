"""The description of a single-decree cluster: its nodes, quorums and implementation classes."""

import enum
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, fields
from functools import cached_property
from itertools import combinations
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from paxos._own_files import text_of_error
from paxos.errors import MisuseError
from paxos.heartbeat import HeartbeatNode, Heartbeats, Timing
from paxos.machine import Machine
from paxos.messages import Identity
from paxos.node import DurableState, Node
from paxos.proof.rules.breakage import UNBROKEN, AnyMachine, AnyNode, Breakage, with_mutant
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.rules.progress import CountsStalePreVotes
from paxos.quorum import Quorums

CLUSTER_NAME = "scenario"
FIRST_INCARNATION = "1"

QUORUMS_MEET = "quorums-meet"
"""The ID of the rule to break in order to allow quorum sizes that need not intersect."""

MAX_CHECKED = 16
"""The maximum cluster size for checking that every pair of custom quorums intersects."""


class Kind(enum.StrEnum):
    """The kind of node: plain Paxos, or Paxos with heartbeats and leader election."""

    NODE = "node"
    HEARTBEAT = "heartbeat"


@dataclass(frozen=True)
class ClusterModel:
    """A single-decree cluster to simulate or explore.

    Proposed values are strings, so that a scenario file can hold them.

    Raises:
        MisuseError: A node is listed twice, the quorum sizes are invalid, or `breaks` names an
            unknown rule.
    """

    members: tuple[str, ...]
    kind: Kind = Kind.NODE

    proposers: tuple[str, ...] = ()
    """Nonmember nodes, which propose and learn but do not vote."""

    phase1: int | None = None
    phase2: int | None = None
    """The quorum size of each phase. The default is a majority."""

    breaks: str | None = None
    """The ID of a rule that all nodes deliberately break."""

    timing: Timing = field(default_factory=Timing)
    abstract_time: bool = False
    """Whether any armed timer may fire next, regardless of its deadline."""

    fresh_pre_votes: int = 0
    """1 if a pre-vote ignores replies to earlier heartbeats, as in a real node. With 0, it counts
    them, so that scenarios of releases up to 0.6.0 replay unchanged. The explorer ignores this.
    """

    def __post_init__(self) -> None:
        if self.breaks is not None and self.breaks not in MUTANTS:
            raise MisuseError(f"there is no rule {self.breaks!r}: `paxos rules` lists them")
        if len(set(self.node_ids)) != len(self.node_ids):
            raise MisuseError(f"a node is listed twice in {self.node_ids}")
        _ = self.quorums  # validates the quorums

    def __str__(self) -> str:
        time = ["time=abstract"] if self.abstract_time else []
        options = options_of(self, "members", "kind", "timing", "abstract_time")
        words = "cluster", self.kind, *self.members, *options, *time
        return " ".join((*words, *options_of(self.timing)))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes, members first."""
        return self.members + self.proposers

    @cached_property
    def breakage(self) -> Breakage:
        """The mutant classes that replace the real ones."""
        return UNBROKEN if self.breaks is None else MUTANTS[self.breaks]

    @cached_property
    def quorums(self) -> Quorums:
        """The quorums that the nodes use. A mutant's quorums may not intersect."""
        return self.own_quorums or self.breakage.made_part(Quorums, self.real_quorums)

    @cached_property
    def real_quorums(self) -> Quorums:
        """The quorums that define what is chosen: the user's if given, but never a mutant's."""
        return self.own_quorums or self._sized(self.phase1, self.phase2)

    @cached_property
    def own_quorums(self) -> Quorums | None:
        """The user's custom quorums, or deliberately nonintersecting ones, or else None."""
        total = len(self.members)
        phase1, phase2 = (size or total // 2 + 1 for size in (self.phase1, self.phase2))
        if self.breaks == QUORUMS_MEET and phase1 + phase2 <= total:
            quorums = self._sized(total, phase2)
            object.__setattr__(quorums, "phase1", phase1)  # the constructor would reject this
            return quorums
        if not self.breakage.has_own(Quorums):
            return None
        return self.breakage.made_part(Quorums, self._sized(self.phase1, self.phase2))

    def _sized(self, phase1: int | None, phase2: int | None) -> Quorums:
        return Quorums.weighted(dict.fromkeys(self.members, 1), phase1=phase1, phase2=phase2)

    @cached_property
    def disjoint_quorums(self) -> tuple[tuple[str, ...], tuple[str, ...]] | None:
        """A phase-1 and a phase-2 quorum without a common node, or None if all pairs intersect.

        Raises:
            MisuseError: The user's `Quorums` class fails or has no quorum among these nodes, or
                there are too many nodes to check.
        """
        quorums = self.own_quorums
        if quorums is None:
            return None  # neither a user's class nor deliberately broken quorums
        class_name = type(quorums).__name__
        if len(self.node_ids) > MAX_CHECKED:
            raise MisuseError(f"{class_name} can be checked for at most {MAX_CHECKED} nodes")
        try:
            phase1_quorums = list(filter(quorums.has_phase1, _subsets(self.node_ids)))
            phase2_quorums = set(filter(quorums.has_phase2, _subsets(self.node_ids)))
        except Exception as error:
            raise MisuseError(f"{class_name} fails: {text_of_error(error)}") from error
        if not (phase1_quorums and phase2_quorums):
            nodes = ", ".join(self.members)
            raise MisuseError(f"{class_name} has no quorums among {nodes}: pass --nodes, or fix it")
        for promisers in phase1_quorums:
            others = [node for node in self.node_ids if node not in promisers]
            for voters in _subsets(others):
                if voters in phase2_quorums:
                    return promisers, voters
        return None

    def identity(self, node_id: str, incarnation: str = FIRST_INCARNATION) -> Identity:
        """Return the identity of a node of this cluster."""
        return Identity(CLUSTER_NAME, node_id, incarnation)

    def start(
        self, identity: Identity, state: DurableState[str] | None = None, now: float = 0.0
    ) -> AnyMachine:
        """Start a node's machine at time `now`, from the durable `state` if there is one."""
        return self._start(self.breakage, identity, state, now)

    def start_in_scenario(
        self, identity: Identity, state: DurableState[str], now: float
    ) -> AnyMachine:
        """Like `start`, but honor `fresh_pre_votes`, which has no effect in abstract time."""
        breakage = self.breakage
        if not (self.fresh_pre_votes or self.abstract_time):
            breakage = with_mutant(breakage, Heartbeats, CountsStalePreVotes)
        return self._start(breakage, identity, state, now)

    def _start(
        self, breakage: Breakage, identity: Identity, state: DurableState[str] | None, now: float
    ) -> AnyMachine:
        # A breakage replaces library classes with mutants (deliberately broken subclasses) or a
        # user's classes. `part` returns the class to use. `made_part` converts an existing object
        # to that class, and `with_roles` converts the roles inside a node.
        quorums = self.quorums
        node_class = breakage.part(Node[str])
        node = breakage.with_roles(node_class.recover(identity, quorums, state))
        outer_node: AnyNode = node
        if self.kind is Kind.HEARTBEAT:
            timing = breakage.made_part(Timing, self.timing)
            heartbeat_class = breakage.part(HeartbeatNode[str])
            heartbeat_node = heartbeat_class.recover(
                identity, quorums, state, timing=timing, now=now
            )
            heartbeats = breakage.made_part(Heartbeats, heartbeat_node.heartbeats)
            outer_node = replace(heartbeat_node, node=node, heartbeats=heartbeats)
        machine_class = breakage.part(Machine[Any, DurableState[str], str])
        return machine_class(outer_node, now)


def has_quorums(quorums: Quorums, nodes: Collection[str]) -> bool:
    """Whether these nodes contain a quorum for each phase."""
    return quorums.has_phase1(nodes) and quorums.has_phase2(nodes)


def _subsets(nodes: Collection[str]) -> Iterator[tuple[str, ...]]:
    return (some for size in range(len(nodes) + 1) for some in combinations(nodes, size))


def data_dir_of(node_id: str) -> Path:
    """Return a node's data directory on its simulated disk."""
    return Path("/", node_id)


def options_of(cluster: Any, *others: str) -> Iterator[str]:
    """Yield "name=value" for each field that differs from its default, skipping `others`."""
    for spec in fields(cluster):
        value = getattr(cluster, spec.name)
        if spec.name not in others and value != spec.default:
            is_list = isinstance(spec.default, tuple)
            yield f"{spec.name}={','.join(value) if is_list else value}"


def plain_node(node: AnyNode) -> Node[str]:
    """Return the single-decree `Node` inside a `HeartbeatNode`, or a plain node unchanged."""
    return node.node if isinstance(node, HeartbeatNode) else node
