"""Access control: which role a request needs, and which tokens a node accepts. No I/O.

TLS has already proved who holds a token. A client without one has a certificate from the cluster's
CA, or has reached a node that is open to everybody, and so has all rights.
"""

import re
from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import Final

from paxos._engine.pacing.timeouts import stretched
from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos.state_machine._calls.sessions import command_in
from paxos.state_machine._fenced_calls import without_fences
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._operator.calls import COMMAND_HEADS, COMMON_PART, QUERY_HEADS
from paxos.state_machine._types.versions import parts_of, version_of
from paxos.timing import Timing

STARTUP_PERIOD: Final = 2.0
"""Seconds in which all running members connect to a node that has just started."""

TOKEN_ID: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,54}-[0-9a-f]{8}")
"""A token's ID: the name that it was issued for, and a random number. It is not secret."""


_ADMINISTRATION: Final[dict[type, str]] = {
    rpc.AskForMembers: "changing the members",
    rpc.AskForTransfer: "transferring the leadership",
    rpc.AskForSnapshot: "taking a backup",
    rpc.AskForHistory: "reading the history",
    rpc.AskToAcknowledge: "acknowledging a difference",
}


def requirement_of(call: rpc.LogCall, migrations: Collection[str] = ()) -> tuple[Role, str]:
    """Return the role that a request needs, and what the request does."""
    match call:
        case rpc.Submit():
            return _requirement_of_command(call, migrations)
        case rpc.Ask() if call.query.startswith(QUERY_HEADS):
            return Role.ADMIN, "reading the state without a query"
        case rpc.Ask() | rpc.Poll() | rpc.AskAppliedBelow() | rpc.Inquiry():
            return Role.READER, "reading"
        case rpc.AskToCompare():
            return Role.WRITER, "comparing the states"
        case rpc.AskToActivate():
            return _role_to_activate(call.version), "activating this version"
        case _:
            return Role.ADMIN, _ADMINISTRATION[type(call)]


def _requirement_of_command(call: rpc.Submit, migrations: Collection[str]) -> tuple[Role, str]:
    if COMMON_PART in call.request and _is_correction(call.request):
        return Role.ADMIN, "correcting the state"
    if migrations and _command_name(call) in migrations:
        return Role.ADMIN, "running a migration"
    return Role.WRITER, "writing"


def _command_name(call: rpc.Submit) -> str:
    return typed_name_of(command_in(call.request) or b"")


def _is_correction(request: bytes) -> bool:
    return without_fences(command_in(request) or b"").startswith(COMMAND_HEADS)


def _role_to_activate(version: int) -> Role:
    """Only an admin activates a version that clients do not activate automatically."""
    objects, _ = parts_of(version)
    is_objects_only = objects > 0 and version == version_of(objects, 1)
    if is_objects_only:  # the leader activates these by itself, and some queries need one
        return Role.READER
    if version == 1:  # for the first command of a machine that was added to the cluster
        return Role.WRITER
    return Role.ADMIN


def _combined_hash(token_ids: set[str]) -> int:
    combined = 0
    for token_id in token_ids:
        combined ^= int.from_bytes(blake2b(token_id.encode(), digest_size=8).digest())
    return combined


class AccessPolicy:
    """Decides which requests of token holders one node serves."""

    def __init__(self, node_id: str, now: float) -> None:
        self.migrations: Collection[str] = ()
        """The names of the commands that are marked with `@migration`."""

        self._started = now
        self._startup_period = STARTUP_PERIOD
        self._enforces = {node_id: True}
        """Whether each node enforced roles when it last connected."""

        self._revoked: set[str] = set()
        self._digest = 0

    def allow_for(self, timing: Timing) -> None:
        """Give the members more time to connect if `window` was raised."""
        self._startup_period = stretched(STARTUP_PERIOD, timing)

    def peer_connected(self, node_id: str, *, enforces_roles: bool) -> None:
        """Record what a peer's handshake says."""
        self._enforces[node_id] = enforces_roles

    def not_enforcing(self, nodes: Iterable[str]) -> list[str]:
        """Return those of these nodes that are known not to enforce roles."""
        return sorted(node_id for node_id in nodes if self._enforces.get(node_id) is False)

    def why_no_tokens(self, members: Collection[str], now: float) -> str:
        """Return why this node accepts no tokens yet, or an empty string.

        A member that has been down since this node started counts only briefly, because it must not
        make the cluster unavailable. That is safe: a node that enforces no roles does not trust the
        CA that signs tokens, and rejects a relayed client that has one.
        """
        lacking = self.not_enforcing(members)
        if lacking:
            return (
                "tokens are accepted only once all members enforce roles: run "
                f"{', '.join(lacking)} with [access] in cluster.toml"
            )
        unknown = sorted(node_id for node_id in members if node_id not in self._enforces)
        if unknown and now < self._started + self._startup_period:
            return (
                "this node has just started, and does not know yet whether all members enforce "
                f"roles: it waits up to {self._startup_period:g} seconds for {', '.join(unknown)}"
            )
        return ""

    def revoke(self, token_ids: Iterable[str]) -> set[str]:
        """Revoke these tokens for good. Return those that were not revoked before."""
        new = set(token_ids) - self._revoked
        self._revoked |= new
        self._digest ^= _combined_hash(new)
        return new

    @property
    def revoked_count(self) -> int:
        """The number of revoked tokens."""
        return len(self._revoked)

    @property
    def revoked_digest(self) -> str:
        """A digest of the revoked tokens, which does not depend on their order."""
        return f"{self._digest:016x}"

    def why_revoked(self, grant: Grant) -> str:
        """Return an error message if this token is revoked, or else an empty string."""
        if grant.token_id not in self._revoked:
            return ""
        return f"the token {grant.token_id} was revoked: get a new one from `paxos tokens create`"

    def why_denied(self, grant: Grant, call: rpc.LogCall) -> str:
        """Return why the holder of this token may not make this request, or an empty string."""
        if grant.token_id in self._revoked:
            return self.why_revoked(grant)
        needed, action = requirement_of(call, self.migrations)
        if grant.role.includes(needed):
            return ""
        return (
            f"{action} needs the {needed.value} role, but the token {grant.token_id} has the "
            f"{grant.role.value} role"
        )
