"""The checks that compare the members, or a membership change, with a node's settings."""

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from paxos._engine.cluster.identity import why_not_grow
from paxos._engine.log_service import LogService
from paxos._wire.rpc import AskForMembers
from paxos.errors import MisuseError
from paxos.log.entries import Configuration
from paxos.runtime._config.address import Address, NodeName
from paxos.runtime._config.cluster_file import Cluster, read_cluster_file
from paxos.runtime._driver.background import Background
from paxos.runtime._net.access_control import AccessControl

CHECK_INTERVAL: Final = 2.0
"""Seconds between the checks of a node's own address."""

LEADERLESS_CHECKS: Final = 15
"""A node that has no leader for this many checks stops waiting for a newer member list."""

log = logging.getLogger("paxos.runtime")


def why_unfit(
    call: AskForMembers, current: Iterable[str], access: AccessControl | None, cluster: Cluster
) -> str:
    """Return why one of the requested members is refused, or an empty string."""
    try:
        for node_id, _, address in call.members:
            _check_address(node_id, address, cluster)
    except MisuseError as error:
        return str(error)[:1000]
    if access is not None:
        added = {node_id for node_id, _, _ in call.members}.difference(current)
        lacking = access.policy.not_enforcing(added)
        if lacking:  # as a member, it would lock out all clients with tokens
            return f"{lacking[0]} enforces no roles: add [access] to its cluster.toml"
    return ""


def _check_address(node_id: str, address: str, cluster: Cluster) -> None:
    """Raise `MisuseError` unless a member can have this address on the cluster's network."""
    name = NodeName(node_id)
    if not any(isinstance(known, NodeName) for known in cluster.addresses.values()):
        Address.written(address)
    elif address != str(name) or Address.parse(address) != name:
        raise MisuseError(
            f"on a MessageNetwork, the address of {node_id} must be {name}, not {address!r}: list "
            f"it in the cluster file, and use `--add {node_id}` or `--move {node_id}`"
        )


def why_unsafe_to_grow(cluster: Cluster) -> str:
    """Return why a single node that may bootstrap must not get more members, or an empty string."""
    if cluster.source is not None and cluster.source.is_file():  # as the next start will
        with suppress(MisuseError):
            cluster = read_cluster_file(cluster.source)
    risk = why_not_grow(cluster.addresses)
    if risk and cluster.source is None:  # built in code: the next start may get the new nodes
        (node_id,) = cluster.addresses
        log.warning(
            "the configuration of %s names no other node, so %s would bootstrap a second cluster "
            "if it lost its data directory. List the new nodes in its settings",
            node_id,
            node_id,
        )
        return ""
    return risk


def warn_of_ignored_settings(cluster: Cluster, node_id: str, stored: Configuration) -> None:
    """Name the settings that contradict the members in a node's data directory."""
    members = stored.quorums.members
    initial = cluster.initial_configuration.quorums
    missing = [member for member in members if member not in cluster.addresses]
    removed = [member for member in initial.members if member not in members]
    if missing or removed:
        log.warning(
            "%s ignores the nodes in its settings (%s): its data directory has the members %s. "
            "Update the settings, unless the members have changed while this node was down. Only "
            "`paxos members` changes the members",
            node_id,
            ", ".join(cluster.addresses),
            ", ".join(members),
        )
    elif initial.members == members and initial != stored.quorums:
        log.warning(
            "%s ignores the quorum sizes in its settings: its data directory has phase1 = %s and "
            "phase2 = %s. Change them with `paxos members`, or update the settings",
            node_id,
            stored.quorums.phase1,
            stored.quorums.phase2,
        )


class OwnAddressCheck:
    """Warns if a node's address differs between its settings and the member list.

    A node that was moved while it was down starts with an old list, so it catches up first.
    """

    def __init__(
        self,
        cluster: Cluster,
        service: LogService[Any],
        members: Callable[[], Mapping[str, str]],
        is_ready: Callable[[], bool],
        background: Background,
    ) -> None:
        self._service = service
        self._node_id = service.node.node_id
        self._configured = cluster.addresses[self._node_id]
        self._members = members
        self._is_ready = is_ready
        self._background = background
        self._leaderless_checks = 0
        self._reported = ""
        background.call_later(CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        self._background.call_later(CHECK_INTERVAL, self._check)
        self._leaderless_checks = 0 if self._service.leader else self._leaderless_checks + 1
        listed = self._members().get(self._node_id, "")
        if not listed or listed == self._reported or not self._service.node.log.is_member:
            return
        if Address.parse(listed) == self._configured:
            self._reported = ""
        elif self._is_ready() or self._leaderless_checks >= LEADERLESS_CHECKS:
            self._reported = listed
            log.warning(
                "the address of %s is %s in the member list, but %s in its cluster file. "
                "Correct the file, or run `paxos members --move %s`",
                self._node_id,
                listed,
                self._configured,
                self._node_id,
            )
