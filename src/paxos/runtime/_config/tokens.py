"""Tokens: a client's certificate, its key, and the cluster's CA certificate, in one string.

The certificate names the token's ID and role. A CA of its own signs it, which only nodes with
`[access]` trust, and only for incoming connections. So no node can mistake a token for a
certificate with all rights.
"""

import asyncio
import os
import ssl
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from io import FileIO
from pathlib import Path
from typing import Final

import msgspec

from paxos._engine.access.policy import TOKEN_ID
from paxos._forks import delaying_forks, fork_lock
from paxos._redaction import TOKEN_PREFIX
from paxos._wire.grants import Grant, Role
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.errors import MisuseError
from paxos.runtime._config.tls import (
    NOT_TLS,
    REMEDIES,
    TOKEN_ISSUER,
    Certificate,
    TokenContext,
    attribute_of,
    problem_of,
)

TOKEN_VARIABLE: Final = "PAXOS_TOKEN"  # noqa: S105 - only a name
"""The environment variable that holds a client's token."""

MAX_LIST_BYTES: Final = 1 << 20
"""The maximum size of the list of revoked tokens."""

_CHECKSUM_BYTES: Final = 4


@dataclass(frozen=True, slots=True)
class Access:
    """The `[access]` section of a cluster file."""

    authority: Path
    """The certificate of the CA that signs tokens."""

    revoked: Path
    """The file that lists the IDs of revoked tokens."""

    allow_plaintext: bool = False
    """Whether nodes still serve connections without TLS, which have all rights."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "authority", Path(self.authority))  # accept strings, too
        object.__setattr__(self, "revoked", Path(self.revoked))


def encode_token(authorities: bytes, certificate: bytes, key: bytes) -> str:
    """Return the token for these CA certificates, certificate and PKCS #8 key, all in DER form."""
    body = msgspec.msgpack.encode((authorities, certificate, key))
    encoded = urlsafe_b64encode(body + _checksum(body)).decode()
    return TOKEN_PREFIX + encoded.rstrip("=")


def _checksum(body: bytes) -> bytes:
    """Detects a token that was damaged in copying. Only TLS detects a forged one."""
    return zlib.crc32(body).to_bytes(_CHECKSUM_BYTES)


def load_token(token: str, source: str) -> TokenContext:
    """Return the context for a token. Raises `MisuseError`, which names `source` and no secret."""
    if not isinstance(token, str):  # pyright: ignore[reportUnnecessaryIsInstance] - callers err
        raise MisuseError(f"{source} must be a str, not {type(token).__name__}")
    if not token.strip().startswith(TOKEN_PREFIX):
        raise MisuseError(
            f"{source} is not a token: use what `paxos tokens create` prints, which starts with "
            f"{TOKEN_PREFIX}"
        )
    context = _context_for(token.strip().removeprefix(TOKEN_PREFIX))
    if context is None:  # outside any `except`, because a chained error may quote its input
        raise MisuseError(f"{source} is damaged or incomplete: copy the whole token again")
    return context


def _context_for(encoded: str) -> TokenContext | None:
    """Return the context for a token without its prefix, or None if it is damaged."""
    try:
        data = urlsafe_b64decode(encoded + "==")  # restore the padding; any excess is ignored
        body = data[:-_CHECKSUM_BYTES]
        checksum = data[-_CHECKSUM_BYTES:]
        if checksum != _checksum(body):
            return None
        authorities, certificate, key = msgspec.msgpack.decode(
            body, type=tuple[bytes, bytes, bytes]
        )
        context = TokenContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA is enough
        context.load_verify_locations(cadata=authorities)
        certificate_pem = ssl.DER_cert_to_PEM_cert(certificate)
        # `ssl` cannot convert a key to PEM, but the format differs only in its label.
        key_pem = ssl.DER_cert_to_PEM_cert(key).replace("CERTIFICATE-", "PRIVATE KEY-")
        with _as_file(certificate_pem) as certificate_file, _as_file(key_pem) as key_file:
            context.load_cert_chain(certificate_file, key_file)
    except (ValueError, ssl.SSLError, *UNREADABLE):
        return None
    except OSError as error:
        raise MisuseError(f"cannot load a token through /dev/fd: {error.strerror}") from None
    context.remake = lambda: (_context_for, (encoded,))
    return context


@contextmanager
def _as_file(text: str) -> Generator[str]:
    """Yield a path that reads as this text once. `ssl` needs one, but no key may reach a disk."""
    # The reader blocks while any copy of the write end is open. So no child may inherit it, and
    # `FileIO` closes it, because gevent defers `os.close`.
    with ExitStack() as stack:
        with fork_lock:
            reading, writing = os.pipe()
            stack.enter_context(FileIO(reading))
            with FileIO(writing, "w") as pipe:
                os.set_blocking(writing, False)  # a real certificate or key always fits
                pipe.write(text.encode())
        yield f"/dev/fd/{reading}"


def problem_with_token(error: ssl.SSLError) -> str:
    """Describe a TLS error of a client with a token, which its user may have forgotten to unset."""
    if error.reason in NOT_TLS:
        return (
            "this client has a token, but the node does not speak TLS: for a cluster without "
            f"access control, unset ${TOKEN_VARIABLE}"
        )
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code not in REMEDIES:
        return (
            f"this client's token does not trust the node ({error.verify_message.rstrip('.')}): "
            f"it may be for another cluster, so check ${TOKEN_VARIABLE}"
        )
    return problem_of(error)


def grant_of(transport: asyncio.BaseTransport) -> Grant | None:
    """Return what the token of an incoming connection grants, or None if it has no token.

    Raises `MalformedError` for a token without a valid ID or role.
    """
    certificate: Certificate = transport.get_extra_info("peercert") or {}
    if attribute_of(certificate, "issuer", "commonName") != TOKEN_ISSUER:
        return None
    token_id = attribute_of(certificate, "subject", "commonName")
    role = attribute_of(certificate, "subject", "organizationalUnitName")
    if not TOKEN_ID.fullmatch(token_id) or role not in {known.value for known in Role}:
        raise MalformedError("the token has no ID or role that this node knows: create a new one")
    return Grant(token_id, Role(role))


def read_revoked(path: Path) -> tuple[list[str], str]:
    """Return the IDs in a list of revoked tokens, and a message if anything could not be read."""
    try:
        with delaying_forks(), path.open("rb") as file:
            data = file.read(MAX_LIST_BYTES + 1)  # the extra byte reveals a file that is too long
    except OSError as error:
        return [], (
            f"cannot read the revoked tokens in {path}: {error.strerror}. Copy the file from "
            "another node. For a new cluster, `paxos certs` creates it"
        )
    token_ids: list[str] = []
    problem = ""
    lines = data.decode("utf-8-sig", "replace").splitlines()
    for number, line in enumerate(lines, 1):
        token_id = line.partition("#")[0].strip()
        if TOKEN_ID.fullmatch(token_id):
            token_ids.append(token_id)
        elif token_id:  # do not quote the line, because it may be a secret token
            problem = f"line {number} of {path} is not a token ID: see `paxos tokens list`"
    if len(data) > MAX_LIST_BYTES:
        problem = f"{path} has more than {MAX_LIST_BYTES} bytes: replace the tokens' authority"
    return token_ids, problem
