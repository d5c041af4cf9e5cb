"""Finds the sockets of a listener among all descriptors of the process, without changing any.

asyncio reveals an accepted socket only after its TLS handshake, so there is no list of them.
"""

import _socket
import os
import socket
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

ANY_HOST: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}  # noqa: S104 - nothing listens here

NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)


class LocalSocket(NamedTuple):
    """A TCP socket of this process, and its local address."""

    descriptor: int
    family: int
    host: str
    port: int
    is_connected: bool


def sockets_at(addresses: Collection[tuple[str, int]]) -> Iterator[LocalSocket]:
    """Yield the listening and accepted sockets of the listeners with these hosts and ports."""
    if not addresses:
        return
    for name in os.listdir("/dev/fd"):  # noqa: PTH208 - names are all we want
        found = None
        with suppress(OSError):  # most descriptors are not sockets
            found = _describe(int(name))
        if found is not None:
            hosts = found.host, ANY_HOST[socket.AddressFamily(found.family)]
            if any((host, found.port) in addresses for host in hosts):
                yield found


def _describe(descriptor: int) -> LocalSocket | None:
    """Describe a TCP socket, or return None. Raises `OSError` for other files.

    Wrapping a descriptor makes it non-blocking under gevent, or if there is a default timeout. The
    unpatched class leaves it alone if it is declared non-blocking. Where that is not possible, we
    skip blocking descriptors, which are not asyncio's.
    """
    if not NONBLOCK and os.get_blocking(descriptor):
        return None
    borrowed = _socket.socket(-1, socket.SOCK_STREAM | NONBLOCK, 0, descriptor)
    try:
        kind = borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        if borrowed.family not in ANY_HOST or kind != socket.SOCK_STREAM:
            return None
        host, port = borrowed.getsockname()[:2]
        is_listening = borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        return LocalSocket(descriptor, borrowed.family, host, port, not is_listening)
    finally:
        borrowed.detach()
