"""Derives a CA from each secret, and issues certificates in memory.

Whoever holds two secrets presents the first CA signed by the second. So two sides accept each other
if they have any secret in common, and the order of a rotation's restarts does not matter.
"""

import os
import ssl
from collections.abc import Generator
from contextlib import contextmanager
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)

PURPOSE: Final = b"Plain Paxos certificate authority"
"""The input of the derivation, besides the secret. Nodes that differ in it refuse each other."""

NOT_BEFORE: Final = datetime(1950, 1, 1, tzinfo=UTC)
NOT_AFTER: Final = datetime(9999, 1, 1, tzinfo=UTC)
"""No clock, however wrong, makes a certificate invalid."""

DESCRIPTORS: Final = Path("/proc/self/fd")


class _Party(NamedTuple):
    name: str
    key: Ed25519PrivateKey


def load_into(context: ssl.SSLContext, secrets: tuple[str, ...], name: str) -> None:
    """Let the context trust these secrets, and give it a certificate with this name."""
    authorities = [_authority_of(secret) for secret in secrets]
    trusted = [_certificate(each, issuer=each, is_authority=True) for each in authorities]
    context.load_verify_locations(cadata=b"".join(trusted).decode())

    first, *others = authorities
    own = _Party(name, Ed25519PrivateKey.generate())
    chain = [_certificate(own, issuer=first, is_authority=False)]
    chain += [_certificate(first, issuer=other, is_authority=True) for other in others]
    password = token_hex().encode()
    key = own.key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password)
    )
    with _scratch_file() as path:  # Python loads a key only from a file
        path.write_bytes(b"".join([*chain, key]))
        context.load_cert_chain(path, password=password)


def _authority_of(secret: str) -> _Party:
    derivation = HKDF(hashes.SHA256(), length=32, salt=None, info=PURPOSE)
    seed = derivation.derive(secret.encode(errors="surrogateescape"))
    key = Ed25519PrivateKey.from_private_bytes(seed)
    # OpenSSL finds an issuer by its name, so each CA needs its own.
    fingerprint = sha256(key.public_key().public_bytes_raw()).hexdigest()[:16]
    return _Party(f"Plain Paxos secret {fingerprint}", key)


def _certificate(subject: _Party, *, issuer: _Party, is_authority: bool) -> bytes:
    builder = x509.CertificateBuilder(
        issuer_name=_name_of(issuer),
        subject_name=_name_of(subject),
        public_key=subject.key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=NOT_BEFORE,
        not_valid_after=NOT_AFTER,
    )
    constraints = x509.BasicConstraints(ca=is_authority, path_length=None)
    builder = builder.add_extension(constraints, critical=True)
    return builder.sign(issuer.key, algorithm=None).public_bytes(Encoding.PEM)


def _name_of(party: _Party) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, party.name)])


@contextmanager
def _scratch_file() -> Generator[Path]:
    """Yield the path of a new file. On Linux, it needs no writable file system."""
    if hasattr(os, "memfd_create") and DESCRIPTORS.is_dir():
        descriptor = os.memfd_create("paxos")
        try:
            yield DESCRIPTORS / str(descriptor)
        finally:
            os.close(descriptor)
    else:
        with TemporaryDirectory() as directory:
            yield Path(directory, "chain.pem")
