"""The checks of a membership change that depend on a node's configuration, not on its log."""

import logging
from collections.abc import Iterable
from contextlib import suppress

from paxos.engine.identity import why_not_grow
from paxos.engine.rpc import AskForMembers
from paxos.errors import MisuseError
from paxos.runtime._net.access_control import AccessControl
from paxos.runtime.cluster_file import Address, Cluster, read_cluster_file

log = logging.getLogger("paxos.runtime")


def why_unfit(call: AskForMembers, current: Iterable[str], access: AccessControl | None) -> str:
    """Return why one of the requested members is refused, or an empty string."""
    try:
        for _, _, address in call.members:
            Address.written(address)
    except MisuseError as error:
        return str(error)[:1000]
    if access is not None:
        added = {node_id for node_id, _, _ in call.members}.difference(current)
        lacking = access.policy.not_enforcing(added)
        if lacking:  # as a member, it would lock out all clients with tokens
            return f"{lacking[0]} enforces no roles: add [access] to its cluster.toml"
    return ""


def why_unsafe_to_grow(cluster: Cluster) -> str:
    """Return why a single node that may bootstrap must not get more members, or an empty string."""
    if cluster.source is not None and cluster.source.is_file():  # as the next start will
        with suppress(MisuseError):
            cluster = read_cluster_file(cluster.source)
    risk = why_not_grow(cluster.addresses)
    if risk and cluster.source is None:  # built in code: the next start may get the new nodes
        log.warning("%s", risk)
        return ""
    return risk
