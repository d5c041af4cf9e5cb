"""The fingerprints of the CAs that a connection or a file trusts."""

import asyncio
import ssl
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple, cast

from paxos.errors import MisuseError
from paxos.runtime._config.tls import TOKEN_ISSUER, Certificate, attribute_of


class Authorities(NamedTuple):
    """The SHA-256 fingerprints of CA certificates, by what they sign."""

    of_certificates: frozenset[str] = frozenset()
    of_tokens: frozenset[str] = frozenset()


def context_of(transport: asyncio.BaseTransport | None) -> ssl.SSLContext | None:
    """Return the context that verified this connection, or None without TLS."""
    if transport is None:
        return None
    connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
    return None if connection is None else connection.context


def read_authorities(path: Path) -> ssl.SSLContext:
    """Return a context that trusts the CAs in this file. Raises `MisuseError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_verify_locations(path)
    except OSError as error:
        raise MisuseError(f"cannot read a CA certificate in {path}: copy it from a node") from error
    return context


def authorities_of(context: ssl.SSLContext | None) -> Authorities:
    """Return the CAs that this context trusts."""
    if context is None:
        return Authorities()
    of_certificates: set[str] = set()
    of_tokens: set[str] = set()
    certificates = cast("list[Certificate]", context.get_ca_certs())
    for certificate, der in zip(certificates, context.get_ca_certs(binary_form=True), strict=True):
        signs_tokens = attribute_of(certificate, "subject", "commonName") == TOKEN_ISSUER
        group = of_tokens if signs_tokens else of_certificates
        group.add(sha256(der).hexdigest())
    return Authorities(frozenset(of_certificates), frozenset(of_tokens))
