"""Who may talk to whom: the table of rules for a connection between two log nodes. No I/O.

**No vote, decision, snapshot or member list passes between two nodes unless they belong to the same
cluster. A name is never evidence of that.**

`RELATION_RULES` decides whether they do, and `PEER_RULES` what may pass. In both, the first row
that applies decides. A connection carries messages in one direction, and its recipient judges it.

| a node that is | has | and is judged by |
|---|---|---|
| bootstrapping | no log | no row: it dials no peer, and closes the connection of each |
| blank, or restored | the incarnations that it bootstrapped with | `shared-directory` |
| blank after `create_store` | only the IDs of the initial members | `initialized-together` |
| joining | nothing, until it has saved a binding | `own-unbound`, `peer-unbound` |
| a member, or removed | the cluster ID | `same-id`, `other-id` |
| in a cluster without an origin | the incarnations of the members | `shared-directory` |
| replaced under its node ID | an outdated incarnation | `replaced`, `successor`, `lost-disk` |
| stale | fewer writes than it once reported | no row: see `rollback_detection` |

Before that, the `Authenticator` checks what applies to clients too: the name and the certificate.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import permutations
from typing import Final, NamedTuple

from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.reports.advice import NEEDS_QUORUM
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.protocol import RefusalKind
from paxos.log.entries import is_joiner
from paxos.state_machine._classes.absent import how_to_name, lacks_class

# Do two nodes belong to the same cluster?


class Relation(Enum):
    """How the clusters of two nodes are related."""

    SAME = auto()
    PRESUMED_SAME = auto()
    """There can be no evidence yet. See the limits in `docs/internals/cluster-identity.md`."""

    UNKNOWN = auto()
    """There will be evidence soon."""

    FOREIGN = auto()


class Pair(NamedTuple):
    """The affiliations of this node and a peer."""

    own: Affiliation
    peer: Affiliation

    def has_chosen_ids(self) -> bool:
        """Whether both nodes know a random cluster ID."""
        return self.own.is_id_chosen and self.peer.is_id_chosen

    def has_other_id(self) -> bool:
        """Whether the nodes know different cluster IDs, random or not."""
        known = {self.own.cluster_id, self.peer.cluster_id} - {""}
        return len(known) > 1

    def is_initialized_together(self) -> bool:
        """Whether one node is from `create_store`, and each fits into the other's member list."""
        if self.has_other_id():
            return False
        if _lacks_member_of(self.own, self.peer) or _lacks_member_of(self.peer, self.own):
            return False
        return _fits(self.own, self.peer) or _fits(self.peer, self.own)


def _lacks_member_of(blank: Affiliation, other: Affiliation) -> bool:
    """Whether a blank node's member list lacks one of the other node's initial members."""
    if blank.cluster_id or not (blank.is_member and other.is_member):
        return False
    # A member that was added later has a recorded incarnation.
    return any(other.incarnations_of(name) == {""} for name in other.member_ids - blank.member_ids)


def _fits(initial: Affiliation, other: Affiliation) -> bool:
    is_expected = initial.expects(initial) and other.expects(initial)
    return is_expected and (initial.expects(other) or is_joiner(other.incarnation))


@dataclass(frozen=True, slots=True)
class RelationRule:
    """A row of `RELATION_RULES`."""

    name: str
    relation: Relation
    applies: Callable[[Pair], bool]


RELATION_RULES: Final[tuple[RelationRule, ...]] = (
    # Any cluster may dial a reused address. A joining node goes by its settings instead.
    RelationRule("own-unbound", Relation.UNKNOWN, lambda pair: pair.own.is_unbound_joiner),
    RelationRule(
        "other-id", Relation.FOREIGN, lambda pair: pair.has_chosen_ids() and pair.has_other_id()
    ),
    RelationRule("same-id", Relation.SAME, Pair.has_chosen_ids),
    RelationRule(
        "shared-directory",
        Relation.SAME,
        lambda pair: bool(pair.own.directories & pair.peer.directories),
    ),
    # Otherwise it could be added here, and then bind itself to another cluster.
    RelationRule("peer-unbound", Relation.UNKNOWN, lambda pair: pair.peer.is_unbound_joiner),
    RelationRule("initialized-together", Relation.PRESUMED_SAME, Pair.is_initialized_together),
    RelationRule("nothing-shared", Relation.FOREIGN, lambda _: True),
)


def relation_of(pair: Pair, rules: Iterable[RelationRule] = RELATION_RULES) -> Relation:
    """Look up a pair of nodes."""
    return next(rule.relation for rule in rules if rule.applies(pair))


# What may pass?


class Passes(Enum):
    """What a node takes from a peer."""

    EVERYTHING = auto()
    DECISIONS = auto()
    """What is chosen, but no promises or votes: see `Succession.for_learning`."""

    NOTHING_YET = auto()
    """The connection is closed without a warning, and the peer dials again."""

    NOTHING = auto()
    """The connection is refused, and both nodes log the reason."""


class Facts(NamedTuple):
    """What a node knows about a peer's connection."""

    handshake: LogPeerHandshake
    pair: Pair
    relation: Relation
    is_member: bool = True
    is_replaced: bool = False
    """Whether this node was removed, and its ID now belongs to another data directory."""

    predecessor: str | None = None
    """The other incarnation under which the log knows the peer: see `conflicting_incarnation`."""

    is_successor: bool = False
    """Whether the peer has become a member in slots that this node has yet to learn."""

    differences: str = ""
    """The `SharedSettings` that differ."""

    machine: str = ""
    """The name of this node's state machine."""

    @property
    def own_id(self) -> str:
        """This node's ID."""
        return self.pair.own.node_id

    @property
    def peer_id(self) -> str:
        """The peer's node ID."""
        return self.handshake.node_id


def describe_cluster(node: Affiliation) -> str:
    """Name a node's cluster for an operator."""
    if not node.cluster_id:
        return "a cluster with no ID yet"
    if not node.is_id_chosen:
        return f"a cluster with the name-derived ID {node.cluster_id}"
    return f"cluster {node.cluster_id}"


def lost_disk(node_id: str) -> str:
    """Return the refusal of a peer that has connected with another incarnation."""
    return f"{node_id} has lost its disk, or runs twice: replace it. {NEEDS_QUORUM}"


def _other_cluster(facts: Facts) -> str:
    own, peer = facts.pair
    reason = (
        f"two clusters have the same name: {peer.node_id} at {facts.handshake.address} belongs to "
        f"{describe_cluster(peer)}, and {own.node_id} to {describe_cluster(own)}. Correct the "
        "address, or stop the misplaced node. To move a node, remove it from its cluster, move its "
        "data directory aside, and let it join with an empty data directory"
    )
    if not facts.pair.has_other_id():
        reason += ". They count as two clusters because they have no member in common"
    if own.knows_another(peer):
        return f"{reason}. If there should be only one cluster, {lost_disk(peer.node_id)}"
    return reason


def _other_settings(facts: Facts) -> str:
    machines = {facts.own_id: facts.machine, facts.peer_id: facts.handshake.common.machine}
    for (node_id, own), (other_id, other) in permutations(machines.items()):
        if lacks_class(own, other):
            return f"{other_id} runs {other}, and {node_id} lacks that class: {how_to_name(other)}"
    return (
        f"the settings of {facts.peer_id} and {facts.own_id} differ: {facts.differences}. "
        "Run the same program with the same limits on all nodes. If a new node reached no member "
        "when it started, first restart it"
    )


def _other_directory(facts: Facts) -> str:
    peer_id = facts.peer_id
    if facts.predecessor:
        return lost_disk(peer_id)
    return (
        f"{peer_id} is an initial member, but its data directory was created with joins = true. "
        "If it has never run, move that directory aside, and initialize it again without joins. "
        f"Otherwise, {lost_disk(peer_id)}"
    )


@dataclass(frozen=True, slots=True)
class PeerRule:
    """A row of `PEER_RULES`."""

    name: str
    passes: Passes
    applies: Callable[[Facts], bool]
    reason: Callable[[Facts], str] = lambda _: ""
    """Returns what the operator is told."""

    kind: RefusalKind = RefusalKind.OTHER
    """What the peer is told."""


OTHER_DIRECTORY: Final = ("other-directory", "lost-disk")
"""The rows for a peer that the log knows under another incarnation."""

PEER_RULES: Final[tuple[PeerRule, ...]] = (
    PeerRule(
        "own-id",
        Passes.NOTHING,
        lambda facts: facts.peer_id == facts.own_id,
        lambda facts: f"the peer uses this node's own ID, {facts.peer_id}",
    ),
    PeerRule(
        "other-recipient",
        Passes.NOTHING,
        lambda facts: facts.handshake.recipient != facts.own_id,
        lambda facts: f"this is {facts.own_id}, not {facts.handshake.recipient}",
    ),
    PeerRule(
        "replaced",
        Passes.NOTHING,
        lambda facts: facts.is_replaced,
        lambda facts: f"this is an earlier {facts.own_id}, which was removed: stop it",
    ),
    PeerRule(
        "other-settings", Passes.NOTHING, lambda facts: bool(facts.differences), _other_settings
    ),
    PeerRule(
        "other-cluster",
        Passes.NOTHING,
        lambda facts: facts.relation is Relation.FOREIGN,
        _other_cluster,
        RefusalKind.OTHER_CLUSTER,
    ),
    PeerRule(
        "unknown-cluster", Passes.NOTHING_YET, lambda facts: facts.relation is Relation.UNKNOWN
    ),
    PeerRule(
        "successor",
        Passes.DECISIONS,
        lambda facts: facts.predecessor is not None and facts.is_successor,
    ),
    PeerRule(
        "other-directory",
        Passes.NOTHING,
        lambda facts: facts.predecessor is not None and not facts.is_member,
        lambda facts: f"{facts.own_id} is catching up, and knows another {facts.peer_id}",
    ),
    PeerRule(
        "lost-disk",
        Passes.NOTHING,
        lambda facts: facts.predecessor is not None,
        _other_directory,
        RefusalKind.LOST_DISK,
    ),
    PeerRule("same-cluster", Passes.EVERYTHING, lambda _: True),
)


def rule_for(facts: Facts, rules: Iterable[PeerRule] = PEER_RULES) -> PeerRule:
    """Look up a connection."""
    return next(rule for rule in rules if rule.applies(facts))
