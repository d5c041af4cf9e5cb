"""Gathers the affiliations that `rules` compares, and binds a joining node. No I/O.

A joining node asks the nodes in its settings for their status. It saves what they know about their
cluster as its *binding*, and only then accepts a peer.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, ClassVar, Final

from paxos._engine.cluster.bootstrap import Voter
from paxos._engine.cluster.identity import cluster_id_of
from paxos._engine.log_service import LogService
from paxos._engine.pacing.timeouts import DEFAULT_TIMING, stretched
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.rules import (
    RELATION_RULES,
    Pair,
    Relation,
    RelationRule,
    describe_cluster,
    relation_of,
)
from paxos.log.entries import is_joiner
from paxos.messages import NO_PROPOSAL
from paxos.timing import NEVER, Timing

STATUS_LIFETIME: Final = 5.0
"""Seconds for which a status describes a peer."""

SURVEY_TIMEOUT: Final = 0.5
"""Seconds after the first answer in which the other nodes can still outvote it."""


class ClusterGuard:
    """Knows the affiliation of this node, and compares it with those of its peers."""

    rules: ClassVar[tuple[RelationRule, ...]] = RELATION_RULES

    def __init__(self, service: LogService[Any], binding: Affiliation | None) -> None:
        self.binding = binding
        """The binding that is on disk, if there is one."""

        self.is_saving = False
        """Whether a binding is on its way to the disk."""

        self._service = service

    @property
    def own(self) -> Affiliation:
        """This node's affiliation."""
        log = self._service.node.log
        replica = self._service.replica
        members = [(member.node_id, member.incarnation) for member in log.configurations.members]
        own = Affiliation(
            log.node_id,
            log.identity.incarnation,
            cluster_id_of(replica, log.identity.cluster),
            is_id_chosen=replica.origin is not None,
            members=tuple(members),
        )
        was_added = (own.node_id, own.incarnation) in own.members
        if self.binding is None or was_added:  # the members in the binding may be outdated by now
            return own
        return own.bound_to([self.binding])

    @property
    def is_initial_member(self) -> bool:
        """Whether the node appears to have bootstrapped its cluster, rather than joined it."""
        incarnation = self._service.node.log.identity.incarnation
        return self.binding is None and not is_joiner(incarnation)

    @property
    def may_bind(self) -> bool:
        """Whether this node is in no cluster yet, and would carry no promise into one."""
        own = self.own
        if own.is_bound or self.is_saving:
            return False
        return own.is_unbound_joiner or self._service.node.log.promised == NO_PROPOSAL

    def relation(self, pair: Pair) -> Relation:
        """Return whether a peer belongs to this node's cluster."""
        return Relation.UNKNOWN if self.is_saving else relation_of(pair, self.rules)


def _majority_cluster(nodes: Iterable[Affiliation]) -> list[Affiliation]:
    """Return the bound nodes of one cluster if they are a majority, or else an empty list."""
    bound = [node for node in nodes if node.is_bound]
    for node in bound:
        cluster = [other for other in bound if relation_of(Pair(node, other)) is Relation.SAME]
        if 2 * len(cluster) > len(bound):
            return cluster
    return []


def without_foreign(voters: list[Voter], chosen_ids: Mapping[str, str]) -> list[Voter]:
    """Drop the voters that are outside the majority's cluster, if there is a majority.

    `chosen_ids` maps node IDs to random cluster IDs, where known. A node can learn its cluster ID
    before it learns any incarnations.
    """
    nodes: list[Affiliation] = []
    for voter in voters:
        cluster_id = chosen_ids.get(voter.node_id, "")
        node = Affiliation(
            voter.node_id, "", cluster_id, is_id_chosen=bool(cluster_id), members=voter.members
        )
        nodes.append(node)
    cluster = {node.node_id for node in _majority_cluster(nodes)}
    return [voter for voter in voters if voter.node_id in cluster] or voters


def _could_add(node: Affiliation, own: Affiliation) -> bool:
    """Whether a directory was initialized with the members of that node's cluster, and itself."""
    return node.member_ids <= own.member_ids and not node.knows_another(own)


class Survey:
    """Finds out which cluster a node's settings name. Another may have taken over an address."""

    def __init__(
        self, others: Collection[str], initial: Collection[str], timing: Timing = DEFAULT_TIMING
    ) -> None:
        """`others` has the other nodes in the settings, and `initial` the initial members."""
        self._others = others
        self._initial = initial
        self._timing = timing
        self._answers: dict[str, Affiliation] = {}
        self._expiry: dict[str, float] = {}
        self._deadline = NEVER

    def record(self, answer: Affiliation, now: float) -> None:
        """Record the status of one of the other nodes, from its address in the settings."""
        self._answers[answer.node_id] = answer
        self._expiry[answer.node_id] = now + stretched(STATUS_LIFETIME, self._timing)
        if answer.is_bound:
            self._deadline = min(self._deadline, now + stretched(SURVEY_TIMEOUT, self._timing))

    def binding_for(self, own: Affiliation, now: float) -> Affiliation | None:
        """Return the binding that an unbound node should save, or None if it must keep asking."""
        # Stopping a foreign node must end a tie.
        recent = [node for node in self._answers.values() if now < self._expiry[node.node_id]]
        cluster = _majority_cluster(recent)
        if not cluster or any(Pair(own, node).has_other_id() for node in cluster):
            return None
        has_majority = 2 * len(cluster) > len(self._others)
        if own.is_unbound_joiner:
            may_bind = has_majority or self._is_over(now)
        else:  # it was initialized as an initial member, so its own cluster may not be up yet
            # Require an answer from a member: a joining node may have guessed its member list.
            has_member = any(node.is_member for node in cluster)
            could_be_added = all(_could_add(node, own) for node in cluster)
            may_bind = has_majority and has_member and could_be_added
        if not may_bind:
            return None
        answered = tuple((node.node_id, node.incarnation) for node in cluster)
        return Affiliation(own.node_id, own.incarnation, members=answered).bound_to(cluster)

    def confirms(self, own: Affiliation) -> bool:
        """Whether the settings name a node of this node's own cluster."""
        return any(relation_of(Pair(own, node)) is Relation.SAME for node in self._answers.values())

    def why_misplaced(self, own: Affiliation, now: float) -> str:
        """Return why an initial member that is set to join must not serve, or an empty string."""
        if self.confirms(own) or not self._is_over(now):
            return ""
        initial = [node for node in self._answers.values() if node.node_id in self._initial]
        cluster = _majority_cluster(initial)
        if not cluster or relation_of(Pair(own, cluster[0])) is not Relation.FOREIGN:
            return ""
        is_blank = not (own.is_bound or own.cluster_id)
        if is_blank and all(_could_add(node, own) for node in cluster):
            return ""
        # A joiner's incarnation may lack its mark, and look like an initial member's. Require a
        # majority, because another cluster may have reused one address.
        has_majority = 2 * len(cluster) > len(self._initial)
        is_alone = own.member_ids == {own.node_id}
        if not (has_majority or is_alone):
            return ""
        return (
            f"{own.node_id} serves no clients: its settings say that it joins "
            f"{cluster[0].node_id} in {describe_cluster(cluster[0])}, but its data directory has "
            f"bootstrapped {describe_cluster(own)}. To join, move that directory aside, and start "
            "it with an empty data directory. To keep its own cluster, correct its settings"
        )

    def describe(self) -> str:
        """Say what each node has answered."""
        parts: list[str] = []
        for node_id in self._others:
            answer = self._answers.get(node_id)
            state = "does not answer" if answer is None else f"is in {describe_cluster(answer)}"
            parts.append(f"{node_id} {state}")
        return ", ".join(parts)

    def _is_over(self, now: float) -> bool:
        return len(self._answers) == len(self._others) or now >= self._deadline
