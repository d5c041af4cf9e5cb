"""`paxos certs`: create a cluster's CAs and certificates. This module also signs tokens."""

import argparse
import os
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID
lazy from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes

from paxos._wire.grants import Grant
from paxos.cli._access.token_records import Issuer, key_id_of, record_replacement
from paxos.cli._shell.output import FAILED, OK, Answer, Output
from paxos.errors import MisuseError
from paxos.runtime import Cluster, read_cluster_file
from paxos.runtime._config.tls import (
    CLIENT,
    TOKEN_ISSUER,
    TLSFiles,
    client_certificate_hint,
    expiry_warning,
    host_in_certificate,
    read_token_authority,
)
from paxos.runtime._config.tokens import Access, encode_token
from paxos.runtime._process.git_ignore import hide_directory_from_git, hide_file_from_git

LIFETIME = timedelta(days=3650)

PRIVATE_MODE = 0o600
PUBLIC_MODE = 0o666
"""The mode of a file that holds no secret. Only the umask restricts it."""

MISSING_TLS = """first add a [tls] section to {}, to say where the certificates go:

[tls]
authority = "certificates/authority.pem"
certificate = "certificates/{{node}}.pem"
key = "certificates/{{node}}.key"

For tokens with roles, also add:

[access]
authority = "certificates/token-authority.pem"
revoked = "certificates/revoked-tokens.txt"
"""

REVOKED_HEADER = b"# The IDs of revoked tokens, one per line. All nodes need the same list.\n"


def make_certificates(options: argparse.Namespace, out: Output) -> Answer:
    """Create the files that `[tls]` and `[access]` name. Existing files are kept."""
    cluster = read_cluster_file(options.cluster)
    if cluster.tls is None:
        raise MisuseError(MISSING_TLS.format(options.cluster))
    authority = cluster.tls.authority
    files = {name: cluster.tls.named(name) for name in (*cluster.addresses, CLIENT)}
    certificates = [entry.certificate for entry in files.values()]
    paths = [authority, *certificates]
    if len(set(paths)) < len(paths):
        raise MisuseError("each node needs its own certificate: write {node} in its path")

    authority_key = authority.with_suffix(".key")
    # With `[access]`, the user may want only the tokens' CA, which is independent. If all other
    # certificates exist, the key that signed them is then not needed.
    is_complete = all(certificate.exists() for certificate in certificates)
    needs_authority_key = cluster.access is None or not is_complete
    if not authority.exists():
        make_certificate(
            "authority", x509.DNSName("authority"), authority, authority_key, signed_by=None
        )
    elif needs_authority_key and not authority_key.exists():
        raise MisuseError(f"{authority_key} does not exist, but is needed to sign new certificates")

    created: list[str] = []
    problems: list[str] = []
    for name, entry in files.items():
        _, certificate, key = entry.paths
        if certificate.exists():
            out.print(f"{name}  {certificate} exists, and is kept")
            problems += _check_existing(name, entry, cluster, out)
            continue
        host = _host_of(name, cluster)
        make_certificate(name, host, certificate, key, signed_by=(authority, authority_key))
        out.print(f"{name}  {certificate}  {key}")
        created.append(name)
    if cluster.access is not None:
        _make_token_authority(cluster.access, out)
    if problems:
        remedy = "To renew a certificate, delete its file, and run `paxos certs` again"
        return FAILED, {"made": created, "error": ". ".join([*problems, remedy])}
    return OK, {"made": created}


def _check_existing(name: str, files: TLSFiles, cluster: Cluster, out: Output) -> list[str]:
    """Return the reasons why a node would reject an existing certificate."""
    try:
        if name == CLIENT:
            reason = f"it has expired, or is not from {files.authority}"
            is_unusable = bool(client_certificate_hint(files.load_client()))
        else:
            tls = files.load(name).of_node(name, cluster.addresses[name].host)
            reason, is_unusable = expiry_warning(tls, time.time())
    except MisuseError as error:  # for example, its key was moved to the node
        out.print(f"{name}  was not checked: {error}")
        return []
    return [f"{files.certificate}: {reason}"] if is_unusable else []


def _host_of(name: str, cluster: Cluster) -> x509.GeneralName:
    """Return the subject alternative name for a node, or for the client."""
    if name == CLIENT:
        return x509.DNSName(name)
    address = cluster.addresses[name]
    if address.ip:
        return x509.IPAddress(address.ip)
    return x509.DNSName(host_in_certificate(address.host))


def _make_token_authority(access: Access, out: Output) -> None:
    """Create the CA that signs tokens, and an empty list of revoked tokens."""
    key_path = access.authority.with_suffix(".key")
    if not access.revoked.exists():
        if access.authority.exists() or key_path.exists():  # revoked tokens would be valid again
            raise MisuseError(
                f"{access.revoked} does not exist: copy it from a node. If no token was ever "
                "revoked, create an empty file"
            )
        _write(access.revoked, REVOKED_HEADER, PUBLIC_MODE)
    if access.authority.exists():
        read_token_authority(access.authority)  # raises unless it is a CA for tokens
        out.print(f"tokens  {access.authority} exists, and is kept")
        return
    if key_path.exists():
        out.print(f"tokens  {key_path} is kept, so earlier tokens stay valid")
    else:
        record_replacement(access)
    key = _load_or_create_key(key_path)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, TOKEN_ISSUER)])
    # No intermediate CAs, because nodes recognize a token by its direct issuer.
    constraints = x509.BasicConstraints(ca=True, path_length=0)
    certificate = _sign(subject, key, signed_by=None, constraints=constraints)
    _write(access.authority, certificate.public_bytes(Encoding.PEM), PUBLIC_MODE)
    out.print(f"tokens  {access.authority}  {key_path}  {access.revoked}")


def make_token(tls: TLSFiles, access: Access, grant: Grant) -> str:
    """Return a new token. Raises `MisuseError` without the files that `paxos certs` creates."""
    key_path = access.authority.with_suffix(".key")
    if access.authority.exists() and not key_path.exists():
        raise MisuseError(
            f"{key_path} does not exist: create tokens on the host that has it. If it is lost, "
            f"delete {access.authority} and run `paxos certs`, which invalidates all tokens"
        )
    for path in (tls.authority, access.authority):
        if not path.exists():
            raise MisuseError(
                f"{path} does not exist: run `paxos certs` first, and create tokens on that host"
            )
    read_token_authority(access.authority)  # raises unless it is a CA for tokens
    subject = x509.Name(
        [
            x509.NameAttribute(x509.NameOID.ORGANIZATIONAL_UNIT_NAME, grant.role.value),
            x509.NameAttribute(x509.NameOID.COMMON_NAME, grant.token_id),
        ]
    )
    key = ec.generate_private_key(ec.SECP256R1())
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
    constraints = x509.BasicConstraints(ca=False, path_length=None)
    certificate = _sign(subject, key, (access.authority, key_path), constraints, usage)
    authorities = _read(tls.authority, x509.load_pem_x509_certificates)
    return encode_token(
        b"".join(authority.public_bytes(Encoding.DER) for authority in authorities),
        certificate.public_bytes(Encoding.DER),
        key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()),
    )


def issuer_of(tls: TLSFiles, access: Access) -> Issuer:
    """Return the CAs of the tokens that `make_token` creates."""
    signer = _load_or_create_key(access.authority.with_suffix(".key"))
    trusted = _read(tls.authority, x509.load_pem_x509_certificates)
    return Issuer(_key_id(signer), [_key_id(authority) for authority in trusted])


def _key_id(owner: CertificateIssuerPrivateKeyTypes | x509.Certificate) -> str:
    certificate_format = serialization.PublicFormat.SubjectPublicKeyInfo
    return key_id_of(owner.public_key().public_bytes(Encoding.DER, certificate_format))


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
    common_name = x509.NameAttribute(x509.NameOID.COMMON_NAME, name)
    subject = x509.Name([common_name])
    constraints = x509.BasicConstraints(ca=signed_by is None, path_length=None)
    hosts = x509.SubjectAlternativeName([host])
    private_key = _load_or_create_key(key)
    signed = _sign(subject, private_key, signed_by, constraints, hosts)
    _write(certificate, signed.public_bytes(Encoding.PEM), PUBLIC_MODE)


def _sign(
    subject: x509.Name,
    key: CertificateIssuerPrivateKeyTypes,
    signed_by: tuple[Path, Path] | None,
    constraints: x509.BasicConstraints,
    *extensions: x509.ExtensionType,
) -> x509.Certificate:
    """Return a certificate for this key. `signed_by` is a CA's certificate and key, if any."""
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    if signed_by is None:
        signer = key
        issuer = subject
        signer_id = key_id
    else:
        ca_path, ca_key_path = signed_by
        signer = _load_or_create_key(ca_key_path)
        issuer, signer_id = _ca_identity(ca_path, ca_key_path, signer)

    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=constraints.ca,
        crl_sign=constraints.ca,
        encipher_only=False,
        decipher_only=False,
    )
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=issuer,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
    )
    builder = builder.not_valid_before(now - timedelta(days=1))  # allow for clock skew
    builder = builder.not_valid_after(now + LIFETIME)
    builder = builder.add_extension(constraints, critical=True)
    builder = builder.add_extension(usage, critical=True)
    authority_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(signer_id)
    for extension in (*extensions, key_id, authority_id):
        builder = builder.add_extension(extension, critical=False)

    is_edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    algorithm = None if is_edwards else hashes.SHA256()  # Edwards curves fix their own hash
    return builder.sign(signer, algorithm)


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
        _write(
            path, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), PRIVATE_MODE
        )
    found = _read(path, lambda data: serialization.load_pem_private_key(data, None))
    return cast("CertificateIssuerPrivateKeyTypes", found)  # other key types cannot sign


def _read[T](path: Path, load: Callable[[bytes], T]) -> T:
    """Read a PEM file. Raises `MisuseError` if it cannot be parsed."""
    try:
        return load(path.read_bytes())
    except (TypeError, ValueError) as error:  # `TypeError` if the key has a passphrase
        raise MisuseError(f"cannot use {path}: {error}") from error


def _write(path: Path, content: bytes, mode: int) -> None:
    """Write a file atomically, because the next run keeps any file that exists."""
    if not path.parent.exists():
        path.parent.mkdir(parents=True)
        hide_directory_from_git(path.parent)
    if mode == PRIVATE_MODE:
        hide_file_from_git(path)
    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)  # a leftover would keep its own mode
    temporary.touch(mode, exist_ok=False)
    with temporary.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)
