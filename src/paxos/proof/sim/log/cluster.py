"""The nodes of a simulated log, their limits, and the classes that they are made of."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar

from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.log.entries import Configuration, Configurations, Member
from paxos.log.reads import Lease
from paxos.messages import Identity
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.scenario.cluster import options_of
from paxos.quorum import Quorums

CLUSTER_NAME = "simulated"
INCARNATION = "1"


@dataclass(frozen=True)
class LogCluster:
    """The nodes of one log. It creates their parts, too."""

    members: tuple[str, ...]
    spares: tuple[str, ...] = ()
    """The nodes that are not members at first."""

    breaks: str | None = None
    """The rule that all nodes drop."""

    seed: int = 0
    """The seed of back-offs, and of the numbers of reads."""

    phase1: int = 0
    phase2: int = 0
    """The first sizes of quorums; 0 stands for a majority."""

    disks: int = 0
    """Whether the first members know each other's disks, 0 or 1. In a real cluster, they do not."""

    window: int = 8
    batch: int = 4
    queue: int = 32
    page: int = 8
    page_weight: int = 1 << 16
    lease: float = 0.0
    """The length of leases in seconds; 0 for none, as in most clusters."""

    drift: float = 0.1
    sessions: int = 100
    snapshot: int = 1000
    """How many slots are applied between two snapshots."""

    keep: int = 0
    """How many slots below a snapshot stay in the log."""

    piece: int = 4096
    """How many bytes of a snapshot one message holds."""

    waiting: int = 8192
    """How many commands and queries may wait at a node at once."""

    typed: int = 0
    """The state machine: one of bytes (0), one with types (1), or with types and objects (2)."""

    changes: int = 0
    """How many changes the objects keep for watchers, with tiny pages; 0 for the real limits."""

    notes: float = 0.0
    """After how many seconds nodes save the positions of other disks; 0 if they do not compare
    them."""

    mutants: Breakage = field(default=UNBROKEN, repr=False)
    """Mutants that replace real parts, besides those of `breaks`."""

    kind: ClassVar[str] = "log"
    abstract_time: ClassVar[bool] = False

    def __post_init__(self) -> None:
        if len(set(self.node_ids)) != len(self.node_ids) or not self.members:
            raise MisuseError("a log has one member or more, and names each node once")
        _ = self.initial, self.breakage  # these raise errors for quorums and rules

    def __str__(self) -> str:
        return " ".join(("cluster log", *self.members, *options_of(self, "members", "mutants")))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes, members first."""
        return self.members + self.spares

    @property
    def timing(self) -> Timing:
        """The usual timing, with back-offs from the seed."""
        return Timing(seed=self.seed)

    @property
    def terms(self) -> Lease | None:
        """The leases of this cluster, if it has any."""
        return Lease(self.lease, self.drift) if self.lease else None

    @cached_property
    def breakage(self) -> Breakage:
        """The mutants that replace real parts."""
        return self.mutants if self.breaks is None else mutants_of_a_log(self.breaks)

    @cached_property
    def initial(self) -> Configurations:
        """The members at first."""
        known = INCARNATION if self.disks else ""
        members = tuple(Member(each, known) for each in self.members)
        return Configurations.fixed(Configuration(members, self.phase1, self.phase2))

    @property
    def real_quorums(self) -> Quorums:
        """The quorums at first."""
        return self.initial.at(0).quorums

    def identity(self, node_id: str, incarnation: str = INCARNATION) -> Identity:
        """Return the identity of a node of this cluster."""
        return Identity(CLUSTER_NAME, node_id, incarnation)


def mutants_of_a_log(rule: str) -> Breakage:
    """Return the mutants that drop this rule. Raises `MisuseError` if a log has no such rule."""
    if rule not in LOG_MUTANTS:
        raise MisuseError(f"a log has no rule {rule!r}: it has {', '.join(sorted(LOG_MUTANTS))}")
    return LOG_MUTANTS[rule]
