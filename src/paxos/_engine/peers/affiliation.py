"""What shows which cluster a node belongs to, and how it is stored. No I/O.

A cluster's name proves nothing, because settings are copied. Only random values do: the ID that the
first entry of its log has chosen, and the incarnations of its data directories.
"""

from collections.abc import Iterable
from typing import Annotated, Self

from msgspec import Meta, Struct
from msgspec.msgpack import Encoder

from paxos._engine.cluster.identity import id_from_name
from paxos._engine.peers.succession import PeerStatus
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.rpc import Incarnation
from paxos.codec._decision import decoded
from paxos.codec._decoders import msgpack_decoder
from paxos.log.entries import is_joiner
from paxos.messages import Name


def is_chosen_id(cluster_id: str, cluster_name: str) -> bool:
    """Whether a cluster ID is random, rather than unknown or derived from the name."""
    return cluster_id not in ("", id_from_name(cluster_name))


class Affiliation(Struct, frozen=True):
    """What a node knows about its cluster."""

    node_id: Name
    incarnation: Incarnation
    cluster_id: Annotated[str, Meta(max_length=16)] = ""
    """Empty until the node knows the first command of its cluster."""

    is_id_chosen: bool = False
    """Whether the ID is random. A cluster without an origin derives it from its name."""

    members: tuple[tuple[Name, Incarnation], ...] = ()
    """The members that it knows. After `create_store`, their incarnations are empty at first."""

    @classmethod
    def from_handshake(cls, peer: LogPeerHandshake) -> Self:
        """Return the affiliation that a peer has announced."""
        return cls(peer.node_id, peer.incarnation, peer.cluster_id, peer.is_id_chosen, peer.members)

    @classmethod
    def from_status(cls, peer: PeerStatus, cluster_name: str) -> Self:
        """Derive the affiliation of a node from its status."""
        status = peer.status
        is_id_chosen = is_chosen_id(peer.cluster_id, cluster_name)
        members = tuple((node_id, incarnation) for node_id, incarnation, _ in status.members)
        return cls(status.node_id, status.incarnation, peer.cluster_id, is_id_chosen, members)

    @property
    def recorded(self) -> set[tuple[str, str]]:
        """The members whose incarnations are known."""
        return {(node_id, incarnation) for node_id, incarnation in self.members if incarnation}

    @property
    def directories(self) -> set[tuple[str, str]]:
        """The data directories that are known to belong to the cluster, including its own."""
        return {*self.recorded, (self.node_id, self.incarnation)}

    @property
    def member_ids(self) -> set[str]:
        """The node IDs of the members."""
        return {node_id for node_id, _ in self.members}

    @property
    def is_member(self) -> bool:
        """Whether the node lists its own data directory as a member."""
        return (self.node_id, self.incarnation) in self.members or self.expects(self)

    @property
    def is_bound(self) -> bool:
        """Whether the node can tell its cluster from another one."""
        return self.is_id_chosen or bool(self.recorded)

    @property
    def is_unbound_joiner(self) -> bool:
        """Whether the node has yet to find the cluster that it joins."""
        return not self.is_bound and not self.expects(self)

    def incarnations_of(self, node_id: str) -> set[str]:
        """Return the incarnations under which a member is listed."""
        return {incarnation for member, incarnation in self.members if member == node_id}

    def expects(self, other: Affiliation) -> bool:
        """Whether that node may be an initial member whose incarnation is not recorded yet."""
        return self.incarnations_of(other.node_id) == {""} and not is_joiner(other.incarnation)

    def knows_another(self, other: Affiliation) -> bool:
        """Whether a member has the ID of that node, but another data directory."""
        known = self.incarnations_of(other.node_id) - {""}
        return bool(known) and other.incarnation not in known

    def bound_to(self, peers: Iterable[Affiliation]) -> Self:
        """Add what these nodes know. They must belong to this node's cluster."""
        id_source: Affiliation = self
        members = self.recorded  # the others may be a guess, from settings for another cluster
        for peer in peers:
            members.update(peer.members)
            if peer.is_id_chosen and not id_source.is_id_chosen:
                id_source = peer
        return type(self)(
            self.node_id,
            self.incarnation,
            id_source.cluster_id,
            id_source.is_id_chosen,
            tuple(sorted(members)),
        )


encode_affiliation = Encoder().encode
_decoder = msgpack_decoder(Affiliation)


def decode_affiliation(data: bytes) -> Affiliation:
    """Decode an affiliation, or raise `MalformedError`."""
    return decoded(_decoder.decode, data)
