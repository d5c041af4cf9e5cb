"""Listens for connections, and logs why some are refused."""

import asyncio
import errno
import logging
import os
import socket
import ssl
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import IPv6Address
from typing import TypeAlias
from weakref import WeakSet

from paxos._engine.pacing.timeouts import DEFAULT_TIMING, stretched
from paxos._forks import delaying_forks, keep_from_children
from paxos.errors import MisuseError
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster, warn_of_unreachable
from paxos.runtime._config.network import Listening
from paxos.runtime._config.tls import TLS, expiry_warning, problem_of
from paxos.runtime._errors import AddressTakenError
from paxos.runtime._sockets.descriptors import sockets_at
from paxos.runtime._sockets.dial import look_up, set_tcp_options
from paxos.timing import Timing

HANDSHAKE_TIMEOUT = 5.0
"""Seconds that a new connection may take to send its handshake."""

LOST_TIMEOUT = 30
"""Seconds after which an unresponsive connection is closed.

A host that loses power never closes its connections. The timeout also applies to a remote end that
stops reading.
"""

LOG_INTERVAL = 60.0
"""The minimum number of seconds between log lines about the same peer or client."""

MAX_LINES = 10
"""The maximum number of refusals that are logged per interval."""

log = logging.getLogger("paxos.runtime")

_listeners: WeakSet[asyncio.Server] = WeakSet()


def _descriptors() -> list[int]:
    """Return the listening and accepted sockets of all open listeners."""
    addresses: set[tuple[str, int]] = set()
    for listener in _listeners:
        for sock in listener.sockets or ():
            with suppress(OSError):  # another thread was closing it at the fork
                addresses.add(sock.getsockname()[:2])
    return sockets_at(addresses)


keep_from_children(_descriptors, _listeners.clear)


MAX_OVERFLOW = 64
"""How many connections beyond the limit are accepted, to find out who they are."""


def free_addresses(count: int) -> list[Address]:
    """Return distinct loopback addresses whose ports were free a moment ago."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for sock in sockets:
            sock.bind(("127.0.0.1", 0))
        return [Address("127.0.0.1", sock.getsockname()[1]) for sock in sockets]


def connection_limit(cluster: Cluster) -> int:
    """Return the connection limit, leaving file descriptors for the disk and outgoing links."""
    if not hasattr(os, "sysconf"):  # Windows
        return cluster.connections
    descriptors = os.sysconf("SC_OPEN_MAX")  # -1 if there is no limit
    if descriptors < 0:
        return cluster.connections
    return min(cluster.connections, descriptors // 2)


def advice_for(protocol: str, cluster: Cluster, node_id: str) -> str:
    """Return the error message for an HTTP or TLS client that the Paxos port cannot serve."""
    if protocol == "TLS":
        return (
            "received a TLS handshake, but this node does not use TLS: use a secret or [tls] "
            "everywhere or nowhere"
        )
    if not cluster.is_log:
        remedy = "use `paxos status`"
    elif cluster.http is None:
        remedy = "add [http] to cluster.toml for /livez, /readyz and /metrics"
    else:
        address = cluster.http.at(cluster.bind(node_id))
        remedy = f"/livez, /readyz and /metrics are at http://{address}"
    return f"received an HTTP request, but this port is for nodes and clients: {remedy}"


class Refusals:
    """A rate-limited log of refused connections, so that clients cannot flood the log."""

    def __init__(self, cluster: Cluster, node_id: str) -> None:
        self._cluster = cluster
        self._node_id = node_id
        self._logged: set[str] = set()
        self._quiet_until = 0.0
        self._suppressed = 0

    def log_failures(self, context: ssl.SSLContext) -> None:
        """Log failed TLS handshakes, which asyncio does not report."""
        log_refusal = partial(self.log, "a connection")
        cluster = self._cluster
        node_id = self._node_id

        class Handshake(ssl.SSLObject):
            def do_handshake(self) -> None:
                try:
                    super().do_handshake()
                except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                    raise  # the handshake continues later
                except ssl.SSLError as error:
                    if error.reason == "HTTP_REQUEST":
                        log_refusal(advice_for("HTTP", cluster, node_id))
                    else:
                        log_refusal(problem_of(error))
                    raise

        # The context creates an instance of this class for each connection.
        context.sslobject_class = Handshake

    def log(self, who: str, reason: str) -> None:
        """Log a refusal, unless one was logged for the same peer or client recently."""
        now = asyncio.get_running_loop().time()
        if now >= self._quiet_until:
            self._quiet_until = now + LOG_INTERVAL
            self._logged.clear()
        if who in self._logged or len(self._logged) >= MAX_LINES:
            self._suppressed += 1
            return
        self._logged.add(who)
        more = f" ({self._suppressed} more were refused earlier)" if self._suppressed else ""
        self._suppressed = 0
        log.warning("%s refuses %s: %s%s", self._node_id, who, reason, more)


Start: TypeAlias = Callable[[asyncio.Server], Awaitable[None]]
"""Starts accepting connections on the sockets of a server."""


async def _start_serving(server: asyncio.Server) -> None:
    await server.start_serving()


async def listen(
    cluster: Cluster,
    node_id: str,
    connected: Callable[[], asyncio.BaseProtocol],
    tls: ssl.SSLContext | None = None,
    start: Start = _start_serving,
) -> Listening:
    """Listen at this node's address.

    Raises `AddressTakenError`, or `MisuseError` for a bad bind.
    """
    bind = cluster.bind(node_id)
    try:
        if cluster.network is not None:
            cluster.network.check(has_tls=tls is not None)
            return await cluster.network.listen(connected, cluster.addresses[node_id])
        return await listen_at(bind, connected, tls, start, cluster.timing)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise AddressTakenError(
                f"{bind} is taken: stop the process that listens there, or give {node_id} another "
                "address"
            ) from error
        raise MisuseError(
            f"cannot listen at {bind}: {error.strerror or error}. Run {node_id} on the host with "
            "that address. If this is the right host (behind NAT, for example), set bind = "
            f'"0.0.0.0:{bind.port}" in its cluster.toml'
        ) from error


async def listen_at(
    bind: Address,
    connected: Callable[[], asyncio.BaseProtocol],
    tls: ssl.SSLContext | None = None,
    start: Start = _start_serving,
    timing: Timing = DEFAULT_TIMING,
) -> asyncio.Server:
    """Listen on an address. Forked children do not inherit the socket. Raises `OSError`."""
    handshake_timeout = None if tls is None else stretched(HANDSHAKE_TIMEOUT, timing)
    hosts = await _hosts(bind)
    with delaying_forks():
        listener = await asyncio.get_running_loop().create_server(
            connected,
            hosts,
            bind.port,
            ssl=tls,
            ssl_handshake_timeout=handshake_timeout,
            start_serving=False,  # `start` does that, once the socket options are set
        )
        _listeners.add(listener)
    try:
        for sock in listener.sockets:
            _enable_keepalive(sock)
        await start(listener)
    except BaseException:  # including cancellation: the caller has no reference to close
        _close(listener)
        raise
    return listener


async def _hosts(bind: Address) -> list[str]:
    """Return the IP addresses to listen on. Raises `OSError`.

    On a host without IPv6, this skips `::1` (from `localhost`) and `::`.
    """
    hosts = [bind.host]
    if bind.ip is None:
        resolved = await look_up(bind, max_wait=None)  # a listener would keep an old address
        hosts = sorted({str(socket_address[0]) for *_, socket_address in resolved})
    elif bind.ip == IPv6Address("::"):
        hosts.append("0.0.0.0")  # noqa: S104 - asyncio would listen on IPv6 alone
    local_hosts = [host for host in hosts if _is_local(host)]
    return local_hosts or hosts


def _is_local(host: str) -> bool:
    """Return whether this IP address belongs to this host."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with delaying_forks(), socket.socket(family) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}
    return True


def _enable_keepalive(listener: socket.socket) -> None:
    """Detect dead connections. Accepted sockets inherit these options from the listener."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    set_tcp_options(
        listener,
        TCP_KEEPIDLE=LOST_TIMEOUT // 3,
        TCP_KEEPALIVE=LOST_TIMEOUT // 3,  # the same on macOS
        TCP_KEEPINTVL=LOST_TIMEOUT // 3,
        TCP_USER_TIMEOUT=LOST_TIMEOUT * 1000,  # also covers unacknowledged data
    )


def warn_if_open(cluster: Cluster, node_id: str, tls: TLS | None) -> None:
    """Warn about unreachable addresses, expiring certificates and unauthenticated links."""
    if cluster.network is not None:  # it vouches for its senders
        return
    warn_of_unreachable(cluster.addresses)
    bind = cluster.bind(node_id)
    if tls is None and not bind.is_loopback:
        log.warning(
            "%s listens at %s, and its links are unauthenticated: anyone who reaches "
            "this port can impersonate any node. Give the cluster a secret",
            node_id,
            bind,
        )
    if tls is None:
        return
    if cluster.allows_plaintext:
        log.warning(
            "%s is still open: a connection without TLS has all rights. Once all clients have "
            "tokens, remove allow_plaintext from [access] in cluster.toml",
            node_id,
        )
    warning, _ = expiry_warning(tls, time.time())
    if warning:
        log.warning("%s: %s", node_id, warning)
    if not tls.check_names:
        log.warning(
            "%s does not check the names in certificates: anyone with a valid certificate can "
            "impersonate any node. Use [tls] in cluster.toml, or set TLS.check_names",
            node_id,
        )


async def stop_listening(listener: Listening) -> None:
    """Stop accepting connections.

    Closing a listener after it accepts a socket but before the socket has a transport would leak
    that socket. To avoid this, stop reading first, and close one event loop iteration later.
    """
    loop = asyncio.get_running_loop()
    for sock in getattr(listener, "sockets", ()):  # only TCP has any
        loop.remove_reader(sock.fileno())
    try:
        await asyncio.sleep(0)  # connections accepted just now get their transport
    finally:
        _close(listener)


def _close(listener: Listening) -> None:
    with delaying_forks():  # a server forgets its sockets before it closes them
        listener.close()
