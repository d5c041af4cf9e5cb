"""TLS: both ends of a connection need a certificate of one authority; a node's must name it."""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, TypeAlias

from paxos.codec.decision import MalformedError
from paxos.errors import MisuseError

CLIENT = "client"
"""The value of `{node}` in the paths of a client's files."""

WARN_BEFORE = 30 * 86400.0
"""How many seconds before its end a certificate is reported, unless it was made for a short time.
"""

LOOK_EVERY = 5.0
"""Seconds between two looks at a node's own certificates."""

PHRASE_VARIABLE = "PAXOS_PASS_PHRASE"
"""The environment variable with the pass phrase of the key, if that has one."""

X509_V_ERR_CERT_HAS_EXPIRED = 10
REMEDIES = {
    9: "its time has not come, so check the clocks",  # X509_V_ERR_CERT_NOT_YET_VALID
    X509_V_ERR_CERT_HAS_EXPIRED: "renew it",
    26: "let its authority allow it for clients and for servers",  # X509_V_ERR_INVALID_PURPOSE
    62: "make one for the host that cluster.toml names",  # X509_V_ERR_HOSTNAME_MISMATCH
    64: "make one for the host that cluster.toml names",  # X509_V_ERR_IP_ADDRESS_MISMATCH
}
"""The remedies for refused certificates, by the code of OpenSSL."""

log = logging.getLogger("paxos.runtime")

Certificate: TypeAlias = dict[str, Any]
"""A certificate as returned by `ssl.SSLSocket.getpeercert`."""


@dataclass(frozen=True, slots=True)
class TLS:
    """The contexts of both ends of a link. Both must check certificates."""

    listening: ssl.SSLContext
    connecting: ssl.SSLContext
    check_names: bool | None = None
    """Whether a node's certificate must have the node's ID as common name.

    Otherwise, any certificate of the authority is enough to run any node. By default, a node checks
    this if its own certificate names it, so that clusters whose nodes share one go on.
    """

    host: str = ""
    """This node's host, for which its certificate must be."""

    def of_node(self, node_id: str, host: str) -> TLS:
        """Return the contexts of this node at this host, with `check_names` decided."""
        own, is_named = replace(self, host=host_in_certificate(host)), self.check_names
        if is_named is None:
            with suppress(ssl.SSLError, ValueError):
                is_named = _name_in(own.certificates()[1]) == node_id
        return replace(own, check_names=bool(is_named))

    def check(self, node_id: str, transport: asyncio.BaseTransport) -> None:
        """Raise `MalformedError` if the certificate of this connection is not that of this node."""
        # There is none if the context does not ask for one.
        name = _name_in(transport.get_extra_info("peercert") or {})
        if self.check_names and name != node_id:
            raise MalformedError(
                f"its certificate is for {name or 'no name'}: give {node_id} one with the common "
                f"name {node_id}"
            )

    def certificates(self) -> tuple[Certificate, Certificate]:
        """Return the certificates that this node shows to those who connect, and to other nodes.

        A context shows its certificate only to the other side, so both shake hands in memory.
        Raises `ssl.SSLError` if they do not trust each other, and `ValueError` if they never agree.
        """
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        connecting = self.connecting.wrap_bio(back, there, server_hostname=self.host)
        listening = self.listening.wrap_bio(there, back, server_side=True)
        for side in (connecting, listening) * 4:  # some elliptic curves need more steps
            with suppress(ssl.SSLWantReadError):
                ssl.SSLObject.do_handshake(side)  # the context's own class would log a failure
        return connecting.getpeercert() or {}, listening.getpeercert() or {}


def host_in_certificate(host: str) -> str:
    """Return a host without a last dot, and without the zone of an IPv6 address."""
    return host.rstrip(".").partition("%")[0]


def _name_in(certificate: Certificate) -> str:
    """Return the common names in a certificate."""
    subject = certificate.get("subject", ())
    return " ".join(value for ((kind, value), *_) in subject if kind == "commonName")


def warning_of_end(tls: TLS, now: float) -> tuple[str, bool]:
    """Return a warning about this node's certificates, and whether they are unusable already.

    That of its CA counts, too. `now` is in seconds since 1970.
    """
    try:
        shown = tls.certificates()
    except ssl.SSLCertVerificationError as error:
        if error.verify_code != X509_V_ERR_CERT_HAS_EXPIRED:
            return f"its own certificate is not valid: {problem_of(error)}", True
        return (
            "its certificate has ended, or that of its authority. Renew it: nobody can connect",
            True,
        )
    except (ssl.SSLError, ValueError):
        return "", False
    for each in _with_signers(tls, shown):
        lifetime = _end_of(each) - ssl.cert_time_to_seconds(each["notBefore"])
        if _end_of(each) - now < min(WARN_BEFORE, lifetime / 10):
            return (
                f"the certificate of {_name_in(each)} ends on {each['notAfter']}: renew it",
                False,
            )
    return "", False


def first_end(tls: TLS) -> int:
    """Return when the first certificate of this node ends, or that of its authority.

    In seconds since 1970, or 0 if one has ended already.
    """
    try:
        return min(map(_end_of, _with_signers(tls, tls.certificates())), default=0)
    except (ssl.SSLError, ValueError):
        return 0


def _with_signers(tls: TLS, shown: Iterable[Certificate]) -> Iterator[Certificate]:
    """Yield these certificates, each with the newest one of its authority."""
    trusted: list[Certificate] = tls.connecting.get_ca_certs()  # pyright: ignore[reportAssignmentType] - as documented
    for own in filter(None, shown):
        yield own
        signers = [each for each in trusted if each["subject"] == own["issuer"]]
        yield from sorted(signers, key=_end_of)[-1:]


def _end_of(certificate: Certificate) -> int:
    return ssl.cert_time_to_seconds(certificate["notAfter"])


async def watch_certificates(node_id: str, tls: TLS, ended: Callable[[], Awaitable[None]]) -> None:
    """Log when this node's certificates end soon. Never returns.

    Once one has become unusable, await `ended` each time: this node has only its old connections,
    so another one should lead. Custom contexts may trust only other nodes, and never their own.
    """
    said, was_never_usable = warning_of_end(tls, time.time())  # it was logged at the start
    while True:
        await asyncio.sleep(LOOK_EVERY)
        warning, is_unusable = warning_of_end(tls, time.time())
        if warning not in {"", said}:
            log.warning("%s: %s", node_id, warning)
        said = warning
        was_never_usable &= is_unusable
        if is_unusable and not was_never_usable:
            await ended()


def client_certificate_hint(context: ssl.SSLContext | None) -> str:
    """Return a sentence to append to an error if a client's own certificate is not valid.

    A node that refuses a certificate just closes the connection, so the client must check itself.
    """
    if not isinstance(context, _FreshContext):
        return ""
    try:
        connecting = _read(ssl.PROTOCOL_TLS_CLIENT, context.files)
        connecting.check_hostname, connecting.verify_mode = False, ssl.CERT_NONE
        TLS(_read(ssl.PROTOCOL_TLS_SERVER, context.files), connecting, host=CLIENT).certificates()
    except ssl.SSLCertVerificationError as error:
        return f". Check {context.files.certificate}: {problem_of(error)}"
    except (ssl.SSLError, ValueError, MisuseError):
        pass
    return ""


@dataclass(frozen=True, slots=True)
class TLSFiles:
    """`[tls]` of a cluster file. `{node}` in a path stands for a node's ID, or for `client`."""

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
        """The files of this node, or of a client."""
        return TLSFiles(*(Path(str(path).replace("{node}", name)) for path in self.paths))

    def load(self, name: str) -> TLS:
        """Read the files of this node. Raises `MisuseError`, which names the file at fault."""
        files = self.named(name)
        listening = _FreshContext(ssl.PROTOCOL_TLS_SERVER, files)
        return TLS(listening, _FreshContext(ssl.PROTOCOL_TLS_CLIENT, files), check_names=True)

    def load_client(self) -> ssl.SSLContext:
        """Read the files of a client. Raises `MisuseError`, which names the file at fault."""
        files = self.named(CLIENT)
        if _is_pipe(files.key):  # as from a secret manager
            return _read_once(ssl.PROTOCOL_TLS_CLIENT, files)
        return _FreshContext(ssl.PROTOCOL_TLS_CLIENT, files)


class _FreshContext(ssl.SSLContext):
    """A context that reads its files again when they have changed, so renewals need no restart."""

    def __init__(self, _: int, files: TLSFiles) -> None:
        self.files = files
        self._read_at: list[tuple[int, int]] = []
        self._said = ""
        _require_no_pipe(files.key)
        self._refresh()

    def _refresh(self) -> None:
        """Read the files if they have changed. Raises `MisuseError`, which names one at fault."""
        try:
            found = [(each.st_mtime_ns, each.st_ino) for each in map(Path.stat, self.files.paths)]
        except OSError as error:
            raise _unusable(error.filename, error.strerror) from error
        if found != self._read_at:
            self._latest, self._read_at = _read(self.protocol, self.files), found
            self.load_verify_locations(self.files.authority)  # for `get_ca_certs`

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Begin a connection. asyncio and uvloop call this for each one."""
        try:
            self._refresh()
        except MisuseError as error:  # perhaps they are being replaced at this moment
            if str(error) != self._said:
                self._said = str(error)
                log.warning("the former certificates stay in use: %s", error)
        self._latest.sslobject_class = self.sslobject_class
        return self._latest.wrap_bio(incoming, outgoing, server_side, server_hostname, session)


def _unusable(path: object, reason: str | None) -> MisuseError:
    return MisuseError(f"cannot use {path}: {reason}. See [tls] in cluster.toml")


def _is_pipe(path: Path) -> bool:
    with suppress(OSError):  # reading it reports the error
        return path.is_fifo()
    return False


def _require_no_pipe(*paths: Path) -> None:
    for path in filter(_is_pipe, paths):
        raise _unusable(path, "it is read more than once, so it must be a regular file")


def _read(protocol: int, files: TLSFiles) -> ssl.SSLContext:
    """Make a context of these files. Raises `MisuseError`, which names the one at fault."""
    _require_no_pipe(files.authority, files.certificate)
    wrong_phrase = ""

    def pass_phrase() -> str:
        if PHRASE_VARIABLE not in os.environ:
            reason = (
                f"it has a pass phrase. Put that into the environment variable {PHRASE_VARIABLE}"
            )
            raise _unusable(files.key, reason)
        nonlocal wrong_phrase
        wrong_phrase = f"its pass phrase is not that in {PHRASE_VARIABLE}"
        return os.environ[PHRASE_VARIABLE]

    def load_key(path: Path) -> None:
        context.load_cert_chain(files.certificate, path, pass_phrase)

    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate authority is enough
    steps: tuple[tuple[str, Callable[[Path], None]], ...] = (
        ("certificate", context.load_verify_locations),
        ("certificate", ssl.SSLContext(protocol).load_verify_locations),  # only to see what it is
        ("private key", load_key),
    )
    for path, (what, load) in zip(files.paths, steps, strict=True):
        try:
            load(path)
        except OSError as error:
            reason = error.strerror
            if isinstance(error, ssl.SSLError):
                reason = wrong_phrase or f"it must hold a {what} in PEM form"
                if error.reason == "KEY_VALUES_MISMATCH":
                    reason = f"it is not the key of the first certificate in {files.certificate}"
                elif (error.reason or "").endswith(("_TOO_SMALL", "_TOO_WEAK")):
                    reason = f"OpenSSL finds it too weak ({error.reason}). Make a stronger one"
            raise _unusable(path, reason) from error
    return context


_read_once = cache(_read)


def problem_of(error: ssl.SSLError) -> str:
    """Describe what is wrong with the other side, and what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        otherwise = "let one authority sign all of them, and name it in [tls] everywhere"
        remedy = REMEDIES.get(error.verify_code, otherwise)
        return f"certificate verify failed ({error.verify_message.rstrip('.')}): {remedy}"
    reason = error.reason or str(error)
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it shows no certificate: give it one in [tls] of its cluster.toml"
    if "ALERT" in reason:
        return f"it does not take our certificate ({reason})"
    return f"it does not speak TLS ({reason}): use [tls] everywhere or nowhere"
