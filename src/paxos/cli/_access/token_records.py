"""The records of issued tokens, beside the key of their CA. A token itself is never stored.

`*.issued` has the ID, role and date of each token. `*.issuers` has the keys of its CAs.
Keys, unlike certificates, survive the renewal of a CA.
"""

from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from paxos._wire.grants import Grant
from paxos.errors import MisuseError
from paxos.runtime._config.tokens import Access
from paxos.runtime._process.private_files import append_line

KEY_ID_BYTES: Final = 16


@dataclass(frozen=True)
class Issued:
    """The record of a token."""

    id: str
    role: str
    created: str


class Issuer(NamedTuple):
    """The key IDs of the CA that signed a token, and of those with which it verifies the nodes."""

    signer: str
    trusted: list[str]


def key_id_of(public_key: bytes) -> str:
    """Return the end of a key in DER form, which can be found in a certificate without a parser."""
    return public_key[-KEY_ID_BYTES:].hex()


def issued_path(access: Access) -> Path:
    """Return the file that lists the issued tokens."""
    return access.authority.with_suffix(".issued")


def _issuers_path(access: Access) -> Path:
    return access.authority.with_suffix(".issuers")


def record_token(access: Access, grant: Grant, issuer: Issuer) -> None:
    """Record a new token."""
    append_line(_issuers_path(access), " ".join([grant.token_id, issuer.signer, *issuer.trusted]))
    today = datetime.now(UTC).date()
    append_line(issued_path(access), f"{grant.token_id} {grant.role.value} {today}")


def record_replacement(access: Access) -> None:
    """Mark the tokens without a recorded issuer as invalid, because the CA is getting a new key."""
    issuers = read_issuers(access)
    for token_id, *_ in _rows(issued_path(access)):
        if token_id not in issuers:
            append_line(_issuers_path(access), f"{token_id} replaced")


def read_issued(access: Access) -> list[Issued]:
    """Return all records. Raises `MisuseError` if the file is damaged."""
    path = issued_path(access)
    try:
        return [Issued(*row) for row in _rows(path)]
    except TypeError:
        raise MisuseError(f"{path} is damaged: each line needs an ID, a role and a date") from None


def read_issuers(access: Access) -> dict[str, Issuer]:
    """Return the issuers that are known, by token ID."""
    rows = [row for row in _rows(_issuers_path(access)) if len(row) > 1]
    return {token_id: Issuer(signer, trusted) for token_id, signer, *trusted in rows}


def _rows(path: Path) -> list[list[str]]:
    if not path.exists():
        return []
    lines = path.read_text("utf-8", "replace").splitlines()
    return [line.split() for line in lines if line.strip()]
