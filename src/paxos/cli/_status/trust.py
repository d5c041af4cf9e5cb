"""Compares the nodes' CAs and revoked tokens with each other, and with the files on this host."""

import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from paxos._wire import rpc
from paxos._wire.reports import IDS_PER_PAGE, AccessStatus, TrustStatus
from paxos.errors import MisuseError
from paxos.runtime import Cluster, LogClient
from paxos.runtime._client.inquiries import inquire
from paxos.runtime._config.authorities import Authorities, authorities_of, read_authorities
from paxos.runtime._config.tokens import read_revoked

MAX_IDS_SHOWN = 5
FINGERPRINT_DIGITS = 12


async def read_trust(node: LogClient, seconds: float) -> TrustStatus:
    """Return whom a node trusts, with all pages of its revoked IDs."""
    revoked: list[str] = []
    while True:
        request = rpc.AskForTrust(number=0, position=len(revoked))
        report = await inquire(node, request, rpc.TrustReport, seconds)
        page = report.trust
        revoked += page.revoked
        if len(page.revoked) < IDS_PER_PAGE:
            return replace(page, revoked=tuple(revoked))


def authority_problems(cluster: Cluster, trusts: Mapping[str, TrustStatus]) -> Iterator[str]:
    """Describe the CAs that differ between the nodes, or from those on this host."""
    of_certificates = {name: trust.authorities for name, trust in trusts.items()}
    of_tokens = {name: trust.token_authorities for name, trust in trusts.items()}
    try:
        # A client's CAs may differ from the nodes', so compare only on the host with the CA's key.
        if cluster.tls is not None and _is_readable(cluster.tls.authority.with_suffix(".key")):
            of_certificates["this host"] = _authorities_in(cluster.tls.authority).of_certificates
        if cluster.access is not None:
            of_tokens["this host"] = _authorities_in(cluster.access.authority).of_tokens
    except MisuseError as error:
        yield str(error)
    yield from _differences("certificates", "[tls]", of_certificates)
    yield from _differences("tokens", "[access]", of_tokens)
    for name, trust in trusts.items():
        if trust.has_outdated_connections:
            yield f"{name} still serves connections from before the tokens' CA changed: restart it"


def _is_readable(path: Path) -> bool:
    """Whether this user can read the file. A client's host may lack the nodes' files."""
    return os.access(path, os.R_OK)


def _authorities_in(path: Path) -> Authorities:
    return authorities_of(read_authorities(path)) if _is_readable(path) else Authorities()


def _differences(signed: str, section: str, hosts: Mapping[str, frozenset[str]]) -> Iterator[str]:
    known = {name: fingerprints for name, fingerprints in hosts.items() if fingerprints}
    if len(set(known.values())) <= 1:
        return
    listed: list[str] = []
    for name, fingerprints in known.items():
        shortened = [fingerprint[:FINGERPRINT_DIGITS] for fingerprint in sorted(fingerprints)]
        listed.append(f"{name}: {' and '.join(shortened)}")
    yield (
        f"the CAs for {signed} differ ({', '.join(listed)}): copy the current authority file of "
        f"{section} to all hosts"
    )


def revocation_problems(
    cluster: Cluster, nodes: Mapping[str, AccessStatus], trusts: Mapping[str, TrustStatus]
) -> Iterator[str]:
    """Describe the revocations that a node lacks, or would forget in a restart."""
    if len({access.revoked_digest for access in nodes.values()}) > 1:
        counts = ", ".join(f"{name}: {access.revoked}" for name, access in nodes.items())
        yield (
            f"the nodes have revoked different tokens ({counts}): copy the complete list of "
            "revoked tokens to all of them"
        )
    for name, trust in trusts.items():
        if trust.is_list_damaged:
            yield f"{name} cannot read its list of revoked tokens: copy the complete list to it"
        elif trust.unlisted:
            yield (
                f"the list of {name} has lost {_abbreviated(trust.unlisted)}, which a new node "
                "would accept: put each ID back into its list of revoked tokens"
            )
    if cluster.access is None or not _is_readable(cluster.access.revoked):
        return
    path = cluster.access.revoked
    token_ids, problem = read_revoked(path)
    if problem:
        yield problem
    for name, trust in trusts.items():
        missing = _abbreviated(set(token_ids).difference(trust.revoked))
        if missing and name in nodes:
            yield (
                f"{name} has not revoked {missing} in {path}: copy that file to it, after adding "
                "any IDs that only the node has"
            )


def _abbreviated(token_ids: Collection[str]) -> str:
    shown = ", ".join(sorted(token_ids)[:MAX_IDS_SHOWN])
    return f"{shown} and others" if len(token_ids) > MAX_IDS_SHOWN else shown
