"""Accepts connections at a pace that leaves the event loop free for heartbeats.

An `asyncio.Server` cannot be paused, starts any number of TLS handshakes at once, and does not
report those that fail. So a node accepts its own sockets. Connections that it is not ready for wait
in the kernel's backlog, where they cost nothing.

The pace is a count, not a time, because most of the work happens in later iterations.
"""

import asyncio
import logging
import os
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from paxos._engine.pacing.timeouts import DEFAULT_TIMING, stretched
from paxos._wire.protocol import RefusalKind, Refused
from paxos.runtime._config.secret import MISSING_SECRET, SecretContext
from paxos.runtime._sockets import listen, local_users
from paxos.runtime._sockets.dial import set_tcp_options
from paxos.runtime._sockets.protocol import HANDSHAKE_BYTES, encode
from paxos.timing import Timing

BACKLOG = 4096
"""Connections that may wait in the kernel, which can lower this (`net.core.somaxconn`)."""

ACCEPTS_PER_ITERATION = 32
TLS_HANDSHAKES_PER_ITERATION = 8

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection. A plaintext one starts with a zero."""

RETRY_DELAY = 0.1
"""Seconds without accepting after an error, such as a lack of file descriptors."""

log = logging.getLogger("paxos.runtime")


class AcceptLoop:
    """Accepts connections while there is room, and gives each one a protocol."""

    def __init__(
        self,
        make_protocol: Callable[[], asyncio.BaseProtocol],
        tls: ssl.SSLContext | None,
        room: Callable[[], int],
        on_error: Callable[[OSError], None],
        *,
        on_refusal: Callable[[str], None],
        allows_plaintext: bool = False,
        is_private: bool = False,
        timing: Timing = DEFAULT_TIMING,
    ) -> None:
        """`room` returns how many more protocols may be connected. Call `resume` when it grows.

        If it `is_private`, only this process's user and root get a protocol without TLS.
        """
        self._make_protocol = make_protocol
        self._tls = tls
        self._allows_plaintext = allows_plaintext
        self._checks_users = is_private and tls is None
        self._timing = timing
        self._room = room
        self._on_error = on_error
        self._on_refusal = on_refusal
        self._loop = asyncio.get_running_loop()
        self._listeners: list[socket.socket] = []
        self._is_paused = True
        self._is_behind = False
        """Whether the last attempt to accept may have left connections in the backlog."""

        self._tls_turns = asyncio.Semaphore(TLS_HANDSHAKES_PER_ITERATION)
        """Limits how many TLS handshakes start in one event loop iteration."""

        self._opening: dict[asyncio.Task[None], socket.socket] = {}
        """Accepted sockets whose protocols are not connected yet, by the task that opens them."""

        self._handed_over: set[socket.socket] = set()
        """Those of them that a transport will close."""

        self._plaintext: set[socket.socket] = set()
        """Those of them that are about to be connected without TLS, and must not be canceled.

        uvloop would close the transport without telling its protocol, whose next write would raise.
        """

    async def start(self, server: asyncio.Server) -> None:
        """Accept on the sockets of a server that is bound, but not serving. Raises `OSError`."""
        if not server.sockets:  # an in-memory network has none
            await server.start_serving()
            return
        try:
            for bound in server.sockets:
                listener = socket.socket(fileno=os.dup(bound.fileno()))
                self._listeners.append(listener)
                listener.setblocking(False)
                listener.listen(BACKLOG)
            if self._checks_users:
                self._checks_users = _can_check_users(self._listeners[0])
        except OSError:
            self._close_listeners()
            raise
        self.resume()

    def resume(self) -> None:
        """Accept connections again, if there is room."""
        if self._is_paused and self._has_room:
            self._is_paused = False
            for listener in self._listeners:
                self._loop.add_reader(listener.fileno(), self._accept, listener)

    async def close(self) -> None:
        """Stop accepting, and close the sockets whose protocols are not connected yet."""
        self._close_listeners()
        for task, sock in self._opening.items():
            if sock not in self._plaintext:
                task.cancel()
        if self._opening:
            await asyncio.wait(self._opening)

    @property
    def _has_room(self) -> bool:
        return len(self._opening) < self._room()

    def _pause(self) -> None:
        self._is_paused = True
        for listener in self._listeners:
            self._loop.remove_reader(listener.fileno())

    def _close_listeners(self) -> None:
        self._pause()
        while self._listeners:
            with self._listeners.pop() as listener, suppress(OSError):
                # On Linux, this frees the port even if a new child still has a copy of the socket.
                listener.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket) -> None:
        was_behind = self._is_behind
        self._is_behind = True  # until the backlog turns out to be empty
        for _ in range(ACCEPTS_PER_ITERATION):
            if not self._has_room:
                self._pause()
                return
            try:
                sock, _address = listener.accept()
            except BlockingIOError:
                self._is_behind = False
                return
            except ConnectionAbortedError:
                continue
            except OSError as error:
                self._pause()
                self._loop.call_later(RETRY_DELAY, self.resume)
                self._on_error(error)
                return
            # A client that had to wait in the backlog may have given up already.
            if was_behind and _has_hung_up(sock):
                sock.close()
                continue
            task = self._loop.create_task(self._open(sock))
            self._opening[task] = sock
            task.add_done_callback(self._forget)

    async def _open(self, sock: socket.socket) -> None:
        with suppress(OSError):  # a timeout, a reset, or a TLS error that `Refusals` has logged
            sock.setblocking(False)
            set_tcp_options(sock, TCP_NODELAY=1)
            async with asyncio.timeout(stretched(listen.HANDSHAKE_TIMEOUT, self._timing)):
                if self._checks_users and not await self._admit_user(sock):
                    return
                tls = self._tls
                if tls is not None:
                    await self._wait_for_tls_turn(sock)
                    if self._allows_plaintext and not _starts_with_tls(sock):
                        tls = None
                    elif _has_hung_up(sock):
                        return
                    elif isinstance(tls, SecretContext) and _starts_with_frame(sock):
                        self._ask_for_secret(sock, MISSING_SECRET)
                        return
                # From here on, the transport closes the socket.
                self._handed_over.add(sock)
                if tls is not None:
                    await self._loop.connect_accepted_socket(self._make_protocol, sock, ssl=tls)
                    return
            # This is outside the timeout, because it must not be canceled: see `_plaintext`.
            self._plaintext.add(sock)
            await self._loop.connect_accepted_socket(self._make_protocol, sock)

    async def _admit_user(self, sock: socket.socket) -> bool:
        """Return whether the user at the other end may connect. If not, tell them why."""
        try:
            reason = local_users.why_refused(sock)
        except OSError as error:
            self._on_error(error)
            return False
        if reason and not _has_hung_up(sock):  # a probe of the port deserves no warning
            await self._wait_for_data(sock)
            self._ask_for_secret(sock, reason)
        return not reason

    def _ask_for_secret(self, sock: socket.socket, reason: str) -> None:
        """Tell the other side what it lacks, so that it does not retry."""
        self._on_refusal(reason)
        sock.recv(HANDSHAKE_BYTES)  # unread data would reset the connection, and lose the reply
        sock.send(encode(Refused(reason, RefusalKind.NO_SECRET)))

    async def _wait_for_tls_turn(self, sock: socket.socket) -> None:
        """Wait for the client's first message, which is expensive to answer, and then in line."""
        await self._wait_for_data(sock)
        async with self._tls_turns:
            await asyncio.sleep(0)

    async def _wait_for_data(self, sock: socket.socket) -> None:
        is_readable = asyncio.Event()
        self._loop.add_reader(sock.fileno(), is_readable.set)
        try:
            await is_readable.wait()
        finally:
            self._loop.remove_reader(sock.fileno())

    def _forget(self, task: asyncio.Task[None]) -> None:
        sock = self._opening.pop(task)
        self._plaintext.discard(sock)
        if sock in self._handed_over:
            self._handed_over.remove(sock)
        else:
            sock.close()
        self.resume()


def _can_check_users(listener: socket.socket) -> bool:
    """Return whether the kernel tells who connects, and warn if not. Raises `OSError`."""
    problem = local_users.why_unidentifiable(listener)
    if problem:
        log.warning(
            "every user of this host can read and write through port %d, because the node cannot "
            "identify users (%s). %s",
            listener.getsockname()[1],
            problem,
            local_users.REMEDY,
        )
    return not problem


def _starts_with_tls(sock: socket.socket) -> bool:
    """Whether a readable connection begins with a TLS handshake. This consumes no data."""
    return sock.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE


def _starts_with_frame(sock: socket.socket) -> bool:
    """Whether a readable connection begins with a plaintext handshake. This consumes no data."""
    return sock.recv(1, socket.MSG_PEEK) == b"\0"


def _has_hung_up(sock: socket.socket) -> bool:
    """Whether the client has left, even if its data is still unread. Only Linux reports that.

    Clients time out in a long queue, and join it again. If the node served their old connections,
    the queue would never get shorter.
    """
    poll = select.poll()
    poll.register(sock, getattr(select, "POLLRDHUP", 0))
    return bool(poll.poll(0))
