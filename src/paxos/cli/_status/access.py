"""What `paxos status` says about access control."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from paxos._wire.reports import NodeInfo, TrustStatus
from paxos.cli._status.trust import revocation_problems
from paxos.runtime import Cluster


@dataclass(frozen=True)
class AccessSummary:
    """The state of access control in a whole cluster."""

    state: str
    """One of "open", "closed" and, if some nodes did not answer, "unknown"."""

    text: str
    problem: str = ""


def summarize_access(
    cluster: Cluster,
    members: Iterable[str],
    infos: Mapping[str, NodeInfo],
    trusts: Mapping[str, TrustStatus] | None = None,
) -> AccessSummary | None:
    """Summarize what the nodes report. Return None if nothing suggests access control."""
    reported = {node_id: info.access for node_id, info in infos.items()}
    enforcing = {node_id: access for node_id, access in reported.items() if access is not None}
    if cluster.access is None and not enforcing:
        return None
    # Nodes also name the peers that enforce no roles. A node's own report takes precedence.
    not_enforcing = reported.keys() - enforcing.keys()
    for access in enforcing.values():
        not_enforcing.update(access.waits_for)
    not_enforcing -= enforcing.keys()
    allowing_plaintext = {
        name: access for name, access in enforcing.items() if access.allows_plaintext
    }
    silent = sorted(set(members) - reported.keys() - not_enforcing)

    facts: list[str] = []
    if not_enforcing:
        facts.append(f"no roles are enforced by {', '.join(sorted(not_enforcing))}")
        facts.append("tokens are not accepted yet")
    if allowing_plaintext:
        connected = sum(access.plaintext_clients for access in allowing_plaintext.values())
        total = sum(access.plaintext_connections for access in allowing_plaintext.values())
        facts.append(f"plaintext has all rights on {', '.join(allowing_plaintext)}")
        facts.append(f"plaintext clients: {connected} now, {total} since the nodes started")
    if silent:
        facts.append(f"nothing is known about {', '.join(silent)}")

    problem = "; ".join(revocation_problems(cluster, enforcing, trusts or {}))
    if enforcing and not problem:
        revoked_count = max(access.revoked for access in enforcing.values())
        facts.append(f"revoked tokens: {revoked_count}")

    details = "; ".join(facts)
    if not_enforcing or allowing_plaintext:
        return AccessSummary("open", f"Access is STILL OPEN: {details}", problem)
    if silent:
        return AccessSummary("unknown", f"Access may still be open: {details}", problem)
    details = "; ".join(["clients need a token or a certificate", *facts])
    return AccessSummary("closed", f"Access is closed: {details}", problem)
