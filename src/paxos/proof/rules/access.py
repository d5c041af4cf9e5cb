# ruff: noqa: D102 - the class docstring describes each mutant
"""Policies that each break one rule about access control.

The rules are described in the Markdown file of the same name.
"""

from paxos.engine.access import AccessPolicy, Grant, Role
from paxos.engine.rpc import LogCall


class IgnoresRoles(AccessPolicy):
    """Treats the holder of every valid token as an admin."""

    def why_denied(self, grant: Grant, call: LogCall) -> str:
        return super().why_denied(Grant(grant.token_id, Role.ADMIN), call)
