"""`paxos tokens`: create, list and revoke the tokens of a cluster with `[access]`.

These commands work on files, on the host that has the key of the tokens' CA. Beside that key, a
file records the ID and role of each token. The token itself is never stored.
"""

from __future__ import annotations

import argparse
import os
import secrets
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path

from paxos.cli.output import OK, Answer, Output, write_line
from paxos.engine.access import TOKEN_ID, Grant, Role
from paxos.errors import MisuseError
from paxos.runtime.cluster_file import read_cluster_file
from paxos.runtime.tls import TLSFiles
from paxos.runtime.tokens import Access, read_revoked


@dataclass(frozen=True)
class Issued:
    """The record of a token."""

    id: str
    role: str
    created: str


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
            return _list(cluster.access, out)


def _create(tls: TLSFiles, access: Access, name: str, role: Role, out: Output) -> Answer:
    from paxos.cli.certs import make_token  # noqa: PLC0415 - only this needs `cryptography`

    token_id = f"{name}-{secrets.token_hex(4)}"
    if not TOKEN_ID.fullmatch(token_id):
        raise MisuseError(
            f"{name!r} is not a valid name for a token: use 1 to 55 of the characters "
            "A-Z a-z 0-9 _ . -, and start with a letter or digit"
        )
    token = make_token(tls, access, Grant(token_id, role))
    # Record the ID before showing the token: without its ID, a token could not be revoked.
    _append(_records_of(access), f"{token_id} {role.value} {datetime.now(UTC):%Y-%m-%d}")
    if not out.quiet:
        notes = Output(stderr=True)
        notes.print(f"Created the {role.value} token {token_id}. It is shown only this once")
        write_line(token)
    return OK, {"id": token_id, "role": role.value, "token": token}


def _list(access: Access, out: Output) -> Answer:
    revoked = _revoked(access)
    issued = _issued(access)
    width = max((len(token.id) for token in issued), default=0)
    for token in issued:
        state = "revoked" if token.id in revoked else "active"
        out.print(f"{token.id:<{width}}  {token.role:<6}  {token.created}  {state}")
    if not issued:
        notes = Output(stderr=True, quiet=out.quiet)
        notes.print(f"{_records_of(access)} lists no tokens: see `paxos tokens create --help`")
    described = [asdict(token) | {"revoked": token.id in revoked} for token in issued]
    return OK, {"tokens": described}


def _revoke(access: Access, token_id: str, is_forced: bool, out: Output) -> Answer:
    if not TOKEN_ID.fullmatch(token_id):
        raise MisuseError("give the ID of a token, such as web-1f2e3d4c: see `paxos tokens list`")
    if token_id not in _revoked(access):
        is_known = any(token.id == token_id for token in _issued(access))
        if not (is_known or is_forced):  # a typo must not look like a revocation
            raise MisuseError(
                f"{_records_of(access)} lists no token {token_id}: see `paxos tokens list`. If it "
                "was created on another host, use --force"
            )
        _append(access.revoked, token_id)
    out.print(
        f"{token_id} is listed in {access.revoked}. Copy that file to all nodes on other hosts: "
        "they apply it within a second. `paxos status` shows how many tokens they have revoked"
    )
    return OK, {"id": token_id, "file": str(access.revoked)}


def _revoked(access: Access) -> set[str]:
    token_ids, problem = read_revoked(access.revoked)
    if problem:
        raise MisuseError(problem)
    return set(token_ids)


def _records_of(access: Access) -> Path:
    return access.authority.with_suffix(".issued")


def _issued(access: Access) -> list[Issued]:
    path = _records_of(access)
    if not path.exists():
        return []
    rows = [line.split() for line in path.read_text("utf-8", "replace").splitlines()]
    try:
        return [Issued(*row) for row in rows if row]
    except TypeError:
        raise MisuseError(f"{path} is damaged: each line needs an ID, a role and a date") from None


def _append(path: Path, line: str) -> None:
    """Add a line durably, even if an editor has left the last one unfinished."""
    with path.open("a+b") as file:
        file.seek(max(0, file.tell() - 1))
        separator = "" if file.read() in {b"", b"\n"} else "\n"
        file.write(f"{separator}{line}\n".encode())
        file.flush()
        os.fsync(file.fileno())
