"""Which Unix user has opened a loopback connection, as Linux reports it: see sock_diag(7).

Without a secret or TLS, a node admits only those who could also read its data directory.
"""

import errno
import os
import socket
import struct
import sys
from typing import Final, NamedTuple, TypeAlias

from paxos.runtime._process.resources import shortage_in

REMEDY: Final = "Give the cluster a secret (`paxos secret FILE`), or set insecure = true"

ROOT: Final = 0

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_NLMSG_ERROR: Final = 2
_TCP_ESTABLISHED: Final = 1
_ALL_STATES: Final = 0xFFFFFFFF
_LOOPBACK_INTERFACE: Final = 1
_NO_COOKIE: Final = b"\xff" * 8
_REPLY_BYTES: Final = 8192

_HEADER: Final = struct.Struct("=IHH8x")
"""`nlmsghdr`: the length, the type and the flags."""

_REQUEST: Final = struct.Struct("=BB2xIHH16s16sI8s")
"""`inet_diag_req_v2`: the family, protocol, states, ports, addresses, interface and cookie."""

_REPLY: Final = struct.Struct("=xB62xII")
"""`inet_diag_msg`: the state, the user and the inode."""

_ERROR: Final = struct.Struct("=i")

_Endpoint: TypeAlias = tuple[str, int]


class _Socket(NamedTuple):
    state: int
    user: int
    inode: int


def why_unidentifiable(listener: socket.socket) -> str:
    """Return why the kernel will not name the users of this listener, or an empty string.

    Raises `OSError` for a shortage, which may pass, and so must not leave the node open.
    """
    if sys.platform != "linux":
        return "only Linux reports them"
    host, port = listener.getsockname()[:2]
    try:
        # A kernel without `tcp_diag` answers as for a closed socket, so ask for one that exists.
        found = _look_up(listener.family, (host, port), (host, 0))
    except OSError as error:
        if shortage_in(error):
            raise
        return f"AF_NETLINK: {error.strerror}"
    return "the kernel lacks tcp_diag" if found is None else ""


def why_refused(connection: socket.socket) -> str:
    """Return why the user at the other end may not connect, or "". Raises `OSError`."""
    own_user = os.geteuid()
    user = _user_of(connection)
    if user in (own_user, ROOT):
        return ""
    who = "an unknown user" if user is None else f"user {user}"
    return (
        f"without a secret, this node admits only its own Unix user ({own_user}) and root, but not "
        f"{who}. {REMEDY}"
    )


def _user_of(connection: socket.socket) -> int | None:
    """Return the owner of the other end, or None if that is closed, or not on this host."""
    try:
        other_end = connection.getpeername()[:2]
    except OSError:  # it was reset
        return None
    found = _look_up(connection.family, other_end, connection.getsockname()[:2])
    # A closed socket is reported as root's, while its data can still be read. Once it is gone, the
    # kernel reports any listener on its port instead.
    if found is None or found.state != _TCP_ESTABLISHED or not found.inode:
        return None
    return found.user


def _look_up(family: socket.AddressFamily, local: _Endpoint, remote: _Endpoint) -> _Socket | None:
    """Find a TCP socket in the kernel's hash table. Raises `OSError`."""
    local_host, local_port = local
    remote_host, remote_port = remote
    request = _REQUEST.pack(
        family,
        socket.IPPROTO_TCP,
        _ALL_STATES,
        socket.htons(local_port),
        socket.htons(remote_port),
        socket.inet_pton(family, local_host),
        socket.inet_pton(family, remote_host),
        _LOOPBACK_INTERFACE,
        _NO_COOKIE,
    )
    header = _HEADER.pack(_HEADER.size + _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.setblocking(False)  # the reply is there when `send` returns
        kernel.send(header + request)
        reply = kernel.recv(_REPLY_BYTES)
    _, kind, _ = _HEADER.unpack_from(reply)
    if kind == _SOCK_DIAG_BY_FAMILY:
        return _Socket(*_REPLY.unpack_from(reply, _HEADER.size))
    code = -_ERROR.unpack_from(reply, _HEADER.size)[0] if kind == _NLMSG_ERROR else errno.EPROTO
    if code == errno.ENOENT:
        return None
    raise OSError(code, os.strerror(code))
