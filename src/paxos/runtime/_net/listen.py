"""Listens for connections, and logs why some are refused."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import ssl
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import IPv6Address
from weakref import WeakKeyDictionary

from paxos.durable.forks import keep_from_children
from paxos.errors import MisuseError
from paxos.runtime._net.dial import look_up, set_tcp_options
from paxos.runtime.cluster_file import Address, Cluster, warn_of_unreachable
from paxos.runtime.tls import TLS, problem_of, warning_of_end

HANDSHAKE_TIMEOUT = 5.0
"""How many seconds a new connection may take to send its greeting."""

LOST_TIMEOUT = 30
"""After how many seconds a connection ends whose other side acknowledges nothing, because a
computer that loses power closes none. The same holds for one that does not read what waits for it.
"""

QUIET = 60.0
"""Seconds between two lines about the same kind of connection."""

MAX_LINES = 10
"""The most lines about refused connections in that time."""

log = logging.getLogger("paxos.runtime")

_ports: WeakKeyDictionary[asyncio.Server, int] = WeakKeyDictionary()
"""The port of each listener."""


def _sockets(ports: Collection[int]) -> Iterator[socket.socket]:
    """Yield our listeners at these ports, and the connections that others have opened to them."""
    for name in os.listdir("/dev/fd") if ports else ():  # noqa: PTH208 - names are all we want
        with suppress(OSError):  # most handles are no sockets
            borrowed = socket.socket(fileno=int(name))
            try:
                own = borrowed.getsockname()
                if isinstance(own, tuple) and own[1] in ports:
                    yield borrowed
            finally:
                borrowed.detach()


keep_from_children(lambda: [each.fileno() for each in _sockets({*_ports.values()})])


def count_connections(hosts: Collection[str], port: int) -> int:
    """Count the connections that others have to our listener at these hosts and this port."""
    is_anywhere = not {"0.0.0.0", "::"}.isdisjoint(hosts)  # noqa: S104 - nothing listens here
    return sum(
        is_anywhere or each.getsockname()[0] in hosts
        for each in _sockets({port})
        if not each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
    )


MAX_WITHOUT_ROOM = 64
"""Connections beyond the limit that may greet, only to hear that there are too many."""

TOO_MANY = (
    "too many connections (see `connections` in cluster.toml, and `ulimit -n`): ask another node, "
    "or later"
)


class AddressTakenError(MisuseError):
    """Another program listens at this node's address."""


def connection_limit(cluster: Cluster) -> int:
    """How many connections a node may have. Its disk and its links need file handles, too."""
    handles = os.sysconf("SC_OPEN_MAX")  # -1 if there is no limit
    return cluster.connections if handles < 0 else min(cluster.connections, handles // 2)


def advice_for(protocol: str, cluster: Cluster, node_id: str) -> str:
    """Return what to tell somebody who speaks HTTP or TLS to the port for nodes and clients."""
    if protocol == "TLS":
        return "it speaks TLS, and this node does not: use [tls] everywhere or nowhere"
    if not cluster.is_log:
        remedy = "ask with `paxos status`"
    elif cluster.http is None:
        remedy = "put [http] into cluster.toml for /livez, /readyz and /metrics"
    else:
        address = cluster.http.at(cluster.bind(node_id))
        remedy = f"/livez, /readyz and /metrics are at http://{address}"
    return f"it speaks HTTP, and this port is for nodes and clients: {remedy}"


class Refusals:
    """Logs why connections are refused: one line for many, so that clients cannot fill the log."""

    def __init__(self, cluster: Cluster, node_id: str) -> None:
        self._cluster = cluster
        self._node_id = node_id
        self._named: set[str] = set()
        self._quiet_until = 0.0
        self._more = 0

    def log_failures(self, context: ssl.SSLContext, is_full: Callable[[], bool]) -> None:
        """Log why a TLS handshake fails, because asyncio does not report it.

        It also fails if there are too many connections: none is reported before its handshake.
        """
        refused = partial(self.log, "a connection")
        cluster, node_id = self._cluster, self._node_id

        class Handshake(ssl.SSLObject):
            def do_handshake(self) -> None:
                if is_full():
                    refused(TOO_MANY)
                    raise ssl.SSLError(TOO_MANY)
                try:
                    super().do_handshake()
                except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
                    raise  # it goes on later
                except ssl.SSLError as error:
                    is_http = error.reason == "HTTP_REQUEST"
                    refused(advice_for("HTTP", cluster, node_id) if is_http else problem_of(error))
                    raise

        context.sslobject_class = Handshake

    def log(self, who: str, reason: str) -> None:
        """Log a refusal, unless there was a line about the same `who` recently."""
        now = asyncio.get_running_loop().time()
        if now >= self._quiet_until:
            self._quiet_until = now + QUIET
            self._named.clear()
        if who in self._named or len(self._named) >= MAX_LINES:
            self._more += 1
            return
        self._named.add(who)
        more, self._more = f" ({self._more} more were refused before)" if self._more else "", 0
        log.warning("%s refuses %s: %s%s", self._node_id, who, reason, more)


async def listen(
    cluster: Cluster,
    node_id: str,
    connected: Callable[[], asyncio.BaseProtocol],
    tls: ssl.SSLContext | None = None,
) -> asyncio.Server:
    """Listen at this node's address.

    Raises `AddressTakenError`, or `MisuseError` for a bad bind.
    """
    bind = cluster.bind(node_id)
    try:
        return await listen_at(bind, connected, tls)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise AddressTakenError(
                f"{bind} is taken: stop what listens there, or give {node_id} another address"
            ) from error
        raise MisuseError(
            f"cannot listen at {bind}: {error.strerror or error}. Run {node_id} on the machine "
            f"with that address. If this is it, and others reach it there, put "
            f'bind = "0.0.0.0:{bind.port}" into its cluster.toml'
        ) from error


async def listen_at(
    bind: Address,
    connected: Callable[[], asyncio.BaseProtocol],
    tls: ssl.SSLContext | None = None,
) -> asyncio.Server:
    """Listen at an address, in this process and not in those that it forks. Raises `OSError`."""
    patience = None if tls is None else HANDSHAKE_TIMEOUT
    listener = await asyncio.get_running_loop().create_server(
        connected,
        await _hosts(bind),
        bind.port,
        ssl=tls,
        ssl_handshake_timeout=patience,
        start_serving=False,
    )
    _ports[listener] = bind.port
    try:
        for sock in listener.sockets:
            _notice_who_is_lost(sock)
        await listener.start_serving()
    except BaseException:  # a cancellation, too: nobody else could close it
        listener.close()
        raise
    return listener


async def _hosts(bind: Address) -> list[str]:
    """Return the IP addresses at which to listen. Raises `OSError`.

    Without IPv6, a machine lacks the `::1` of `localhost`, and `::`.
    """
    hosts = [bind.host]
    if bind.ip is None:
        hosts = sorted({str(found[4][0]) for found in await look_up(bind)})
    elif bind.ip == IPv6Address("::"):
        hosts.append("0.0.0.0")  # noqa: S104 - asyncio would listen on IPv6 alone
    return [host for host in hosts if _is_here(host)] or hosts


def _is_here(host: str) -> bool:
    """Return whether this machine has this IP address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}
    return True


def _notice_who_is_lost(listener: socket.socket) -> None:
    """Limit how long connections outlive their other side. They inherit the listener's options."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    set_tcp_options(
        listener,
        TCP_KEEPIDLE=LOST_TIMEOUT // 3,
        TCP_KEEPALIVE=LOST_TIMEOUT // 3,  # the same on macOS
        TCP_KEEPINTVL=LOST_TIMEOUT // 3,
        TCP_USER_TIMEOUT=LOST_TIMEOUT * 1000,  # also while data is under way
    )


def warn_if_open(cluster: Cluster, node_id: str, tls: TLS | None) -> None:
    """Log a warning if others cannot reach this node, or will not, or can impersonate any node."""
    warn_of_unreachable(cluster.addresses)
    bind = cluster.bind(node_id)
    if tls is None and not bind.is_loopback:
        log.warning(
            "%s listens at %s, and its links are unauthenticated: anyone who reaches "
            "this port can impersonate any node. See [tls] in cluster.toml",
            node_id,
            bind,
        )
    if tls is None:
        return
    warning, _ = warning_of_end(tls, time.time())
    if warning:
        log.warning("%s: %s", node_id, warning)
    if not tls.check_names:
        log.warning(
            "%s does not check the names in certificates: anyone who has one can impersonate any "
            "node. Use [tls] in cluster.toml, or check_names of TLS",
            node_id,
        )


async def stop_listening(listener: asyncio.Server) -> None:
    """Accept no more connections.

    Closing a listener between a connection's arrival and its attachment would leak the connection.
    So its sockets are no longer read, and are closed one turn of the loop later.
    """
    loop = asyncio.get_running_loop()
    for sock in listener.sockets:
        loop.remove_reader(sock.fileno())
    try:
        await asyncio.sleep(0)  # connections accepted just now get their transport
    finally:
        listener.close()
