"""A kombu channel: routing, publishing, consuming and acknowledging."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils import json

from paxos import FaultError, PaxosError, blocking
from paxos.contrib.celery import _messages as messages
from paxos.contrib.celery._finished import MessageID, finished_messages
from paxos.contrib.celery._messages import Payload
from paxos.contrib.celery._options import max_bytes, queue_order
from paxos.contrib.celery._receiver import Receiver
from paxos.contrib.celery._store import CONTROL, Binding, CeleryStore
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
        self.queue_order = queue_order(connection.client.transport_options)
        self.min_batch = 1
        """How many messages it pays to take at once, because the consumer has work meanwhile."""

        self._unacknowledged: dict[str, _Delivery] = {}
        """The delivery of each tag, oldest first."""

        self._consumer_by_tag: dict[str, _Consumer] = {}
        """Kombu's own table has one callback per queue, for all channels of a connection."""

        self._max_bytes = max_bytes(connection.client.transport_options)
        self._next_report = 0.0
        self._message_ttls: dict[str, float] = {}
        self._last_background_ack: blocking.ReceivedJob[str] | None = None
        self._receiver: Receiver | None = None
        self._is_start_pending = False
        # There is nothing to restore at exit, and this hook would keep the channel alive.
        self.qos._on_collect.cancel()

    # Queues and bindings.

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        """Pass options such as `message_ttl` on to `_new_queue`."""
        return to_rabbitmq_queue_arguments(arguments, **options)

    def _new_queue(self, queue: str, arguments: Any = None, **options: Any) -> None:
        if options.get("auto_delete") or options.get("exclusive"):
            self.store.declared_temporary.add(queue)
        if arguments and arguments.get("x-message-ttl"):
            self._message_ttls[queue] = float(arguments["x-message-ttl"]) / 1000

    def _is_broadcast(self, exchange: str, queue: str) -> bool:
        is_temporary = queue in self.store.declared_temporary or queue.endswith(CONTROL)
        return is_temporary and self.typeof(exchange).type == "fanout"

    def _queue_bind(self, exchange: str, routing_key: str, pattern: str | None, queue: str) -> None:
        try:
            if self._is_broadcast(exchange, queue):
                self.store.subscribe(exchange, routing_key or "", queue)
            else:
                self.store.bind(exchange, Binding(routing_key or "", pattern, queue))
        except BaseException:  # kombu has already recorded the binding, and would skip a retry
            self.state.binding_delete(queue, exchange, routing_key)
            raise
        if self.consumes(queue):
            self._replace_receiver()

    def queue_unbind(
        self, queue: str, exchange: Any = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        """Remove a route."""
        self.state.binding_delete(queue, exchange, routing_key)
        if self._is_broadcast(exchange, queue):
            queue = self.store.subscriptions.get(queue, queue)
        self.store.unbind(exchange, routing_key or "", queue)

    def get_table(self, exchange: str) -> list[Binding]:
        """Return the routes from an exchange."""
        return self.store.bindings_of(exchange)

    def sources(self, queue: str) -> list[str]:
        """Return the stored queues that hold a queue's messages, in the order of delivery."""
        copy = self.store.subscriptions.get(queue)
        if copy is None:
            return self.store.levels(queue)
        exchanges = [binding.exchange for binding in self.state.queue_bindings(queue)]
        if all(self._is_broadcast(exchange, queue) for exchange in exchanges):
            return [copy]
        return [copy, *self.store.levels(queue)]

    def _size(self, queue: str) -> int:
        with self.store.client.observing():
            return sum(self.store.queue(name).size() for name in self.sources(queue))

    def _purge(self, queue: str) -> int:
        count = 0
        for name in self.sources(queue):
            stats = self.store.queue(name).stats()
            self.store.delete_queue(name)
            count += stats.ready + stats.delayed
        return count

    def _delete(self, queue: str, exchange: str, routing_key: str, *_: Any, **__: Any) -> None:
        if self._is_broadcast(exchange, queue):
            self.store.unsubscribe(queue)
            return
        self.store.unbind(exchange, routing_key or "", queue)
        for name in self.store.levels(queue):
            self.store.delete_queue(name)

    # Publishing.

    def basic_publish(
        self, message: Payload, exchange: str, routing_key: str, **options: Any
    ) -> None:
        """Route a message, and wait until it is durable."""
        if messages.is_transient(message):
            message[messages.SENT_AT] = time.time()
        with self.store.client.observing():
            super().basic_publish(message, exchange, routing_key, **options)

    def _put(self, queue: str, message: Payload, **_: Any) -> None:
        text = json.dumps(message)
        size = messages.size_of(message, text)
        if size > self._max_bytes and not self._grows_with_workflow(message):
            check_size(f"this message for the queue {queue!r}", size, self._max_bytes)
        name = self.store.level_for(queue, self._get_message_priority(message))
        if len(text) > MAX_BYTES:
            self._put_in_parts(queue, name, message)
        else:
            self.store.queue(name).put(text, delay=messages.delay_of(message))

    def _put_in_parts(self, queue: str, name: str, message: Payload) -> None:
        content = message["body"]
        envelope = message | {"body": None}
        if len(json.dumps(envelope)) > MAX_BYTES:
            content = message
            envelope = messages.summary_of(message)
        with self.store.uploading(queue, name, json.dumps(content).encode()) as key:
            item = json.dumps(envelope | {messages.LARGE_BODY: key})
            self.store.queue(name).put(item, delay=messages.delay_of(message))

    def _grows_with_workflow(self, message: Payload) -> bool:
        """Whether a message carries later steps or a chord's results, and so has no size limit."""
        if not messages.is_task(message):
            return False
        if messages.IS_CALLBACK.get():
            return True
        body: Any = self.Message(message, channel=self, accept=[message["content-type"]]).decode()
        match body:
            case [_, _, dict() as later_steps]:
                return any(later_steps.values())
            case _:
                return False

    def _put_fanout(self, exchange: str, message: Payload, routing_key: str, **_: Any) -> None:
        if messages.is_task(message):  # its sender declares the queue too, but never reads it
            for queue in list(self.store.subscriptions):
                self._unsubscribe_if_unused(queue)
        queues = {binding.queue for binding in self.get_table(exchange)}
        for queue in queues:
            self._put(queue, message)

    # Consuming.

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[..., object], consumer_tag: str, **_: Any
    ) -> None:
        """Start to deliver a queue's messages."""
        if queue not in self.store.subscriptions:
            for exchange, routing_key, _arguments in self.state.queue_bindings(queue):
                if self._is_broadcast(exchange, queue):
                    self.store.subscribe(exchange, routing_key or "", queue)
        self._consumer_by_tag[consumer_tag] = _Consumer(queue, no_ack, callback)
        self._replace_receiver()

    def basic_cancel(self, consumer_tag: str) -> None:
        """Stop a consumer. It keeps the messages that it has received."""
        consumer = self._consumer_by_tag.pop(consumer_tag, None)
        if consumer is not None:
            self._replace_receiver()
            self._unsubscribe_if_unused(consumer.queue)

    def consumes(self, queue: str) -> bool:
        """Whether this channel has a consumer of a queue."""
        return any(consumer.queue == queue for consumer in self._consumer_by_tag.values())

    def _unsubscribe_if_unused(self, queue: str) -> None:
        if not any(channel.consumes(queue) for channel in self.connection.channels):
            self.store.unsubscribe(queue)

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
            self._receiver = Receiver(self, names, self.connection.call_in_drain)
            self._receiver.start()
        return False

    def _wake_receiver(self) -> None:
        receiver = self._receiver
        if receiver is not None:
            receiver.wake()

    def basic_qos(self, *args: Any, **options: Any) -> None:
        """Set the prefetch count."""
        super().basic_qos(*args, **options)
        self._wake_receiver()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> virtual.Message | None:
        """Return the next message of a queue, or None."""
        sources = [self.store.queue(name) for name in self.sources(queue)]
        while True:
            try:
                job = self.store.cluster.receive(sources, timeout=0, ordered=True)
            except blocking.UnavailableError:
                raise
            except TimeoutError:
                return None
            if self.has_expired(queue, job):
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
        except PaxosError:  # a large body could not be read
            job.release()
            raise
        except Exception:  # left in the queue, this item would stop every worker in turn
            log.exception("discarding an item of %r that is not a message: %r", job.queue, job.item)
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
                delivery.job.release()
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
            receiver = self._receiver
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
