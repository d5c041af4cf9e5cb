"""Finds the sockets of a listener among all descriptors of the process, without changing any.

A list of them would miss a socket that another thread has just accepted at the time of a fork.
"""

import _socket
import os
import socket
from collections.abc import Collection
from contextlib import suppress
from typing import Final

ANY_HOST: Final[dict[int, str]] = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}  # noqa: S104 - nothing listens here

NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)


def sockets_at(addresses: Collection[tuple[str, int]]) -> list[int]:
    """Return the listening and accepted sockets of the listeners with these hosts and ports."""
    if not addresses:
        return []
    found: list[int] = []
    for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208 - names are all we want
        with suppress(OSError):  # most descriptors are not sockets
            if _is_tcp_socket_at(descriptor, addresses):
                found.append(descriptor)
    return found


def _is_tcp_socket_at(descriptor: int, addresses: Collection[tuple[str, int]]) -> bool:
    """Whether this is a TCP socket with one of these addresses. Raises `OSError` for other files.

    Wrapping a descriptor makes it non-blocking under gevent, or if there is a default timeout. The
    unpatched class leaves it alone if it is declared non-blocking. Where that is not possible, we
    skip blocking descriptors, which are not asyncio's.
    """
    if not NONBLOCK and os.get_blocking(descriptor):
        return False
    # The arguments are the family (-1 to detect it), the type, the protocol and the descriptor.
    borrowed = _socket.socket(-1, socket.SOCK_STREAM | NONBLOCK, 0, descriptor)
    try:
        kind = borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        if borrowed.family not in ANY_HOST or kind != socket.SOCK_STREAM:
            return False
        host, port = borrowed.getsockname()[:2]
        return (host, port) in addresses or (ANY_HOST[borrowed.family], port) in addresses
    finally:
        borrowed.detach()  # so that the descriptor stays open
