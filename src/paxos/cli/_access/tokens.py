"""`paxos tokens`: create, list and revoke the tokens of a cluster with `[access]`.

These commands work on files, on the host that has the key of the tokens' CA.
"""

import argparse
import secrets
from dataclasses import asdict
from pathlib import Path

from paxos._engine.access.policy import TOKEN_ID
from paxos._wire.grants import Grant, Role
from paxos.cli._access.token_records import (
    Issuer,
    issued_path,
    read_issued,
    read_issuers,
    record_token,
)
from paxos.cli._shell.output import OK, Answer, Output, write_line
from paxos.errors import MisuseError
from paxos.runtime._config.authorities import read_authorities
from paxos.runtime._config.cluster_file import read_cluster_file
from paxos.runtime._config.tls import TLSFiles
from paxos.runtime._config.tokens import Access, read_revoked
from paxos.runtime._process.private_files import append_line
lazy from paxos.cli._access.certs import issuer_of, make_token


def tokens(options: argparse.Namespace, out: Output) -> Answer:
    """Run the requested action."""
    cluster = read_cluster_file(options.cluster)
    if cluster.access is None or cluster.tls is None:
        raise MisuseError(
            f"{options.cluster} has no [access] section. Add one beside [tls], with authority = "
            '"certificates/token-authority.pem" and revoked = "certificates/revoked-tokens.txt", '
            "and run `paxos certs`"
        )
    match options.action:
        case "create":
            return _create(cluster.tls, cluster.access, options.name, Role(options.role), out)
        case "revoke":
            return _revoke(cluster.access, options.id, options.force, out)
        case _:
            return _list(cluster.tls, cluster.access, out)


def _create(tls: TLSFiles, access: Access, name: str, role: Role, out: Output) -> Answer:
    token_id = f"{name}-{secrets.token_hex(4)}"
    if not TOKEN_ID.fullmatch(token_id):
        raise MisuseError(
            f"{name!r} is not a valid name for a token: use 1 to 55 of the characters "
            "A-Z a-z 0-9 _ . -, and start with a letter or digit"
        )
    grant = Grant(token_id, role)
    token = make_token(tls, access, grant)
    # Record the ID before showing the token: without its ID, a token could not be revoked.
    record_token(access, grant, issuer_of(tls, access))
    if not out.quiet:
        notes = Output(stderr=True)
        notes.print(f"Created the {role.value} token {token_id}. It is shown only this once")
        if not write_line(token):
            raise MisuseError("the token is lost, because nothing reads the output: create another")
    return OK, {"id": token_id, "role": role.value, "token": token}


def _list(tls: TLSFiles, access: Access, out: Output) -> Answer:
    revoked = _revoked(access)
    issued = read_issued(access)
    issuers = read_issuers(access)
    signers = _certificates_as_hex(access.authority)
    trusted = _certificates_as_hex(tls.authority)
    width = max((len(token.id) for token in issued), default=0)
    described: list[dict[str, object]] = []
    for token in issued:
        is_revoked = token.id in revoked
        state = "revoked" if is_revoked else _state_of(issuers.get(token.id), signers, trusted)
        out.print(f"{token.id:<{width}}  {token.role:<6}  {token.created}  {state}")
        described.append({**asdict(token), "revoked": is_revoked, "state": state})
    if not issued:
        notes = Output(stderr=True, quiet=out.quiet)
        notes.print(f"{issued_path(access)} lists no tokens: see `paxos tokens create --help`")
    return OK, {"tokens": described}


def _certificates_as_hex(path: Path) -> str:
    """Return a file's CA certificates in hex, which contains their key IDs, or "" without any."""
    try:
        certificates = read_authorities(path).get_ca_certs(binary_form=True)
    except MisuseError:
        return ""
    return b"".join(certificates).hex()


def _state_of(issuer: Issuer | None, signers: str, trusted: str) -> str:
    """Return the state of a token that is not revoked, given the certificates of both CAs."""
    if not (signers and trusted):
        return "unknown"
    if issuer is None:  # it has no record of its CA, and no new CA key was recorded since
        return "active"
    if issuer.signer not in signers:
        return "invalid"
    if not any(key_id in trusted for key_id in issuer.trusted):
        return "outdated"
    return "active"


def _revoke(access: Access, token_id: str, is_forced: bool, out: Output) -> Answer:
    if not TOKEN_ID.fullmatch(token_id):
        raise MisuseError("give the ID of a token, such as web-1f2e3d4c: see `paxos tokens list`")
    if token_id not in _revoked(access):
        is_known = any(token.id == token_id for token in read_issued(access))
        if not (is_known or is_forced):  # a typo must not look like a revocation
            raise MisuseError(
                f"{issued_path(access)} lists no token {token_id}: see `paxos tokens list`. If it "
                "was created on another host, use --force"
            )
        append_line(access.revoked, token_id)
    out.print(
        f"{token_id} is listed in {access.revoked}. Copy that file to all nodes on other hosts: "
        "they apply it within a second. `paxos status` fails until they do"
    )
    return OK, {"id": token_id, "file": str(access.revoked)}


def _revoked(access: Access) -> set[str]:
    token_ids, problem = read_revoked(access.revoked)
    if problem:
        raise MisuseError(problem)
    return set(token_ids)
