"""Authenticates a new connection, and determines its permissions. No I/O."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from paxos._engine.access.policy import AccessPolicy
from paxos._wire.grants import Grant
from paxos._wire.handshakes import (
    AnyHandshake,
    AnyPeerHandshake,
    LogClientHandshake,
    LogRelayHandshake,
)
from paxos._wire.protocol import RefusalError, RefusalKind
from paxos.codec._decision import MalformedError


class Credentials(NamedTuple):
    """What TLS has proved about the other side. The defaults describe a connection without TLS."""

    grant: Grant | None = None
    """The permissions of its token, if it presented one."""

    is_anonymous: bool = False
    """Whether it uses TLS without a certificate."""

    check_name: Callable[[str], None] | None = None
    """Compares a node ID with its certificate, as `require_name` does."""


def require_name(certificate_name: str, node_id: str) -> None:
    """Raise `MalformedError` unless a certificate with this name belongs to this node."""
    if certificate_name != node_id:
        raise MalformedError(
            f"its certificate is for {certificate_name or 'no name'}: give {node_id} one with the "
            f"common name {node_id}"
        )


def require_cluster(name: str, handshake: AnyHandshake) -> None:
    """Raise `RefusalError` unless the handshake names this cluster."""
    if handshake.cluster != name:
        raise RefusalError(
            f"this is cluster {name}, not {handshake.cluster}", RefusalKind.OTHER_NAME, cluster=name
        )


class Authenticator:
    """Compares each handshake that a node receives with its sender's credentials."""

    def __init__(self, cluster: str, node_id: str, policy: AccessPolicy | None) -> None:
        """`policy` is None for a node without access control."""
        self._cluster = cluster
        self._node_id = node_id
        self._policy = policy

    def admit(
        self,
        handshake: AnyHandshake,
        credentials: Credentials,
        members: Collection[str],
        now: float,
    ) -> Grant | None:
        """Return the grant that limits the connection, or None if it has all rights.

        Raises `MalformedError` with the reason to refuse it.
        """
        self._check_cluster(handshake)
        self._check_certificate(credentials)
        grant = credentials.grant
        if isinstance(handshake, AnyPeerHandshake | LogRelayHandshake):
            self._check_is_node(credentials)
        if isinstance(handshake, AnyPeerHandshake):
            self._check_name(handshake, credentials)
        elif isinstance(handshake, LogRelayHandshake):
            grant = handshake.grant  # a node relays a client, whose rights apply
        if grant is not None:
            self._check_accepts_tokens(members, now)
        return grant

    def relay_handshake(self, grant: Grant | None) -> LogClientHandshake:
        """Return the handshake with which this node relays a client to the leader."""
        if grant is None:
            return LogClientHandshake(self._cluster)
        return LogRelayHandshake(self._cluster, grant)  # or the leader would see this node's rights

    def _check_cluster(self, handshake: AnyHandshake) -> None:
        require_cluster(self._cluster, handshake)

    def _check_certificate(self, credentials: Credentials) -> None:
        if self._policy is not None and credentials.is_anonymous:  # it would have all rights
            raise MalformedError(
                "roles cannot be enforced without a client certificate: set verify_mode of the "
                "node's listening context to ssl.CERT_REQUIRED"
            )

    def _check_is_node(self, credentials: Credentials) -> None:
        if credentials.grant is not None:
            raise MalformedError(f"the token {credentials.grant.token_id} cannot act as a node")

    def _check_name(self, peer: AnyPeerHandshake, credentials: Credentials) -> None:
        if credentials.check_name is not None:
            credentials.check_name(peer.node_id)

    def _check_accepts_tokens(self, members: Collection[str], now: float) -> None:
        if self._policy is None:
            raise MalformedError(f"{self._node_id} accepts no tokens: its file has no [access]")
        reason = self._policy.why_no_tokens(members, now)
        if reason:
            raise MalformedError(reason)
