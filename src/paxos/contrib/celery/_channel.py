"""A kombu channel: routing, publishing, consuming and acknowledging."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import ChannelError, ContentDisallowed, DecodeError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils import json, uuid

from paxos import FaultError, PaxosError, blocking
from paxos.contrib.celery import _messages as messages
from paxos.contrib.celery._bindings import Binding
from paxos.contrib.celery._client import running_task
from paxos.contrib.celery._finished import MessageID, finished_messages
from paxos.contrib.celery._lifetimes import Declaration, Lifetimes
from paxos.contrib.celery._messages import Payload
from paxos.contrib.celery._names import CONTROL, check_queue_name
from paxos.contrib.celery._options import max_bytes, queue_order, seconds_of
from paxos.contrib.celery._receiver import Receiver, put_back
from paxos.contrib.celery._revocations import Revocations
from paxos.contrib.celery._store import CeleryStore
from paxos.contrib.celery._values import MAX_BYTES, check_size

_LEASE_ADVICE: Final = (
    "Unless the cluster was unreachable, a task may have held the GIL for longer than "
    "`session_ttl`: use the prefork pool, or raise that option"
)

_REPORT_PERIOD: Final = 10.0
"""The minimum seconds between two warnings about lost messages."""

log = logging.getLogger("paxos.contrib.celery")


class _Consumer(NamedTuple):
    queue: str
    no_ack: bool
    callback: Callable[[virtual.Message], object]


@dataclass
class _Delivery:
    job: blocking.ReceivedJob[str]
    message_id: MessageID | None
    large_body: str | None
    may_repeat: bool
    """Whether the consumer tolerates a redelivery, and so need not wait for its acknowledgment."""


class Channel(virtual.Channel):
    """A kombu channel. Each unacknowledged message is a job that the client's lease holds."""

    supports_fanout = True
    do_restore = False  # a released job returns by itself, and must not be published again

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self.store: CeleryStore = connection.store
        self.lifetimes: Lifetimes = connection.lifetimes
        self.queue_order = queue_order(connection.client.transport_options)
        self.min_batch = 1
        """How many messages it pays to take at once, because the consumer has work meanwhile."""

        self._on_revoked: Callable[[str], object] | None = None
        self.is_worker = False
        """Whether scheduled tasks stay in the cluster until they are almost due."""

        self._unacknowledged: dict[str, _Delivery] = {}
        """The delivery of each tag, oldest first."""

        self._consumer_by_tag: dict[str, _Consumer] = {}
        """Kombu's own table has one callback per queue, for all channels of a connection."""

        self._max_bytes = max_bytes(connection.client.transport_options)
        self._next_report = 0.0
        self._message_ttls: dict[str, float] = {}
        self._last_background_ack: blocking.ReceivedJob[str] | None = None
        self.receiver: Receiver | None = None
        self._is_start_pending = False
        # There is nothing to restore at exit, and this hook would keep the channel alive.
        self.qos._on_collect.cancel()

    # Queues and bindings.

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        """Pass options such as `message_ttl` on to `_new_queue`."""
        return to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Create a queue, or only check that it exists. Return its name and size."""
        queue = queue or f"amq.gen-{uuid()}"
        check_queue_name(queue)
        if not passive:
            self.store.client.call(partial(self._new_queue, queue, **options))
        elif not self.store.client.call(partial(self.lifetimes.exists, queue)):
            text = f"NOT_FOUND - no queue {queue!r}"
            raise ChannelError(text, (50, 10), "Channel.queue_declare", "404")
        return queue_declare_ok_t(queue, self._size(queue), 0)

    def _new_queue(self, queue: str, arguments: Any = None, **options: Any) -> None:
        message_ttl = _seconds(arguments, "x-message-ttl")
        if message_ttl is not None:
            self._message_ttls[queue] = message_ttl
        declaration = Declaration(
            bool(options.get("auto_delete")), _seconds(arguments, "x-expires")
        )
        self.lifetimes.declare(queue, declaration, is_exclusive=bool(options.get("exclusive")))

    def _is_broadcast(self, exchange: str, queue: str) -> bool:
        return self.lifetimes.is_temporary(queue) and self.typeof(exchange).type == "fanout"

    def queue_bind(
        self,
        queue: str,
        exchange: str | None = None,
        routing_key: str = "",
        arguments: Any = None,
        **_: Any,
    ) -> None:
        """Add a route. Unlike kombu, do so again, because the queue may have ended meanwhile."""
        check_queue_name(queue)
        exchange = exchange or "amq.direct"
        is_new = not self.state.has_binding(queue, exchange, routing_key)
        if not self._is_broadcast(exchange, queue):
            binding = self._binding(queue, exchange, routing_key)
            self.store.client.call(partial(self.lifetimes.bind, exchange, binding))
        else:
            self.store.client.call(partial(self._bind_broadcast, exchange, routing_key, queue))
        self.state.binding_declare(queue, exchange, routing_key, arguments)
        if is_new and self.consumes(queue):
            self._replace_receiver()

    def _bind_broadcast(self, exchange: str, routing_key: str | None, queue: str) -> None:
        """As with Redis, only a reader gets a copy. A publisher may declare the queue too."""
        self.lifetimes.note_broadcast(queue)
        if queue in self.lifetimes.subscriptions or self._has_consumer(queue):
            self.lifetimes.subscribe(exchange, routing_key or "", queue)

    def _subscribe(self, queue: str) -> None:
        for exchange, routing_key, _ in list(self.state.queue_bindings(queue)):
            if self._is_broadcast(exchange, queue):
                self.lifetimes.subscribe(exchange, routing_key or "", queue)

    def _binding(self, queue: str, exchange: str, routing_key: str | None) -> Binding:
        kind: Any = self.typeof(exchange)
        return Binding(*kind.prepare_bind(queue, exchange, routing_key or "", None))

    def queue_unbind(
        self, queue: str, exchange: Any = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        """Remove a route."""
        check_queue_name(queue)
        self.state.binding_delete(queue, exchange, routing_key)
        self.store.client.call(partial(self.lifetimes.unbind, exchange, routing_key or "", queue))

    def get_table(self, exchange: str) -> list[Binding]:
        """Return the routes from an exchange."""
        routes = self.store.client.call(partial(self.lifetimes.bindings.of_exchange, exchange))
        return list(dict.fromkeys(route.binding for route in routes))

    def sources(self, queue: str) -> list[str]:
        """Return the stored queues that hold a queue's messages, in the order of delivery."""
        check_queue_name(queue)
        copy = self.lifetimes.subscriptions.get(queue)
        if copy is None:
            return self.store.levels(queue)
        exchanges = [binding.exchange for binding in self.state.queue_bindings(queue)]
        if all(self._is_broadcast(exchange, queue) for exchange in exchanges):
            return [copy]
        return [copy, *self.store.levels(queue)]

    def _size(self, queue: str) -> int:
        return self.store.client.call(partial(self.store.size, self.sources(queue)))

    def _purge(self, queue: str) -> int:
        sources = self.sources(queue)
        count = self._size(queue)
        for name in sources:
            self.store.client.call(partial(self.store.delete_queue, name))
        return count

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any
    ) -> None:
        """Delete a queue with its messages and bindings."""
        check_queue_name(queue)
        if self.store.client.call(partial(self.lifetimes.delete, queue, if_empty=if_empty)):
            self.state.queue_bindings_delete(queue)

    def exchange_delete(self, exchange: str, *_: Any, **__: Any) -> None:
        """As with Redis, delete the empty queues that this connection has bound to an exchange."""
        for queue in {key.queue for key in self.state.bindings if key.exchange == exchange}:
            self.queue_delete(queue, if_empty=True)
        self.state.exchanges.pop(exchange, None)

    # Publishing.

    def basic_publish(
        self, message: Payload, exchange: str, routing_key: str, **options: Any
    ) -> None:
        """Route a message, and wait until it is durable."""
        if messages.is_transient(message):
            message[messages.SENT_AT] = time.time()
        if exchange:
            self.lifetimes.sweep_soon()  # a route may lead to a queue that has expired
        else:
            check_queue_name(routing_key)
            self._note_if_reply(routing_key)
        super().basic_publish(message, exchange, routing_key, **options)

    def _note_if_reply(self, queue: str) -> None:
        task = running_task()
        if task is not None and task.request.reply_to == queue:
            expires = seconds_of("result_expires", task.app.conf.result_expires) or None
            self.store.client.call(partial(self.lifetimes.note_reply, queue, expires))

    def _put(self, queue: str, message: Payload, **_: Any) -> None:
        text = json.dumps(message)
        size = messages.size_of(message, text)
        if size > self._max_bytes and not self._grows_with_workflow(message):
            check_size(f"this message for the queue {queue!r}", size, self._max_bytes)
        name = self.store.level_for(queue, self._get_message_priority(message))
        if len(text) > MAX_BYTES:
            put = partial(self._put_in_parts, queue, name, message)
        else:
            put = partial(self._put_text, name, text, message)
        self.store.client.call(put)

    def _put_text(self, name: str, text: str, message: Payload) -> None:
        self.store.queue(name).put(text, delay=messages.delay_of(message))

    def _put_in_parts(self, queue: str, name: str, message: Payload) -> None:
        content = message["body"]
        envelope = message | {"body": None}
        if len(json.dumps(envelope)) > MAX_BYTES - 1024:  # the reference needs room too
            content = message
            envelope = messages.summary_of(message)
        with self.store.uploading(queue, name, json.dumps(content).encode()) as key:
            item = json.dumps(envelope | {messages.LARGE_BODY: key})
            self._put_text(name, item, message)

    def _grows_with_workflow(self, message: Payload) -> bool:
        """Whether a message carries later steps or a chord's results, and so has no size limit."""
        if not messages.is_task(message):
            return False
        if messages.IS_CALLBACK.get():
            return True
        match self._body_of(message):
            case [_, _, dict() as later_steps]:
                return any(later_steps.values())
            case _:
                return False

    def _body_of(self, message: Payload) -> Any:
        return self.Message(message, channel=self, accept=[message["content-type"]]).decode()

    def _put_fanout(self, exchange: str, message: Payload, routing_key: str, **_: Any) -> None:
        if exchange.endswith(CONTROL):  # first, so that a worker that starts now misses nothing
            with suppress(ContentDisallowed, DecodeError):
                command = self._body_of(message)
                self.store.client.call(partial(Revocations(self.store).record, command))
        queues = {binding.queue for binding in self.get_table(exchange)}
        for queue in queues:
            self._put(queue, message)

    # Consuming.

    def serve_worker(self, on_revoked: Callable[[str], object]) -> None:
        """Consume for a worker. Its function gets a revoked task's ID before the task arrives."""
        self.is_worker = True
        self._on_revoked = on_revoked
        self._replace_receiver()

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[..., object], consumer_tag: str, **_: Any
    ) -> None:
        """Start to deliver a queue's messages."""
        check_queue_name(queue)
        self.store.client.call(partial(self._begin_consuming, queue))
        self._consumer_by_tag[consumer_tag] = _Consumer(queue, no_ack, callback)
        self._replace_receiver()

    def _begin_consuming(self, queue: str) -> None:
        self._subscribe(queue)
        known: list[tuple[str, Binding]] = []
        for exchange, routing_key, _ in list(self.state.queue_bindings(queue)):
            if not self._is_broadcast(exchange, queue):
                known.append((exchange, self._binding(queue, exchange, routing_key)))
        self.lifetimes.begin_consuming(queue, known)

    def basic_cancel(self, consumer_tag: str) -> None:
        """Stop a consumer. It keeps the messages that it has received."""
        consumer = self._consumer_by_tag.pop(consumer_tag, None)
        if consumer is not None:
            self._replace_receiver()
            if not self._has_consumer(consumer.queue):
                self.lifetimes.end_consuming(consumer.queue)

    def consumes(self, queue: str) -> bool:
        """Whether this channel has a consumer of a queue."""
        return any(consumer.queue == queue for consumer in self._consumer_by_tag.values())

    def acknowledges(self) -> bool:
        """Whether all consumers acknowledge their messages, so that a prefetch count applies."""
        return not any(consumer.no_ack for consumer in list(self._consumer_by_tag.values()))

    def _has_consumer(self, queue: str) -> bool:
        return any(channel.consumes(queue) for channel in self.connection.channels)

    def _replace_receiver(self) -> None:
        if self.receiver is not None:
            self.receiver.stop()
            self.receiver = None
        if self._consumer_by_tag and not self._is_start_pending:
            # Not yet: more queues may follow, and a replaced receiver can reorder messages.
            self._is_start_pending = True
            self.connection.call_in_drain(self._start_receiver)

    def _start_receiver(self) -> bool:
        self._is_start_pending = False
        names = [consumer.queue for consumer in self._consumer_by_tag.values()]
        if names:
            self.receiver = Receiver(self, names, self.connection.call_in_drain)
            self.connection._start_threads()
        return False

    def _wake_receiver(self) -> None:
        receiver = self.receiver
        if receiver is not None:
            receiver.wake()

    def basic_qos(self, *args: Any, **options: Any) -> None:
        """Set the prefetch count."""
        super().basic_qos(*args, **options)
        self._wake_receiver()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> virtual.Message | None:
        """Return the next message of a queue, or None."""
        check_queue_name(queue)
        with self.store.client.observing():
            self._subscribe(queue)
            self.lifetimes.note_get(queue)
        names = self.sources(queue)
        sources = [self.store.queue(name) for name in names]
        while True:
            job = self.store.receive_now(sources)
            if job is None:
                if not self.store.hand_out_scheduled(names, 1):
                    return None
            elif self.has_expired(queue, job):
                job.ack(wait=False)
            elif message := self._accept(job, no_ack):
                return message

    def has_expired(
        self, queue: str, job: blocking.ReceivedJob[str], max_age: float = math.inf
    ) -> bool:
        """Whether a transient message is older than its queue's `message_ttl`."""
        ttl = self._message_ttls.get(queue, math.inf)
        return max_age > ttl and messages.age_of(messages.peek(job.item)) > ttl

    def deliver(self, queue: str, job: blocking.ReceivedJob[str]) -> bool:
        """Pass a job to the latest consumer of its queue. Return False if it was dropped."""
        if job.is_lost:
            self._report_loss()
            return False
        by_queue = {consumer.queue: consumer for consumer in self._consumer_by_tag.values()}
        consumer = by_queue[queue]
        message = self._accept(job, consumer.no_ack)
        if message is None:
            return False
        consumer.callback(message)
        return True

    def _accept(self, job: blocking.ReceivedJob[str], no_ack: bool) -> virtual.Message | None:
        """Decode a job, and acknowledge it or keep it under a new delivery tag."""
        try:
            payload = self._load(job)
            properties = payload["properties"]
            sender_tag = properties.get("delivery_tag")
            properties["delivery_tag"] = self._next_delivery_tag()
            message = self.Message(payload, channel=self)
            self._report_if_revoked(payload)
        except PaxosError:  # the cluster could not be read
            job.release()
            raise
        except Exception as error:  # noqa: BLE001 - left in the queue, it would stop every worker
            _log_discarded(job, error)
            job.ack()
            return None
        may_repeat = no_ack and messages.is_transient(payload)
        message_id = (job.queue, str(sender_tag)) if sender_tag else None
        delivery = _Delivery(job, message_id, payload.get(messages.LARGE_BODY), may_repeat)
        if job.redelivered and message_id is not None and message_id in finished_messages:
            log.warning(
                "the task %s returned after this worker lost its lease, but is not run again. %s",
                properties.get("correlation_id"),
                _LEASE_ADVICE,
            )
            self._acknowledge(delivery)
            return None
        if no_ack:
            self._acknowledge(delivery)
        else:
            tag = properties["delivery_tag"]
            self._unacknowledged[tag] = delivery
            self.qos.append(message, tag)
        return message

    def _report_if_revoked(self, payload: Payload) -> None:
        """A scheduled task may wait for longer than any worker remembers its revocation."""
        if self._on_revoked is None or not messages.has_eta(payload):
            return
        if Revocations(self.store).covers(payload):
            self._on_revoked(payload["headers"]["id"])

    def _load(self, job: blocking.ReceivedJob[str]) -> Payload:
        payload: Payload = json.loads(job.item)
        if messages.LARGE_BODY in payload:
            bodies = self.store.large_bodies(self._source_of(job))
            content = json.loads(bodies.get(payload[messages.LARGE_BODY]))
            if messages.LARGE_MESSAGE in payload:
                payload |= content
            else:
                payload["body"] = content
        if job.redelivered:
            payload["properties"].setdefault("delivery_info", {})["redelivered"] = True
            payload.setdefault("headers", {})["redelivered"] = True
        return payload

    def _source_of(self, job: blocking.ReceivedJob[str]) -> str:
        return job.queue.removeprefix(self.store.queue_prefix)

    def check_session(self) -> None:
        """Raise `LockLostError` if the cluster has taken back the unacknowledged messages.

        Celery then reconnects, and drops the tasks that it has not started.
        """
        acknowledged = self._last_background_ack
        if acknowledged is not None and acknowledged.is_lost:
            self._last_background_ack = None
            self._report_loss()
        deliveries = list(self._unacknowledged.values())
        if deliveries and deliveries[0].job.is_lost:
            self._report_loss()
            raise blocking.LockLostError(
                "the session with the cluster has expired, so its messages will be delivered again"
            )

    def _report_loss(self) -> None:
        if time.monotonic() >= self._next_report:
            self._next_report = time.monotonic() + _REPORT_PERIOD
            log.warning(
                "this worker lost its lease, and the messages that it held. %s", _LEASE_ADVICE
            )

    # Acknowledging.

    def message_id(self, delivery_tag: str) -> MessageID | None:
        """Return the ID of an unacknowledged message, which is stable across redeliveries."""
        delivery = self._unacknowledged.get(delivery_tag)
        return None if delivery is None else delivery.message_id

    def acknowledge_now(self, delivery_tag: str) -> None:
        """Remove a message from its queue, in any thread. `basic_ack` must still follow."""
        delivery = self._unacknowledged.get(delivery_tag)
        if delivery is not None:
            with suppress(PaxosError):  # `basic_ack` raises it
                delivery.job.ack()

    def allow_background_ack(self, delivery_tag: str) -> None:
        """Let `basic_ack` of this message return before the cluster has confirmed it."""
        delivery = self._unacknowledged.get(delivery_tag)
        if delivery is not None:
            delivery.may_repeat = True

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        """Remove a message from its queue."""
        self._settle(delivery_tag, requeue=False)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Discard a message, or return it to the front of its queue."""
        self._settle(delivery_tag, requeue=requeue)

    def basic_recover(self, requeue: bool = False) -> None:
        """Return all unacknowledged messages to their queues."""
        for tag in reversed(list(self._unacknowledged)):  # each goes to the front of its queue
            self._settle(tag, requeue=True)

    def _settle(self, tag: str, *, requeue: bool) -> None:
        delivery = self._unacknowledged.pop(tag, None)
        if delivery is None:  # it needed no acknowledgment, or the channel was closed
            return
        try:
            if requeue:
                put_back(delivery.job)
            else:
                self._acknowledge(delivery)
        finally:
            if delivery.job.is_lost:
                self._report_loss()
            self.qos.ack(tag)
            self._wake_receiver()

    def _acknowledge(self, delivery: _Delivery) -> None:
        job = delivery.job
        if delivery.large_body is not None:
            job.ack()
            with suppress(FaultError):  # a worker will delete it as an orphan
                self.store.delete_body(self._source_of(job), delivery.large_body)
        elif delivery.may_repeat:
            self._last_background_ack = job
            receiver = self.receiver
            if receiver is None:
                job.ack(wait=False)
            else:
                receiver.acknowledge_soon(job)
        else:
            job.ack()

    def close(self) -> None:
        """Stop the consumers, and return their unacknowledged messages."""
        for tag in list(self._consumer_by_tag):
            self.basic_cancel(tag)
        super().close()
        self.basic_recover(requeue=True)
        acknowledged = self._last_background_ack
        if acknowledged is not None:
            with suppress(FaultError):  # the message will be delivered again
                acknowledged.ack()


def _log_discarded(job: blocking.ReceivedJob[str], error: Exception) -> None:
    """The item may be secret, and so may the text of the error."""
    what = f"{len(job.item)} characters, {type(error).__name__}"
    log.error("discarding an item of %r that is not a message (%s)", job.queue, what)


def _seconds(arguments: Any, name: str) -> float | None:
    """Return an argument of a queue that is given in milliseconds."""
    milliseconds = seconds_of(name, (arguments or {}).get(name))
    return milliseconds / 1000 if milliseconds else None
