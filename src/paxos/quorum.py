"""Quorums: which nodes are enough for a decision.

Safety requires only that every phase-1 quorum intersects every phase-2 quorum. Majorities do
(*Paxos Made Simple*, 2.2). Two quorums of the same phase need not intersect (Howard, Malkhi,
Spiegelman, *Flexible Paxos*, 2016).
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Self

from paxos.errors import MisuseError


@dataclass(frozen=True, slots=True)
class Quorums:
    """The members, the weight of each vote, and the weight that each phase needs.

    Build one with `majority`, `flexible` or `weighted`. Only members' votes count.

    Raises:
        MisuseError: A phase-1 quorum and a phase-2 quorum could be disjoint, or all members
            together are not a quorum.
    """

    weights: tuple[tuple[str, int], ...]
    """Each member and its weight, sorted by member so that iteration is deterministic."""

    phase1: int
    """The total weight of promises needed for a phase-1 quorum."""

    phase2: int
    """The total weight of votes in one ballot needed to choose a value."""

    members: tuple[str, ...] = field(init=False, repr=False, compare=False)
    """The members, sorted."""

    _weight_of: dict[str, int] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        weight_of = dict(self.weights)
        object.__setattr__(self, "_weight_of", weight_of)
        object.__setattr__(self, "members", tuple(weight_of))
        if self.weights != tuple(sorted(weight_of.items())):
            raise MisuseError("members must be unique and sorted")
        if "" in weight_of or any(weight < 1 for weight in weight_of.values()):
            raise MisuseError("a member needs a name and a weight of 1 or more")
        total = sum(weight_of.values())
        if not (1 <= self.phase1 <= total and 1 <= self.phase2 <= total):
            raise MisuseError(f"a quorum's weight must be between 1 and the total weight, {total}")
        if self.phase1 + self.phase2 <= total:
            raise MisuseError(
                f"phase-1 quorums of {self.phase1} and phase-2 quorums of {self.phase2} may not "
                f"intersect when the total weight is {total}: their sum must be above {total}"
            )

    @classmethod
    def majority(cls, members: Iterable[str]) -> Self:
        """Return quorums that need more than half of the members in both phases."""
        return cls.weighted(_once_each(members))

    @classmethod
    def flexible(cls, members: Iterable[str], *, phase1: int, phase2: int) -> Self:
        """Return quorums that need any `phase1` members to promise, and any `phase2` to vote."""
        return cls.weighted(_once_each(members), phase1=phase1, phase2=phase2)

    @classmethod
    def weighted(
        cls,
        weights: Mapping[str, int],
        *,
        phase1: int | None = None,
        phase2: int | None = None,
    ) -> Self:
        """Return quorums with weighted votes. By default, each needs over half of the weight."""
        more_than_half = sum(weights.values()) // 2 + 1
        return cls(
            tuple(sorted(weights.items())),
            more_than_half if phase1 is None else phase1,
            more_than_half if phase2 is None else phase2,
        )

    def is_member(self, node_id: str) -> bool:
        """Whether this node has a vote."""
        return node_id in self._weight_of

    def weight(self, nodes: Collection[str]) -> int:
        """Return the weight of these nodes' votes together. A node given twice counts once."""
        return sum([weight for member, weight in self.weights if member in nodes])

    def has_phase1(self, promisers: Collection[str]) -> bool:
        """Whether these nodes contain a quorum of promises."""
        return self.weight(promisers) >= self.phase1

    def has_phase2(self, voters: Collection[str]) -> bool:
        """Whether these nodes contain a quorum of votes."""
        return self.weight(voters) >= self.phase2

    def blocks_phase1(self, refusers: Collection[str]) -> bool:
        """Whether these nodes can prevent a quorum of promises."""
        return self.weight(self.members) - self.weight(refusers) < self.phase1

    def blocks_phase2(self, refusers: Collection[str]) -> bool:
        """Whether these nodes can prevent a quorum of votes."""
        return self.weight(self.members) - self.weight(refusers) < self.phase2


def _once_each(members: Iterable[str]) -> dict[str, int]:
    listed = tuple(members)
    weights = dict.fromkeys(listed, 1)
    if len(weights) != len(listed):
        raise MisuseError(f"a member is listed twice in {listed}")
    return weights
