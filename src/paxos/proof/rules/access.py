# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one rule about access control.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Collection

from msgspec.structs import replace

from paxos._engine.access.authentication import Authenticator, Credentials
from paxos._engine.access.policy import AccessPolicy
from paxos._engine.events import PeerConnected
from paxos._engine.peers.gate import PeerGate
from paxos._wire.grants import Grant, Role
from paxos._wire.handshakes import (
    AnyPeerHandshake,
    LogClientHandshake,
    LogPeerHandshake,
)
from paxos._wire.rpc import LogCall


class IgnoresRoles(AccessPolicy):
    """Treats the holder of every valid token as an admin."""

    def why_denied(self, grant: Grant, call: LogCall) -> str:
        return super().why_denied(Grant(grant.token_id, Role.ADMIN), call)


class RelaysWithOwnRights(Authenticator):
    """Does not name a relayed client's token."""

    def relay_handshake(self, grant: Grant | None) -> LogClientHandshake:
        return super().relay_handshake(None)


class TakesTokensForNodes(Authenticator):
    """Lets the holder of a token act as a node."""

    def _check_is_node(self, credentials: Credentials) -> None:
        pass


class AcceptsTokensUnchecked(Authenticator):
    """Accepts tokens although it has no access control."""

    def _check_accepts_tokens(self, members: Collection[str], now: float) -> None:
        if self._policy is not None:
            super()._check_accepts_tokens(members, now)


class AssumesRoles(PeerGate):
    """Assumes that every peer enforces roles."""

    def admit(self, peer: LogPeerHandshake) -> PeerConnected:
        return super().admit(replace(peer, enforces_roles=True))


class AcceptsAnonymousTLS(Authenticator):
    """Gives all rights to a connection without a certificate."""

    def _check_certificate(self, credentials: Credentials) -> None:
        pass


class IgnoresCertificateNames(Authenticator):
    """Lets any certificate speak for any node."""

    def _check_name(self, peer: AnyPeerHandshake, credentials: Credentials) -> None:
        pass
