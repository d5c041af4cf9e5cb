"""The description of a simulated log: its nodes, limits and implementation classes."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar

from paxos._history.scenario_behavior import BEHAVIORS, CURRENT_BEHAVIOR, OVERRIDES, Behavior
from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.log.entries import Configuration, Configurations, Member
from paxos.log.reads import Lease
from paxos.messages import Identity
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.mutants import mutants_of_a_log
from paxos.proof.scenario.cluster import options_of
from paxos.proof.sim.log._shop import check_release
from paxos.quorum import Quorums

CLUSTER_NAME = "simulated"
INCARNATION = "1"


@dataclass(frozen=True)
class LogCluster:
    """A simulated log. The fields are the options of `cluster log` in a scenario."""

    members: tuple[str, ...]
    spares: tuple[str, ...] = ()
    """The nodes that are not members initially."""

    breaks: str | None = None
    """The rule that all nodes deliberately break."""

    seed: int = 0
    """The seed for backoffs and for read IDs."""

    phase1: int = 0
    phase2: int = 0
    """The initial quorum sizes; 0 means a majority."""

    disks: int = 0
    """1 if the initial members know each other's incarnations (disk IDs), unlike real ones."""

    window: int = 8
    batch: int = 4
    queue: int = 32
    page: int = 8
    page_weight: int = 1 << 16
    lease: float = 0.0
    """The duration of leader leases in seconds. 0, the usual setting, disables them."""

    drift: float = 0.1
    sessions: int = 100
    snapshot: int = 1000
    """How many slots are applied between two snapshots."""

    keep: int = 0
    """How many slots below a snapshot the log retains."""

    piece: int = 4096
    """How many bytes of a snapshot one message holds."""

    waiting: int = 8192
    """The maximum number of commands and queries waiting at a node."""

    typed: int = 0
    """The state machine: 0 for bytes, 1 for typed, 2 with shared objects, 3 with timers too."""

    release: str | None = None
    """In place of that, the initial release of a class that runs once. It needs `origins`."""

    level: int = 0
    """The format level of the nodes' first release of the library, or 0 for that of `behavior`."""

    changes: int = 0
    """How many changes are retained for watchers. Any value but 0 also makes result pages small."""

    notes: float = 0.0
    """The interval in seconds at which nodes save their peers' disk positions. 0 disables rollback
    detection.
    """

    thrifty: float = 0.0
    """How many seconds a leader delays the messages that no client waits for. 0 disables this."""

    lineages: int = 0
    """1 if nodes report the lineage of their data directory, as real ones do. With 0, they report
    only their current run, as releases up to 0.3.0 did.
    """

    origins: int = 0
    """1 if the first leader records a cluster ID in the log, as a real one does."""

    full_size: int = 0
    """1 for a real server's limits on the bytes in values, batches, queues and pages."""

    mutants: Breakage = field(default=UNBROKEN, repr=False)
    """Mutant classes that replace the real ones, unless `breaks` is set."""

    work: float = 0.0
    """The cost of each step of applying or querying, in seconds. Work that exceeds a node's time
    budget waits for the next tick.
    """

    session_window: int = 8
    """How many commands a session may have in flight, unless `full_size` is set."""

    answer_bytes: int = 0
    """The largest cached result. Any value but 0 also makes the whole cache small."""

    early_offers: int = 0
    """1 if nodes often offer a snapshot in place of entries, as if they had trimmed them."""

    deep_checks: int = 0
    """1 to check sessions against a model, compare nodes after each slot, and try snapshots and
    old confirmations on them. Scenarios of releases up to 0.6.0 were recorded without these checks.
    """

    idle_pace: int = 0
    """1 if an idle leader sends fewer heartbeats, as a real one does. It needs `adaptive`. With 0,
    the interval is fixed as in releases up to 0.6.0, whose scenarios depend on each timer.
    """

    behavior: int = 1
    """A row of `BEHAVIORS`. The default is the first, so that saved scenarios replay unchanged."""

    # Each of these overrides one feature of that row, with 0 or 1.
    adaptive: int | None = None
    handshakes: int | None = None
    serial_changes: int | None = None
    fresh_pre_votes: int | None = None

    kind: ClassVar[str] = "log"
    abstract_time: ClassVar[bool] = False

    def __post_init__(self) -> None:
        if len(set(self.node_ids)) != len(self.node_ids) or not self.members:
            raise MisuseError("a log needs at least one member, and node IDs must be unique")
        if self.behavior not in BEHAVIORS:
            raise MisuseError(
                f"unknown behavior={self.behavior}: use 1 to {CURRENT_BEHAVIOR}, "
                "or upgrade if a later release saved this scenario"
            )
        if self.release is not None:
            check_release(self.release)
        _ = self.initial, self.breakage  # validates the quorums and the rule

    def __str__(self) -> str:
        return " ".join(("cluster log", *self.members, *options_of(self, "members", "mutants")))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes, members first."""
        return self.members + self.spares

    @property
    def timing(self) -> Timing:
        """The default timing, with seeded backoffs."""
        return Timing(seed=self.seed)

    @property
    def terms(self) -> Lease | None:
        """The lease settings, or None if leases are disabled."""
        return Lease(self.lease, self.drift) if self.lease else None

    @cached_property
    def features(self) -> Behavior:
        """The row that `behavior` selects, with the overrides applied."""
        options = {name: getattr(self, name) for name in OVERRIDES}
        given = {name: bool(value) for name, value in options.items() if value is not None}
        return BEHAVIORS[self.behavior]._replace(**given)

    @cached_property
    def breakage(self) -> Breakage:
        """The mutant classes that replace the real ones."""
        return self.mutants if self.breaks is None else mutants_of_a_log(self.breaks)

    @cached_property
    def initial(self) -> Configurations:
        """The initial membership."""
        known = INCARNATION if self.disks else ""
        members = tuple(Member(node_id, known) for node_id in self.members)
        return Configurations.fixed(Configuration(members, self.phase1, self.phase2))

    @property
    def real_quorums(self) -> Quorums:
        """The initial quorums."""
        return self.initial.at(0).quorums

    def identity(self, node_id: str, incarnation: str = INCARNATION) -> Identity:
        """Return the identity of a node of this cluster."""
        return Identity(CLUSTER_NAME, node_id, incarnation)
