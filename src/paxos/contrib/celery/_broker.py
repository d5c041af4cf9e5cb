"""The kombu transport: a connection, and the delivery of messages in the thread that drains it."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import math
import socket
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from celery import _state as celery_state
from kombu import pools
from kombu.asynchronous import Hub
from kombu.connection import Connection
from kombu.transport import virtual
from kombu.utils.collections import eqhash

from paxos import MisuseError
from paxos.contrib.celery._channel import Channel
from paxos.contrib.celery._client import CONNECTION_ERRORS
from paxos.contrib.celery._lifetimes import Lifetimes
from paxos.contrib.celery._options import (
    BROKER_OPTIONS,
    Options,
    checked_url,
    require_tls,
    warn_of_unused,
)
from paxos.contrib.celery._receiver import RECEIVE_TIMEOUT, Receiver, receive_for
from paxos.contrib.celery._store import CeleryStore

_SHORT_WAIT: Final = 0.1
"""Seconds after which a waiting thread checks whether a full channel has room again."""

_apps_with_finalizer = weakref.WeakSet[object]()


def _free_pools_with_their_apps(connection: Connection) -> None:
    """Keep kombu's global pools from holding the client of a discarded application open."""
    key = eqhash(connection)
    pool = pools.connections.get(key)
    if pool is None:
        return
    for app in list(celery_state._get_active_apps()):
        if app._pool is pool and app not in _apps_with_finalizer:
            _apps_with_finalizer.add(app)
            weakref.finalize(app, pools.producers.pop, key, None)
            weakref.finalize(app, pools.connections.pop, key, None)


def _close_sockets(*sockets: socket.socket) -> None:
    for each in sockets:
        each.close()


class PaxosTransport(virtual.Transport):
    """The kombu transport. The connections of a process share one client.

    The guide to Celery lists what `broker_transport_options` may contain.
    """

    Channel = Channel
    driver_type = "paxos"
    driver_name = "plain-paxos"
    can_parse_url = True  # kombu's parser rejects a URL with several hosts
    connection_errors = (*virtual.Transport.connection_errors, *CONNECTION_ERRORS)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Connection, **options: Any) -> None:
        super().__init__(client, **options)
        if client.alt:
            raise MisuseError("list all nodes in one URL: paxos://HOST:PORT,HOST:PORT/NAME")
        self._options: Options = client.transport_options or {}
        self._url = checked_url(str(client.hostname), self._options)
        warn_of_unused(self._options, BROKER_OPTIONS)
        if client.ssl:
            require_tls("broker_use_ssl", self._url, self._options)
        if client.password:
            warn_of_unused(["broker_password"], BROKER_OPTIONS)
        self._hub: Hub | None = None
        self._calls: deque[Callable[[], bool]] = deque()
        """What the channels and their receivers have left for the draining thread."""

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL. It never contains a secret."""
        return self._url

    def establish_connection(self) -> PaxosTransport:
        """Connect, and check that a quorum responds."""
        self.store = CeleryStore(self._url, self._options)
        connection: Any = self.client
        # kombu replaces the transport when it reconnects. This remembers an outage meanwhile.
        connection._paxos_client = self.store.client
        _free_pools_with_their_apps(connection)
        self.lifetimes = Lifetimes(self.store)
        read = self.lifetimes.bindings.stored.size
        try:
            # A task waits instead, because the rest of its workflow depends on what it sends.
            if celery_state.get_current_worker_task() is None:
                self.store.client.fail_if_down(read)
            self.store.client.call(read)
        except BaseException:
            self.store.close()
            raise
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_writer.setblocking(False)
        weakref.finalize(self.store, _close_sockets, self._wakeup_reader, self._wakeup_writer)
        super().establish_connection()
        return self

    def close_connection(self, connection: PaxosTransport) -> None:
        """Return the unacknowledged messages to their queues, and release the client."""
        try:
            super().close_connection(connection)
        finally:
            if self._hub is not None:
                self._hub.remove(self._wakeup_reader)
            _close_sockets(self._wakeup_reader, self._wakeup_writer)
            try:
                self.lifetimes.close()
            finally:
                self.store.close()

    def call_in_drain(self, call: Callable[[], bool]) -> None:
        """Have the draining thread make a call, which returns whether it delivered a message.

        :meta private:
        """
        self._calls.append(call)
        with suppress(OSError):  # the socket is full of wakeups, or closed
            self._wakeup_writer.send(b"\0")

    def drain_events(self, connection: PaxosTransport, timeout: float | None = None) -> None:
        """Deliver one message, or raise `TimeoutError`."""
        time_left = math.inf if timeout is None else max(0.0, timeout)
        has_tried = False
        while True:
            while self._calls:
                call = self._calls.popleft()
                if call():
                    return
            if has_tried and time_left <= 0:
                raise TimeoutError(f"no message arrived within {timeout} seconds")
            has_tried = True
            start = time.monotonic()
            waited = self._wait(min(time_left, RECEIVE_TIMEOUT))
            time_left -= max(waited, time.monotonic() - start)  # a test's clock may be virtual

    def _wait(self, seconds: float) -> float:
        """Wait for messages. Return for how long none arrived, or 0 if there may be some."""
        receivers = self._receivers() if self._hub is None else []
        for receiver in receivers:
            receiver.check_session()
        asking = [receiver for receiver in receivers if receiver.has_room()]
        if not asking:
            return 0.0 if self._wait_for_wakeup(seconds) else seconds
        if len(asking) < len(receivers):
            seconds = min(seconds, _SHORT_WAIT)
        asking.sort(key=lambda receiver: receiver.served_at)
        return 0.0 if receive_for(asking, seconds) else seconds

    def _receivers(self) -> list[Receiver]:
        receivers = [channel.receiver for channel in list(self.channels or ())]
        return [receiver for receiver in receivers if receiver is not None]

    def register_with_event_loop(self, connection: PaxosTransport, loop: Hub) -> None:
        """Deliver messages on the event loop of a worker."""
        self._hub = loop
        loop.add_reader(self._wakeup_reader, self._on_wakeup)
        self._start_threads()

    def _start_threads(self) -> None:
        """An event loop wants messages at all times, and not only during `drain_events`."""
        if self._hub is not None:
            for receiver in self._receivers():
                receiver.start_thread()

    def _on_wakeup(self) -> None:
        self._wait_for_wakeup(0)
        for _ in range(len(self._calls)):  # a later call comes with its own wakeup
            call = self._calls.popleft()
            call()

    def _wait_for_wakeup(self, timeout: float | None) -> bool:
        self._wakeup_reader.settimeout(timeout)
        try:
            self._wakeup_reader.recv(4096)
        except BlockingIOError, TimeoutError:
            return False
        return True
