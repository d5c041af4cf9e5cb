"""Mutual TLS. Both ends need certificates from one CA, and a node's must contain its ID."""

import asyncio
import logging
import os
import ssl
import time
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, TypeAlias
from weakref import WeakSet

from paxos._engine.access.authentication import require_name
from paxos.errors import MisuseError

CLIENT = "client"
"""The value of `{node}` in the paths of a client's files."""

WARN_BEFORE = 30 * 86400.0
"""Seconds before expiry at which to warn. Short-lived certificates warn later."""

CHECK_INTERVAL = 5.0
"""Seconds between checks of a node's own certificates."""

PHRASE_VARIABLE = "PAXOS_PASS_PHRASE"
"""The environment variable that holds the passphrase of an encrypted key."""

TOKEN_ISSUER = "Plain Paxos tokens"  # noqa: S105 - only a name
"""The common name of the CA that signs tokens. Nodes recognize a token by it."""

NOT_TLS = {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"}
"""What the releases of OpenSSL call a plaintext reply to a handshake."""

X509_V_ERR_CERT_HAS_EXPIRED = 10
REMEDIES = {
    9: "the certificate is not valid yet, so check the clocks",  # X509_V_ERR_CERT_NOT_YET_VALID
    X509_V_ERR_CERT_HAS_EXPIRED: "renew it",
    26: "issue it for both client and server authentication",  # X509_V_ERR_INVALID_PURPOSE
    62: "issue one for the host in cluster.toml",  # X509_V_ERR_HOSTNAME_MISMATCH
    64: "issue one for the host in cluster.toml",  # X509_V_ERR_IP_ADDRESS_MISMATCH
}
"""Remedies for rejected certificates, by OpenSSL error code."""

log = logging.getLogger("paxos.runtime")

_with_fallback: WeakSet[ssl.SSLContext] = WeakSet()

Certificate: TypeAlias = dict[str, Any]
"""A certificate as returned by `ssl.SSLSocket.getpeercert`."""


@dataclass(frozen=True, slots=True)
class TLS:
    """The SSL contexts for incoming and outgoing connections. Both must verify certificates."""

    listening: ssl.SSLContext
    connecting: ssl.SSLContext
    check_names: bool | None = None
    """Whether a node's certificate must have the node's ID as its common name.

    If false, any certificate from the CA can be used to run any node. By default, a node checks
    names only if its own certificate names it, so clusters that share one certificate keep working.
    """

    host: str = ""
    """The host name that this node's certificate must be valid for."""

    def of_node(self, node_id: str, host: str) -> TLS:
        """Return a copy for this node and host, with the default of `check_names` resolved."""
        own = replace(self, host=host_in_certificate(host))
        check_names = self.check_names
        if check_names is None:
            with suppress(ssl.SSLError, ValueError):
                _, client_certificate = own.certificates()
                check_names = _name_in(client_certificate) == node_id
        return replace(own, check_names=bool(check_names))

    def check(self, node_id: str, transport: asyncio.BaseTransport) -> None:
        """Raise `MalformedError` if the connection's certificate does not belong to `node_id`."""
        # There is none if the context does not ask for one.
        name = _name_in(transport.get_extra_info("peercert") or {})
        if self.check_names:
            require_name(name, node_id)

    def certificates(self) -> tuple[Certificate, Certificate]:
        """Return this node's server certificate and client certificate.

        A context reveals its certificate only to the other side, so this runs an in-memory
        handshake between the two contexts.

        Raises:
            ssl.SSLError: The contexts do not trust each other.
            ValueError: The handshake does not complete.
        """
        to_server = ssl.MemoryBIO()
        to_client = ssl.MemoryBIO()
        connecting = self.connecting.wrap_bio(to_client, to_server, server_hostname=self.host)
        listening = self.listening.wrap_bio(to_server, to_client, server_side=True)
        rounds = 4  # some elliptic curves need more steps than others
        for side in (connecting, listening) * rounds:
            with suppress(ssl.SSLWantReadError):
                ssl.SSLObject.do_handshake(side)  # the context's own class would log a failure
        return connecting.getpeercert() or {}, listening.getpeercert() or {}


def host_in_certificate(host: str) -> str:
    """Strip a trailing dot or an IPv6 zone from a host."""
    return host.rstrip(".").partition("%")[0]


def _name_in(certificate: Certificate) -> str:
    """Return the common names in a certificate."""
    return attribute_of(certificate, "subject", "commonName")


def attribute_of(certificate: Certificate, field: str, attribute: str) -> str:
    """Return the values of an attribute of a certificate's subject or issuer."""
    values: list[str] = []
    for name_part in certificate.get(field, ()):
        kind, value = name_part[0]
        if kind == attribute:
            values.append(value)
    return " ".join(values)


def expiry_warning(tls: TLS, now: float) -> tuple[str, bool]:
    """Return a warning about this node's certificates, and whether they are already unusable.

    The CA certificate is checked too. `now` is a Unix timestamp.
    """
    try:
        certificates = tls.certificates()
    except ssl.SSLCertVerificationError as error:
        if error.verify_code != X509_V_ERR_CERT_HAS_EXPIRED:
            return f"this node's own certificate is not valid: {problem_of(error)}", True
        return "its certificate or its CA has expired, so new connections fail. Renew it", True
    except ssl.SSLError, ValueError:
        return "", False
    for certificate in _with_signers(tls, certificates):
        expiry = _expiry_of(certificate)
        lifetime = expiry - ssl.cert_time_to_seconds(certificate["notBefore"])
        # For a short-lived certificate, warn only in the last tenth of its lifetime.
        if expiry - now < min(WARN_BEFORE, lifetime / 10):
            name = _name_in(certificate)
            expiry_date = certificate["notAfter"]
            return f"the certificate of {name} expires on {expiry_date}: renew it", False
    return "", False


def first_expiry(tls: TLS) -> int:
    """Return the earliest expiry of this node's certificates and their CA.

    The result is a Unix timestamp, or 0 if a certificate has already expired.
    """
    try:
        certificates = _with_signers(tls, tls.certificates())
        return min(map(_expiry_of, certificates), default=0)
    except ssl.SSLError, ValueError:
        return 0


def _with_signers(tls: TLS, certificates: Iterable[Certificate]) -> Iterator[Certificate]:
    """Yield each certificate, followed by the newest certificate of its CA."""
    trusted: list[Certificate] = tls.connecting.get_ca_certs()  # pyright: ignore[reportAssignmentType] - as documented
    for certificate in certificates:
        if not certificate:  # the context did not ask for one
            continue
        yield certificate
        signers = [ca for ca in trusted if ca["subject"] == certificate["issuer"]]
        if signers:
            signers.sort(key=_expiry_of)
            yield signers[-1]


def _expiry_of(certificate: Certificate) -> int:
    return ssl.cert_time_to_seconds(certificate["notAfter"])


async def watch_certificates(
    node_id: str, tls: TLS, on_unusable: Callable[[], Awaitable[None]]
) -> None:
    """Warn when this node's certificates are about to expire. Never returns.

    While a certificate is unusable, await `on_unusable` after each check: the node cannot get new
    connections, so it should not be the leader. This is skipped if the certificates never verified,
    because custom contexts may trust only other nodes.
    """
    last_warning, is_unusable = expiry_warning(tls, time.time())  # it was logged at the start
    was_ever_usable = not is_unusable
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        warning, is_unusable = expiry_warning(tls, time.time())
        if warning and warning != last_warning:
            log.warning("%s: %s", node_id, warning)
        last_warning = warning
        if not is_unusable:
            was_ever_usable = True
        elif was_ever_usable:
            await on_unusable()


def client_certificate_hint(context: ssl.SSLContext | None) -> str:
    """Return a sentence to append to an error if a client's own certificate is not valid.

    A node that refuses a certificate just closes the connection, so the client must check itself.
    """
    if isinstance(context, TokenContext):
        return ". Perhaps it has no [access] in its cluster.toml, or another authority for tokens"
    if not isinstance(context, _ReloadingContext):
        return ""
    try:
        # Run a handshake in memory, in which only the client's certificate is verified.
        connecting = _read(ssl.PROTOCOL_TLS_CLIENT, context.files)
        connecting.check_hostname = False
        connecting.verify_mode = ssl.CERT_NONE
        listening = _read(ssl.PROTOCOL_TLS_SERVER, context.files)
        TLS(listening, connecting, host=CLIENT).certificates()
    except ssl.SSLCertVerificationError as error:
        return f". Check {context.files.certificate}: {problem_of(error)}"
    except ssl.SSLError, ValueError, MisuseError:
        pass
    return ""


@dataclass(frozen=True, slots=True)
class TLSFiles:
    """The `[tls]` section of a cluster file.

    In a path, `{node}` is replaced by the node's ID, or by `client` for a client.
    """

    authority: Path
    certificate: Path
    key: Path

    def __post_init__(self) -> None:
        for name in self.__match_args__:  # accept strings, too
            object.__setattr__(self, name, Path(getattr(self, name)))

    @property
    def paths(self) -> tuple[Path, Path, Path]:
        """All three files."""
        return self.authority, self.certificate, self.key

    def named(self, name: str) -> TLSFiles:
        """Return the paths with `{node}` replaced by `name`."""
        paths = [Path(str(path).replace("{node}", name)) for path in self.paths]
        return TLSFiles(*paths)

    def load(self, name: str) -> TLS:
        """Load a node's files. Raises `MisuseError`, naming the file that cannot be used."""
        files = self.named(name)
        listening = _ReloadingContext(ssl.PROTOCOL_TLS_SERVER, files)
        connecting = _ReloadingContext(ssl.PROTOCOL_TLS_CLIENT, files)
        return TLS(listening, connecting, check_names=True)

    def load_client(self) -> ssl.SSLContext:
        """Load a client's files. Raises `MisuseError`, naming the file that cannot be used."""
        files = self.named(CLIENT)
        if _is_pipe(files.key):  # as from a secret manager
            return _read_once(ssl.PROTOCOL_TLS_CLIENT, files)
        return _ReloadingContext(ssl.PROTOCOL_TLS_CLIENT, files)


class TokenContext(ssl.SSLContext):
    """The context of a client with a token."""

    remake: Callable[[], tuple[Callable[..., object], tuple[object, ...]]]
    """A closure, so that no dump of attributes shows the token."""

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        """Pass the token on to a child process."""
        return self.remake()


def trust_tokens(tls: TLS, authority: Path) -> None:
    """Let the result of `TLSFiles.load` accept the tokens of this CA. Raises `MisuseError`."""
    assert isinstance(tls.listening, _ReloadingContext)  # noqa: S101 - as `load` makes it
    tls.listening.token_authority = authority
    tls.listening.refresh()


def allow_plaintext(context: ssl.SSLContext) -> None:
    """Let the connections of this context go without TLS to a node that does not speak it."""
    _with_fallback.add(context)


def allows_plaintext(context: ssl.SSLContext) -> bool:
    """Whether `allow_plaintext` was called for this context."""
    return context in _with_fallback


class _ReloadingContext(ssl.SSLContext):
    """A context that reloads its files when they change, so that renewals need no restart."""

    def __init__(self, _: int, files: TLSFiles) -> None:
        self.files = files
        self.token_authority: Path | None = None
        self._loaded_versions: list[tuple[int, int]] = []
        self._last_error = ""
        _check_not_pipe(files.key)
        self.refresh()

    def __reduce__(self) -> tuple[Callable[..., ssl.SSLContext], tuple[object, ...]]:
        """Let the client in a child process read the same files."""
        return _client_context, (self.files, allows_plaintext(self))

    def refresh(self) -> None:
        """Reload the files if they have changed. Raises `MisuseError` for an unusable file."""
        paths = list(self.files.paths)
        if self.token_authority is not None:
            paths.append(self.token_authority)
        try:
            stats = [path.stat() for path in paths]
        except OSError as error:
            section = "access" if error.filename == str(self.token_authority) else "tls"
            reason = error.strerror
            if isinstance(error, FileNotFoundError):
                reason = (
                    f"{reason}. A node needs a copy of its files from `paxos certs`. Run other "
                    "`paxos` commands on the host that created those files"
                )
            raise _unusable(error.filename, reason, section) from error
        versions = [(stat.st_mtime_ns, stat.st_ino) for stat in stats]
        if versions == self._loaded_versions:
            return
        latest = _read(self.protocol, self.files)
        if self.token_authority is not None:
            latest.load_verify_locations(cadata=read_token_authority(self.token_authority))
        self._latest = latest
        self._loaded_versions = versions
        self.load_verify_locations(self.files.authority)  # for `get_ca_certs`

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Start a connection. asyncio and uvloop call this once per connection."""
        try:
            self.refresh()
        except MisuseError as error:  # the files may be in the middle of an update
            if str(error) != self._last_error:
                self._last_error = str(error)
                log.warning("keeping the previous certificates: %s", error)
        self._latest.sslobject_class = self.sslobject_class
        return self._latest.wrap_bio(incoming, outgoing, server_side, server_hostname, session)


def _client_context(files: TLSFiles, has_fallback: bool) -> ssl.SSLContext:
    context = _ReloadingContext(ssl.PROTOCOL_TLS_CLIENT, files)
    if has_fallback:
        allow_plaintext(context)
    return context


def read_token_authority(path: Path) -> bytes:
    """Return the CA certificates for tokens in this file, in DER form. Raises `MisuseError`.

    Any other CA is refused, because nodes would give its certificates all rights.
    """
    store = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        store.load_verify_locations(path)
    except ssl.SSLError as error:
        raise _unusable(path, "the file must hold a certificate in PEM form", "access") from error
    except OSError as error:
        raise _unusable(path, error.strerror, "access") from error
    certificates: list[Certificate] = store.get_ca_certs()  # pyright: ignore[reportAssignmentType] - as documented
    if {_name_in(certificate) for certificate in certificates} != {TOKEN_ISSUER}:
        reason = "it is not an authority for tokens. Name a new file, and run `paxos certs`"
        raise _unusable(path, reason, "access")
    return b"".join(store.get_ca_certs(binary_form=True))


def _unusable(path: object, reason: str | None, section: str = "tls") -> MisuseError:
    return MisuseError(f"cannot use {path}: {reason}. See [{section}] in cluster.toml")


def _is_pipe(path: Path) -> bool:
    with suppress(OSError):  # reading it reports the error
        return path.is_fifo()
    return False


def _check_not_pipe(*paths: Path) -> None:
    for path in paths:
        if _is_pipe(path):
            raise _unusable(path, "the file is read more than once, so it must be a regular file")


def _read(protocol: int, files: TLSFiles) -> ssl.SSLContext:
    """Create a context from these files. Raises `MisuseError` for an unusable file."""
    _check_not_pipe(files.authority, files.certificate)
    phrase_problem = ""  # once OpenSSL has asked for a pass phrase, blame later errors on that

    def pass_phrase() -> str:
        if PHRASE_VARIABLE not in os.environ:
            reason = f"the key has a pass phrase. Set the environment variable {PHRASE_VARIABLE}"
            raise _unusable(files.key, reason)
        nonlocal phrase_problem
        phrase_problem = f"the key's pass phrase does not match {PHRASE_VARIABLE}"
        return os.environ[PHRASE_VARIABLE]

    @contextmanager
    def explaining_errors(path: Path, content: str) -> Generator[None]:
        try:
            yield
        except ssl.SSLError as error:
            if error.reason == "KEY_VALUES_MISMATCH":
                reason = f"the key does not match the first certificate in {files.certificate}"
            elif (error.reason or "").endswith(("_TOO_SMALL", "_TOO_WEAK")):
                reason = f"OpenSSL rejects it as too weak ({error.reason}). Generate a stronger one"
            else:
                reason = phrase_problem or f"the file must hold a {content} in PEM form"
            raise _unusable(path, reason) from error
        except OSError as error:
            raise _unusable(path, error.strerror) from error

    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA is enough
    with explaining_errors(files.authority, "certificate"):
        context.load_verify_locations(files.authority)
    with explaining_errors(files.certificate, "certificate"):
        # This only validates the file, so that the next step can fail only because of the key.
        ssl.SSLContext(protocol).load_verify_locations(files.certificate)
    with explaining_errors(files.key, "private key"):
        context.load_cert_chain(files.certificate, files.key, pass_phrase)
    return context


_read_once = cache(_read)


def problem_of(error: ssl.SSLError) -> str:
    """Describe a TLS error of the remote end, with a remedy."""
    if isinstance(error, ssl.SSLCertVerificationError):
        default_remedy = (
            "use the same secret everywhere, or sign all certificates with one CA, and set it as "
            "authority under [tls] everywhere"
        )
        remedy = REMEDIES.get(error.verify_code, default_remedy)
        return f"certificate verify failed ({error.verify_message.rstrip('.')}): {remedy}"
    reason = error.reason or str(error)
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "the other side presented no certificate: set one under [tls] in its cluster.toml"
    if "ALERT" in reason:
        return f"the other side rejected our certificate ({reason})"
    return f"the other side does not speak TLS ({reason}): use one secret, or [tls], everywhere"
