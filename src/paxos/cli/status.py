"""`paxos status`: show the status of each node."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import combinations
from typing import TypeAlias, TypeVar

from paxos.cli.output import FAILED, OK, Answer, Output, json_value
from paxos.engine.identity import NodeInfo
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    RefusedError,
    TLSFiles,
    UnreachableError,
    client,
    find_cluster,
    log_status,
    protocol,
)
from paxos.runtime._net.dial import CONNECT_TIMEOUT
from paxos.runtime._net.log_protocol import LogStatus
from paxos.runtime.protocol import text
from paxos.state_machine._typed.schemas import parts_of, version_text
from paxos.state_machine.snapshots import STATE_DIGESTS, differing

T = TypeVar("T")


def cluster_of(options: argparse.Namespace) -> Cluster:
    """Read the cluster's URL or file. Certificates on the command line take precedence."""
    cluster = find_cluster(options.cluster)
    given = {"authority": options.cacert, "certificate": options.cert, "key": options.private_key}
    in_file = {} if cluster.tls is None else asdict(cluster.tls)
    files = in_file | {name: path for name, path in given.items() if path is not None}
    if files and len(files) < len(given):
        raise MisuseError(
            "without [tls] in the cluster file, give all of --cacert, --cert and --private-key"
        )
    return replace(cluster, tls=TLSFiles(**files) if files else None)


def with_node_ids(cluster: Cluster) -> Cluster:
    """If these settings come from a URL, ask its nodes for their IDs and for the other members."""
    if cluster.source is not None:
        return cluster
    statuses = asyncio.run(statuses_of(cluster, cluster.addresses))
    if (newest := newest_of(statuses)) is None:  # a node refuses the handshake of the other mode
        return replace(cluster, is_log="makes one decision" not in str(statuses))
    addresses = {name: Address.parse(where) for name, _, where in newest.members}
    for where, found in statuses.items():  # the members' own addresses may be unreachable from here
        if isinstance(found, LogStatus):
            addresses[found.node_id] = cluster.addresses[where]
    return replace(cluster, addresses=addresses)


Described: TypeAlias = protocol.Status | LogStatus | str
"""A node's status, or the reason why it is unavailable."""


def status(options: argparse.Namespace, out: Output) -> Answer:
    """Show the status of each node.

    Fails unless all members reply and have a leader, and no replicas have diverged.
    """
    cluster = with_node_ids(cluster_of(options))
    if options.watch:
        from paxos.cli.status_watch import watch  # noqa: PLC0415 - it imports this module

        return watch(cluster, options, out)
    request = statuses_of(cluster, [options.node]) if options.node else _all_statuses(cluster)
    statuses = asyncio.run(request)
    newest = newest_of(statuses)
    members = list(statuses) if newest is None else [member[0] for member in newest.members]
    details = asyncio.run(_details(cluster, statuses))
    infos = {node_id: info for node_id, (info, _) in details.items()}
    for node_id, status in statuses.items():
        if not isinstance(status, str):
            out.print(f"{node_id}  {_line(status)}{_info_text(infos.get(node_id))}")
        elif node_id in members:
            out.print(status)
        else:
            out.print(f"{node_id}  is not a member, and does not answer")
    digests = {node_id: by_slot for node_id, (_, by_slot) in details.items()}
    differ = differing_copies(statuses) or [" and ".join(pair) for pair in differing(digests)]
    problems = problems_in(statuses, members, differ)
    if len({info.cluster_id for info in infos.values()} - {""}) > 1:
        problems.append("the cluster IDs differ: stop the nodes that belong to another cluster")
    described: dict[str, dict[str, object]] = {
        node_id: {"error": status} if isinstance(status, str) else status_as_json(status)
        for node_id, status in statuses.items()
    }
    for node_id, info in infos.items():
        described[node_id]["cluster_id"] = info.cluster_id or None
        described[node_id]["library_version"] = info.library_version or None
    if problems:
        return FAILED, {"nodes": described, "error": "; ".join(problems)}
    return OK, {"nodes": described}


def problems_in(
    statuses: Mapping[str, Described], members: Iterable[str], differ: Sequence[str]
) -> list[str]:
    """List the problems of these members. `differ` names the pairs whose states have diverged."""
    found = {node_id: statuses.get(node_id) for node_id in members}
    without = {node_id: status for node_id, status in found.items() if isinstance(status, str)}
    silent = [node_id for node_id, why in without.items() if " does not answer" in why]
    waiting = [node_id for node_id in without if node_id not in silent]
    problems = [f"no answer from {', '.join(silent)}"] if silent else []
    if waiting:
        problems.append(f"no status from {', '.join(waiting)}: see the reply for the reason")
    if leaderless := ", ".join(name for name, status in found.items() if _has_no_leader(status)):
        problems.append(_why_no_leader(leaderless, found.values(), is_missing=bool(silent)))
    if differ:
        problems.append(
            f"the replicas on {', '.join(differ)} have diverged: a stale data directory was "
            "restored, or the state machine is not deterministic. Fix the cause, then stop and "
            "replace the diverged nodes"
        )
    return problems


def _why_no_leader(
    leaderless: str, found: Collection[Described | None], *, is_missing: bool
) -> str:
    """Explain why these nodes have no leader. `found` has None for members that were not asked."""
    if any(isinstance(s, LogStatus) and (s.leads or s.leader) for s in found):
        return (
            f"no leader for {leaderless}: the leader does not receive its votes. Check its log "
            "for the reason"
        )
    if None in found:
        return f"{leaderless} has no leader: run `paxos status` without --node to ask all nodes"
    remedy = "start the missing nodes" if is_missing else "if this persists, check the nodes' logs"
    return f"there is no leader at the moment: {remedy}"


async def _all_statuses(cluster: Cluster) -> dict[str, Described]:
    """Query the nodes in the cluster file, and any members that the file does not list."""
    statuses = await statuses_of(cluster, cluster.addresses)
    joined = members_besides(cluster, statuses)
    return statuses | await statuses_of(joined, joined.addresses)


def members_besides(cluster: Cluster, statuses: Mapping[str, Described]) -> Cluster:
    """Return a cluster of the members that these statuses mention but that were not queried."""
    newest = newest_of(statuses)
    members = () if newest is None else newest.members
    joined = {name: Address.parse(where) for name, _, where in members if name not in statuses}
    return replace(cluster, addresses=joined)


async def status_of(
    cluster: Cluster, node_id: str, seconds: float = CONNECT_TIMEOUT
) -> protocol.Status | LogStatus:
    """Ask a node for its status. Raises `UnreachableError` or another `FaultError`."""
    if cluster.is_log:
        return await log_status(cluster, node_id, timeout=seconds)
    try:
        async with asyncio.timeout(seconds):
            return await client.status(cluster, node_id)
    except TimeoutError:
        raise UnreachableError(f"{node_id} does not answer") from None


async def statuses_of(
    cluster: Cluster, nodes: Iterable[str], seconds: float = CONNECT_TIMEOUT
) -> dict[str, Described]:
    """Query these nodes concurrently, with a timeout of `seconds`."""

    async def ask(node_id: str) -> Described:
        try:
            return await status_of(cluster, node_id, seconds)
        except (FaultError, RefusedError) as fault:
            return unreachable(cluster, node_id, fault)

    return await ask_each(tuple(nodes), ask)


async def ask_each(nodes: Collection[str], ask: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    """Call `ask` for all these nodes concurrently, and return the results by node ID."""
    return dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))


def unreachable(cluster: Cluster, node_id: str, fault: Exception) -> str:
    """Describe an unreachable node, with the reason if it is known."""
    where = f"{node_id} ({cluster.addresses[node_id]})"
    _, is_silent, why = str(fault).partition(" does not answer")
    if is_silent:
        return f"{where} does not answer{why}"
    return f"{where}{' does not answer' * isinstance(fault, UnreachableError)}: {fault}"


def newest_of(statuses: Mapping[str, Described]) -> LogStatus | None:
    """Return the status of the most advanced log node, or None if there is none."""
    logs = [status for status in statuses.values() if isinstance(status, LogStatus)]
    return max(logs, key=lambda s: s.chosen_below, default=None)


def _has_no_leader(status: Described | None) -> bool:
    """Whether this is a log node that neither leads nor follows a leader."""
    return isinstance(status, LogStatus) and not (status.leads or status.leader)


def differing_copies(statuses: Mapping[str, Described]) -> list[str]:
    """Return the pairs of nodes that have applied the same slots but have different digests."""
    logs = [status for status in statuses.values() if isinstance(status, LogStatus)]
    return [
        f"{node.node_id} and {other.node_id}"
        for node, other in combinations(logs, 2)
        if node.applied_below == other.applied_below and node.digest != other.digest
    ]


async def _details(
    cluster: Cluster, statuses: Mapping[str, Described]
) -> dict[str, tuple[NodeInfo, dict[int, bytes]]]:
    """Fetch the identity and state digests of each log node that replied, if it has them."""
    joined = members_besides(cluster, {name: statuses.get(name, "") for name in cluster.addresses})

    async def ask(node_id: str) -> tuple[NodeInfo, dict[int, bytes]]:
        known, info = cluster if node_id in cluster.addresses else joined, NodeInfo()
        with suppress(PaxosError):
            async with LogClient(known, node_id=node_id, pinned=True) as node:
                info = await node.node_info(timeout=CONNECT_TIMEOUT)
                return info, await node.ask(STATE_DIGESTS, stale=True, timeout=CONNECT_TIMEOUT)
        return info, {}

    return await ask_each([name for name, it in statuses.items() if isinstance(it, LogStatus)], ask)


def _info_text(info: NodeInfo | None) -> str:
    if info is None:
        return ""
    library, cluster_id = info.library_version or "unknown", info.cluster_id or "unknown"
    return f", library: {library}, cluster ID: {cluster_id}"


def _line(status: protocol.Status | LogStatus) -> str:
    role = "leads" if status.leads else f"follows {status.leader or 'nobody'}"
    if isinstance(status, LogStatus):
        members = ", ".join(member[0] for member in status.members)
        return (
            f"{role}, promised {status.promised}, slots chosen: {status.chosen_below}, applied: "
            f"{status.applied_below}, members: {members}, version: "
            f"{version_text(status.active_version)} (code: {version_text(status.version)})"
        )
    chosen = text(status.chosen.value) if status.chosen else "not known"
    return f"{role}, promised {status.promised}, accepted {status.accepted}, chosen {chosen}"


def status_as_json(status: protocol.Status | LogStatus) -> dict[str, object]:
    """Convert a node's status for `--json`."""
    described: dict[str, object] = {
        "incarnation": status.incarnation,
        "leads": status.leads,
        "follows": status.leader,
        "promised": status.promised,
    }
    if isinstance(status, LogStatus):
        objects, version = parts_of(status.version)
        active_objects, active_version = parts_of(status.active_version)
        return described | {
            "chosen_below": status.chosen_below,
            "applied_below": status.applied_below,
            "snapshot_below": status.snapshot_below,
            "members": [member[0] for member in status.members],
            "digest": status.digest.hex(),
            "syncs": status.syncs,
            "version": version,
            "active_version": active_version,
            "objects": objects,
            "active_objects": active_objects,
        }
    chosen = None if status.chosen is None else json_value(status.chosen.value)
    return described | {"accepted": status.accepted, "chosen": chosen}
