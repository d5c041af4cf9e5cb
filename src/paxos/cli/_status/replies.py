"""Asks nodes for their status, and finds the problems in their replies."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import combinations
from typing import TypeAlias

from paxos._engine.decision_service import Status
from paxos._engine.divergence.findings import (
    Divergence,
    Findings,
    describe_copies,
    describe_outage,
    describe_replay,
)
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.reports.advice import RESTORE, lost_directory
from paxos._wire import rpc
from paxos._wire.reports import Load, NodeInfo, NodeMetrics, TrustStatus
from paxos._wire.rpc import LogStatus
from paxos.cli._shell.output import json_value
from paxos.cli._status.access import AccessSummary, summarize_access
from paxos.cli._status.trust import authority_problems, read_trust
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError, PaxosError
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    RefusedError,
    UnreachableError,
    log_status,
)
from paxos.runtime._client.inquiries import ask_metrics, inquire
from paxos.runtime._decision import client
from paxos.runtime._errors import OtherNodeError
from paxos.runtime._sockets.dial import CONNECT_TIMEOUT
from paxos.state_machine._inspection.checksums import differing_names
from paxos.state_machine._types.versions import parts_of

LEADER_RETRY_DELAYS = (0.1, 0.2, 0.4, 0.8)
"""Seconds to wait before each retry while a member has no leader."""


@dataclass(frozen=True)
class NoStatus:
    """The reason why a node's status is unavailable."""

    message: str
    is_silent: bool
    """Whether the node was not reached. Otherwise it replied, but not with a status."""

    is_replaced: bool = False
    """Whether another node has answered at its address."""

    def __str__(self) -> str:
        return self.message


Described: TypeAlias = Status | LogStatus | NoStatus


@dataclass
class Details:
    """What a log node reports besides its status. Some is missing if it stops answering."""

    info: NodeInfo = field(default_factory=NodeInfo)
    has_answered: bool = False
    trust: TrustStatus | None = None
    metrics: NodeMetrics | None = None
    findings: Findings | None = None

    @property
    def load(self) -> Load | None:
        """What the metrics say about the node's load."""
        return None if self.metrics is None else self.metrics.load


def with_node_ids(cluster: Cluster) -> Cluster:
    """If these settings come from a URL, ask its nodes for their IDs and for the other members."""
    if cluster.source is not None:
        return cluster
    statuses = asyncio.run(statuses_of(cluster, cluster.addresses))
    newest = newest_of(statuses)
    if newest is None:
        return replace(cluster, is_log=not _makes_one_decision(cluster, statuses))
    addresses = _member_addresses(newest)
    # Prefer the URL's addresses, because the members' own may be unreachable from here.
    for url_address, status in statuses.items():
        if isinstance(status, LogStatus):
            addresses[status.node_id] = cluster.addresses[url_address]
    return replace(cluster, addresses=addresses)


def _member_addresses(status: LogStatus) -> dict[str, Address]:
    return {node_id: Address.parse(address) for node_id, _, address in status.members}


def _makes_one_decision(cluster: Cluster, statuses: Mapping[str, Described]) -> bool:
    """Whether a node that does not answer a client of a log answers one of a single decision."""
    silent = [
        node_id
        for node_id, status in statuses.items()
        if isinstance(status, NoStatus) and status.is_silent
    ]
    replies = asyncio.run(statuses_of(replace(cluster, is_log=False), silent))
    return any(isinstance(reply, Status) for reply in replies.values())


def problems_in_details(
    cluster: Cluster, members: Collection[str], details: Mapping[str, Details]
) -> list[str]:
    """List the replicas, cluster IDs and CAs that differ, and the members that went silent."""
    problems = _reported_differences(members, details)
    for name, node in details.items():
        if node.metrics is not None and node.metrics.has_lost_directory:
            problems.append(f"{name} neither votes nor serves: {lost_directory(name)}")
    unchecked = [name for name in members if name in details and not details[name].has_answered]
    if unchecked:
        problems.append(f"{', '.join(unchecked)} stopped answering during the check: try again")
    cluster_ids = {node.info.cluster_id for node in details.values() if node.info.cluster_id}
    if len(cluster_ids) > 1:
        problems.append("the cluster IDs differ: stop the nodes that belong to another cluster")
    problems += authority_problems(cluster, _trusts_in(details))
    return problems


def _reported_differences(members: Collection[str], details: Mapping[str, Details]) -> list[str]:
    """List the differences that the members have found by themselves."""
    findings = findings_in(members, details)
    problems: list[str] = []
    divergences = [each.divergence for each in findings.values() if each.divergence is not None]
    if divergences:
        problems.append(str(max(divergences, key=_precision_of)))
    for node_id, node in findings.items():
        if node.replay is not None:
            problems.append(describe_replay(node_id, node.replay))
        if node.outage:
            problems.append(describe_outage(node_id, node.outage))
    return problems


def _precision_of(divergence: Divergence) -> tuple[int, ...]:
    """Rank the nodes' descriptions of a divergence, so that the operator gets one next step."""
    difference = divergence.difference
    return (
        bool(difference.attributes),
        len(divergence.groups),
        len(divergence.own_side) + len(divergence.other_side),
        difference.first - difference.last,
    )


def findings_in(node_ids: Collection[str], details: Mapping[str, Details]) -> dict[str, Findings]:
    """Return the findings of each of these nodes that has reported any."""
    return {
        node_id: node.findings
        for node_id, node in details.items()
        if node_id in node_ids and node.findings is not None
    }


def notices_in(details: Mapping[str, Details]) -> list[str]:
    """Describe the copies that the nodes keep."""
    findings = findings_in(details, details)
    return [
        describe_copies(name, each.copy_bytes) for name, each in findings.items() if each.copy_bytes
    ]


def access_in(
    cluster: Cluster, members: Collection[str], details: Mapping[str, Details]
) -> AccessSummary | None:
    """Summarize access control, or return None if the cluster has none."""
    infos = {node_id: node.info for node_id, node in details.items() if node.has_answered}
    return summarize_access(cluster, members, infos, _trusts_in(details))


def _trusts_in(details: Mapping[str, Details]) -> dict[str, TrustStatus]:
    return {node_id: node.trust for node_id, node in details.items() if node.trust is not None}


def problems_in(
    statuses: Mapping[str, Described], members: Iterable[str], differ: Sequence[str]
) -> list[str]:
    """List the problems of these members. `differ` names the pairs whose states have diverged."""
    member_statuses = {node_id: statuses.get(node_id) for node_id in members}
    silent: list[str] = []
    without_status: list[str] = []
    leaderless: list[str] = []
    for node_id, status in member_statuses.items():
        if isinstance(status, NoStatus) and status.is_silent:
            silent.append(node_id)
        elif isinstance(status, NoStatus):
            without_status.append(node_id)
        elif isinstance(status, LogStatus) and not _has_leader(status):
            leaderless.append(node_id)

    problems: list[str] = []
    if silent:
        problems.append(f"no answer from {', '.join(silent)}")
    if without_status:
        problems.append(f"no status from {', '.join(without_status)}: see the reply for the reason")
    if leaderless:
        names = ", ".join(leaderless)
        problems.append(_why_no_leader(names, member_statuses.values(), is_missing=bool(silent)))
    if differ:
        problems.append(
            f"the replicas on {', '.join(differ)} have diverged: a stale data directory was "
            "restored, or the state machine has changed or is not deterministic. Fix the cause, "
            "and then run `paxos repair`, or `paxos acknowledge` if the difference is harmless"
        )
    return problems


def _why_no_leader(
    leaderless: str, statuses: Collection[Described | None], *, is_missing: bool
) -> str:
    """Explain why these nodes have no leader. A member that was not asked has the status None."""
    if any(isinstance(status, LogStatus) and _has_leader(status) for status in statuses):
        return (
            f"no leader for {leaderless}: the leader does not receive its votes. Check its log "
            "for the reason"
        )
    if None in statuses:
        return f"{leaderless} has no leader: run `paxos status` without --node to ask all nodes"
    remedy = "if this persists, check the nodes' logs"
    if is_missing:
        remedy = f"start the missing nodes. {RESTORE}"
    return f"there is no leader at the moment: {remedy}"


async def survey(
    cluster: Cluster, nodes: Iterable[str], *, all_members: bool, seconds: float = CONNECT_TIMEOUT
) -> tuple[Cluster, dict[str, Described]]:
    """Query these nodes and, with `all_members`, the members that the cluster file omits.

    Returns the cluster with the addresses of those members added, and the statuses.
    """
    statuses = await statuses_of(cluster, nodes, seconds)
    newest = await find_newest(cluster, statuses, seconds) if all_members else None
    if newest is not None:
        members = _member_addresses(newest)
        omitted = {name: address for name, address in members.items() if name not in statuses}
        cluster = replace(cluster, addresses={**cluster.addresses, **omitted})
        statuses |= await statuses_of(cluster, omitted, seconds)
    return cluster, statuses


async def wait_for_leader(
    cluster: Cluster, statuses: dict[str, Described]
) -> tuple[Cluster, dict[str, Described]]:
    """Retry the survey briefly while a member has no leader. Return the latest result."""
    for delay in LEADER_RETRY_DELAYS:
        if not _should_wait_for_leader(statuses):
            break
        await asyncio.sleep(delay)
        cluster, latest = await survey(cluster, members_in(statuses), all_members=True)
        statuses = statuses | latest
    return cluster, statuses


def _should_wait_for_leader(statuses: Mapping[str, Described]) -> bool:
    """Whether all members of a log have answered, but some have no leader."""
    replies = [statuses.get(node_id) for node_id in members_in(statuses)]
    logs = [reply for reply in replies if isinstance(reply, LogStatus)]
    all_answered = len(logs) == len(replies)
    all_have_leader = all(_has_leader(status) for status in logs)
    return all_answered and not all_have_leader


async def find_newest(
    cluster: Cluster, statuses: Mapping[str, Described], seconds: float
) -> LogStatus | None:
    """Like `newest_of`, but also ask the nodes that have taken over an address in the file."""
    reused: dict[str, Address] = {}
    for node_id, status in statuses.items():
        if isinstance(status, NoStatus) and status.is_replaced:
            address = cluster.addresses[node_id]
            reused[str(address)] = address  # unnamed, as in a URL
    successors = await statuses_of(replace(cluster, addresses=reused), reused, seconds)
    return newest_of({**statuses, **successors})


async def status_of(
    cluster: Cluster, node_id: str, seconds: float = CONNECT_TIMEOUT
) -> Status | LogStatus:
    """Ask a node for its status. Raises `UnreachableError` or another `FaultError`."""
    if cluster.is_log:
        return await log_status(cluster, node_id, timeout=seconds)
    try:
        async with asyncio.timeout(stretched(seconds, cluster.timing)):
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
            is_silent = isinstance(fault, UnreachableError)
            is_replaced = isinstance(fault, OtherNodeError)
            return NoStatus(unreachable(cluster, node_id, fault), is_silent, is_replaced)

    return await ask_each(tuple(nodes), ask)


async def ask_each[T](nodes: Collection[str], ask: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    """Call `ask` for all these nodes concurrently, and return the results by node ID."""
    results = await asyncio.gather(*(ask(node_id) for node_id in nodes))
    return dict(zip(nodes, results, strict=True))


def unreachable(cluster: Cluster, node_id: str, fault: Exception) -> str:
    """Describe an unreachable node, with the reason if it is known."""
    address = str(cluster.addresses[node_id])
    where = address if node_id == address else f"{node_id} ({address})"
    if not isinstance(fault, UnreachableError):
        return f"{where}: {fault}"
    if fault.detail:
        return f"{where} does not answer: {fault.detail}"
    return f"{where} does not answer"


def newest_of(statuses: Mapping[str, Described]) -> LogStatus | None:
    """Return the status of the most advanced log node, or None if there is none."""
    logs = [status for status in statuses.values() if isinstance(status, LogStatus)]
    return max(logs, key=lambda status: status.chosen_below, default=None)


def members_in(statuses: Mapping[str, Described]) -> list[str]:
    """Return the members according to the most advanced node, or else the nodes that were asked."""
    newest = newest_of(statuses)
    return list(statuses) if newest is None else member_ids(newest)


def member_ids(status: LogStatus) -> list[str]:
    """Return the IDs of the members that one node knows."""
    return [node_id for node_id, _, _ in status.members]


def _has_leader(status: LogStatus) -> bool:
    """Whether this node leads, or follows a leader."""
    return status.leads or bool(status.leader)


def differing_copies(statuses: Mapping[str, Described]) -> list[str]:
    """Return the pairs of nodes that have applied the same slots but have different digests."""
    logs = [status for status in statuses.values() if isinstance(status, LogStatus)]
    return [
        f"{node.node_id} and {other.node_id}"
        for node, other in combinations(logs, 2)
        if node.applied_below == other.applied_below and node.digest != other.digest
    ]


def differing_states(details: Mapping[str, Details]) -> list[str]:
    """Return the pairs of nodes whose states differed after the same slots."""
    return [
        f"{one} and {other}"
        for one, other in combinations(details, 2)
        if _states_differ(details[one], details[other])
    ]


def _states_differ(one: Details, other: Details) -> bool:
    if one.findings is None or other.findings is None:
        return False
    common_slots = one.findings.states.keys() & other.findings.states.keys()
    if common_slots:
        slot = max(common_slots)
        return bool(differing_names(one.findings.states[slot], other.findings.states[slot]))
    return False


async def details_of(
    cluster: Cluster,
    statuses: Mapping[str, Described],
    seconds: float = CONNECT_TIMEOUT,
    *,
    with_checksums: bool = True,
) -> dict[str, Details]:
    """Fetch the details of each log node that replied. Checksums cost the node some work."""

    async def ask(node_id: str) -> Details:
        details = Details()
        with suppress(PaxosError):
            async with LogClient(cluster, node_id=node_id, pinned=True) as node:
                details.info = await node.node_info(timeout=seconds)
                if details.info.has_tls:
                    details.trust = await read_trust(node, seconds)
                details.metrics = await ask_metrics(node, timeout=seconds)
                details.has_answered = True
                if with_checksums or details.metrics.has_findings:
                    details.findings = await read_findings(node, seconds)
        return details

    log_nodes = [node_id for node_id, status in statuses.items() if isinstance(status, LogStatus)]
    return await ask_each(log_nodes, ask)


async def read_findings(node: LogClient, seconds: float) -> Findings:
    """Return what a node knows about divergence."""
    report = await inquire(node, rpc.AskForFindings(number=0), rpc.FindingsReport, seconds)
    try:
        return msgpack_decoder(Findings).decode(report.findings)
    except UNREADABLE as error:
        raise MalformedError(f"the node's findings are invalid: {error}") from error


def status_as_json(status: Status | LogStatus) -> dict[str, object]:
    """Convert a node's status for `--json`."""
    described: dict[str, object] = {
        "incarnation": status.incarnation,
        "leads": status.leads,
        "follows": status.leader,
        "promised": status.promised,
    }
    if isinstance(status, LogStatus):
        # Each version combines that of the shared objects with that of the application.
        objects_version, version = parts_of(status.version)
        active_objects_version, active_version = parts_of(status.active_version)
        return described | {
            "chosen_below": status.chosen_below,
            "applied_below": status.applied_below,
            "snapshot_below": status.snapshot_below,
            "members": member_ids(status),
            "digest": status.digest.hex(),
            "syncs": status.syncs,
            "version": version,
            "active_version": active_version,
            "objects": objects_version,
            "active_objects": active_objects_version,
        }
    chosen = None if status.chosen is None else json_value(status.chosen.value)
    return described | {"accepted": status.accepted, "chosen": chosen}
