"""What a node reports about itself, in its replies to the inquiries of `rpc`.

Each `Struct` here is encoded as a map, so an earlier release ignores a new field.
"""

from typing import Final, NamedTuple

from msgspec import Struct

IDS_PER_PAGE: Final = 1000
"""How many revoked IDs one `TrustStatus` lists."""


class AccessStatus(Struct, frozen=True):
    """The state of access control on one node."""

    allows_plaintext: bool
    plaintext_clients: int
    """How many clients are connected without TLS."""

    plaintext_connections: int
    """How often a client has connected without TLS since the node started."""

    waits_for: tuple[str, ...]
    """The members that enforce no roles, and so keep this node from accepting tokens."""

    revoked: int
    revoked_digest: str
    """Equal on nodes that have revoked the same tokens."""


class NodeInfo(Struct, frozen=True):
    """A node's description of itself."""

    cluster_id: str = ""
    """Empty until the node has applied the first command of its cluster."""

    library_version: str = ""
    machine: str = ""
    """The name of the cluster's state machine."""

    access: AccessStatus | None = None
    """The state of access control, or None if the node enforces no roles."""

    node_id: str = ""
    has_tls: bool = False

    level: int = 1
    """The highest format level that the node's code supports."""

    active_level: int = 1
    """The format level of the log, as of the last entry that the node has applied."""


class TrustStatus(Struct, frozen=True):
    """The CAs that a node accepts, as SHA-256 fingerprints, and the tokens that it does not."""

    authorities: frozenset[str] = frozenset()
    """The CAs that sign certificates. Both sets of CAs are reported only over TLS."""

    token_authorities: frozenset[str] = frozenset()
    has_outdated_connections: bool = False
    """Whether a token's connection dates from before a CA for tokens was removed."""

    revoked: tuple[str, ...] = ()
    """One page of the revoked IDs."""

    unlisted: tuple[str, ...] = ()
    """Some of the revoked IDs missing from the node's file. The node itself remembers them."""

    is_list_damaged: bool = False


class ClassReport(NamedTuple):
    """One node's view. The fields are also those of `paxos status --json`."""

    dropped: dict[str, int]
    """What commands have used before its activation, with the version that each needs."""

    failed_timers: int
    time_ahead_seconds: float
    """How far the recorded time is ahead of the clocks, or 0 if that is within their skew."""

    index_sqlite: int = 0
    """The number of the node's release of SQLite, or 0 if the class has no full-text index."""

    held_timers: int = 0
    gap_seconds: float = 0.0
    """The TTLs, delays and timers that wait for the confirmation of a gap, and its length."""

    stage: str = "classic"
    """Or "converting", "converted", or "once" if the class has never run on every node."""

    disagreement: str = ""
    """Why the leader refuses commands, if the members have converted different states."""


class MemoryReport(NamedTuple):
    """The memory of a process and of its objects. 0 means unknown, or no limit."""

    used_bytes: int
    limit_bytes: int
    objects_bytes: int
    objects_limit_bytes: int
    largest_objects: dict[str, int]
    objects: int = 0
    empty_objects: int = 0


class Load(NamedTuple):
    """How busy a node and its links are. The fields are also those of `paxos status --json`."""

    queue_delay_seconds: float
    refusals: int
    """The calls that the node has refused because of overload, since it started."""

    election_timeout_seconds: float
    round_trip_seconds: dict[str, float]
    """By the ID of each connected peer."""


class RunningMigration(NamedTuple):
    """The fields are also those of `paxos status --json`."""

    name: str
    """That of a `@migration`, or the version of a script."""

    seconds: float


class NodeMetrics(Struct, frozen=True, kw_only=True):
    """A node's counters, load and health. The counters start at 0 with each process."""

    load: Load
    memory: MemoryReport
    user_class: ClassReport

    commands: int = 0
    saves: int = 0
    save_seconds: float = 0.0

    certificate_end: float | None = None
    """When the first of its certificates expires, in Unix time."""

    headroom: dict[str, int] | None = None
    """By how many bytes its state may grow, for each resource that it has measured."""

    shortage: str = ""
    """Describes the resources that are about to run out, if any."""

    has_saved_members: bool = False
    """Whether its disk records that the newest members are in effect."""

    members_needed: int = 0
    """How many of the newest members it takes to intersect every phase-1 quorum."""

    has_findings: bool = False
    """Whether it knows of a divergence, or of a replay that needs attention."""

    migration: RunningMigration | None = None
    has_lost_directory: bool = False
    not_ready_reason: str = ""
    ids: dict[str, float] = {}
    """Hashes of its data directory and its code, by which a worker recognizes its own node."""

    class_name: str = ""
    """That of the user's class in its code, or empty if the node runs none."""

    unreadable: str = ""
    """What its code cannot read of the stored state, and the remedy."""
