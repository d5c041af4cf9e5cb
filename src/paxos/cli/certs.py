"""`paxos certs`: create a CA, and certificates for the nodes and clients of a test cluster."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

from paxos.cli.output import OK, Answer, Output
from paxos.errors import MisuseError
from paxos.runtime import read_cluster_file
from paxos.runtime.tls import CLIENT, host_in_certificate

try:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
except ModuleNotFoundError as error:
    raise MisuseError("a required package is missing: pip install cryptography") from error

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes

T = TypeVar("T")

LIFETIME = timedelta(days=3650)

MISSING_TLS = """first add a [tls] section to {}, to say where the certificates go:

[tls]
authority = "certificates/authority.pem"
certificate = "certificates/{{node}}.pem"
key = "certificates/{{node}}.key"
"""


def make_certificates(options: argparse.Namespace, out: Output) -> Answer:
    """Create the files that `[tls]` names. Existing files are kept."""
    cluster = read_cluster_file(options.cluster)
    if cluster.tls is None:
        raise MisuseError(MISSING_TLS.format(options.cluster))
    authority = cluster.tls.authority
    files = {name: cluster.tls.named(name) for name in (*cluster.addresses, CLIENT)}
    if len({authority, *(entry.certificate for entry in files.values())}) <= len(files):
        raise MisuseError("each node needs its own certificate: write {node} in its path")
    signer, made = authority.with_suffix(".key"), list[str]()
    if not authority.exists():
        make_certificate("authority", x509.DNSName("authority"), authority, signer, signed_by=None)
    elif not signer.exists():
        raise MisuseError(f"{signer} does not exist, but is needed to sign new certificates")
    for name, (_, certificate, key) in ((name, entry.paths) for name, entry in files.items()):
        if certificate.exists():
            out.print(f"{name}  {certificate} exists, and is kept")
            continue
        host: x509.GeneralName = x509.DNSName(name)
        if name != CLIENT:
            address = cluster.addresses[name]
            named = x509.DNSName(host_in_certificate(address.host))
            host = x509.IPAddress(address.ip) if address.ip else named
        make_certificate(name, host, certificate, key, signed_by=(authority, signer))
        out.print(f"{name}  {certificate}  {key}")
        made.append(name)
    return OK, {"made": made}


def make_certificate(
    name: str,
    host: x509.GeneralName,
    certificate: Path,
    key: Path,
    *,
    signed_by: tuple[Path, Path] | None,
) -> None:
    """Create a certificate for a key. If the key does not exist, create it too.

    With `signed_by=None`, the result is a self-signed CA certificate.
    """
    own = signer = _load_or_create_key(key)
    subject = issuer = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    own_id = signer_id = x509.SubjectKeyIdentifier.from_public_key(own.public_key())
    is_ca = signed_by is None
    if signed_by is not None:
        signer = _load_or_create_key(signed_by[1])
        issuer, signer_id = _ca_identity(*signed_by, signer)
    now, public = datetime.now(UTC), own.public_key()
    made = x509.CertificateBuilder(issuer, subject, public, x509.random_serial_number())
    made = made.not_valid_before(now - timedelta(days=1)).not_valid_after(now + LIFETIME)
    no, signs = False, is_ca
    for extension, is_critical in (
        (x509.BasicConstraints(is_ca, None), True),
        (x509.KeyUsage(True, no, no, no, no, signs, signs, no, no), True),
        (x509.SubjectAlternativeName([host]), False),
        (own_id, False),
        (x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(signer_id), False),
    ):
        made = made.add_extension(extension, is_critical)
    is_edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    algorithm = None if is_edwards else hashes.SHA256()
    _write(certificate, made.sign(signer, algorithm).public_bytes(Encoding.PEM), 0o666)


def _ca_identity(
    path: Path, key_path: Path, key: CertificateIssuerPrivateKeyTypes
) -> tuple[x509.Name, x509.SubjectKeyIdentifier]:
    """Find the CA certificate for `key` in a bundle, and return its subject and key ID."""
    bundle = _read(path, x509.load_pem_x509_certificates)
    found = next((ca for ca in bundle if ca.public_key() == key.public_key()), None)
    if found is None:
        raise MisuseError(f"{key_path} is not the key of {path}: put the CA's key there")
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    for extension in found.extensions:
        if isinstance(extension.value, x509.BasicConstraints) and not extension.value.ca:
            raise MisuseError(f"{path} is not a CA certificate: specify one in [tls]")
        if isinstance(extension.value, x509.SubjectKeyIdentifier):
            key_id = extension.value  # a CA may choose any ID
    return found.subject, key_id


def _load_or_create_key(path: Path) -> CertificateIssuerPrivateKeyTypes:
    """Load a private key, generating it first if the file does not exist."""
    if not path.exists():
        key = ec.generate_private_key(ec.SECP256R1())
        _write(path, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), 0o600)
    found = _read(path, lambda data: serialization.load_pem_private_key(data, None))
    return cast("CertificateIssuerPrivateKeyTypes", found)  # other key types cannot sign


def _read(path: Path, load: Callable[[bytes], T]) -> T:
    """Read a PEM file. Raises `MisuseError` if it cannot be parsed."""
    try:
        return load(path.read_bytes())
    except (TypeError, ValueError) as error:  # `TypeError` if the key has a passphrase
        raise MisuseError(f"cannot use {path}: {error}") from error


def _write(path: Path, content: bytes, mode: int) -> None:
    """Write a file atomically, because the next run keeps any file that exists."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f"{path.name}.new")
    temporary.touch(mode)
    temporary.write_bytes(content)
    temporary.rename(path)
