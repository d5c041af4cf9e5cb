"""A broker and a result backend for Celery. The broker is a transport, so kombu can use it too.

Importing this module registers the scheme `paxos://` for both:

    import paxos.contrib.celery
    url = "paxos://10.0.0.1:7000,10.0.0.2:7000/shop"
    app = Celery(broker=url, backend=url)
"""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

from __future__ import annotations

import logging
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias
from uuid import uuid4

from paxos import FaultError, MisuseError, blocking
from paxos.runtime import find_cluster

try:
    from celery import Celery, states
    from celery.app.backends import BACKEND_ALIASES
    from celery.backends.base import KeyValueStoreBackend
    from kombu.asynchronous import Hub
    from kombu.connection import Connection
    from kombu.transport import TRANSPORT_ALIASES, virtual
    from kombu.utils import json
except ModuleNotFoundError as error:
    error.add_note("This module needs Celery: pip install 'plain-paxos[celery]'")
    raise

__all__ = ["PaxosBackend", "PaxosTransport"]

TRANSPORT_ALIASES["paxos"] = f"{__name__}:PaxosTransport"
BACKEND_ALIASES["paxos"] = f"{__name__}:PaxosBackend"

log = logging.getLogger(__name__)

_Payload: TypeAlias = dict[str, Any]
"""A message with its headers and properties. It is stored as JSON."""

_CONNECTION_ERRORS: Final = FaultError, blocking.ClusterMismatchError, blocking.SessionExpiredError
"""The errors after which Celery should connect again."""

_MAX_BYTES: Final = 256 * 1024
"""The size of the largest value that a cluster stores."""

_RECEIVE_TIMEOUT: Final = 1.0
"""Seconds after which a waiting receiver checks whether it was stopped, or has lost its session."""


class Binding(NamedTuple):
    """A route from an exchange to a queue, as in kombu's tables. The class name is stored."""

    routing_key: str
    pattern: str | None
    """The routing key as a regular expression, in a topic exchange."""

    queue: str


class _Consumer(NamedTuple):
    queue: str
    no_ack: bool
    callback: Callable[[virtual.Message], object]


class _Store:
    """An open cluster, and the objects in which Celery keeps its data."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        self._given_cluster: blocking.ObjectCluster | None = options.get("cluster")
        timeouts = {name: options[name] for name in ("timeout", "session_ttl") if name in options}
        self.cluster = self._given_cluster or blocking.connect(url, **timeouts)

        prefix = options.get("key_prefix", "celery")
        self.queue_prefix = f"{prefix}:queue:"
        self.results = self.cluster.dict[str, bytes](f"{prefix}:results")
        self.bindings = self.cluster.dict[str, Binding](f"{prefix}:bindings")
        self._temporary = self.cluster.set[str](f"{prefix}:temporary-queues")
        self._client_id = uuid4().hex
        self.declared_temporary: set[str] = set()
        """The queues that this client has declared as `auto_delete` or `exclusive`."""

    def queue(self, name: str) -> blocking.Queue[str]:
        return self.cluster.queue[str](self.queue_prefix + name)

    def delete_queue(self, name: str) -> None:
        self.queue(name).delete()
        self._temporary.discard(name)

    def bindings_of(self, exchange: str) -> list[Binding]:
        return list(self.bindings.copy(prefix=f"{exchange}\n").values())

    def bind(self, exchange: str, binding: Binding) -> None:
        """Bind a queue. The binding of a temporary queue ends with this client's session."""
        key = self._binding_key(exchange, binding.routing_key, binding.queue)
        if binding.queue in self.declared_temporary:
            self._delete_abandoned_queues()
            self.bindings.set(key, binding, ephemeral=True)
            self._temporary.add(binding.queue)
        else:
            self.bindings.set(key, binding)

    def unbind(self, exchange: str, routing_key: str, queue: str) -> None:
        self.bindings.pop(self._binding_key(exchange, routing_key, queue))

    def _binding_key(self, exchange: str, routing_key: str, queue: str) -> str:
        owner = self._client_id if queue in self.declared_temporary else ""
        return f"{exchange}\n{routing_key}\n{queue}\n{owner}"

    def _delete_abandoned_queues(self) -> None:
        """Delete the temporary queues that have lost all their bindings."""
        temporary = self._temporary.copy()  # first, because a queue is bound before it is added
        bound = {binding.queue for binding in self.bindings.copy().values()}
        for name in temporary - bound:
            self.delete_queue(name)

    def close(self) -> None:
        if self._given_cluster is None:
            self.cluster.close()


def _check_size(what: str, size: int) -> None:
    if size > _MAX_BYTES:
        raise MisuseError(
            f"{what} takes {size} bytes when encoded, but the limit is {_MAX_BYTES}: store large "
            "data elsewhere, and pass a reference to it"
        )


def _checked_url(url: str, options: Mapping[str, Any]) -> str:
    """Return a URL that is safe to show. One that contains a token raises `MisuseError`."""
    if "cluster" in options:
        return "paxos://"
    find_cluster(url)
    return url


def _delay_of(payload: _Payload) -> float | None:
    """Return the seconds until a task's ETA, or None if the message is due now."""
    try:
        eta = datetime.fromisoformat(payload["headers"]["eta"])
        seconds = (eta - datetime.now(UTC)).total_seconds()
    except (KeyError, TypeError, ValueError):  # no ETA, or one that only the worker can interpret
        return None
    return seconds if seconds > 0 else None


class _Receiver(threading.Thread):
    """Receives the jobs of a channel's queues, and passes them to the thread that drains events.

    It is at most one job ahead of that thread. It waits through outages, because Celery responds to
    an error by closing the connection, which would redeliver the tasks that are still running.
    """

    def __init__(self, channel: _Channel, names: list[str]) -> None:
        super().__init__(name="paxos-celery-receiver", daemon=True)
        self._channel = channel
        self._qos = channel.qos
        self._call_in_drain = channel.connection.call_in_drain
        self._queues = [channel.store.queue(name) for name in names]
        self._changed = threading.Condition()
        self._undelivered: blocking.ReceivedJob[str] | None = None
        self._has_pending_job = False
        """Whether a job is undelivered, or is being delivered."""

        self._is_stopped = False
        self._is_unavailable = False

    def run(self) -> None:
        try:
            while not self._is_stopped:
                self._channel.check_session()
                if self._wait_for_room():
                    self._receive()
        except Exception as error:  # noqa: BLE001 - the draining thread raises it
            self._call_in_drain(partial(self._raise, error))

    def _wait_for_room(self) -> bool:
        with self._changed:
            has_room = self._changed.wait_for(self._has_room, _RECEIVE_TIMEOUT)
            return has_room and not self._is_stopped

    def _has_room(self) -> bool:
        return not self._has_pending_job and self._qos.can_consume()

    def _receive(self) -> None:
        try:
            job = self._channel.store.cluster.receive(self._queues, timeout=_RECEIVE_TIMEOUT)
        except blocking.UnavailableError as error:
            if not self._is_unavailable:
                log.warning("no answer about new tasks, retrying: %s", error)
            self._is_unavailable = True
            return
        except (TimeoutError, blocking.OverloadedError):
            self._is_unavailable = False
            return
        self._is_unavailable = False
        with self._changed:
            if not self._is_stopped:
                self._undelivered = job
                self._has_pending_job = True
                self._call_in_drain(self._deliver)
                return
        job.release()  # stopped while waiting, so return the job to its queue

    def _take_undelivered(self) -> blocking.ReceivedJob[str] | None:
        with self._changed:
            job = self._undelivered
            self._undelivered = None
            return job

    def _deliver(self) -> bool:
        job = self._take_undelivered()
        try:
            return job is not None and not job.is_lost and self._channel.deliver(job)
        finally:
            self._has_pending_job = False
            self.wake()

    def _raise(self, error: Exception) -> bool:
        if self._is_stopped:
            return False
        raise error

    def wake(self) -> None:
        """Check again whether the channel has room for a message."""
        with self._changed:
            self._changed.notify()

    def stop(self) -> None:
        """Deliver nothing more. The thread ends by itself."""
        self._is_stopped = True
        job = self._take_undelivered()
        if job is not None:
            job.release()


class _Channel(virtual.Channel):
    """A kombu channel. Each unacknowledged message is a job that the connection's session holds."""

    supports_fanout = True
    do_restore = False  # a released job returns by itself, and must not be published again

    def __init__(self, connection: PaxosTransport, **options: Any) -> None:
        super().__init__(connection, **options)
        self.store = connection.store
        self._unacknowledged: dict[str, blocking.ReceivedJob[str]] = {}
        """The job of each delivery tag, oldest first."""

        self._consumer_by_tag: dict[str, _Consumer] = {}
        """Kombu's own table has one callback per queue, for all channels of a connection."""

        self._receiver: _Receiver | None = None
        self._is_start_pending = False

    # Queues and bindings.

    def _new_queue(self, queue: str, **options: Any) -> None:
        if options.get("auto_delete") or options.get("exclusive"):
            self.store.declared_temporary.add(queue)

    def _queue_bind(self, exchange: str, routing_key: str, pattern: str | None, queue: str) -> None:
        try:
            self.store.bind(exchange, Binding(routing_key or "", pattern, queue))
        except BaseException:  # kombu has already recorded the binding, and would skip a retry
            self.state.binding_delete(queue, exchange, routing_key)
            raise

    def queue_unbind(
        self, queue: str, exchange: Any = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        self.state.binding_delete(queue, exchange, routing_key)
        self.store.unbind(exchange, routing_key or "", queue)

    def get_table(self, exchange: str) -> list[Binding]:
        return self.store.bindings_of(exchange)

    def _size(self, queue: str) -> int:
        return self.store.queue(queue).size()

    def _purge(self, queue: str) -> int:
        messages = self.store.queue(queue)
        stats = messages.stats()
        messages.delete()
        return stats.ready + stats.delayed

    def _delete(self, queue: str, exchange: str, routing_key: str, *_: Any, **__: Any) -> None:
        self.store.unbind(exchange, routing_key or "", queue)
        self.store.delete_queue(queue)

    # Publishing.

    def _put(self, queue: str, message: _Payload, **_: Any) -> None:
        text = json.dumps(message)
        _check_size(f"this message for the queue {queue!r}", len(text))
        self.store.queue(queue).put(text, delay=_delay_of(message))

    def _put_fanout(self, exchange: str, message: _Payload, routing_key: str, **_: Any) -> None:
        queues = {binding.queue for binding in self.get_table(exchange)}
        for queue in queues:
            self._put(queue, message)

    # Consuming.

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[..., object], consumer_tag: str, **_: Any
    ) -> None:
        self._consumer_by_tag[consumer_tag] = _Consumer(queue, no_ack, callback)
        self._replace_receiver()

    def basic_cancel(self, consumer_tag: str) -> None:
        self._consumer_by_tag.pop(consumer_tag, None)
        self._replace_receiver()

    def _replace_receiver(self) -> None:
        if self._receiver is not None:
            self._receiver.stop()
            self._receiver = None
        if self._consumer_by_tag and not self._is_start_pending:
            # Not yet: more queues may follow, and a replaced receiver can reorder messages.
            self._is_start_pending = True
            self.connection.call_in_drain(self._start_receiver)

    def _start_receiver(self) -> bool:
        self._is_start_pending = False
        names = [consumer.queue for consumer in self._consumer_by_tag.values()]
        if names:
            self._receiver = _Receiver(self, names)
            self._receiver.start()
        return False

    def _wake_receiver(self) -> None:
        receiver = self._receiver
        if receiver is not None:
            receiver.wake()

    def basic_qos(self, *args: Any, **options: Any) -> None:
        super().basic_qos(*args, **options)
        self._wake_receiver()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> virtual.Message | None:
        try:
            job = self.store.queue(queue).receive(timeout=0)
        except blocking.UnavailableError:
            raise
        except TimeoutError:
            return None
        return self._accept(job, no_ack)

    def deliver(self, job: blocking.ReceivedJob[str]) -> bool:
        """Pass a job to the latest consumer of its queue. Return False if it was not a message."""
        by_queue = {consumer.queue: consumer for consumer in self._consumer_by_tag.values()}
        consumer = by_queue[job.queue.removeprefix(self.store.queue_prefix)]
        message = self._accept(job, consumer.no_ack)
        if message is None:
            return False
        consumer.callback(message)
        return True

    def _accept(self, job: blocking.ReceivedJob[str], no_ack: bool) -> virtual.Message | None:
        """Decode a job, and acknowledge it or keep it under a new delivery tag."""
        tag = self._next_delivery_tag()
        try:
            payload: _Payload = json.loads(job.item)
            payload["properties"]["delivery_tag"] = tag
            message = self.Message(payload, channel=self)
        except Exception:  # left in the queue, this item would stop every worker in turn
            log.exception("discarding an item of %r that is not a message: %r", job.queue, job.item)
            job.ack()
            return None
        if no_ack:
            job.ack()
        else:
            self._unacknowledged[tag] = job
            self.qos.append(message, tag)
        return message

    def check_session(self) -> None:
        """Raise `LockLostError` if the cluster has taken back the unacknowledged messages.

        Celery then reconnects, and drops the tasks that it has not started.
        """
        jobs = list(self._unacknowledged.values())
        if jobs and jobs[0].is_lost:
            raise blocking.LockLostError(
                "the session with the cluster has expired, so its messages will be delivered again"
            )

    # Acknowledging.

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._settle(delivery_tag, requeue=False)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        self._settle(delivery_tag, requeue=requeue)

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in reversed(list(self._unacknowledged)):  # each goes to the front of its queue
            self._settle(tag, requeue=True)

    def _settle(self, tag: str, *, requeue: bool) -> None:
        job = self._unacknowledged.pop(tag, None)
        if job is None:  # it needed no acknowledgment, or the channel was closed
            return
        try:
            if requeue:
                job.release()
            else:
                job.ack()
        finally:
            self.qos.ack(tag)
            self._wake_receiver()

    def close(self) -> None:
        self._consumer_by_tag.clear()
        self._replace_receiver()
        super().close()
        self.basic_recover(requeue=True)


class PaxosTransport(virtual.Transport):
    """The kombu transport. Each connection is a client with its own session.

    `broker_transport_options` may contain `session_ttl` and `timeout` for `blocking.connect`,
    `key_prefix` for the names of the objects, and an open `cluster` to use instead of the URL.
    """

    Channel = _Channel
    driver_type = "paxos"
    driver_name = "plain-paxos"
    can_parse_url = True  # kombu's parser rejects a URL with several hosts
    connection_errors = (*virtual.Transport.connection_errors, *_CONNECTION_ERRORS)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Connection, **options: Any) -> None:
        super().__init__(client, **options)
        if client.alt:
            raise MisuseError("list all nodes in one URL: paxos://HOST:PORT,HOST:PORT/NAME")
        self._options: Mapping[str, Any] = client.transport_options or {}
        self._url = _checked_url(str(client.hostname), self._options)
        self._hub: Hub | None = None
        self._calls: deque[Callable[[], bool]] = deque()
        """What the channels and their receivers have left for the draining thread."""

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL. It never contains a secret."""
        return self._url

    def establish_connection(self) -> PaxosTransport:
        """Connect, and check that a quorum responds."""
        self.store = _Store(self._url, self._options)
        try:
            self.store.bindings.size()
        except BaseException:
            self.store.close()
            raise
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_writer.setblocking(False)
        super().establish_connection()
        return self

    def close_connection(self, connection: PaxosTransport) -> None:
        """Return the unacknowledged messages to their queues, and end the session."""
        try:
            super().close_connection(connection)
        finally:
            if self._hub is not None:
                self._hub.remove(self._wakeup_reader)
            self._wakeup_reader.close()
            self._wakeup_writer.close()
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
        start = time.monotonic()
        while True:
            while self._calls:
                call = self._calls.popleft()
                if call():
                    return
            elapsed = time.monotonic() - start
            if not self._wait_for_wakeup(None if timeout is None else max(0, timeout - elapsed)):
                raise TimeoutError(f"no message arrived within {timeout} seconds")

    def register_with_event_loop(self, connection: PaxosTransport, loop: Hub) -> None:
        """Deliver messages on the event loop of a worker."""
        self._hub = loop
        loop.add_reader(self._wakeup_reader, self._on_wakeup)

    def _on_wakeup(self) -> None:
        self._wait_for_wakeup(0)
        for _ in range(len(self._calls)):  # a later call comes with its own wakeup
            call = self._calls.popleft()
            call()

    def _wait_for_wakeup(self, timeout: float | None) -> bool:
        self._wakeup_reader.settimeout(timeout)
        try:
            self._wakeup_reader.recv(4096)
        except (BlockingIOError, TimeoutError):
            return False
        return True


class PaxosBackend(KeyValueStoreBackend):
    """The result backend. Results are the keys of one dict, and expire after `result_expires`.

    `result_backend_transport_options` may contain the same options as those of `PaxosTransport`.
    """

    key_t = str
    supports_autoexpire = True
    supports_native_join = True
    implements_incr = False  # chords poll instead: a counter would count a redelivered task twice

    def __init__(self, app: Celery, url: str | None = None, **options: Any) -> None:
        super().__init__(app, **options)
        transport_options = app.conf.result_backend_transport_options or {}
        self.url = _checked_url(url or app.conf.result_backend, transport_options)
        self.thread_safe = True  # so all threads share one client
        self._store = _Store(self.url, transport_options)

    def as_uri(self, include_password: bool = False) -> str:
        """Return the URL. It never contains a secret."""
        return self.url

    def close(self) -> None:
        """Close the connection. Otherwise, it stays open until the process exits."""
        self._store.close()

    def get(self, key: str) -> bytes | None:
        """Return an encoded result, or None."""
        return self._store.results.get(key)

    def mget(self, keys: list[str]) -> dict[str, bytes]:
        """Return those of these results that exist."""
        return self._store.results.get_many(keys)

    def set(self, key: str, value: str | bytes) -> None:
        """Store an encoded result."""
        data = value.encode() if isinstance(value, str) else value
        _check_size("this result", len(data))
        self._store.results.set(key, data, ttl=self.expires or None)

    def store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Any = None,
        **options: Any,
    ) -> Any:
        """Store a result. An exception that is too large is replaced, so that its task fails."""
        try:
            return super().store_result(task_id, result, state, traceback, request, **options)
        except MisuseError as error:
            if state not in states.EXCEPTION_STATES:
                raise
            # Store the size error instead, and omit the traceback.
            return super().store_result(task_id, error, state, None, request, **options)

    def delete(self, key: str) -> None:
        """Remove a result."""
        self._store.results.pop(key)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        """Whether `result_backend_always_retry` applies. Every write here is idempotent."""
        return isinstance(exc, FaultError)
