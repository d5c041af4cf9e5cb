"""The first message of each kind of connection."""

import dataclasses
from typing import Annotated, Any, Self, TypeAlias

from msgspec import Meta

from paxos._wire import rpc
from paxos._wire.grants import Grant
from paxos.codec._decision import MalformedError, Wire
from paxos.messages import Envelope, Name, Number
from paxos.state_machine._calls.sessions import SessionLimits


class PeerHandshake(Wire, tag="peer", frozen=True):
    """The handshake of a node that will send envelopes."""

    cluster: Name
    node_id: Name
    incarnation: Name


class ClientHandshake(Wire, tag="client", frozen=True):
    """The handshake of a client that will send one request."""

    cluster: Name


class SharedSettings(Wire, frozen=True):
    """Settings that must match on all nodes, because they affect the meaning of messages."""

    machine: Name
    """The name of the state machine: see `paxos.state_machine._classes.application.name_of`."""

    window: Number
    """The pipeline window: the number of slots after which a membership change takes effect."""

    sessions: Number
    """This field and the following ones mirror `SessionLimits`."""

    session_window: Number
    answer_bytes: Number
    kept_bytes: Number

    @classmethod
    def of(cls, machine: str, window: int, limits: SessionLimits) -> Self:
        """Collect the settings of a node."""
        return cls(machine, window, *dataclasses.astuple(limits))

    def differs_from(self, other: SharedSettings) -> str:
        """List the settings that differ, with both values. Empty if all match."""
        differences: list[str] = []
        for name in self.__struct_fields__:
            own_value = getattr(self, name)
            other_value = getattr(other, name)
            if own_value != other_value:
                differences.append(f"{name} {own_value} and {other_value}")
        return ", ".join(differences)


class LogPeerHandshake(Wire, tag="log peer", frozen=True):
    """The handshake of a node that will send log messages to `recipient`."""

    cluster: Name
    node_id: Name
    incarnation: Name
    address: rpc.Address
    """The sender's address. A joining node may not be in the recipient's cluster file yet."""

    recipient: Name
    """The node that the sender expects to reach. The address may have been reassigned."""

    common: SharedSettings
    version: Number
    """The highest command version that the sender's code supports."""

    enforces_roles: bool = False
    """Whether the sender has access control."""

    cluster_id: Annotated[str, Meta(max_length=16)] = ""
    """This field and the following ones show which cluster it belongs to: see `Affiliation`."""

    is_id_chosen: bool = False
    members: tuple[tuple[Name, rpc.Incarnation], ...] = ()


class LogClientHandshake(Wire, tag="log client", frozen=True):
    """The handshake of a client."""

    cluster: Name


class LogGuestHandshake(Wire, tag="log guest", frozen=True):
    """The handshake of a client that cannot reach the leader and asks this node to relay."""

    cluster: Name


class LogRelayHandshake(LogClientHandshake, tag="log relay", frozen=True):
    """The handshake of a node that relays a client with a token. It gives up its own rights."""

    grant: Grant


LogHandshake: TypeAlias = (
    LogPeerHandshake | LogClientHandshake | LogGuestHandshake | LogRelayHandshake
)

AnyPeerHandshake: TypeAlias = PeerHandshake | LogPeerHandshake
AnyHandshake: TypeAlias = PeerHandshake | ClientHandshake | LogHandshake


def require_own(peer: AnyPeerHandshake, envelope: Envelope[Any]) -> None:
    """Raise `MalformedError` if the envelope's sender does not match the peer's handshake."""
    sender = envelope.sender
    if (
        sender.node_id != peer.node_id
        or sender.incarnation != peer.incarnation
        or sender.cluster != peer.cluster
    ):
        raise MalformedError(
            f"{peer.node_id} sent a message as {sender.node_id} of {sender.cluster}"
        )
